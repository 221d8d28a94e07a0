"""No policy request can exceed a cap, an exposure limit or a deadline."""

import random
from dataclasses import replace

import pytest
from hypothesis import event, given, settings
from hypothesis import strategies as st

from keeper.bridges import limits as permits
from keeper.bridges.hyperlane.lane import Hyperlane
from keeper.bridges.limits import (
    USD,
    ApprovedShipment,
    AssetPrice,
    QuotedLane,
    RoutingState,
    approve_shipment,
)
from keeper.bridges.port import Crossing, LaneTerms, LaneTiming
from keeper.bridges.shipments import NO_OBSERVATION, Shipment, ShipmentState, inventories
from keeper.bridges.statistics import current_lane, lane_history
from keeper.common.plan import Step, StepKind
from keeper.settings.sections import RoutingLimits
from tests.support.bridges.warp_chains import AWAY, ENDS, HOME, USDC

ME = b"\x0c" * 20
PRICE = AssetPrice(3 * 10**8, 6)
BRIDGES = tuple(
    Hyperlane(
        USDC,
        [replace(end, router=bytes([place]) * 19 + bytes([end.chain])) for end in ENDS.values()],
        (b"\x01" * 20,), 1,
        verifier=bytes([place % 2]) * 32, timing=LaneTiming(1_000, 20_000 * place),
    )
    for place in (1, 2, 3)
)  # fmt: skip
PLACES = ((HOME, USDC), (AWAY, USDC))
Act = tuple[int, int, int, int, int, int, int, int]


def drawn_limits(rng: random.Random) -> RoutingLimits:
    return RoutingLimits(
        transfer_usd=rng.randint(300, 3_000),
        window_usd=rng.randint(1_000, 9_000),
        window_s=rng.randint(1, 600),
        exposure_usd=rng.randint(1_000, 6_000),
        transfers=rng.randint(1, 5),
        deadline_s=rng.choice([30, 50, 90, 90, 90, 90]),
        cost_ppm=rng.choice([1, 100, 10_000]),
        coin_wei=rng.choice([0, 3, 3, 3]),
    )


def drawn_act(rng: random.Random) -> Act:
    """Return a random policy request. About half of them are within most limits."""
    return (
        rng.randint(0, 3),
        rng.randint(0, 1),
        rng.choice([rng.randint(1, 900) * 10**6] * 4 + [rng.randint(-5, 5)]),
        rng.randint(1, 1_001_000),
        rng.choice([90_000] * 3 + [30_000, 1_000]),
        rng.choice([0, 0, 100, 4_000]),
        rng.choice([10**11 + at for at in range(5)] + [500 * 10**6, 0]),
        rng.randint(0, 3),
    )


