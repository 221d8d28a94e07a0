"""Describe a loan by its amounts. `guard.db` stores it by field name, so the names must stay."""

from collections import Counter
from collections.abc import Sequence

import msgspec

from keeper.guard.port import DebtChange
from keeper.guard.position import Position, TokenPosition

CLOSE_PERCENT = 2
"""A smaller change of an amount may be interest, so it starts no search and causes no write."""
DUST_DIVISOR = 1_000
"""A debt counts as zero from this part of its highest amount, as a repayment may leave interest."""


class KnownToken(msgspec.Struct, frozen=True):
    """A debt or a collateral; see `TokenPosition`."""

    token: bytes
    symbol: str
    decimals: int
    amount: int


class KnownLoan(msgspec.Struct, frozen=True):
    """A loan's debts and collaterals at `block`, largest first. `ended` is why it has ended."""

    debts: tuple[KnownToken, ...] = ()
    collaterals: tuple[KnownToken, ...] = ()
    ended: str = ""
    block: int = 0

    @classmethod
    def of(cls, position: Position) -> "KnownLoan":
        """Return the loan that a reading shows."""
        return cls(_known(position.debts), _known(position.collaterals), block=position.block)

    def is_close_to(self, later: "KnownLoan") -> bool:
        """Return whether a later reading has the same tokens, in nearly the same amounts."""
        pairs = (self.debts, later.debts), (self.collaterals, later.collaterals)
        return all(len(old) == len(new) for old, new in pairs) and all(
            abs(_amount(new, one.token) - one.amount) * 100 <= one.amount * CLOSE_PERCENT
            for old, new in pairs
            for one in old
        )

    def is_unlike(self, later: "KnownLoan") -> bool:
        """Return whether the debt, the collateral or their ratio has halved or doubled."""
        if not (self.debts and self.collaterals):
            return False
        debt, collateral = self.debts[0], self.collaterals[0]
        owed, held = _amount(later.debts, debt.token), _amount(later.collaterals, collateral.token)
        pairs = (
            (owed, debt.amount),
            (held, collateral.amount),
            (owed * collateral.amount, debt.amount * held),
        )
        return any(2 * min(pair) < max(pair) for pair in pairs)

    def was_repaid(self, changes: Sequence[DebtChange], later: "KnownLoan") -> bool | None:
        """Return whether all debts reached zero in the changes that lead to a later reading.

        Return None if the changes do not add up to its debts, because an endpoint can omit logs.
        """
        owed = Counter({one.token: one.amount for one in self.debts})
        highest = owed.copy()
        for token, units in changes:
            owed[token] = max(owed[token] + units, 0)  # a repayment includes interest
            highest[token] = max(highest[token], owed[token])
            if all(owed[one] * DUST_DIVISOR <= highest[one] for one in owed):
                return True
        is_complete = all(
            abs(_amount(later.debts, token) - owed[token]) * 100 <= highest[token] * CLOSE_PERCENT
            for token in {*owed, *(one.token for one in later.debts)}
        )
        return False if is_complete else None


def _known(parts: Sequence[TokenPosition]) -> tuple[KnownToken, ...]:
    return tuple(KnownToken(one.token, one.symbol, one.decimals, one.amount) for one in parts)


def _amount(parts: Sequence[KnownToken], token: bytes) -> int:
    return sum(one.amount for one in parts if one.token == token)
