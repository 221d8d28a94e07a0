"""Describe a loan by its amounts. `guard.db` stores it by field name, so the names must stay."""

from collections.abc import Sequence

import msgspec

from keeper.guard.position import Position, TokenPosition

CLOSE_PERCENT = 2
"""A smaller change of an amount is not stored, so that interest causes few writes."""


class KnownToken(msgspec.Struct, frozen=True):
    """A debt or a collateral; see `TokenPosition`."""

    token: bytes
    symbol: str
    decimals: int
    amount: int


class KnownLoan(msgspec.Struct, frozen=True):
    """A loan's debts and collaterals, largest first. `ended` is why it has ended, if it has."""

    debts: tuple[KnownToken, ...] = ()
    collaterals: tuple[KnownToken, ...] = ()
    ended: str = ""

    @classmethod
    def of(cls, position: Position) -> "KnownLoan":
        """Return the loan that a reading shows."""
        return cls(_known(position.debts), _known(position.collaterals))

    def is_close_to(self, later: "KnownLoan") -> bool:
        """Return whether a later reading has the same tokens, in nearly the same amounts."""
        pairs = (self.debts, later.debts), (self.collaterals, later.collaterals)
        return all(len(old) == len(new) for old, new in pairs) and all(
            abs(_amount(new, one.token) - one.amount) * 100 <= one.amount * CLOSE_PERCENT
            for old, new in pairs
            for one in old
        )

    def is_unlike(self, later: "KnownLoan") -> bool:
        """Return whether a later reading may be of another loan.

        That is so if the debt has fallen, and it, the collateral or the debt per collateral has
        halved. More debt, more collateral and a usual rescue all continue a loan.
        """
        if not (self.debts and self.collaterals):
            return False
        debt, collateral = self.debts[0], self.collaterals[0]
        owed, held = _amount(later.debts, debt.token), _amount(later.collaterals, collateral.token)
        return owed * 100 < debt.amount * (100 - CLOSE_PERCENT) and (
            2 * owed < debt.amount
            or 2 * held < collateral.amount
            or 2 * owed * collateral.amount < debt.amount * held
        )


def _known(parts: Sequence[TokenPosition]) -> tuple[KnownToken, ...]:
    return tuple(KnownToken(one.token, one.symbol, one.decimals, one.amount) for one in parts)


def _amount(parts: Sequence[KnownToken], token: bytes) -> int:
    return sum(one.amount for one in parts if one.token == token)
