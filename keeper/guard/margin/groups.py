"""Define the stored record of a group, and measure its legs. No I/O."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from itertools import permutations

import msgspec
from msgspec import structs

from keeper.common.amounts import approx_dollars
from keeper.common.formatting import ratio
from keeper.common.units import NO_DEBT, PPM
from keeper.guard.margin.rule import GROWTH_BANDS, MIN_ORDER
from keeper.guard.margin.state import SELL, margin_account_of
from keeper.guard.planner import PlannedAccount
from keeper.guard.port import FundingSource
from keeper.guard.portfolio.view import micro
from keeper.guard.rescue import RescueMethod
from keeper.venues.margin_account import ONE, ZERO, MarginAccount, MarginHolding
from keeper.venues.trading import MarketBook

SELLABLE_PPM = 800_000
"""The guard warns if one sale under a hedge order covers less than this part of a leg. The rest,
which the slippage limit or an old quote leaves unsold, takes a second sale."""
GRACE_S = 900
"""The default time for which a change by the owner is not followed."""
NAMESAKE_FACTOR = Decimal("1.5")
"""Coins of one ticker whose prices differ by more than this factor are different assets."""


class LegBaseline(msgspec.Struct, frozen=True):
    """The facts that a leg is compared with.

    Args:
        symbol: the venue's name for a spot leg's largest holding at the declaration.
        surplus: the size that it had beyond the declared target delta, until that is closed.
        basis: its price divided by that of the other legs, at its nearest to 1; 0 if unknown.
        awaited: the other legs' last price while its own is too far from it; otherwise 0.
        awaited_s: when that price was read.
        nearer, nearer_s: a basis that is nearer to 1, or 0; and since when it has held.
        in_earn, account_mode: unused; release 0.3.0 stored them.
    """

    symbol: str = ""
    surplus: Decimal = ZERO
    basis: Decimal = ZERO
    awaited: Decimal = ZERO
    awaited_s: int = 0
    nearer: Decimal = ZERO
    nearer_s: int = 0
    in_earn: Decimal = ZERO
    account_mode: str = ""


class GroupLeg(msgspec.Struct, frozen=True):
    """One guarded account's holding of one asset.

    Args:
        account, venue: the account's key and venue.
        size: its signed size when the group was declared, in its own asset.
        asset: its own asset, if that is not the group's.
        ratio: the units of the group's asset that one unit of its own counts as.
        spot: it is the account's coins, and not its perpetuals or its loan.
        baseline: what it is compared with.
    """

    account: bytes
    venue: str
    size: Decimal
    asset: str = ""
    ratio: Decimal = ONE
    spot: bool = False
    baseline: LegBaseline = LegBaseline()

    def with_baseline(self, **changes: Decimal | str | int) -> GroupLeg:
        """Return the leg with other values in its baseline."""
        return structs.replace(self, baseline=structs.replace(self.baseline, **changes))


class HedgeGroup(msgspec.Struct, frozen=True):
    """Legs that hedge each other. `guard.db` stores it by field name.

    Args:
        id: random bytes.
        underlying: the asset.
        legs: the long ones, and then the short ones.
        band: the open delta that is tolerated, in µUSD.
        max_reduce_ppm: the part of its largest size that the guard may close. It keeps the rest.
        matched_ppm, peak_ppm: the scale that both sides last had, and the largest such scale
            since the group was last resized by anything but the guard.
        one_sided: an endangered leg is reduced even if the other side cannot follow. Records of
            format version 3 lack the field, and were declared under that rule.
        carry_alert_s: how long the carry may stay negative without an alert; 0 for no alert.
        excess_ppm: the scale that the owner has added to one side only; positive if that is long.
        always_wait: a leg waits for the other side even if its liquidation is imminent.
        grace_s: how long a change by the owner is not followed; None for ever.
        outside: the net size of its asset outside its legs when the keeper first saw it matched.
        changed_s, changed_ppm: when the owner last changed a side, or 0; and the scale by which the
            owner has made the long side smaller than the short one, as far as nothing offsets it.
        moved_ppm: the scale that the owner has moved out of one side; positive if that is long.
        counted_s, counted: the fills that the recorded scale includes: those from long before this
            time, and those with these ids.
        last_price: its asset's rough price, which values an open delta once no leg is left.
        coins: the highest `NetSize.coins` since the long side was last whole; None if unknown.
        withdrawn_ppm: the scale of withdrawn coins whose short is closed, until they return.
        confirmed_sold: the size of the withdrawn coins whose sale `coins` includes.
        seen_ppm: the highest scale of a side whose growth is not recorded yet; positive if long.
        reduced_ppm, trimmed_s, trimmed_ppm: unused; earlier releases stored them.
    """

    id: bytes
    underlying: str
    legs: tuple[GroupLeg, ...]
    band: int
    max_reduce_ppm: int = PPM
    matched_ppm: int = PPM
    peak_ppm: int = PPM
    one_sided: bool = True
    carry_alert_s: int = 0
    excess_ppm: int = 0
    always_wait: bool = False
    grace_s: int | None = GRACE_S
    outside: Decimal | None = None
    changed_s: int = 0
    changed_ppm: int = 0
    moved_ppm: int = 0
    trimmed_s: int = 0
    trimmed_ppm: int = 0
    counted_s: int = 0
    counted: tuple[str, ...] = ()
    last_price: Decimal = ZERO
    reduced_ppm: int = 0
    coins: Decimal | None = None
    withdrawn_ppm: int = 0
    confirmed_sold: Decimal = ZERO
    seen_ppm: int = 0

    @property
    def name(self) -> str:
        """The names of its legs."""
        return " / ".join(map(self.leg_name, self.legs))

    @property
    def declared_net(self) -> Decimal:
        """The net size at the declaration, with which the alerts compare."""
        return sum((leg.size * leg.ratio for leg in self.legs), ZERO)

    @property
    def target_delta(self) -> Decimal:
        """The net size that the orders keep. It shrinks in proportion with the group."""
        return self.declared_net * self.matched_ppm / PPM

    def recorded_scale(self, side: GroupSide) -> Decimal:
        """Return the scale from which a side's shrinking is measured."""
        excess = self.excess_ppm if side.declared > 0 else -self.excess_ppm
        return Decimal(self.matched_ppm + max(excess, 0)) / PPM

    def grown_scale(self, side: GroupSide, band: int) -> Decimal:
        """Return a side's recorded scale, or its present one if it has grown since."""
        recorded, scale = self.recorded_scale(side), side.scale - side.surplus
        has_grown = side.value(scale - recorded, side.price) > GROWTH_BANDS * band
        return scale if has_grown else recorded

    def excess(self, follower: GroupSide, leader: GroupSide, band: int) -> Decimal:
        """Return the scale that the owner has added to a follower alone, and that it keeps."""
        return max(self.grown_scale(follower, band) - self.recorded_scale(leader), ZERO)

    def band_at(self, legs: Sequence[LegState], price: Decimal) -> int:
        """Return the tolerated open delta in µUSD, which is at least the smallest order."""
        return max(self.band, MIN_ORDER, micro(max(state.lot for state in legs) * price))

    def asset_of(self, leg: GroupLeg) -> str:
        """Return a leg's own asset."""
        return leg.asset or self.underlying

    @property
    def order_sources(self) -> set[tuple[bytes, str]]:
        """Each leg's account, with the id of the source that reduces it on an exchange."""
        return {(leg.account, self.source_id(leg)) for leg in self.legs}

    def source_id(self, leg: GroupLeg) -> str:
        """Return the id of the source that reduces a leg on an exchange."""
        return (SELL if leg.spot else "reduce ") + self.asset_of(leg)

    def leg_name(self, leg: GroupLeg) -> str:
        """Return a leg as commands take it."""
        venue = f"{leg.venue.partition('/')[0]}/spot" if leg.spot else leg.venue
        return f"{venue}:{self.asset_of(leg)}"

    def holdings(
        self, leg: GroupLeg, account: MarginAccount, price: Decimal = ZERO
    ) -> list[MarginHolding]:
        """Return the holdings of its account that make up a leg, the largest first.

        Coins count if they have about the price of the declared coin. Once that is gone, they are
        compared with `price`, which is that of the group's asset.
        """
        held = holdings_of(account, self.asset_of(leg), spot=leg.spot)
        if not leg.spot or not held:
            return held
        symbol = leg.baseline.symbol or held[0].symbol
        prices = {coin.symbol: coin.price for coin in held}
        return priced_like(held, prices.get(symbol, price * leg.ratio))

    def loop_obstacle(self, account: MarginAccount) -> str:
        """Return a clause if a loan owes one of the group's assets against another of them."""
        assets = {self.underlying, *map(self.asset_of, self.legs)}
        held = [
            one
            for one in account.holdings
            if one.underlying in assets and micro(abs(one.value)) > self.band
        ]
        for debt, collateral in permutations(held, 2):
            is_loan = (debt.kind, collateral.kind) == ("debt", "collateral")
            if is_loan and debt.underlying != collateral.underlying:
                return (
                    f"the loan owes {debt.symbol} against {collateral.symbol},"
                    " so a sale that repays it leaves the delta unchanged"
                )
        return ""

    def after_sales(self, sold: Decimal) -> HedgeGroup:
        """Return the group without withdrawn coins of a total size that its owner has sold."""
        if sold <= self.confirmed_sold:
            return self
        coins = None if self.coins is None else self.coins - (sold - self.confirmed_sold)
        return structs.replace(self, coins=coins, confirmed_sold=sold)

    def without_surplus(self) -> HedgeGroup:
        """Return the group after the size beyond its declared target delta is gone."""
        legs = tuple(leg.with_baseline(surplus=ZERO) for leg in self.legs)
        return structs.replace(self, legs=legs)


