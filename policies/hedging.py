"""The built-in hedging policy: keep the net exposure to each asset small.

    net exposure = positions + collateral − debts + own funds + pending orders, over all chains
    cost of a trade = fee + gas + price impact + funding + cost of the delay

Above `start_ppm` of the band, the policy makes the cheapest trades that bring the exposure back to
`target_ppm` of it.

A decision trades in one direction and first closes positions on the opposite side. In a basis
trade, which is long on one venue and short on another, it grows the smaller side instead, because a
closed leg would have to be reopened. A `side` is +1 to buy and −1 to sell.

A `Venue` is one market where the keeper may trade for one account. `Wide` marks a 128-bit integer.
"""

import hashlib
from collections.abc import Sequence
from typing import Annotated, ClassVar

import msgspec

from keeper.common.units import PPM, ceil_div, symbol_text
from policies.interface.decisions import Act, Decision, PlanStep, Skip
from policies.interface.legs import DEBT, PERP, legs_of
from policies.interface.policy import Kind, Manifest
from policies.interface.units import Wide
from policies.interface.view import MarketView, Price, Venue
from policies.lib import sizing
from policies.lib.view_index import INCREASE, REDUCE, ViewIndex

USD = 10**6
HOUR_MS, DAY_MS = 3_600_000, 86_400_000
_BLOCKED = "no venue can be used:", "no price for ", " ms old"
"""A `Skip` has only its text, so these phrases mark one that may leave an exposure open."""
MAX_BASIS_RATIO = 4
"""A long and a short form a basis trade if neither exceeds the other by more than this factor."""
MAX_TRADES = 4
"""Trades in one decision. Any remainder waits for the next view."""
PositionKey = tuple[bytes, int, bytes, bytes]
"""(account, chain, venue, market)."""


def _ppm(text: str, maximum: int = PPM) -> msgspec.Meta:
    return msgspec.Meta(ge=0, le=maximum, description=text, extra_json_schema={"updatable": True})


def _number(text: str) -> msgspec.Meta:
    return msgspec.Meta(ge=0, description=text, extra_json_schema={"updatable": True})


class HedgingConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The operator's settings."""

    accounts: Annotated[
        tuple[str, ...],
        msgspec.Meta(
            description="Ids (hex) of the accounts to hedge; empty: those this keeper trades for.",
            extra_json_schema={"updatable": True},
        ),
    ] = ()
    inventory: Annotated[
        bool,
        msgspec.Meta(
            description="Whether the keeper's own funds count as exposure.",
            extra_json_schema={"updatable": True},
        ),
    ] = True
    band: Annotated[int, _number("Maximum net exposure to one asset, long or short, in µUSD.")] = (
        10_000 * USD
    )
    start_ppm: Annotated[int, _ppm("Share of the band at which hedging starts.")] = 850_000
    target_ppm: Annotated[int, _ppm("Share of the band that a hedge returns to.")] = 600_000
    most_value: Annotated[int, _number("Largest position of one market at a venue, in µUSD.")] = (
        1_000_000 * USD
    )
    max_cost_ppm: Annotated[int, _ppm("Maximum cost of a trade, including funding.")] = 10_000
    hold_ms: Annotated[int, _number("Expected holding time, over which funding is counted.")] = (
        8 * HOUR_MS
    )
    waiting_ppm: Annotated[
        int, _ppm("Cost of waiting an hour for a trade, as a share of its value.")
    ] = 6_000
    credit: Annotated[
        int, _number("Credit that a node asks for at every venue, for its first account, in µUSD.")
    ] = 0
    gas_units: Annotated[int, _number("Gas of one trade.")] = 300_000
    max_age_ms: Annotated[int, _number("Maximum age of a price, in milliseconds.")] = 60_000


class HedgeOption(msgspec.Struct, frozen=True):
    """A possible trade at a venue, with its maximum size and its cost."""

    venue: Venue
    closes: bool
    max_value: int
    """µUSD."""
    cost_ppm: int


