"""Define an owner's intent. `guard.db` stores it by field name, so the names must not change."""

from collections.abc import Iterable, Mapping
from decimal import Decimal
from typing import Any

import msgspec
from msgspec.structs import replace

from keeper.common.units import PPM, ChainId

AUTO_FUNDS = "auto"
FOLLOWS_LOAN = 0
"""As a daily limit: each `keeper guard add` raises a loan's limit to its debt."""


class ChosenTerms(msgspec.Struct, frozen=True):
    """The terms of some orders. None and a total of 0 stand for the defaults.

    Args:
        total, fixed_fee: in µUSD.
        days: until the orders expire.
        slippage_ppm, fee_ppm: of the amount of one use.
        executors: the guard accounts of further keepers.
        anyone: protection orders name no executor.
        publish: the orders are announced on chain.
    """

    total: int = 0
    days: int = 180
    slippage_ppm: int | None = None
    fee_ppm: int | None = None
    fixed_fee: int | None = None
    executors: tuple[bytes, ...] = ()
    anyone: bool = False
    publish: bool = False


class ChosenSale(msgspec.Struct, frozen=True):
    """The permission to sell a collateral.

    Args:
        collateral: its symbol; empty for the largest.
        stop_loss: the price at which the loan is closed; 0 for a sale as the last resort.
        terms: of its order.
        debt: the token in which that price is stated. The first plan sets it and the symbol.
        suspended: why a stop loss has no order until the owner renews it, or an empty string.
    """

    collateral: str
    stop_loss: Decimal = Decimal(0)
    terms: ChosenTerms = ChosenTerms()
    debt: bytes = b""
    suspended: str = ""

    @property
    def suspension_text(self) -> str:
        """The clause that names a suspended stop loss."""
        stop = f"the stop loss for {self.collateral} at {self.stop_loss.normalize():,f}"
        return f"{stop} is suspended, because {self.suspended}"


class LoanIntent(msgspec.Struct, frozen=True):
    """The owner's choices for one account.

    Args:
        funds, terms: `[CHAIN:]TOKEN` texts or `AUTO_FUNDS`, and the terms of their orders.
        sales: the collateral that may be sold.
        daily_limit: in µUSD, or `FOLLOWS_LOAN`.
        excluded: the loan is not guarded, and raises no alert.
        epochs: (signer, chain, epoch) at the last signing. Only a revocation raises an epoch.
    """

    funds: tuple[str, ...] = ()
    terms: ChosenTerms = ChosenTerms()
    sales: tuple[ChosenSale, ...] = ()
    daily_limit: int = FOLLOWS_LOAN
    excluded: bool = False
    epochs: tuple[tuple[bytes, ChainId, int], ...] = ()

    @property
    def has_orders(self) -> bool:
        """Whether it calls for any order."""
        return bool(self.funds or self.sales)

    @property
    def suspended_stop(self) -> ChosenSale | None:
        """Its stop loss, if that is suspended."""
        return next((sale for sale in self.sales if sale.suspended), None)

    def with_stop_suspended(self, why: str) -> LoanIntent:
        """Return the choices after the end of their loan."""
        sales = (
            replace(sale, suspended=sale.suspended or why) if sale.stop_loss else sale
            for sale in self.sales
        )
        return replace(self, sales=tuple(sales))

    def without_stop_loss(self) -> LoanIntent:
        """Return the choices that suit another loan."""
        sales = tuple(sale for sale in self.sales if not sale.stop_loss)
        return replace(self, sales=sales, epochs=self.epochs if self.funds or sales else ())

    def signed_in(self, signer: bytes, epochs: Mapping[ChainId, int]) -> LoanIntent:
        """Return it with a signer's epochs on some chains."""
        others = [row for row in self.epochs if row[0] != signer or row[1] not in epochs]
        return replace(self, epochs=(*others, *((signer, *row) for row in sorted(epochs.items()))))

    def unless_revoked(self, signer: bytes, epochs: Mapping[ChainId, int]) -> LoanIntent:
        """Forget the choices of revoked orders, which may name a keeper that was stolen."""
        if any(who == signer and epochs.get(at, 0) > epoch for who, at, epoch in self.epochs):
            return LoanIntent(daily_limit=self.daily_limit, excluded=self.excluded)
        return self


class Intent(msgspec.Struct, frozen=True):
    """The owner's choices for an address.

    Args:
        owner, payer: the borrower, and the wallet whose funds protect its loans.
        default, loans: the choices for later loans, and by venue those for the known accounts.
        all_loans: the owner asked to guard the address, and not only single venues.
        floor_ppm, target_ppm, sources: the settings of later loans; see `GuardedAccount`.
    """

    owner: bytes
    payer: bytes
    default: LoanIntent = LoanIntent()
    loans: dict[str, LoanIntent] = {}
    all_loans: bool = False
    floor_ppm: int = PPM
    target_ppm: int | None = None
    sources: tuple[tuple[ChainId, bytes], ...] = ()

    def of(self, venue: str) -> LoanIntent:
        """Return the choices for one account."""
        return self.loans.get(venue, self.default)

    def with_loans(self, loans: Mapping[str, LoanIntent]) -> Intent:
        """Return it with the choices of some accounts replaced."""
        return replace(self, loans={**self.loans, **loans})

    def changed(self, venues: Iterable[str], **fields: Any) -> Intent:
        """Return it with some fields of some accounts' `LoanIntent` replaced."""
        return self.with_loans({venue: replace(self.of(venue), **fields) for venue in venues})