def holdings_of(account: MarginAccount, asset: str, *, spot: bool) -> list[MarginHolding]:
    """Return an account's coins or other holdings with an asset's ticker, the largest first."""
    held = (
        one for one in account.holdings if (one.underlying, one.kind == "spot") == (asset, spot)
    )
    return sorted(held, key=lambda holding: -abs(holding.value))


def priced_like(coins: Sequence[MarginHolding], price: Decimal) -> list[MarginHolding]:
    """Return the coins with about a price. An unrelated token can have an asset's ticker."""
    return [c for c in coins if price / NAMESAKE_FACTOR <= c.price <= price * NAMESAKE_FACTOR]


@dataclass(frozen=True, slots=True)
class LegState:
    """A leg now. `size`, `price` and `lot` are in units of the group's asset.

    `source` reduces it, and `obstacle` is why that is not possible now. `no_balances` is set for
    a spot leg whose venue lists no balance at all, so that its size may be wrong. `is_loop` is
    set for a loan with a `loop_obstacle`.

    `prices.py` adds the rest. `limit` is the worst price of its orders, and `off_price` why it
    cannot be traded within that. `depth` is the µUSD of the largest slice, if the book is known.
    The cost of closing it is measured from the `fair` price.
    """

    leg: GroupLeg
    size: Decimal
    price: Decimal = ZERO
    lot: Decimal = ZERO
    source: FundingSource | None = None
    obstacle: str = ""
    no_balances: bool = False
    is_loop: bool = False
    limit: Decimal = ZERO
    fair: Decimal = ZERO
    off_price: str = ""
    book: MarketBook | None = None
    depth: int | None = None

    @property
    def buys(self) -> bool:
        """Whether a purchase reduces it."""
        return self.leg.size < 0

    @property
    def value(self) -> int:
        """Its value in µUSD; 0 if it has changed its direction."""
        return micro(abs(self.size) * self.price) if self.size * self.leg.size > 0 else 0

    @property
    def is_loan(self) -> bool:
        """Whether it is reduced by a sale of collateral."""
        return self.source is not None and bool(self.source.threshold_ppm)

    @property
    def unsellable(self) -> Decimal:
        """The size that is left after the largest reduction that its source allows now."""
        capacity = self.source.capacity if self.source else 0
        return self.size * max(self.value - capacity, 0) / max(self.value, 1)

    @property
    def loan_limit(self) -> str:
        """Why a loan with a usable order could follow only a part of the way, if that is so."""
        if self.source is None or not self.is_loan:
            return ""
        capacity, value = self.source.capacity, approx_dollars(self.value)
        if self.source.below_ppm < NO_DEBT:
            return (
                f"its unwind order sells at most {approx_dollars(min(capacity, self.value))} of its"
                f" {value}, and only below a health factor of {ratio(self.source.below_ppm)}, so"
                " the rest could be left unhedged; sign one with `keeper guard order --hedge`"
            )
        if capacity * PPM < self.value * SELLABLE_PPM:
            return (
                f"its unwind order can sell only {approx_dollars(capacity)} of its {value}"
                " now, because of its limits, the pools' depth, or a debt in another token"
            )
        return ""