class Exposure:
    """The net exposure to each asset in µUSD, and the positions by account, venue and market."""

    def __init__(self, view: MarketView, accounts: frozenset[bytes], inventory: bool) -> None:
        self.prices = {price.market: price for price in view.prices}
        self.net: dict[bytes, int] = {}
        self.sizes: dict[PositionKey, int] = {}
        self.waiting: dict[PositionKey, int] = {}
        """The net size of pending orders, which `sizes` includes."""
        self.unpriced: set[bytes] = set()
        """Holdings without a price, whose underlying asset is therefore unknown."""
        self.hedged_accounts = accounts or frozenset(venue.account for venue in view.venues)
        for account in view.accounts:
            if account.account not in self.hedged_accounts:
                continue
            for leg in legs_of(account):
                self._add(leg.market, -leg.size if leg.kind == DEBT else leg.size)
                if leg.kind == PERP:
                    key = (account.account, leg.chain, leg.venue, leg.market)
                    self.sizes[key] = leg.size
        for venue in view.venues:
            if venue.account in self.hedged_accounts and venue.waiting:
                self._add(venue.market, int(venue.waiting))
                self.waiting[position_key(venue)] = int(venue.waiting)
                self.sizes[position_key(venue)] = self.sizes.get(position_key(venue), 0) + int(
                    venue.waiting
                )
        for holding in view.inventory if inventory else ():
            self._add(holding.asset, int(holding.available) + int(holding.in_flight))

    def _add(self, market: bytes, size: int) -> None:
        price = self.prices.get(market)
        if price is None or price.price <= 0:
            self.unpriced |= {market} if size else set()
            return
        asset, worth = underlying_of(price), sizing.value_floor(size, price.price, price.decimals)
        self.net[asset] = self.net.get(asset, 0) + worth

    def size_at(self, venue: Venue) -> int:
        """Return a position as it will be once its pending orders are filled."""
        return self.sizes.get(position_key(venue), 0)

    def would_self_trade(self, venue: Venue, side: int) -> bool:
        """Return whether a trade would match a position or order of one of the hedged accounts."""
        own_key = position_key(venue)
        return any(
            sizes.get(key, 0) * side < 0 and key[1:] == own_key[1:] and key != skipped
            for sizes, skipped in ((self.sizes, own_key), (self.waiting, b""))
            for key in sizes
        )


def position_key(venue: Venue) -> PositionKey:
    """Return the key of a position."""
    return venue.account, venue.chain, venue.venue, venue.market


def underlying_of(price: Price) -> bytes:
    """Return the underlying asset of a price: its `coin`, or the market if that is empty."""
    return price.coin or price.market


def is_blocked(decision: Decision) -> bool:
    """Return whether a decision says that a hedge lacks a usable venue or price."""
    return isinstance(decision, Skip) and any(phrase in decision.why for phrase in _BLOCKED)


def task_of(asset: bytes) -> bytes:
    """Return the task id of an asset's trades. Only one decision is open at a time."""
    return hashlib.blake2b(b"hedging" + asset, digest_size=32).digest()


def _usd(micro: int) -> str:
    return f"{abs(micro) // USD:,}.{abs(micro) % USD // 10_000:02d}"


