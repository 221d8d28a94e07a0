"""Shipments: state transitions, their effect on inventories, and their storage."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from keeper.bridges.hyperlane.lane import DISPATCH_TOPIC
from keeper.bridges.message import HyperlaneMessage
from keeper.bridges.port import REFUND_S, Crossing, LaneTerms, Stage, Transfer
from keeper.bridges.shipment_store import RETAINED_SHIPMENTS, ShipmentStore
from keeper.bridges.shipment_times import DELIVERY_MS, MAX_OWN_WAIT_MS, delay_reason, with_times
from keeper.bridges.shipments import (
    MAX_PAYLOAD,
    AssetInventory,
    Shipment,
    ShipmentObservation,
    ShipmentState,
    advance,
    backoff_until,
    balance_changes,
    dropped_in_a_row,
    inventories,
    transfer_of,
)
from keeper.bridges.statistics import SAMPLE_LIFE_MS, LaneTraffic, current_lane, lane_history
from keeper.chain.port import BlockRef, Log, Receipt
from keeper.common.abi import word
from keeper.common.hashing import keccak
from keeper.common.storage.store import Store
from keeper.common.units import BlockNumber, Wei
from keeper.route.congestion import MIN_DELIVERIES
from tests.support.bridges.warp_chains import AWAY, ENDS, HOME, USDC, WarpEnv

ME, USD, NOW = b"\x0c" * 20, 10**6, 10**9
OUT = Crossing(HOME, AWAY, USDC)
ROUTE = WarpEnv().route
SENT = Transfer(keccak(b"id"), OUT, ME, 99, b"payload")
BIG = 10**30


def shipment(number: int = 1, **changes: Any) -> Shipment:
    base = Shipment(
        number.to_bytes(32, "big"), b"task", OUT, ROUTE.address(OUT), ROUTE.verifier, 100, 99,
        BIG, NOW, 60_000, 5, "why",
    )  # fmt: skip
    return replace(base, **changes)


WANTED = shipment()
FLYING = shipment(state=ShipmentState.SENT, left_ms=NOW + 1, transfer=SENT)


@pytest.mark.parametrize(
    ("before", "facts", "transfer", "state"),
    [
        (WANTED, ShipmentObservation(), None, ShipmentState.WANTED),
        (WANTED, ShipmentObservation(planned=False), None, ShipmentState.DROPPED),
        (WANTED, ShipmentObservation(failed=True), None, ShipmentState.DROPPED),
        (WANTED, ShipmentObservation(left=True), SENT, ShipmentState.WANTED),
        (WANTED, ShipmentObservation(left=True, succeeded=True), None, ShipmentState.WANTED),
        (WANTED, ShipmentObservation(left=True, succeeded=True), SENT, ShipmentState.SENT),
        (
            WANTED,
            ShipmentObservation(succeeded=True, final_stage=Stage.ARRIVED, paid=True),
            SENT,
            ShipmentState.ARRIVED,
        ),
        (
            WANTED,
            ShipmentObservation(final_stage=Stage.ARRIVED, paid=True),
            SENT,
            ShipmentState.WANTED,
        ),
        (FLYING, ShipmentObservation(planned=False, failed=True), SENT, ShipmentState.SENT),
        (FLYING, ShipmentObservation(head_stage=Stage.ARRIVED), SENT, ShipmentState.SENT),
        (FLYING, ShipmentObservation(final_stage=Stage.ARRIVED), SENT, ShipmentState.SENT),
        (
            FLYING,
            ShipmentObservation(final_stage=Stage.ARRIVED, paid=False),
            SENT,
            ShipmentState.SENT,
        ),
        (
            FLYING,
            ShipmentObservation(final_stage=Stage.ARRIVED, paid=True),
            SENT,
            ShipmentState.ARRIVED,
        ),
        (FLYING, ShipmentObservation(head_stage=Stage.RETURNED), SENT, ShipmentState.SENT),
        (FLYING, ShipmentObservation(final_stage=Stage.RETURNED), SENT, ShipmentState.RETURNED),
    ],
)
def test_every_state_transition(
    before: Shipment, facts: ShipmentObservation, transfer: Transfer | None, state: ShipmentState
) -> None:
    after = advance(before, facts, transfer, NOW + 7)
    assert after.state is state
    assert (after.ended_ms == NOW + 7) is not after.open
    lost = state in (ShipmentState.DROPPED, ShipmentState.RETURNED)
    assert balance_changes(after, facts)[0] == (0 if lost else 100)
    there = state is ShipmentState.ARRIVED or (
        state is ShipmentState.SENT and facts.head_stage is Stage.ARRIVED
    )
    assert balance_changes(after, facts)[1] == (99 if there else 0)


def _places(
    tracked: Shipment, facts: ShipmentObservation, home: int, away: int
) -> tuple[AssetInventory, AssetInventory]:
    by_place = inventories(
        {tracked.origin: home, tracked.destination: away}, [tracked], {tracked.id: facts}, {}
    )
    return by_place[tracked.origin], by_place[tracked.destination]


@pytest.mark.parametrize(
    ("one", "facts", "home", "away"),
    [
        (WANTED, ShipmentObservation(), 1_000, 0),
        (WANTED, ShipmentObservation(left=True), 900, 0),
        (FLYING, ShipmentObservation(), 900, 0),
    ],
)
def test_an_amount_in_flight_is_counted_once(
    one: Shipment, facts: ShipmentObservation, home: int, away: int
) -> None:
    assert _places(one, facts, home, away) == (AssetInventory(900), AssetInventory(0, 99))


def test_a_written_off_shipment_counts_as_spent_only_if_it_was_sent() -> None:
    assert balance_changes(
        replace(FLYING, state=ShipmentState.FORGOTTEN), ShipmentObservation()
    ) == (100, 0)
    assert balance_changes(
        replace(WANTED, state=ShipmentState.FORGOTTEN), ShipmentObservation()
    ) == (0, 0)


@pytest.mark.parametrize("reorg", [False, True])
def test_inventories_agree_with_balance_changes(reorg: bool) -> None:
    """Without outside transfers, the available amount minus the shipment's effect is constant."""
    arrived = replace(FLYING, state=ShipmentState.ARRIVED, ended_ms=NOW)
    story = [
        (WANTED, ShipmentObservation(), 1_000, 0),
        (WANTED, ShipmentObservation(left=True), 900, 0),
        *(
            [
                (WANTED, ShipmentObservation(), 1_000, 0),
                (WANTED, ShipmentObservation(left=True), 900, 0),
            ]
            if reorg
            else []
        ),
        (FLYING, ShipmentObservation(succeeded=True), 900, 0),
        (FLYING, ShipmentObservation(head_stage=Stage.ARRIVED), 900, 99),
        *([(FLYING, ShipmentObservation(), 900, 0)] if reorg else []),
        (FLYING, ShipmentObservation(head_stage=Stage.ARRIVED), 900, 99),
        (arrived, ShipmentObservation(), 900, 99),
    ]
    for tracked, facts, home, away in story:
        here, there = _places(tracked, facts, home, away)
        debited, credited = balance_changes(tracked, facts)
        assert (here.available + debited, there.available - credited) == (1_000, 0)
        assert there.available + there.in_flight == 99


