"""The built-in routing policy: keep this keeper's own funds where they will be needed.

Each balance (one asset on one chain) has two levels, which follow from a forecast of its outflow.
When it falls below `low`, the policy refills it to `high` from a balance that is above its own
`high`. A forecast cannot foresee a crash, and an empty balance shows no outflow at all, so a
balance that was recently spent from also keeps a reserve. A transfer takes the cheapest lane (one
direction of a bridge) that arrives before the balance runs out, or otherwise the fastest lane.

The funds that this keeper's duties may take in a crash count as already committed. They never leave
the loan's chain, and a balance that lacks them is refilled before all others, by the fastest lane.

With `order_value`, waiting orders that pay for a transfer come next, before the forecasts.

The policy bids for nothing. Funds in flight count as present, so a transfer is ordered only once.
The keeper's own transfers do not count as demand. If a view (the policy's input) does not report
them, they are estimated from the funds in flight.
"""

from collections.abc import Mapping, Sequence
from typing import Annotated, ClassVar

import msgspec

from keeper.common.units import PPM, ceil_div, symbol_text
from policies.interface.decisions import Act, Decision, PlanStep, Skip
from policies.interface.frames import decoder, encoder
from policies.interface.policy import Kind, Manifest
from policies.interface.units import Wide
from policies.interface.view import BridgeQuote, Holding, MarketView
from policies.lib.duties import held_needs
from policies.lib.inventory_levels import Demand, Levels, Stock, levels, order_quantity, spare
from policies.lib.skip_causes import CLOSED_LANES, NO_BALANCE, SHORT, refill_task
from policies.lib.view_index import EVERYWHERE, active_stops
from policies.lib.waiting_orders import funds_for_orders

Key = tuple[int, bytes]
"""(chain, asset) of a balance."""
IN_USE_MS = 7 * 86_400_000
"""How long a balance keeps its reserve after it was last spent from."""
NEAR_LEVEL = 20
"""A balance that is this many times its shortfall is no cause for an alert."""
_MAX_WIDE = (1 << 126) - 1
"""A bound that fits `Wide`, the API's 128-bit integer."""


class RoutingConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The operator's settings."""

    floor: Annotated[
        int, msgspec.Meta(ge=0, description="Minimum balance of every asset on every chain.")
    ] = 0
    weight_ppm: Annotated[
        int, msgspec.Meta(ge=1, le=PPM, description="Weight of the newest outflow in the forecast.")
    ] = 200_000
    holding_ppm_per_day: Annotated[
        int, msgspec.Meta(ge=1, le=PPM, description="Cost of idle funds per day.")
    ] = 200
    max_cost_ppm: Annotated[
        int, msgspec.Meta(ge=0, le=PPM, description="Maximum cost of a transfer.")
    ] = 3_000
    deadline_ms: Annotated[
        int, msgspec.Meta(ge=1_000, description="Maximum p95 latency of a bridge to use.")
    ] = 3_600_000
    max_security: Annotated[
        int,
        msgspec.Meta(
            ge=0,
            le=3,
            description="Weakest bridge to use: 0 canonical, 1 optimistic, 2 bonded, 3 multisig.",
        ),
    ] = 2
    reserve_ppm: Annotated[
        int,
        msgspec.Meta(
            ge=0,
            le=PPM,
            description="Refill a recently used balance below this share of an even split; 0: off.",
        ),
    ] = 500_000
    crash_ppm: Annotated[
        int,
        msgspec.Meta(
            ge=0,
            le=PPM,
            description="Fall of all collateral that the funds for duties must cover. Use the"
            " protection policy's value.",
        ),
    ] = PPM
    order_value: Annotated[
        int,
        msgspec.Meta(
            ge=0,
            description="Move funds for waiting orders of up to this many µUSD; 0: off. Use the"
            " filling policy's most_value. Another party may still fill the order first.",
        ),
    ] = 0


class ObservedBalance(msgspec.Struct, frozen=True, array_like=True):
    """One balance in the previous view, with the mean and deviation of its outflow per 1,000 s."""

    chain: int
    asset: bytes
    held: Wide
    in_flight: Wide
    mean: Wide
    deviation: Wide
    used_ms: int | None = None
    """When funds last left other than by the keeper's own transfer."""


class ProposedMove(msgspec.Struct, frozen=True, array_like=True):
    """A transfer that the policy proposed in the previous view."""

    origin: int
    destination: int
    asset: bytes
    amount: Wide


class RoutingMemory(msgspec.Struct, frozen=True, array_like=True):
    """The state that is carried from view to view."""

    now_ms: int
    seen: tuple[ObservedBalance, ...]
    sent: tuple[ProposedMove, ...]