class GroupSide:
    """The long or the short legs of a group. `declared` is their signed size at the declaration.

    `held` is the scale that it has lost, and that the other side does not follow. It counts
    towards `scale`. `moved` is the part of that which holdings outside the group replace.
    """

    def __init__(
        self, legs: Sequence[LegState], held: Decimal = ZERO, moved: Decimal = ZERO
    ) -> None:
        self.held, self.moved = held, moved
        self.legs, self.keys = legs, {state.leg.account for state in legs}
        self.declared = sum((state.leg.size * state.leg.ratio for state in legs), ZERO)
        self.scale = sum((state.size for state in legs), ZERO) / self.declared + held
        self.price = max(legs, key=lambda state: (abs(state.size) * state.price, state.price)).price
        surplus = sum((state.leg.baseline.surplus * state.leg.ratio for state in legs), ZERO)
        self.surplus = surplus / self.declared
        """The scale that it had beyond the declared target delta, which its owner did not add."""

    @property
    def loop(self) -> str:
        """Why a loan's size does not measure its delta, or an empty string."""
        return next((state.obstacle for state in self.legs if state.is_loop), "")

    def value(self, scale: Decimal, price: Decimal) -> int:
        """Return the µUSD that a change of scale amounts to."""
        return micro(scale * abs(self.declared) * price)