def test_an_arrived_or_refunded_amount_is_counted_once() -> None:
    assert _places(FLYING, ShipmentObservation(head_stage=Stage.ARRIVED), 900, 99) == (
        AssetInventory(900),
        AssetInventory(99),
    )
    back = ShipmentObservation(head_stage=Stage.RETURNED)
    assert _places(FLYING, back, 1_000, 0) == (AssetInventory(900), AssetInventory(0, 99)), (
        "until that is final"
    )
    done = replace(FLYING, state=ShipmentState.RETURNED)
    assert _places(done, ShipmentObservation(), 1_000, 0) == (
        AssetInventory(1_000),
        AssetInventory(0),
    )
    only = inventories({FLYING.destination: 5}, [FLYING], {}, {FLYING.destination: 3})
    assert only == {FLYING.destination: AssetInventory(5, 99, 3)}, (
        "an unreachable chain does not hide the others"
    )


def _receipt(*bodies: tuple[bytes, int, bytes], good: bool = True) -> Receipt:
    at = BlockRef(HOME, BlockNumber(3), b"\x03" * 32)
    logs = []
    for nonce, (to, amount, extra) in enumerate(bodies):
        body = word(to) + amount.to_bytes(32, "big") + extra
        ends = word(ENDS[HOME].router), int(AWAY), word(ENDS[AWAY].router)
        raw = HyperlaneMessage(nonce, int(HOME), *ends, body).encode()
        data = (32).to_bytes(32, "big") + len(raw).to_bytes(32, "big") + raw
        data += bytes(-len(raw) % 32)
        logs.append(
            Log(
                at, nonce, b"t", ENDS[HOME].mailbox, (DISPATCH_TOPIC, word(ENDS[HOME].router)), data
            )
        )
    return Receipt(b"t", at, good, 1, Wei(1), tuple(logs))