class Routing:
    """Moves inventory from where it is spare to where it runs short."""

    manifest: ClassVar[Manifest] = Manifest(
        kind=Kind.ROUTING, config=RoutingConfig, wants=("inventory", "bridges", "duties")
    )

    def __init__(self, config: RoutingConfig | None = None) -> None:
        self.config = config or RoutingConfig()

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Return one decision per balance that is too low, and the forecasts as the next state."""
        holdings = {(row.chain, row.asset): row for row in view.inventory}
        stocks, uncovered = _stocks(view, self.config)
        demand, last_used_ms = self._demand(view, holdings, _decode_state(state))
        targets = {
            key: self._levels(key, demand[key], key in last_used_ms, view, stocks)
            for key in holdings
        }
        lasts_ms = {key: _lasts_ms(stocks[key], demand[key]) for key in (*last_used_ms, *uncovered)}
        if self.config.order_value:
            needs = funds_for_orders(
                view, stocks, _lanes(view, self.config), self.config.order_value
            )
            targets = _with_orders(targets, needs, stocks, self.config.floor)
            lasts_ms |= dict.fromkeys(needs, 0)
        decisions = _transfers(view, stocks, uncovered, targets, lasts_ms, self.config)
        return decisions, _pack(view, demand, last_used_ms, holdings, decisions)

    def _levels(
        self, key: Key, demand: Demand, in_use: bool, view: MarketView, stocks: dict[Key, Stock]
    ) -> Levels:
        lanes = [
            lane for lane in _lanes(view, self.config) if (lane.destination, lane.asset) == key
        ]
        lead_ms = min((lane.p95_ms for lane in lanes), default=0)
        # `coin_cost` is a lane's gas and native fee, in units of the asset.
        fixed_cost = min((lane.fee_fixed + lane.coin_cost for lane in lanes), default=0)
        base_levels = levels(demand, lead_ms, fixed_cost, self.config.holding_ppm_per_day)
        lift = max(self.config.floor - base_levels.low, 0)
        base_levels = Levels(base_levels.low + lift, base_levels.high + lift)
        if not in_use:
            return base_levels
        # `position` is the balance plus the funds in flight, less those already committed.
        funds = [stock.position for (_, asset), stock in stocks.items() if asset == key[1]]
        even_share = sum(funds) // len(funds)
        reserve = even_share * self.config.reserve_ppm // PPM
        return Levels(
            max(base_levels.low, reserve), max(base_levels.high, min(2 * reserve, even_share))
        )

    def _demand(
        self, view: MarketView, holdings: dict[Key, Holding], memory: RoutingMemory | None
    ) -> tuple[dict[Key, Demand], dict[Key, int]]:
        """Return the outflow forecast of every balance, and when those in use were last used."""
        demand = {key: Demand() for key in holdings}
        used: dict[Key, int] = {}
        if memory is None:
            return demand, used
        moved = _estimate_own_outflows(memory, holdings)
        for before in memory.seen:
            key = (before.chain, before.asset)
            row = holdings.get(key)
            if row is not None:
                arrived = max(int(before.in_flight) - int(row.in_flight), 0)
                # `row.own` is the net inflow from the keeper's own transfers, if it is known.
                own_inflow = arrived - moved.get(key, 0) if row.own is None else int(row.own)
                outflow = int(before.held) + own_inflow - int(row.available)
                previous = Demand(int(before.mean), int(before.deviation))
                span_ms = view.now_ms - memory.now_ms
                demand[key] = previous.updated(outflow, span_ms, self.config.weight_ppm)
                used_ms = view.now_ms if outflow > 0 else before.used_ms
                if used_ms is not None and view.now_ms - used_ms < IN_USE_MS:
                    used[key] = used_ms
        return demand, used


def refill(
    view: MarketView, targets: Mapping[Key, int], refill_ppm: int, config: RoutingConfig
) -> list[Decision]:
    """Return a transfer to each balance that is below a share of its target, from spare ones."""
    stocks, uncovered = _stocks(view, config)
    wanted = {key: targets.get(key, 0) for key in stocks}
    by_key = {key: Levels(amount * refill_ppm // PPM, amount) for key, amount in wanted.items()}
    assets = ", ".join(sorted({symbol_text(asset) for _, asset in stocks})) or "unknown"
    unknown = [
        Skip(
            refill_task(*key),
            f"{NO_BALANCE} {_name(key)} to refill; its assets are {assets}",
        )
        for key in sorted(targets.keys() - stocks.keys())
    ]
    lasts_ms = dict.fromkeys(uncovered, 0)
    return [*_transfers(view, stocks, uncovered, by_key, lasts_ms, config), *unknown]


def _with_orders(
    targets: Mapping[Key, Levels], needs: Mapping[Key, int], stocks: Mapping[Key, Stock], floor: int
) -> dict[Key, Levels]:
    """Return levels that cover the orders. While one lacks funds, forecasts hold none back."""
    short = {
        asset for (chain, asset), need in needs.items() if stocks[chain, asset].position < need
    }
    raised = {}
    for key, usual in targets.items():
        base, need = Levels(floor, floor) if key[1] in short else usual, needs.get(key, 0)
        high, position = max(base.high, need), stocks[key].position
        if need and position < need:  # a transfer of a small remainder would cost too much
            high = max(high, position + need // NEAR_LEVEL)
        raised[key] = Levels(max(base.low, need), high)
    return raised


def _stocks(view: MarketView, config: RoutingConfig) -> tuple[dict[Key, Stock], set[Key]]:
    """Return every balance without its funds for duties, and the balances that lack those."""
    needs = held_needs(view.duties, config.crash_ppm)
    stocks = {
        (row.chain, row.asset): _stock(row, needs[row.chain, row.asset]) for row in view.inventory
    }
    return stocks, {key for key, stock in stocks.items() if needs[key] and stock.position < 0}


def _transfers(
    view: MarketView,
    stocks: Mapping[Key, Stock],
    uncovered: set[Key],
    targets: Mapping[Key, Levels],
    lasts_ms: Mapping[Key, int],
    config: RoutingConfig,
) -> list[Decision]:
    """Return one decision per balance that is too low, those that lack funds for duties first."""
    spare_funds = {key: spare(stock, targets[key]) for key, stock in stocks.items()}
    return [
        _replenish(key, shortfall, lasts_ms.get(key, _MAX_WIDE), view, spare_funds, config)
        or _skip(key, shortfall, stocks[key], view, spare_funds, config)
        for key in sorted(stocks, key=lambda key: (key not in uncovered, key))
        if (shortfall := order_quantity(stocks[key], targets[key])) > 0
    ]


def _name(key: Key) -> str:
    return f"{symbol_text(key[1])} on chain {key[0]}"


def _lanes(view: MarketView, config: RoutingConfig) -> list[BridgeQuote]:
    """Return the usable lanes. A full lane is included, because its latency is still known."""
    # A circuit breaker's scope is what it stops, such as one bridge, or `EVERYWHERE`.
    stopped = {breaker.scope for breaker in active_stops(view)}
    return [
        lane
        for lane in view.bridges
        if lane.p95_ms <= config.deadline_ms
        and lane.security <= config.max_security
        and lane.fee_ppm < PPM
        and EVERYWHERE not in stopped
        and lane.bridge.ljust(32, b"\0") not in stopped
    ]


def _replenish(
    key: Key,
    shortfall: int,
    lasts_ms: int,
    view: MarketView,
    spare_funds: dict[Key, int],
    config: RoutingConfig,
) -> Act | None:
    """Return the best transfer to a balance that will run out in `lasts_ms`, if there is one.

    Any remainder of the shortfall waits for the next view.
    """
    best: tuple[int, int, int, bytes, int, BridgeQuote] | None = None
    for lane in _lanes(view, config):
        if (lane.destination, lane.asset) != key:
            continue
        amount, rate = _amount_and_rate(lane, shortfall, spare_funds)
        if amount <= lane.fee_fixed or rate > config.max_cost_ppm:
            continue
        late_ms = max(0, lane.p95_ms - lasts_ms)
        offer = (late_ms, rate, lane.p95_ms, lane.bridge, amount, lane)
        best = offer if best is None or offer[:4] < best[:4] else best
    if best is None:
        return None
    _, rate, _, _, amount, lane = best
    spare_funds[(lane.origin, lane.asset)] -= amount
    min_out = amount - ceil_div(amount * lane.fee_ppm, PPM) - lane.fee_fixed
    step = PlanStep(
        id="move",
        chain=lane.origin,
        kind="bridge",
        venue=lane.bridge,
        numbers=(
            ("amount", Wide(amount)),
            ("destination", Wide(lane.destination)),
            ("least_out", Wide(min_out)),
        ),
        blobs=(("asset", lane.asset),),
    )
    reason = f"{_name(key)} is {shortfall} short; {amount} from chain {lane.origin} at {rate} ppm"
    return Act(
        refill_task(*key),
        price=0,
        size=Wide(amount),
        ttl_ms=config.deadline_ms,
        why=reason,
        steps=(step,),
    )


def _amount_and_rate(
    lane: BridgeQuote, shortfall: int, spare_funds: Mapping[Key, int]
) -> tuple[int, int]:
    """Return the amount to send over a lane, and its cost in ppm."""
    free = min(spare_funds.get((lane.origin, lane.asset), 0), int(lane.capacity))
    amount = min(ceil_div((shortfall + lane.fee_fixed) * PPM, max(PPM - lane.fee_ppm, 1)), free)
    cost = ceil_div(amount * lane.fee_ppm, PPM) + lane.fee_fixed + lane.coin_cost
    return amount, ceil_div(cost * PPM, max(amount, 1))


def _skip(
    key: Key,
    shortfall: int,
    stock: Stock,
    view: MarketView,
    spare_funds: Mapping[Key, int],
    config: RoutingConfig,
) -> Skip:
    """Return why no lane refills a balance, with the setting that rules out each one."""
    causes = [
        _obstacle(lane, shortfall, view, spare_funds, config)
        for lane in view.bridges
        if (lane.destination, lane.asset) == key
    ]
    decimals = next((row.decimals for row in view.prices if row.market == key[1]), None)
    amount = shortfall if decimals is None else f"{shortfall / 10**decimals:,.2f}"
    verdict = "it is near its level" if shortfall * NEAR_LEVEL <= stock.position else SHORT
    why = "; ".join(dict.fromkeys(causes)) or CLOSED_LANES
    return Skip(refill_task(*key), f"{_name(key)} is {amount} short, and {verdict}; {why}")


def _obstacle(
    lane: BridgeQuote,
    shortfall: int,
    view: MarketView,
    spare_funds: Mapping[Key, int],
    config: RoutingConfig,
) -> str:
    """Return why a lane was not chosen."""
    if lane.security > config.max_security:
        return f"its bridges need max_security = {lane.security} in [policy.routing]"
    if lane.p95_ms > config.deadline_ms:
        return f"a lane takes {lane.p95_ms} ms, over deadline_ms = {config.deadline_ms}"
    if lane.fee_ppm > config.max_cost_ppm or lane.fee_ppm >= PPM:
        return f"a lane costs {lane.fee_ppm} ppm, over max_cost_ppm = {config.max_cost_ppm}"
    if lane not in _lanes(view, config):
        return "a circuit breaker stops a lane"
    amount, rate = _amount_and_rate(lane, shortfall, spare_funds)
    spare_there = spare_funds.get((lane.origin, lane.asset), 0)
    cost = f"a transfer costs {rate} ppm, over max_cost_ppm = {config.max_cost_ppm}"
    if amount == spare_there:
        return f"chain {lane.origin} has too few spare funds" + f": {cost}" * (amount > 0)
    return CLOSED_LANES + f": {cost}" * (amount > 0) if amount == lane.capacity else cost


def _lasts_ms(stock: Stock, demand: Demand) -> int:
    """Return how long a balance lasts if the outflow is one deviation above forecast."""
    rate = max(1, demand.mean + demand.deviation)
    return max(0, stock.balance - stock.promised) * 1_000_000 // rate


def _estimate_own_outflows(memory: RoutingMemory, holdings: dict[Key, Holding]) -> dict[Key, int]:
    """Estimate the keeper's own outflows from the proposed moves that now appear in flight."""
    was_in_flight = {(seen.chain, seen.asset): int(seen.in_flight) for seen in memory.seen}
    moved: dict[Key, int] = {}
    for move in memory.sent:
        target = (move.destination, move.asset)
        row = holdings.get(target)
        if row is not None and int(row.in_flight) > was_in_flight.get(target, 0):
            origin = (move.origin, move.asset)
            moved[origin] = moved.get(origin, 0) + int(move.amount)
    return moved


