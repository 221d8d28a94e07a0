"""What a routing policy may do: one test shows that each limit bites, and what passes them all."""

import re
import tomllib
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from keeper.bridges.limits import (
    MAX_SHIPMENTS_PER_WINDOW,
    ApprovedShipment,
    AssetPrice,
    QuotedLane,
    RoutingState,
    approve_shipment,
    max_sendable,
)
from keeper.bridges.port import Crossing, LaneTerms
from keeper.bridges.shipments import BACKOFF_MS, Shipment, ShipmentState
from keeper.bridges.statistics import current_lane, lane_history
from keeper.common.errors import ConfigError
from keeper.common.hashing import keccak
from keeper.common.plan import Step, StepKind
from keeper.common.units import ChainId
from keeper.settings import config, template
from keeper.settings.sections import POLICY_KINDS, RoutingLimits
from policies.routing import RoutingConfig
from tests.support.warp_chains import AWAY, ENDS, HOME, USDC, WarpEnv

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
    one = Shipment(
        bytes([number]) * 32, b"task", OUT, VENUE, ROUTE.verifier, 500 * USD, 500 * USD, value,
        NOW - 1, 60_000, 5,
    )  # fmt: skip
    return replace(one, **{"state": ShipmentState.SENT, **changes})


def board(**changes: Any) -> RoutingState:
    made = RoutingState(
        LIMITS, ME, NOW, {(HOME, USDC): 5_000 * USD, (AWAY, USDC): 0}, {(VENUE, OUT): quoted()},
        {USDC: AssetPrice(10**8, 6)}, (), (), lambda _: False, {HOME: 3, AWAY: 4},
    )  # fmt: skip
    return replace(made, **changes)


def step(**changes: Any) -> Step:
    args = {"amount": 900 * USD, "asset": USDC, "destination": AWAY, "least_out": 900 * USD}
    given = {name: value for name, value in (args | changes).items() if value is not None}
    return Step("move", HOME, StepKind.BRIDGE, VENUE, tuple(sorted(given.items())))


def ask(given: RoutingState, *steps: Step, ttl_ms: int = 60_000) -> ApprovedShipment | str:
    return approve_shipment(given, b"task", steps or (step(),), ttl_ms, "because")


def test_what_is_within_all_limits_is_sent() -> None:
    found = ask(board())
    assert isinstance(found, ApprovedShipment)
    one = found.shipment
    assert (one.amount, one.quoted_out, one.value) == (900 * USD, 900 * USD, 900 * USD)
    assert (one.state, one.first_block, one.verifier) == (ShipmentState.WANTED, 4, ROUTE.verifier)
    assert [send.to for send in found.sends] == [ENDS[HOME].token, VENUE]
    assert found.sends[-1].value == 7
    again = ask(board(shipments=(replace(one, state=ShipmentState.ARRIVED),)))
    assert isinstance(again, ApprovedShipment)
    assert again.shipment.id != one.id, "every one has an id of its own"