def test_only_a_transfer_to_the_own_account_counts() -> None:
    transfer = transfer_of(WANTED, ROUTE, _receipt((b"\x66" * 20, 7, b""), (ME, 99, b"")), ME)
    assert transfer is not None
    assert (transfer.amount, transfer.recipient) == (99, ME)
    assert transfer_of(FLYING, ROUTE, None, ME) == SENT
    for receipt in (
        None,
        _receipt((ME, 99, b""), good=False),
        _receipt((b"\x66" * 20, 99, b"")),
        _receipt((ME, 0, b"")),
        _receipt((ME, 99, bytes(MAX_PAYLOAD))),
        _receipt(),
    ):
        assert transfer_of(WANTED, ROUTE, receipt, ME) is None


def test_a_lane_backs_off_after_a_dropped_or_refunded_shipment() -> None:
    """A refund takes hours. Without a backoff, the keeper would keep sending meanwhile."""
    dropped = shipment(2, state=ShipmentState.DROPPED, ended_ms=NOW)
    back = shipment(3, state=ShipmentState.RETURNED, ended_ms=NOW)
    done = _arrived(4, 5_000)
    assert backoff_until([dropped, dropped], OUT) == NOW + 30_000
    assert backoff_until([back], OUT) == NOW + REFUND_S * 1_000 + 15_000
    assert backoff_until([back, done], OUT) == 0


def test_a_shipment_that_has_left_ends_a_row_of_dropped_ones() -> None:
    dropped = shipment(2, state=ShipmentState.DROPPED, ended_ms=NOW)
    assert dropped_in_a_row([dropped, dropped, WANTED], OUT) == 2
    assert dropped_in_a_row([dropped, dropped, replace(WANTED, left_ms=NOW)], OUT) == 0


def test_a_shipment_round_trips_through_the_store() -> None:
    book = ShipmentStore(Store(":memory:"))
    long = replace(
        FLYING,
        amount=BIG,
        transfer=replace(SENT, amount=BIG),
        latency_measured=True,
        warned=True,
        bridge_from_ms=1,
        bridge_until_ms=2,
        arrived_ms=3,
    )
    book.put(WANTED, shipment(2, state=ShipmentState.DROPPED, ended_ms=7))
    book.put(replace(long, id=WANTED.id))
    assert book.all() == [
        replace(long, id=WANTED.id),
        shipment(2, state=ShipmentState.DROPPED, ended_ms=7),
    ]