def _decode_state(state: bytes) -> RoutingMemory | None:
    """Decode the state. An unreadable state, such as an older version's, is ignored."""
    if not state:
        return None
    try:
        memory: RoutingMemory = decoder(RoutingMemory)(state)
    except msgspec.MsgspecError, ValueError:
        return None
    return memory


def _pack(
    view: MarketView,
    demand: dict[Key, Demand],
    used: dict[Key, int],
    holdings: dict[Key, Holding],
    decisions: Sequence[Decision],
) -> bytes:
    seen = tuple(
        ObservedBalance(
            *key,
            holdings[key].available,
            holdings[key].in_flight,
            _clamp(forecast.mean),
            _clamp(forecast.deviation),
            used.get(key),
        )
        for key, forecast in sorted(demand.items())
    )
    sent = []
    for decision in decisions:
        if isinstance(decision, Act):
            (step,) = decision.steps
            numbers, blobs = dict(step.numbers), dict(step.blobs)
            target = int(numbers["destination"])
            sent.append(ProposedMove(step.chain, target, blobs["asset"], numbers["amount"]))
    return encoder().encode(RoutingMemory(view.now_ms, seen, tuple(sent)))


def _clamp(rate: int) -> Wide:
    """Clamp a rate to what the state can hold. Larger values are not realistic amounts."""
    return Wide(max(min(rate, _MAX_WIDE), -_MAX_WIDE))


def _stock(row: Holding, for_duties: int) -> Stock:
    """Return a balance without the funds for duties, for which funds in flight cannot stand in."""
    return Stock(int(row.available) - for_duties, int(row.in_flight), int(row.reserved))
