"""Check each action of a routing policy before it moves the keeper's funds. Pure.

    action ─▶ one bridge step between own balances ─▶ a quoted, usable and fast enough lane
           ─▶ funds, capacity, cost ─▶ step_calls: minimum output, native fee
           ─▶ value within the transfer, window and exposure limits ─▶ Shipment, calls

A policy is untrusted code. It chooses only a lane and an amount; everything else comes from the
chains and the operator's `[routing]`. It sees only the capacity that these limits leave.

Exposure is the value in flight that depends on one verifier. The window is the period of the
spending limit, `[routing] window_s`. A step's `least_out` is its minimum output.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace

from keeper.bridges import shipments
from keeper.bridges.port import (
    Bridge,
    BridgeCall,
    Crossing,
    LaneTerms,
    amount_after_fees,
    build_lane,
    step_calls,
)
from keeper.bridges.shipments import ChainAsset, Shipment
from keeper.common.hashing import keccak
from keeper.common.plan import Step
from keeper.common.routing_limits import LimitUse, RoutingLimits, SendingRoom, sending_room
from keeper.common.units import PPM, ChainId, ceil_div
from keeper.route.graph import Lane

USD = 10**6
"""µUSD in a dollar."""
_PRICE_UNITS_PER_MICRO_USD = 100
MAX_TASK_BYTES = 64
"""Bytes of a policy's task ID, which is usually a hash."""
STEP_ARGS = {"amount", "asset", "destination", "least_out", "recipient"}


@dataclass(frozen=True, slots=True)
class QuotedLane:
    """A lane's current state and the terms it was computed from.

    Args:
        bridge, crossing: identify the lane.
        lane: observed fee and latency, capacity, and whether it is cursed (halted).
        terms: the bridge's fee and capacity, read at the chains' heads.
        native_cost: gas and the bridge's native fee, in the asset's unit; None if unknown.
        known_problem: a problem that one of the keeper's transfers revealed, or empty.
    """

    bridge: Bridge
    crossing: Crossing
    lane: Lane
    terms: LaneTerms
    native_cost: int | None
    known_problem: str = ""

    @property
    def usable(self) -> bool:
        """Return whether funds may go over it."""
        return not self.lane.cursed and not self.terms.fault and not self.known_problem


@dataclass(frozen=True, slots=True)
class AssetPrice:
    """An asset's price in 10**-8 USD per whole token, and the token's decimals."""

    price: int
    decimals: int

    def value(self, amount: int) -> int:
        """Return µUSD, rounded up."""
        return ceil_div(amount * self.price, _PRICE_UNITS_PER_MICRO_USD * 10**self.decimals)


@dataclass(frozen=True, slots=True)
class RoutingState:
    """The state against which an action is checked.

    Args:
        limits: the operator's `[routing]` settings.
        account: holds the funds on every chain.
        now_ms: the node's clock.
        available: the spendable balance per chain and asset.
        quotes: by bridge address (a step's `venue`) and crossing.
        prices: per asset where it is known.
        shipments: all shipments that are kept, in the order they were decided.
        busy_chains: chains with a shipment whose transaction is not mined yet.
        is_stopped: whether a circuit breaker stops a lane.
        final_blocks: newest final block per chain.
    """

    limits: RoutingLimits
    account: bytes
    now_ms: int
    available: Mapping[ChainAsset, int]
    quotes: Mapping[tuple[bytes, Crossing], QuotedLane]
    prices: Mapping[bytes, AssetPrice]
    shipments: Sequence[Shipment]
    busy_chains: Collection[ChainId]
    is_stopped: Callable[[QuotedLane], bool]
    final_blocks: Mapping[ChainId, int]


@dataclass(frozen=True, slots=True)
class ApprovedShipment:
    """An approved shipment and its transactions."""

    shipment: Shipment
    sends: tuple[BridgeCall, ...]