def test_the_number_of_stored_shipments_is_bounded() -> None:
    book = ShipmentStore(Store(":memory:"))
    ended = [
        shipment(at, state=ShipmentState.ARRIVED, decided_ms=at)
        for at in range(RETAINED_SHIPMENTS + 50)
    ]
    open_ = shipment(10**6, decided_ms=0)
    book.put(open_, *ended)
    assert book.prune(20) == 20, "the others may count in a window"
    assert book.prune(NOW) == 30
    remaining = book.all()
    assert (remaining[0], len(remaining)) == (open_, RETAINED_SHIPMENTS + 1)
    assert remaining[1].decided_ms == 50


def _arrived(number: int, took: int, began: int = NOW, **changes: Any) -> Shipment:
    """Its arrival is final much later, which is no part of its latency."""
    return shipment(
        number, state=ShipmentState.ARRIVED, left_ms=began, ended_ms=began + took + 10**6,
        bridge_from_ms=began, bridge_until_ms=began + took, transfer=SENT,
        **{"latency_measured": True, **changes},
    )  # fmt: skip


def test_a_lanes_latency_and_fee_follow_observed_deliveries() -> None:
    terms = LaneTerms()
    few = [_arrived(at, 90_000) for at in range(MIN_DELIVERIES - 1)]
    lane = current_lane(ROUTE, OUT, terms, lane_history(few, terms, (), NOW))
    assert (lane.p50_ms, lane.p95_ms, lane.fee_ppm) == (20_000, 60_000, 0), "too few deliveries"
    seen = lane_history([*few, _arrived(99, 90_000)], terms, (), NOW)
    lane = current_lane(ROUTE, OUT, terms, seen)
    assert (lane.p50_ms, lane.p95_ms, lane.fee_ppm) == (90_000, 90_000, 10_000)
    assert current_lane(ROUTE, OUT, LaneTerms(fee_ppm=20_000), seen).fee_ppm == 20_000, (
        "never below the quoted fee"
    )
    fixed = LaneTerms(fee_fixed=1)
    assert (
        current_lane(
            ROUTE, OUT, fixed, lane_history([*few, _arrived(99, 1)], fixed, (), NOW)
        ).fee_ppm
        == 0
    )
    untimed = [_arrived(at, 90_000, latency_measured=False) for at in range(50)]
    assert lane_history(untimed, terms, (), NOW).deliveries == ()


def test_overdue_shipments_slow_a_lane_and_reduce_its_capacity() -> None:
    terms = LaneTerms(capacity=1_000)
    observed = LaneTraffic()
    for _ in range(300):
        observed.record(ROUTE.name, OUT, 10_000)
    assert len(observed.latencies_of(ROUTE.name, OUT)) == 256
    assert (
        observed.latencies_of(ROUTE.name, Crossing(AWAY, HOME, USDC))
        == observed.latencies_of("ccip", OUT)
        == ()
    )
    quick = current_lane(
        ROUTE, OUT, terms, lane_history((), terms, observed.latencies_of(ROUTE.name, OUT)[:20], NOW)
    )
    assert (quick.p95_ms, quick.available) == (10_000, 1_000)
    late = [shipment(at, left_ms=NOW, bridge_from_ms=NOW) for at in range(3)]
    young = current_lane(
        ROUTE,
        OUT,
        terms,
        lane_history(late, terms, observed.latencies_of(ROUTE.name, OUT)[:20], NOW + 60_000),
    )
    assert (young.p95_ms, young.available) == (10_000, 700), "on their way, and not late"
    jam = current_lane(
        ROUTE,
        OUT,
        terms,
        lane_history(late, terms, observed.latencies_of(ROUTE.name, OUT)[:20], NOW + 600_000),
    )
    assert (jam.p50_ms, jam.p95_ms) == (10_000, 600_000)


