"""Each routing limit rejects a shipment that exceeds it, and other shipments are approved."""

import re
import tomllib
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from keeper.bridges.limits import (
    ApprovedShipment,
    AssetPrice,
    QuotedLane,
    RoutingState,
    approve_shipment,
    binding_limit,
    max_sendable,
    with_probes,
)
from keeper.bridges.port import Crossing, LaneTerms
from keeper.bridges.shipments import Shipment, ShipmentState
from keeper.bridges.statistics import current_lane, lane_history
from keeper.common.errors import ConfigError
from keeper.common.hashing import keccak
from keeper.common.plan import Step, StepKind
from keeper.common.routing_limits import MAX_SHIPMENTS_PER_WINDOW
from keeper.common.units import ChainId
from keeper.settings import config, template
from keeper.settings.sections import POLICY_KINDS, RoutingLimits
from policies.routing import RoutingConfig
from tests.support.bridges.warp_chains import AWAY, ENDS, HOME, USDC, WarpEnv

ME, USD, NOW = b"\x0c" * 20, 10**6, 10**9
OUT = Crossing(HOME, AWAY, USDC)
ROUTE = WarpEnv().route
VENUE = ROUTE.address(OUT)
LIMITS = RoutingLimits(1_000, 3_000, 3_600, 2_000, transfers=3, coin_wei=7, deadline_s=60)


def quoted(terms: LaneTerms | None = None, **changes: Any) -> QuotedLane:
    terms = terms or LaneTerms(value=7)
    lane = current_lane(ROUTE, OUT, terms, lane_history((), terms, (), NOW))
    return QuotedLane(ROUTE, OUT, replace(lane, **changes), terms, 0)


def shipment(number: int = 1, value: int = 500 * USD, **changes: Any) -> Shipment:
    base = Shipment(
        bytes([number]) * 32, b"task", OUT, VENUE, ROUTE.verifier, 500 * USD, 500 * USD, value,
        NOW - 1, 60_000, 5,
    )  # fmt: skip
    return replace(base, **{"state": ShipmentState.SENT, **changes})


def routing_state(**changes: Any) -> RoutingState:
    base = RoutingState(
        LIMITS, ME, NOW, {(HOME, USDC): 5_000 * USD, (AWAY, USDC): 0}, {(VENUE, OUT): quoted()},
        {USDC: AssetPrice(10**8, 6)}, (), (), lambda _: False, {HOME: 3, AWAY: 4},
    )  # fmt: skip
    return replace(base, **changes)


def step(**changes: Any) -> Step:
    args = {"amount": 900 * USD, "asset": USDC, "destination": AWAY, "least_out": 900 * USD}
    present = {name: value for name, value in (args | changes).items() if value is not None}
    return Step("move", HOME, StepKind.BRIDGE, VENUE, tuple(sorted(present.items())))


def approve(state: RoutingState, *steps: Step, ttl_ms: int = 60_000) -> ApprovedShipment | str:
    return approve_shipment(state, b"task", steps or (step(),), ttl_ms, "because")


def test_a_shipment_within_all_limits_is_approved() -> None:
    approved = approve(routing_state())
    assert isinstance(approved, ApprovedShipment)
    sent = approved.shipment
    assert (sent.amount, sent.quoted_out, sent.value) == (900 * USD, 900 * USD, 900 * USD)
    assert (sent.state, sent.first_block, sent.verifier) == (
        ShipmentState.WANTED,
        4,
        ROUTE.verifier,
    )
    assert [send.to for send in approved.sends] == [ENDS[HOME].token, VENUE]
    assert approved.sends[-1].value == 7
    again = approve(routing_state(shipments=(replace(sent, state=ShipmentState.ARRIVED),)))
    assert isinstance(again, ApprovedShipment)
    assert again.shipment.id != sent.id, "each shipment has its own id"