class Env:
    """A model of balances, shipments and a clock that checks arbitrary policy requests."""

    def __init__(self, limits: RoutingLimits) -> None:
        self.limits, self.now = limits, 10**6
        self.balances = dict.fromkeys(PLACES, 4_000 * 10**6)
        self.known: list[Shipment] = []
        self.sent: list[tuple[int, Shipment]] = []

    def board(self, quotes: dict[tuple[bytes, Crossing], QuotedLane]) -> RoutingState:
        rows = inventories(self.balances, self.known, {}, {})
        return RoutingState(
            self.limits, ME, self.now,
            {place: inventory.available for place, inventory in rows.items()},
            quotes, {USDC: PRICE}, self.known, (), lambda _: False, {HOME: 1, AWAY: 1},
        )  # fmt: skip

    def ask(self, act: Act) -> None:
        which, way, amount, least_ppm, ttl_ms, fee_ppm, room, after = act
        least = amount * least_ppm // 10**6
        bridge = BRIDGES[which % 3]
        crossing = bridge.crossings()[way]
        terms = LaneTerms(0, fee_ppm, which, room)
        lane = current_lane(bridge, crossing, terms, lane_history((), terms, (), self.now))
        venue = bridge.address(crossing)
        coin = (0, 10**4, 0, 10**4, None)[room % 5]
        quoted = QuotedLane(bridge, crossing, lane, terms, coin)
        args = {"amount": amount, "asset": USDC, "destination": crossing.destination}
        named = tuple((args | {"least_out": least}).items())
        step = Step("move", crossing.origin, StepKind.BRIDGE, venue, named)
        verdict = approve_shipment(
            self.board({(venue, crossing): quoted}), b"t", [step], ttl_ms, ""
        )
        if isinstance(verdict, ApprovedShipment):
            shipment = verdict.shipment
            assert lane.p95_ms <= min(ttl_ms, self.limits.deadline_s * 1000)
            assert 0 < shipment.amount <= min(room, self.balances[shipment.origin])
            assert max(least, 1) <= shipment.quoted_out <= shipment.amount
            assert coin is not None, "the native fee is known"
            cost = shipment.amount - shipment.quoted_out + coin
            assert cost * 10**6 <= shipment.amount * self.limits.cost_ppm
            assert sum(send.value for send in verdict.sends) <= self.limits.coin_wei
            self.known.append(shipment)
            self.sent.append((self.now, shipment))
        self.checked()
        self.end(after)
        self.now += 10_000 * after

    def end(self, how: int) -> None:
        """Advance the oldest open shipment to the state that `how` selects; 0 leaves it as is."""
        place = next((at for at, shipment in enumerate(self.known) if shipment.open), None)
        if place is None or how == 0:
            return
        shipment = self.known[place]
        state = (ShipmentState.SENT, ShipmentState.ARRIVED, ShipmentState.DROPPED)[how - 1]
        if shipment.state is ShipmentState.SENT and state is ShipmentState.DROPPED:
            return
        if shipment.state is ShipmentState.WANTED and state is not ShipmentState.DROPPED:
            self.balances[shipment.origin] -= shipment.amount
        if state is ShipmentState.ARRIVED:
            self.balances[shipment.destination] += shipment.quoted_out
        self.known[place] = replace(
            shipment, state=state, ended_ms=0 if state is ShipmentState.SENT else self.now
        )

    def checked(self) -> None:
        """Recompute every limit from the list of sent shipments."""
        limits, in_flight = self.limits, [shipment for shipment in self.known if shipment.open]
        dollars = [
            (at, -(-3 * shipment.amount // 1)) for at, shipment in self.sent
        ]  # µUSD at 3 USD each
        assert all(value <= limits.transfer_usd * USD for _, value in dollars)
        assert len(in_flight) <= limits.transfers
        for bridge in BRIDGES:
            exposure = sum(
                3 * shipment.amount
                for shipment in in_flight
                if shipment.verifier == bridge.verifier
            )
            assert exposure <= limits.exposure_usd * USD
        dropped = {
            shipment.id for shipment in self.known if shipment.state is ShipmentState.DROPPED
        }
        for now, _ in self.sent:
            window = sum(
                3 * shipment.amount for at, shipment in self.sent
                if now - limits.window_s * 1000 < at <= now and shipment.id not in dropped
            )  # fmt: skip
            assert window <= limits.window_usd * USD
        assert all(balance >= 0 for balance in self.balances.values()), "nothing is spent twice"


@settings(max_examples=200, deadline=None)
@given(st.integers(0, 2**64))
@pytest.mark.slow
def test_no_cap_exposure_limit_or_deadline_is_exceeded(seed: int) -> None:
    rng = random.Random(seed)
    env = Env(drawn_limits(rng))
    for _ in range(25):
        env.ask(drawn_act(rng))
    event(f"{min(len(env.known), 9)} permitted")


def _act(amount: int = 900 * 10**6, after: int = 0) -> Act:
    return (0, 0, amount, 10**6, 60_000, 0, 3_000 * 10**6, after)


@pytest.mark.parametrize(
    ("name", "broken", "kept"),
    [
        ("sent_since", (0, 0), RoutingLimits(3_000, 3_000)),
        ("exposure", 0, RoutingLimits(3_000, exposure_usd=3_000)),
    ],
    ids=["window", "exposure"],
)
def test_control_a_disabled_limit_is_caught(
    name: str, broken: object, kept: RoutingLimits, monkeypatch: pytest.MonkeyPatch
) -> None:
    sound = Env(kept)
    for _ in range(2):
        sound.ask(_act())
    assert len(sound.known) == 1
    monkeypatch.setattr(permits.shipments, name, lambda *_: broken)
    env = Env(kept)
    env.ask(_act())
    with pytest.raises(AssertionError):
        env.ask(_act())


def test_valid_requests_are_permitted() -> None:
    env = Env(RoutingLimits())
    env.ask(_act(after=2))
    env.ask(_act())
    assert [shipment.state for shipment in env.known] == [
        ShipmentState.ARRIVED,
        ShipmentState.WANTED,
    ]
    inventory = inventories(env.balances, env.known, {env.known[1].id: NO_OBSERVATION}, {})
    assert inventory[PLACES[0]].available == env.balances[PLACES[0]] - env.known[1].amount