def test_samples_expire() -> None:
    slow, terms = [_arrived(at, 90_000) for at in range(MIN_DELIVERIES)], LaneTerms()
    assert len(lane_history(slow, terms, (), NOW + SAMPLE_LIFE_MS).deliveries) == len(slow)
    assert lane_history(slow, terms, (), NOW + SAMPLE_LIFE_MS + 90_000).deliveries == ()
    traffic = LaneTraffic(clock=SimpleNamespace(unix_ms=lambda: NOW))
    traffic.record("ccip", OUT, 90_000)
    traffic.clock = SimpleNamespace(unix_ms=lambda: NOW + SAMPLE_LIFE_MS)
    assert traffic.latencies_of("ccip", OUT) == ()


def test_only_a_timely_transfer_after_an_outage_removes_the_outages_samples() -> None:
    outage = [_arrived(at, 5_000_000) for at in range(MIN_DELIVERIES)]

    def latencies(last: Shipment) -> set[int]:
        history = lane_history([*outage, last], LaneTerms(), (), NOW + 10**7, late_ms=240_000)
        return {delivery.latency_ms for delivery in history.deliveries}

    assert latencies(_arrived(9, 20_000, began=NOW + 6_000_000)) == {20_000}
    assert latencies(_arrived(9, 900_000, began=NOW + 6_000_000)) == {900_000, 5_000_000}
    assert latencies(_arrived(9, 20_000, began=NOW + 1_000)) == {20_000, 5_000_000}


def _seen(one: Shipment, stage: Stage, after_ms: int, started_ms: int = 0) -> Shipment:
    return with_times(one, stage, NOW + after_ms, started_ms, is_attested=True)


def _delay(one: Shipment, after_ms: int, **options: int) -> str:
    return delay_reason(one, ShipmentObservation(), NOW + after_ms, 4, **options)


def test_waits_for_finality_are_neither_late_nor_part_of_the_bridges_time() -> None:
    burned = _seen(replace(WANTED, left_ms=NOW), Stage.SENT, 0)
    assert _delay(burned, 1_100_000) == ""
    final = _seen(replace(burned, state=ShipmentState.SENT), Stage.SENT, 1_100_000)
    attested = _seen(final, Stage.READY, 1_110_000)
    minted = _seen(attested, Stage.ARRIVED, 1_150_000)
    assert _delay(minted, 2_300_000) == ""
    (sample,) = lane_history([minted], LaneTerms(), (), NOW + 2_300_000).deliveries
    assert sample.latency_ms == 10_000
    assert _seen(minted, Stage.READY, 1_200_000).arrived_ms == 0, "a reorg has removed the mint"
    assert not _seen(final, Stage.READY, 1_110_000, started_ms=NOW + 1).latency_measured


@pytest.mark.parametrize(
    ("times", "limit_ms", "text"),
    [
        ({}, MAX_OWN_WAIT_MS, "not final on its origin"),
        ({"bridge_from_ms": NOW}, 240_000, "it takes 240 s"),
        ({"bridge_from_ms": 1, "bridge_until_ms": NOW}, DELIVERY_MS, "not delivered"),
        ({"bridge_until_ms": 1, "arrived_ms": NOW}, MAX_OWN_WAIT_MS, "arrival is not final"),
    ],
)
def test_each_step_of_a_transfer_has_its_own_limit(times, limit_ms, text) -> None:
    one, late_ms = replace(FLYING, **times), limit_ms + 1
    assert _delay(one, limit_ms) == ""
    assert text in _delay(one, late_ms)
    assert _delay(one, late_ms, started_ms=NOW + 1) == "", "the keeper was stopped"
    assert text in _delay(replace(one, warned=True), late_ms, started_ms=NOW + late_ms)


def test_inconsistent_transfers_are_reported() -> None:
    unpaid = ShipmentObservation(final_stage=Stage.ARRIVED, paid=False)
    assert "paid" in delay_reason(FLYING, unpaid, NOW, 4)
    odd = ShipmentObservation(succeeded=True, receipt=_receipt())
    assert "no log shows a transfer" in delay_reason(WANTED, odd, NOW, 4)
    assert _delay(replace(FLYING, state=ShipmentState.ARRIVED), 10**12) == ""