@pytest.mark.parametrize(
    ("given", "steps", "why"),
    [
        (board(), (step(), step()), "2 steps"),
        (board(), (replace(step(), kind=StepKind.SWAP),), "does not specify a transfer"),
        (board(), (step(gas=1),), "no 'gas'"),
        (board(), (step(amount=None),), "needs amount, asset"),
        (board(), (step(recipient=b"\x07" * 20),), "own account"),
        (board(), (step(destination=9),), "chain 9 holds no such asset"),
        (board(), (step(asset=b"x"),), "holds no such asset"),
        (board(), (replace(step(), venue=b"\x07" * 20),), "no configured bridge"),
        (board(final_blocks={HOME: 3}), (), "or it is unreachable"),
        (board(quotes={(VENUE, OUT): quoted(LaneTerms(fault="odd"))}), (), "odd"),
        (board(quotes={(VENUE, OUT): quoted(cursed=True)}), (), "cursed"),
        (board(quotes={(VENUE, OUT): replace(quoted(), known_problem="late")}), (), "late"),
        (board(is_stopped=lambda _: True), (), "breaker"),
        (board(busy_chains={HOME}), (), "another transfer is being sent"),
        (board(), (step(amount=0),), "0 of 5000000000"),
        (board(), (step(amount=-1),), "-1 of 5000000000"),
        (board(available={(HOME, USDC): 899 * USD, (AWAY, USDC): 0}), (), "of 899000000"),
        (board(quotes={(VENUE, OUT): quoted(capacity=899 * USD)}), (), "capacity of 899000000"),
        (board(quotes={(VENUE, OUT): quoted(capacity=900 * USD, queue=1)}), (), "a capacity of"),
        (board(quotes={(VENUE, OUT): quoted(p95_ms=60_001)}), (), "over the deadline of 60000"),
        (board(quotes={(VENUE, OUT): quoted(LaneTerms(fee_ppm=3_001))}), (), "over 3000 ppm"),
        (board(quotes={(VENUE, OUT): quoted(LaneTerms(fee_fixed=3 * USD))}), (), "over 3000 ppm"),
        (board(quotes={(VENUE, OUT): replace(quoted(), native_cost=3 * USD)}), (), "over 3000 ppm"),
        (
            board(quotes={(VENUE, OUT): replace(quoted(), native_cost=None)}),
            (),
            "native token's price",
        ),
        (board(quotes={(VENUE, OUT): quoted(LaneTerms(fee_ppm=1))}), (), "brings 899999100"),
        (board(), (step(least_out=0),), "needs least_out"),
        (board(), (step(least_out=None),), "needs least_out"),
        (board(), (step(least_out=900 * USD + 1),), "is asked for"),
        (board(quotes={(VENUE, OUT): quoted(LaneTerms(value=8))}), (), "asks 8 wei, over 7"),
        (board(prices={}), (), "no price"),
        (
            board(prices={USDC: AssetPrice(10**8 * 10 // 9 + 1, 6)}),
            (),
            "are left of 1000 USD a transfer",
        ),
        (board(shipments=[shipment(at) for at in range(3)]), (), "3 transfers are under way"),
        (
            board(shipments=[shipment(value=1_101 * USD)]),
            (),
            "left of 2000 USD behind one verifier",
        ),
        (
            board(shipments=[shipment(at, state=ShipmentState.ARRIVED) for at in range(5)]),
            (),
            "left of 3000 USD in 3600 s",
        ),
        (
            board(
                shipments=[
                    shipment(1, 0, state=ShipmentState.DROPPED, ended_ms=NOW - BACKOFF_MS + 1)
                ]
            ),
            (),
            "transfer failed; retry in 1 ms",
        ),
        (
            board(
                shipments=[shipment(1, 0, state=ShipmentState.ARRIVED)] * MAX_SHIPMENTS_PER_WINDOW
            ),
            (),
            f"{MAX_SHIPMENTS_PER_WINDOW} transfers were tried",
        ),
    ],
)
def test_every_limit_bites(given: RoutingState, steps: tuple[Step, ...], why: str) -> None:
    found = ask(given, *steps)
    assert isinstance(found, str)
    assert why in found


def test_what_is_shown_of_a_lane_is_what_may_go_over_it() -> None:
    dear = AssetPrice(3 * 10**8 + 1, 6)
    for given in (
        board(),
        board(prices={USDC: dear}),
        board(shipments=[shipment()]),
        board(shipments=[shipment(at, state=ShipmentState.ARRIVED) for at in range(4)]),
        board(shipments=[shipment(value=1_900 * USD)]),
        board(quotes={(VENUE, OUT): quoted(capacity=7)}),
        board(busy_chains={HOME}),
        board(prices={}),
        board(shipments=[shipment(at) for at in range(3)]),
        board(quotes={(VENUE, OUT): quoted(p95_ms=60_001)}),
        board(quotes={(VENUE, OUT): quoted(LaneTerms(value=8))}),
    ):
        most = max_sendable(given, given.quotes[VENUE, OUT])
        rich = replace(given, available={(HOME, USDC): 10**12, (AWAY, USDC): 0})
        assert not isinstance(ask(rich, step(amount=most + 1, least_out=1)), ApprovedShipment)
        fits = ask(rich, step(amount=most, least_out=1))
        assert isinstance(fits, ApprovedShipment) is (most > 0), fits


def test_limits_end_where_they_should() -> None:
    old = [shipment(at, state=ShipmentState.ARRIVED, decided_ms=NOW - 3_600_000) for at in range(9)]
    assert isinstance(ask(board(shipments=old)), ApprovedShipment), "before the window"
    other = shipment(value=10**12, verifier=keccak(b"others"), decided_ms=0)
    assert isinstance(ask(board(shipments=[other])), ApprovedShipment), "behind another verifier"
    dropped = shipment(value=10**12, state=ShipmentState.DROPPED, ended_ms=NOW - BACKOFF_MS)
    assert isinstance(ask(board(shipments=[dropped])), ApprovedShipment), "it never left"
    assert isinstance(ask(board(), ttl_ms=59_999), str), "the policy's own deadline"
    assert isinstance(approve_shipment(board(), b"x" * 65, (step(),), 60_000, ""), str)
    twice = [replace(dropped, id=bytes([at]) * 32) for at in range(2)]
    assert "retry in 15000 ms" in str(ask(board(shipments=twice))), "ever longer"
    back = [*twice, shipment(3, 0, state=ShipmentState.ARRIVED)]
    assert isinstance(ask(board(shipments=back)), ApprovedShipment), "until one gets through"


def test_limits_are_read_and_checked(tmp_path: Path) -> None:
    def read(text: str) -> config.Config:
        made = template.render(
            mode="off", password_file="", p2p_port=0, bootstrap=(), http_port=1,
            endpoints={ChainId(1): ("http://x",)},
        )  # fmt: skip
        (tmp_path / "keeper.toml").write_text(made + text)
        return config.load(tmp_path)

    assert read("").routing == RoutingLimits()
    section = "[routing]\ntransfer_usd = 5\n[policy.routing]\nfloor = 7\n"
    found = read(section)
    assert (found.routing.transfer_usd, found.routing.window_usd) == (5, 50_000)
    assert found.settings_of("routing") == {"floor": 7}
    for bad in ("transfer_usd = 0", "window_s = 1.5", "transfers = 65", "window_s = 700000",
                "other = 1", 'cost_ppm = "7"', "coin_wei = -1", "transfers = true"):  # fmt: skip
        with pytest.raises(ConfigError):
            read(f"[routing]\n{bad}\n")


def test_the_pages_section_is_what_a_node_reads() -> None:
    page = (Path(__file__).resolve().parents[3] / "docs" / "explanation/routing.md").read_text()
    found = [tomllib.loads(text) for text in re.findall(r"```toml\n(.*?)```", page, re.DOTALL)]
    (section,) = [row for row in found if "routing" in row]
    assert section["routing"].keys() == set(RoutingLimits.__struct_fields__)
    assert RoutingLimits(**section["routing"]) == RoutingLimits()
    assert set(section["policies"]) == set(section["policy"]) <= set(POLICY_KINDS)
    RoutingConfig(**section["policy"]["routing"])
