"""Identify the loan that a stop loss is for. `guard.db` stores it by field name. No I/O."""

import msgspec

from keeper.guard.position import Position, find_token

REPAID, MOSTLY_REPAID = "its loan was repaid", "most of its loan was repaid"
CHANGED = "the keeper cannot show that this is the loan that it was signed for"


class KnownToken(msgspec.Struct, frozen=True):
    """A debt or a collateral; see `TokenPosition`."""

    token: bytes
    symbol: str
    decimals: int
    amount: int


class KnownLoan(msgspec.Struct, frozen=True):
    """The debt of one stop loss, at the last reading that raised no doubt.

    Args:
        ended: a doubt that no reading removes.
        block: that reading's, in a record of release 0.4, which has no shares.
        shares, highest_shares: the debt's shares, and their maximum since the owner's consent.
        debts, collaterals: unused; release 0.4 stored them.
    """

    ended: str = ""
    block: int = 0
    shares: int = 0
    highest_shares: int = 0
    debts: tuple[KnownToken, ...] = ()
    collaterals: tuple[KnownToken, ...] = ()

    @classmethod
    def of(cls, position: Position, token: bytes, highest_shares: int = 0) -> "KnownLoan":
        """Return a reading's debt in a token."""
        shares = debt.shares if (debt := find_token(position.debts, token)) else 0
        return cls(shares=shares, highest_shares=max(shares, highest_shares))

    def doubt(self, position: Position, token: bytes, *, is_followed: bool = False) -> str:
        """Return why the stop loss is in doubt. `is_followed` means that no reading is missing."""
        debt = find_token(position.debts, token)
        if self.ended or debt is None or position.is_repaid:
            return self.ended or REPAID
        if 2 * debt.shares < self.highest_shares:
            return MOSTLY_REPAID
        return "" if debt.shares and (is_followed or debt.shares == self.shares) else CHANGED