def approve_shipment(
    state: RoutingState, task: bytes, steps: Sequence[Step], ttl_ms: int, reason: str
) -> ApprovedShipment | str:
    """Return the approved shipment for an action, or the reason why it is rejected.

    Args:
        state: the current state and limits.
        task: the policy's ID for the action.
        steps: the action's steps; a valid action has one.
        ttl_ms: the time that the policy allows for arrival.
        reason: the policy's reason.
    """
    try:
        step, crossing, quoted, amount = _parse_step(state, task, steps)
        price = _check_lane(state, quoted)
        sends = _checked_calls(state, step, quoted, amount, ttl_ms)
        value = _checked_value(state, quoted, price, amount)
    except ValueError as refusal:
        return str(refusal)
    id_preimage = b"".join(
        [
            *(task, step.venue, crossing.asset),
            *(number.to_bytes(32, "big") for number in (step.chain, crossing.destination, amount)),
            *(number.to_bytes(8, "big") for number in (state.now_ms, len(state.shipments))),
        ]
    )
    shipment = Shipment(
        id=keccak(id_preimage),
        task=task,
        crossing=crossing,
        bridge=step.venue,
        verifier=quoted.lane.verifier,
        amount=amount,
        quoted_out=amount_after_fees(quoted.terms, amount),
        value=value,
        decided_ms=state.now_ms,
        p95_ms=quoted.lane.p95_ms,
        first_block=state.final_blocks[crossing.destination],
        why=reason[:200],
    )
    return ApprovedShipment(shipment, sends)


def _parse_step(
    state: RoutingState, task: bytes, steps: Sequence[Step]
) -> tuple[Step, Crossing, QuotedLane, int]:
    """Return the one step, and the lane it names."""
    if len(task) > MAX_TASK_BYTES:
        raise ValueError(f"the task ID has {len(task)} bytes, above the limit of {MAX_TASK_BYTES}")
    if len(steps) != 1:
        raise ValueError(f"the action has {len(steps)} steps, but a transfer has exactly one")
    (step,) = steps
    args = dict(step.args)
    unknown = args.keys() - STEP_ARGS
    if unknown:
        raise ValueError(f"a transfer has no {min(unknown)!r} argument")
    amount, asset, to = (args.get(name) for name in ("amount", "asset", "destination"))
    if not (isinstance(amount, int) and isinstance(asset, bytes) and isinstance(to, int)):
        raise ValueError("the step needs amount, asset and destination")
    if args.get("recipient", state.account) != state.account:
        raise ValueError("the recipient is not this keeper's own account")
    crossing = Crossing(step.chain, ChainId(to), asset)
    for place in ((crossing.origin, asset), (crossing.destination, asset)):
        if place not in state.available:
            raise ValueError(
                f"chain {place[0]} holds no such asset of this keeper, or is unreachable"
            )
    quoted = state.quotes.get((step.venue, crossing))
    if quoted is None or crossing.destination not in state.final_blocks:
        raise ValueError(
            f"no configured bridge 0x{step.venue.hex()} serves this route, or it is unreachable"
        )
    return step, crossing, quoted, amount


def _check_lane(state: RoutingState, quoted: QuotedLane) -> AssetPrice:
    """Return the asset's price after the checks that do not depend on the amount.

    Raises:
        ValueError: the lane cannot be used.
    """
    limits, crossing = state.limits, quoted.crossing
    if not quoted.usable:
        raise ValueError(
            quoted.terms.fault or quoted.known_problem or "the lane is halted (cursed)"
        )
    if state.is_stopped(quoted):
        raise ValueError("a circuit breaker stops the lane")
    deadline_ms = limits.deadline_s * 1000
    if quoted.lane.p95_ms > deadline_ms:
        raise ValueError(
            f"the lane takes {quoted.lane.p95_ms} ms, over the deadline of {deadline_ms} ms"
            " (deadline_s)"
        )
    if quoted.terms.value > limits.coin_wei:  # the bridge's native-token fee, and its limit
        raise ValueError(
            f"the bridge charges {quoted.terms.value} wei, over {limits.coin_wei} (coin_wei)"
        )
    backoff_until = shipments.backoff_until(
        (one for one in state.shipments if one.bridge == quoted.lane.bridge), crossing
    )
    if state.now_ms < backoff_until:
        raise ValueError(
            f"the previous transfer failed; retry in {backoff_until - state.now_ms} ms"
        )
    if crossing.origin in state.busy_chains:
        raise ValueError(f"another transfer is being sent on chain {crossing.origin}")
    if (room := _room(state, quoted.lane.verifier)).setting in ("transfers", "window_s"):
        raise ValueError(_room_text(room))
    price = state.prices.get(crossing.asset)
    if price is None or price.price <= 0:
        raise ValueError("the asset has no price, so the USD limits cannot be checked")
    if quoted.native_cost is None:
        raise ValueError(f"the native token's price on chain {crossing.origin} is unknown")
    return price


