"""Identify the loan that a stop loss is for. `guard.db` stores it by field name. No I/O."""

from collections.abc import Sequence

import msgspec

from keeper.venues.loans.position import Position, TokenPosition, find_token

REPAID, MOSTLY_REPAID = "its loan was repaid", "most of its loan was repaid"
CHANGED = "the keeper cannot show that this is the loan that it was signed for"
SAME_PERCENT = 2
"""Release 0.4 stored an amount again only after it had changed by more than this."""


class KnownToken(msgspec.Struct, frozen=True):
    """A debt or a collateral; see `TokenPosition`."""

    token: bytes
    symbol: str
    decimals: int
    amount: int

    def is_among(self, parts: Sequence[TokenPosition]) -> bool:
        """Return whether a reading has this token in nearly this amount."""
        amount = part.amount if (part := find_token(parts, self.token)) else 0
        return abs(amount - self.amount) * 100 <= self.amount * SAME_PERCENT


class KnownLoan(msgspec.Struct, frozen=True):
    """The debt of one stop loss, at the last reading that raised no doubt.

    Args:
        ended: a doubt that no reading removes.
        block: unused; release 0.4 stored it.
        shares, highest_shares: the debt's shares, and their maximum since the owner's consent.
            The guard's own repayments lower that maximum in proportion.
        debts, collaterals: the amounts in a record of release 0.4, which has no shares.
        repaid_block: the block of the guard's last repayment that `highest_shares` includes.
    """

    ended: str = ""
    block: int = 0
    shares: int = 0
    highest_shares: int = 0
    debts: tuple[KnownToken, ...] = ()
    collaterals: tuple[KnownToken, ...] = ()
    repaid_block: int = 0

    @classmethod
    def of(cls, position: Position, token: bytes) -> KnownLoan:
        """Return a reading's debt in a token."""
        shares = debt.shares if (debt := find_token(position.debts, token)) else 0
        return cls(shares=shares, highest_shares=shares)

    def with_shares(self, shares: int) -> KnownLoan:
        """Return the record after a reading that raised no doubt."""
        highest = max(shares, self.highest_shares)
        return KnownLoan(shares=shares, highest_shares=highest, repaid_block=self.repaid_block)

    def doubt(self, position: Position, token: bytes, *, is_followed: bool = False) -> str:
        """Return why the stop loss is in doubt. `is_followed` means that no reading is missing."""
        debt = find_token(position.debts, token)
        if self.ended or debt is None or position.is_repaid:
            return self.ended or REPAID
        if self.debts:
            has_debt = any(one.is_among([debt]) for one in self.debts)
            has_collateral = all(one.is_among(position.collaterals) for one in self.collaterals)
            return "" if has_debt and has_collateral else CHANGED
        if 2 * debt.shares < self.highest_shares:
            return MOSTLY_REPAID
        return "" if debt.shares and (is_followed or debt.shares == self.shares) else CHANGED