@pytest.mark.parametrize(
    ("given", "steps", "why"),
    [
        (routing_state(), (step(), step()), "2 steps"),
        (routing_state(), (replace(step(), kind=StepKind.SWAP),), "does not specify a transfer"),
        (routing_state(), (step(gas=1),), "no 'gas'"),
        (routing_state(), (step(amount=None),), "needs amount, asset"),
        (routing_state(), (step(recipient=b"\x07" * 20),), "own account"),
        (routing_state(), (step(destination=9),), "chain 9 holds no such asset"),
        (routing_state(), (step(asset=b"x"),), "holds no such asset"),
        (routing_state(), (replace(step(), venue=b"\x07" * 20),), "no configured bridge"),
        (routing_state(final_blocks={HOME: 3}), (), "or it is unreachable"),
        (routing_state(quotes={(VENUE, OUT): quoted(LaneTerms(fault="odd"))}), (), "odd"),
        (routing_state(quotes={(VENUE, OUT): quoted(cursed=True)}), (), "cursed"),
        (routing_state(quotes={(VENUE, OUT): replace(quoted(), known_problem="late")}), (), "late"),
        (routing_state(is_stopped=lambda _: True), (), "breaker"),
        (routing_state(busy_chains={HOME}), (), "another transfer is being sent"),
        (routing_state(), (step(amount=0),), "0 of 5000000000"),
        (routing_state(), (step(amount=-1),), "-1 of 5000000000"),
        (routing_state(available={(HOME, USDC): 899 * USD, (AWAY, USDC): 0}), (), "of 899000000"),
        (
            routing_state(quotes={(VENUE, OUT): quoted(capacity=899 * USD)}),
            (),
            "capacity of 899000000",
        ),
        (
            routing_state(quotes={(VENUE, OUT): quoted(capacity=900 * USD, queue=1)}),
            (),
            "a capacity of",
        ),
        (
            routing_state(quotes={(VENUE, OUT): quoted(p95_ms=60_001)}),
            (),
            "over the deadline of 60000",
        ),
        (
            routing_state(quotes={(VENUE, OUT): quoted(LaneTerms(fee_ppm=3_001))}),
            (),
            "over 3000 ppm",
        ),
        (
            routing_state(quotes={(VENUE, OUT): quoted(LaneTerms(fee_fixed=3 * USD))}),
            (),
            "over 3000 ppm",
        ),
        (
            routing_state(quotes={(VENUE, OUT): replace(quoted(), native_cost=3 * USD)}),
            (),
            "over 3000 ppm",
        ),
        (
            routing_state(quotes={(VENUE, OUT): replace(quoted(), native_cost=None)}),
            (),
            "native token's price",
        ),
        (
            routing_state(quotes={(VENUE, OUT): quoted(LaneTerms(fee_ppm=1))}),
            (),
            "would deliver 899999100",
        ),
        (routing_state(), (step(least_out=0),), "needs least_out"),
        (routing_state(), (step(least_out=None),), "needs least_out"),
        (routing_state(), (step(least_out=900 * USD + 1),), "below the minimum of 900000001"),
        (
            routing_state(quotes={(VENUE, OUT): quoted(LaneTerms(value=8))}),
            (),
            "charges 8 wei, over 7",
        ),
        (routing_state(prices={}), (), "no price"),
        (
            routing_state(prices={USDC: AssetPrice(10**8 * 10 // 9 + 1, 6)}),
            (),
            "are left of 1000 USD a transfer",
        ),
        (
            routing_state(shipments=[shipment(at) for at in range(3)]),
            (),
            "3 transfers are under way",
        ),
        (
            routing_state(shipments=[shipment(value=1_101 * USD)]),
            (),
            "left of 2000 USD behind one verifier",
        ),
        (
            routing_state(shipments=[shipment(at, state=ShipmentState.ARRIVED) for at in range(5)]),
            (),
            "left of 3000 USD in 3600 s",
        ),
        (
            routing_state(
                shipments=[shipment(1, 0, state=ShipmentState.DROPPED, ended_ms=NOW - 15_000 + 1)]
            ),
            (),
            "transfer failed; retry in 1 ms",
        ),
        (
            routing_state(
                shipments=[shipment(1, 0, state=ShipmentState.ARRIVED)] * MAX_SHIPMENTS_PER_WINDOW
            ),
            (),
            f"{MAX_SHIPMENTS_PER_WINDOW} transfers were tried",
        ),
    ],
)
def test_every_limit_is_enforced(given: RoutingState, steps: tuple[Step, ...], why: str) -> None:
    refusal = approve(given, *steps)
    assert isinstance(refusal, str)
    assert why in refusal


def test_max_sendable_is_the_largest_approved_amount() -> None:
    dear = AssetPrice(3 * 10**8 + 1, 6)
    for state in (
        routing_state(),
        routing_state(prices={USDC: dear}),
        routing_state(shipments=[shipment()]),
        routing_state(shipments=[shipment(at, state=ShipmentState.ARRIVED) for at in range(4)]),
        routing_state(shipments=[shipment(value=1_900 * USD)]),
        routing_state(quotes={(VENUE, OUT): quoted(capacity=7)}),
        routing_state(busy_chains={HOME}),
        routing_state(prices={}),
        routing_state(shipments=[shipment(at) for at in range(3)]),
        routing_state(quotes={(VENUE, OUT): quoted(p95_ms=60_001)}),
        routing_state(quotes={(VENUE, OUT): quoted(LaneTerms(value=8))}),
    ):
        most = max_sendable(state, state.quotes[VENUE, OUT])
        rich = replace(state, available={(HOME, USDC): 10**12, (AWAY, USDC): 0})
        assert not isinstance(approve(rich, step(amount=most + 1, least_out=1)), ApprovedShipment)
        fits = approve(rich, step(amount=most, least_out=1))
        assert isinstance(fits, ApprovedShipment) is (most > 0), fits


def test_limits_apply_only_within_their_window_and_scope() -> None:
    old = [shipment(at, state=ShipmentState.ARRIVED, decided_ms=NOW - 3_600_000) for at in range(9)]
    assert isinstance(approve(routing_state(shipments=old)), ApprovedShipment), "before the window"
    other = shipment(value=10**12, verifier=keccak(b"others"), decided_ms=0)
    assert isinstance(approve(routing_state(shipments=[other])), ApprovedShipment), (
        "behind another verifier"
    )
    dropped = shipment(value=10**12, state=ShipmentState.DROPPED, ended_ms=NOW - 15_000)
    assert isinstance(approve(routing_state(shipments=[dropped])), ApprovedShipment), (
        "it never left"
    )
    assert isinstance(approve(routing_state(), ttl_ms=59_999), str), "the policy's own deadline"
    assert isinstance(approve_shipment(routing_state(), b"x" * 65, (step(),), 60_000, ""), str)
    twice = [replace(dropped, id=bytes([at]) * 32) for at in range(2)]
    assert "retry in 15000 ms" in str(approve(routing_state(shipments=twice))), (
        "the backoff doubles"
    )
    back = [*twice, shipment(3, 0, state=ShipmentState.ARRIVED)]
    assert isinstance(approve(routing_state(shipments=back)), ApprovedShipment), (
        "until one gets through"
    )


def test_limits_are_read_and_checked(tmp_path: Path) -> None:
    def read(text: str) -> config.Config:
        defaults = template.render(
            mode="off", password_file="", p2p_port=0, bootstrap=(), http_port=1,
            endpoints={ChainId(1): ("http://x",)},
        )  # fmt: skip
        (tmp_path / "keeper.toml").write_text(defaults + text)
        return config.load(tmp_path)

    assert read("").routing == RoutingLimits()
    section = "[routing]\ntransfer_usd = 5\n[policy.routing]\nfloor = 7\n"
    loaded = read(section)
    assert (loaded.routing.transfer_usd, loaded.routing.window_usd) == (5, 50_000)
    assert loaded.settings_of("routing") == {"floor": 7}
    for bad in ("transfer_usd = 0", "window_s = 1.5", "transfers = 65", "window_s = 700000",
                "other = 1", 'cost_ppm = "7"', "coin_wei = -1", "transfers = true"):  # fmt: skip
        with pytest.raises(ConfigError):
            read(f"[routing]\n{bad}\n")


def test_the_documented_routing_section_matches_the_defaults() -> None:
    page = (Path(__file__).resolve().parents[3] / "docs" / "explanation/routing.md").read_text()
    examples = [tomllib.loads(text) for text in re.findall(r"```toml\n(.*?)```", page, re.DOTALL)]
    (section,) = [row for row in examples if "routing" in row]
    assert section["routing"].keys() == set(RoutingLimits.__struct_fields__)
    assert RoutingLimits(**section["routing"]) == RoutingLimits()
    assert set(section["policy"]) <= set(section["policies"]) <= set(POLICY_KINDS)
    RoutingConfig(**section["policy"]["routing"])


def _capacities(state: RoutingState, *, is_stuck: bool = False) -> list[int]:
    probed = with_probes(state, is_stuck=is_stuck)
    return [max_sendable(probed, lane) // USD for lane in probed.quotes.values()]


def test_a_lane_that_its_measurements_exclude_gets_one_transfer_if_it_is_the_last() -> None:
    slow = {(VENUE, OUT): quoted(p95_ms=10**7)}
    assert _capacities(routing_state(quotes=slow)) == [1_000]
    assert _capacities(routing_state(quotes=slow, shipments=(shipment(),)), is_stuck=True) == [0]
    assert _capacities(routing_state(quotes=slow, shipments=(shipment(arrived_ms=1),))) == [1_000]
    both = routing_state(quotes=slow | {(b"other", OUT): quoted()})
    assert _capacities(both) == [0, 1_000]
    assert _capacities(both, is_stuck=True) == [1_000, 1_000], "the policy rejects the other lane"


def test_a_refund_pauses_only_its_own_bridge() -> None:
    refunded = shipment(state=ShipmentState.RETURNED, ended_ms=NOW)
    assert _capacities(routing_state(shipments=(refunded,))) == [0]
    assert _capacities(routing_state(shipments=(replace(refunded, bridge=b"other"),))) == [1_000]


@pytest.mark.parametrize(
    ("shipments", "text"),
    [
        ((shipment(), shipment(2), shipment(3)), "[routing] transfers: 3 transfers"),
        ((shipment(value=2_000 * USD),), "[routing] exposure_usd: 0 USD are left of 2000"),
        ((shipment(value=2_990 * USD, state=ShipmentState.ARRIVED),), "window_usd: 10 USD are"),
    ],
)
def test_the_limit_that_binds_is_named(shipments, text) -> None:
    assert text in binding_limit(routing_state(shipments=shipments), quoted())