class Hedging:
    """Keeps the net exposure to every asset within a band."""

    manifest: ClassVar[Manifest] = Manifest(
        kind=Kind.HEDGING,
        config=HedgingConfig,
        wants=("venues", "accounts", "inventory", "prices", "depth", "gas"),
    )

    def __init__(self, config: HedgingConfig | None = None) -> None:
        self.config = config or HedgingConfig()
        self._accounts = frozenset(
            bytes.fromhex(text.removeprefix("0x")) for text in self.config.accounts
        )

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Return a decision per asset that some venue trades. The policy keeps no state."""
        index, exposure = ViewIndex(view), Exposure(view, self._accounts, self.config.inventory)
        venues_by_asset: dict[bytes, list[Venue]] = {}
        for venue in view.venues:
            price = index.prices.get(venue.market)
            venues_by_asset.setdefault(underlying_of(price) if price else venue.market, []).append(
                venue
            )
        return [
            self._hedge_asset(index, exposure, asset, venues_by_asset[asset])
            for asset in sorted(venues_by_asset)
        ], state

    def _hedge_asset(
        self, index: ViewIndex, exposure: Exposure, asset: bytes, venues: list[Venue]
    ) -> Decision:
        """Return the trades for an asset, or the reason for making none."""
        config, task, name = self.config, task_of(asset), symbol_text(asset)
        price_problem = index.price_fault(
            {venue.market for venue in venues} | exposure.unpriced, config.max_age_ms
        )
        if price_problem:
            return Skip(task, price_problem)
        net = exposure.net.get(asset, 0)
        summary = f"{name} is {_usd(net)} USD {'short' if net < 0 else 'long'}"
        if abs(net) * PPM <= config.band * config.start_ppm:
            return Skip(task, f"{summary}, within its band of {_usd(config.band)}")
        side = 1 if net < 0 else -1
        excess_uusd = abs(net) - config.band * config.target_ppm // PPM
        choices, refusals = self._choices(index, exposure, venues, side, excess_uusd)
        steps: list[PlanStep] = []
        descriptions: list[str] = []
        for choice in choices[:MAX_TRADES]:
            notional = min(excess_uusd, choice.max_value)
            step = _step(len(steps), choice, exposure, notional, side)
            if step is not None:
                excess_uusd -= notional
                steps.append(step)
                descriptions.append(_trade_text(choice, notional, side))
            if excess_uusd <= 0:
                break
        if not steps:
            return Skip(task, f"{summary}, and no venue can be used: {'; '.join(refusals)}")
        size = sum(abs(int(step.numbers[0][1])) for step in steps)
        reason = f"{summary} of at most {_usd(config.band)}: {', '.join(descriptions)}"
        return Act(task, price=0, size=Wide(size), ttl_ms=60_000, why=reason, steps=tuple(steps))

    def _choices(
        self, index: ViewIndex, exposure: Exposure, venues: list[Venue], side: int, excess_uusd: int
    ) -> tuple[list[HedgeOption], list[str]]:
        """Return the possible trades, best first, and the reasons that rule out the others."""
        options, refusals = list[HedgeOption](), list[str]()
        sizes = [exposure.size_at(venue) for venue in venues]
        longs, shorts = (sum(max(0, direction * size) for size in sizes) for direction in (1, -1))
        is_basis_trade = 0 < max(longs, shorts) <= MAX_BASIS_RATIO * min(longs, shorts)
        closable = any(size * side < 0 for size in sizes)
        for venue, size in sorted(
            zip(venues, sizes, strict=True), key=lambda pair: position_key(pair[0])
        ):
            if venue.account not in exposure.hedged_accounts:
                continue
            reversed_later = closable and is_basis_trade == (size * side < 0)
            choice = self._choice(
                index, exposure, venue, size, side, excess_uusd, reversed_later=reversed_later
            )
            if isinstance(choice, str):
                refusals.append(f"chain {venue.chain}: {choice}")
            else:
                options.append(choice)
        options.sort(
            key=lambda option: (option.cost_ppm, option.closes, -min(option.max_value, excess_uusd))
        )
        return options, refusals or ["none is known"]

    def _choice(
        self,
        index: ViewIndex,
        exposure: Exposure,
        venue: Venue,
        size: int,
        side: int,
        excess_uusd: int,
        *,
        reversed_later: bool,
    ) -> HedgeOption | str:
        """Return the possible trade at a venue with its cost, or the reason why there is none.

        The fee counts twice if the trade must be `reversed_later`: when it closes one side of a
        basis trade, or opens a position although one on the opposite side could be closed.
        """
        config, view, price = self.config, index.view, index.prices[venue.market]
        closes = size * side < 0
        position_value = sizing.value_floor(abs(size), price.price, price.decimals)
        action = REDUCE if closes else INCREASE
        if index.stopped(action, venue.chain, venue.market, venue.account):
            return "a breaker stops it"
        if exposure.would_self_trade(venue, side):
            return "it would trade against an own position or order"
        if not closes and (size - int(venue.waiting)) * side < 0:
            return "the position there is being closed"
        if closes:
            max_value = position_value + 1  # the value is rounded down
        elif venue.until_ms <= view.now_ms + venue.latency_ms:
            return "the credit expires before the trade"
        else:  # `room` is the notional that the account's credit still allows
            max_value = min(venue.room, config.most_value - position_value)
        if max_value <= 0:
            return "the limit is reached"
        value = min(excess_uusd, max_value)
        gas = index.gas_cost(venue.chain, config.gas_units)
        if gas is None:
            return "the price of gas is not known"
        impact = self._impact(index, venue, sizing.size_for(value, price.price, price.decimals))
        if impact is None:
            return "the market is too thin"
        cost = (
            venue.fee_ppm * (1 + reversed_later)
            + impact
            + ceil_div((venue.fee_fixed + gas) * PPM, value)
        )
        daily = side * venue.funding_ppm + (-1 if closes else 1) * venue.borrowing_ppm
        cost += ceil_div(daily * config.hold_ms, DAY_MS)
        cost += ceil_div(config.waiting_ppm * venue.latency_ms, HOUR_MS)
        if cost > config.max_cost_ppm:
            return f"it costs {cost} ppm"
        return HedgeOption(venue, closes, max_value, cost)

    def _impact(self, index: ViewIndex, venue: Venue, size: int) -> int | None:
        """Return a trade's price impact in ppm. A venue without a depth curve has none."""
        curves = [
            depth
            for depth in index.depth.get((venue.chain, venue.market), ())
            if depth.venue == venue.venue
        ]
        return sizing.impact_ppm(curves[0].points, size) if curves else 0


def _step(
    number: int, choice: HedgeOption, exposure: Exposure, notional: int, side: int
) -> PlanStep | None:
    """Return the step of a trade, or None if its size rounds to zero."""
    venue, price = choice.venue, exposure.prices[choice.venue.market]
    size = sizing.size_within(notional, price.price, price.decimals)
    if choice.closes:
        size = min(size, abs(exposure.size_at(venue)))
    if not size:
        return None
    kind, signed = ("reduce", size) if choice.closes else ("open", side * size)
    return PlanStep(
        id=f"{kind}-{number}",
        chain=venue.chain,
        kind="reduce" if choice.closes else "open",
        venue=venue.venue,
        numbers=(("size", Wide(signed)),),
        blobs=(("account", venue.account), ("market", venue.market)),
    )


def _trade_text(choice: HedgeOption, notional: int, side: int) -> str:
    """Describe a trade and the parts of its cost."""
    venue = choice.venue
    action = "close" if choice.closes else "open"
    direction = "short" if (side < 0) != choice.closes else "long"
    return (
        f"{action} {_usd(notional)} {direction} on chain {venue.chain} for {choice.cost_ppm} ppm"
        f" (fee {venue.fee_ppm}, funding {side * venue.funding_ppm} a day,"
        f" {venue.latency_ms // 1000} s)"
    )