def leg_state(
    group: HedgeGroup, leg: GroupLeg, planned: PlannedAccount | None, price: Decimal = ZERO
) -> LegState:
    """Measure a leg. One that was never read is assumed to have kept its size."""
    account = margin_account_of(planned.state) if planned else None
    if planned is None or account is None:
        size = leg.size * leg.ratio * group.matched_ppm / PPM
        return LegState(leg, size, obstacle="it has not been read")
    holdings = group.holdings(leg, account, price)
    size = sum((holding.size for holding in holdings), ZERO)
    source = next(
        (
            source
            for source in planned.sources
            if source.method is RescueMethod.UNWIND
            and source.underlying in (group.asset_of(leg), "")
            and source.id.startswith(SELL) == leg.spot
        ),
        None,
    )
    if source and holdings and not source.threshold_ppm and size * holdings[0].size < 0:
        cause = "its largest position is opposite to its net size, so an order would enlarge that"
        source = replace(source, unusable=f"{cause}; close one of the opposite positions")
    if loop := group.loop_obstacle(account):
        obstacle = f"{loop}; run `keeper guard unpair`"
    elif leg.size < 0 and any(holding.kind == "debt" for holding in holdings):
        obstacle = "the guard cannot reduce a loan on the short side"
    elif source is None:
        no_order = "it has no unwind order; see `keeper guard order --hedge`"
        obstacle = "the guard cannot trade these coins" if leg.spot else no_order
    elif (
        holdings
        and (sold := holdings_of(account, group.asset_of(leg), spot=leg.spot)[0]) not in holdings
    ):
        obstacle = f"an order would sell the unrelated coin {sold.symbol}; move that coin elsewhere"
    elif not source.unusable and NO_DEBT > source.below_ppm <= planned.state.health_ppm:
        obstacle = (
            f"its unwind order applies only below a health factor of {ratio(source.below_ppm)};"
            " sign one with `keeper guard order --hedge`"
        )
    else:
        obstacle = source.unusable or ("" if source.capacity else "its order can sell nothing now")
    return LegState(
        leg, size * leg.ratio, holdings[0].price / leg.ratio if holdings else ZERO,
        max((holding.lot for holding in holdings), default=ZERO) * leg.ratio, source, obstacle,
        no_balances=leg.spot and account.no_balances, is_loop=bool(loop),
    )  # fmt: skip


def leg_states(group: HedgeGroup, accounts: Mapping[bytes, PlannedAccount]) -> list[LegState]:
    """Measure all legs. Coins are compared with the price of the group's perpetuals and loans."""
    positions = [leg for leg in group.legs if not leg.spot]
    states = (leg_state(group, leg, accounts.get(leg.account)) for leg in positions)
    price = next((state.price for state in states if state.price), ZERO)
    return [leg_state(group, leg, accounts.get(leg.account), price) for leg in group.legs]