def _room(state: RoutingState, verifier: bytes) -> SendingRoom:
    """Return the µUSD that may still depend on a verifier, and the limit that applies."""
    since_ms = state.now_ms - state.limits.window_s * 1000
    use = LimitUse(
        sum(shipment.open for shipment in state.shipments),
        *shipments.sent_since(state.shipments, since_ms),
        shipments.exposure(state.shipments, verifier),
    )
    return sending_room(state.limits, use)


def _room_text(room: SendingRoom) -> str:
    is_count = room.setting in ("transfers", "window_s")
    text = room.text if is_count else f"{room.value // USD} USD are left of {room.text}"
    return f"[routing] {room.setting}: {text}"


def binding_limit(state: RoutingState, quoted: QuotedLane) -> str:
    """Return the limit or the fault that decides `max_sendable`."""
    try:
        _check_lane(state, quoted)
    except ValueError as refusal:
        return str(refusal)
    if max_sendable(state, quoted) == quoted.lane.available:
        return f"{quoted.bridge.name} takes only {quoted.lane.available} more units"
    return _room_text(_room(state, quoted.lane.verifier))


def with_probes(state: RoutingState, *, is_stuck: bool) -> RoutingState:
    """Return the state in which measurements exclude no crossing that has no transfer under way.

    Such a crossing's lanes get their advertised figures if the policy `is_stuck`, or if all are
    too slow for `deadline_s`. One transfer can then start, and it measures its lane again.
    """
    deadline_ms = state.limits.deadline_s * 1000
    served = {
        shipment.crossing
        for shipment in state.shipments
        if shipment.open and not shipment.arrived_ms
    }
    if not is_stuck:
        lanes = (one for one in state.quotes.values() if one.usable and not state.is_stopped(one))
        served |= {one.crossing for one in lanes if one.lane.p95_ms <= deadline_ms}

    def probed(quoted: QuotedLane) -> QuotedLane:
        advertised, measured = build_lane(quoted.bridge, quoted.crossing, quoted.terms), quoted.lane
        lane = replace(
            measured,
            fee_ppm=advertised.fee_ppm,
            p50_ms=min(measured.p50_ms, advertised.p50_ms),
            p95_ms=min(measured.p95_ms, advertised.p95_ms),
        )
        return replace(quoted, lane=lane)

    quotes = {
        key: one if one.crossing in served else probed(one) for key, one in state.quotes.items()
    }
    return replace(state, quotes=quotes)


def max_sendable(state: RoutingState, quoted: QuotedLane) -> int:
    """Return the largest amount that may be sent over a lane now, in its asset."""
    try:
        price = _check_lane(state, quoted)
    except ValueError:
        return 0
    remaining = _room(state, quoted.lane.verifier).value
    units: int = remaining * _PRICE_UNITS_PER_MICRO_USD * 10**price.decimals // price.price
    return min(quoted.lane.available, units)


def _checked_calls(
    state: RoutingState, step: Step, quoted: QuotedLane, amount: int, ttl_ms: int
) -> tuple[BridgeCall, ...]:
    """Return the transactions after checking funds, capacity, time and cost."""
    limits, lane = state.limits, quoted.lane
    spendable = state.available[step.chain, quoted.crossing.asset]
    if not 0 < amount <= spendable:
        raise ValueError(f"cannot send {amount} of {spendable} available units")
    if amount > lane.available:
        raise ValueError(f"cannot send {amount} over a lane with a capacity of {lane.available}")
    if lane.p95_ms > ttl_ms:
        raise ValueError(f"the lane takes {lane.p95_ms} ms, over the policy's limit of {ttl_ms} ms")
    cost = amount - amount_after_fees(quoted.terms, amount) + (quoted.native_cost or 0)
    if cost * PPM > amount * limits.cost_ppm:
        raise ValueError(f"sending {amount} costs {cost}, over {limits.cost_ppm} ppm (cost_ppm)")
    if not isinstance(min_out := dict(step.args).get("least_out"), int) or min_out < 1:
        raise ValueError("the step needs least_out, a positive minimum output")
    return step_calls([quoted.bridge], step, state.account, quoted.terms, limits.coin_wei)


def _checked_value(state: RoutingState, quoted: QuotedLane, price: AssetPrice, amount: int) -> int:
    """Return the µUSD an amount is worth, within the operator's limits."""
    value = price.value(amount)
    remaining, setting, limit = _room(state, quoted.lane.verifier)
    if value > remaining:
        raise ValueError(
            f"the transfer is worth {value} µUSD, but only {remaining} are left of {limit}"
            f" ({setting})"
        )
    return value
