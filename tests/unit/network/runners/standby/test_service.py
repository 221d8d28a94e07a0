"""A keeper's standby service on virtual time, with the real rules and a modelled loan's chain.

The fault harness's story `duty` runs the whole node against the contract and Aave.
"""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest
import trio

from keeper.chain.port import Fees, Simulation
from keeper.cli.status_text import rows
from keeper.common.chains.facts import FACTS, crash_fee, crash_refusal
from keeper.common.formulas.standby import DUTY_S
from keeper.contracts import standby
from keeper.contracts.standby import FILL_GAS
from keeper.network.runners.filling.wiring import connect_routing
from keeper.network.runners.standby.bids import MAX_OFFERS, PERIOD_MS, DutyBidder
from keeper.network.runners.standby.capacity import max_duties, max_fills
from keeper.network.runners.standby.loan_chain import POLL_S
from keeper.network.runners.standby.payouts import CHECK_S, QUICK_CHECK_S
from keeper.network.status.snapshots import SnapshotRoutes
from keeper.node.policy_runtime.control import control_of
from keeper.transactions import fees
from keeper.transactions.lifecycle import MAX_IN_FLIGHT
from keeper.transactions.request import Mode
from policies.api import Act
from tests.support import conditions
from tests.support.models.clearing import USD, A, B, address
from tests.support.models.standby import BUDGET
from tests.unit.network.runners.standby.standby_rig import (
    ACCOUNT,
    CRASH,
    DEBT,
    E8,
    POOL,
    InlinePolicy,
    Rig,
    duty_bidder,
    word,
)


@pytest.fixture
async def rig():
    return Rig(policy=True)


async def test_a_keeper_fills_its_duty_once_without_a_policy_or_a_committee(autojump_clock):
    rig = Rig()
    order = rig.duty(rig.me)
    async with rig.running():
        assert not rig.problems()
        assert not rig.sent
        rig.price = CRASH
        await trio.sleep(POLL_S + 2)
        assert [one for one, _ in rig.sent] == [order]
        await trio.sleep(60)
    ((_, given),) = rig.sent
    status = rig.report.status()
    assert (status["fills"], status["fees_uusd"]) == (1, given * 3_000 // 10**6)
    assert status["inventory"][0]["required_uusd"] == BUDGET - given
    assert status["duties"][0]["health_ppm"] == pytest.approx(1_300_000, abs=10)
    assert not rig.problems()


async def test_the_dashboard_the_gauges_and_the_command_show_the_same_inventory(autojump_clock):
    rig = Rig()
    assert not rig.report.sections(0)
    rig.duty(rig.me)
    async with rig.running():
        rig.report.poll(0)
        section, status = rig.report.sections(0)["standby"], rig.report.status()
    labels, value = {"chain": str(B), "asset": "USDC"}, rig.metrics.registry.get_sample_value
    for name, amount in (("required", BUDGET), ("available", 3 * BUDGET)):
        assert section["inventory"][0][f"{name}_uusd"] == amount
        assert value(f"keeper_standby_{name}_dollars", labels) == amount / USD
    assert "on duty for 1 order" in section["say"]
    assert "$30,000.00 available, $10,000.00 required" in str(list(rows({"standby": status})))


@pytest.mark.slow
async def test_a_request_ends_a_long_pause_from_before_the_duty(autojump_clock, rig):
    order = rig.listed()
    rig.price, rig.refusal = CRASH, "standby: insolvent"
    async with rig.running():
        await trio.sleep(600)
        rig.env.bid([order], {rig.me: 0})
        rig.publish()
        rig.refusal = ""
        rig.request(order, 700 * USD)
        await trio.sleep(POLL_S + 4)
    assert rig.sent[0] == (order, 700 * USD)


async def test_an_open_request_is_filled_although_the_loan_is_safe_or_cannot_be_read(
    autojump_clock,
):
    rig = Rig()
    order, rig.market.error = rig.duty(rig.me), "the oracle has no price"
    async with rig.running():
        assert "the oracle has no price" in rig.problems()
        rig.request(order, 700 * USD)
        await trio.sleep(POLL_S + 2)
    assert rig.sent == [(order, 700 * USD)]


@pytest.mark.slow
async def test_with_many_orders_one_call_per_poll_finds_a_price_and_a_second_finds_a_request(
    autojump_clock,
):
    rig, small = Rig(policy=True), {"budget": 500 * USD, "minimum": 100 * USD, "fee_ppm": 20_000}
    orders = [rig.env.lock(borrower=at.to_bytes(20), **small) for at in range(500)]
    weak = rig.listed(borrower=b"w" * 20, below_ppm=1_290_000, **small)
    async with rig.running():
        rig.reads = 0
        await trio.sleep(10 * POLL_S)
        assert rig.reads == 10
        rig.price = 1_850
        await trio.sleep(POLL_S + 2)
        assert [one for one, _ in rig.sent] == [weak]
        unread = next(reversed(rig.service.chains[B].progress))
        rig.request(unread, 200 * USD)
        await trio.sleep(POLL_S + 2)
    assert unread in orders
    assert rig.sent[1:] == [(unread, 200 * USD)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "value", "text"),
    [
        ("inventory", BUDGET - 1, "can take $10,000.00 of USDC, and it has $9,999.99"),
        ("is_down", True, "cannot see their requests"),
        ("stale", "the endpoint lags", "the endpoint lags"),
        ("wei", 10**9, "for gas"),
        ("transfer", Simulation(False, b"", reason="blocklisted"), "blocklisted"),
        ("mode", Mode.DRY, 'mode = "live"'),
    ],
)
async def test_a_keeper_that_could_not_fill_is_not_ready_until_it_could(
    autojump_clock, name, value, text
):
    rig = Rig()
    rig.duty(rig.me)
    async with rig.running():
        before = getattr(rig, name)
        setattr(rig, name, value)
        await trio.sleep(125 if name == "transfer" else 15)
        assert text in rig.problems()
        assert [alert.kind for alert in conditions.alerts(rig.report)] == ["duty"]
        setattr(rig, name, before)
        await trio.sleep(15)
        assert not rig.problems()


@pytest.mark.slow
@pytest.mark.parametrize(("name", "value"), [("is_down", True), ("stale", "the endpoint lags")])
async def test_a_dutys_row_is_green_only_with_a_recent_reading(autojump_clock, name, value):
    rig = Rig()
    rig.duty(rig.me)
    async with rig.running():
        for setting, label in ((value, "not read"), (getattr(rig, name), "above its trigger")):
            setattr(rig, name, setting)
            await trio.sleep(15)
            (row,) = rig.report.status()["duties"]
            assert (row["label"], row["health_ppm"] is None) == (label, label == "not read")


async def test_a_duty_is_not_ready_before_its_first_reading_or_at_an_unknown_market(autojump_clock):
    rig = Rig()
    rig.duty(rig.me, venue=b"v" * 20)
    rig.publish()
    rig.service.select()
    assert "no reading is recent" in rig.problems()
    async with rig.running():
        assert "which it does not watch" in rig.problems()


async def test_a_restart_without_a_committee_is_not_ready_until_the_locks_are_read(autojump_clock):
    rig = Rig()
    order, rig.price = rig.duty(rig.me), CRASH
    rig.publish()
    index = rig.watchers[A].index
    newest, index.newest, rig.publish = index.newest, None, lambda: None
    async with rig.running():
        assert "cannot fill 1 duty" in rig.problems()
        assert rig.report.status()["on_duty"] == 1
        index.newest = newest
        await trio.sleep(20)
        assert not rig.problems()
    assert [one for one, _ in rig.sent] == [order]


@pytest.mark.slow
async def test_thirty_duties_in_one_crash_are_filled_once_from_an_exact_inventory(autojump_clock):
    rig, terms = Rig(), {"budget": 2_500 * USD}
    orders = [rig.env.lock(borrower=at.to_bytes(20), **terms) for at in range(30)]
    rig.env.view()
    while tasks := [task.order for task in rig.env.standby.tasks]:
        rig.env.bid(tasks, {rig.me: 0})
    rig.env.wait_for_notice()
    rig.inventory = 30 * terms["budget"]
    async with rig.running():
        assert (rig.report.status()["on_duty"], rig.problems()) == (30, "")
        rig.price = 1_450
        await trio.sleep(POLL_S + 2)
        assert len(rig.sent) == 30
        await trio.sleep(60)
        assert not rig.problems()
    assert sorted(rig.sent) == [(order, terms["budget"]) for order in sorted(orders)]


@pytest.mark.slow
async def test_a_refused_fill_is_reported_with_its_cause_and_is_tried_again(autojump_clock):
    rig = Rig()
    rig.duty(rig.me)
    async with rig.running():
        rig.price, rig.refusal = CRASH, "standby: insolvent"
        await trio.sleep(300)
        assert "standby: insolvent" in rig.problems()
        rig.refusal = ""
        await trio.sleep(25)
        assert len(rig.sent) == 1
        assert not rig.problems()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("policy", "seat", "terms", "expected"),
    [
        (True, None, {}, "fill"),
        (True, None, {"token": b"s" * 20}, ""),
        (True, None, {"fee_ppm": 1}, ""),
        (False, None, {}, ""),
        (False, (0, 1), {}, "request"),
    ],
)
async def test_a_keeper_steps_in_for_another_or_as_a_member_requests(
    autojump_clock, policy, seat, terms, expected
):
    rig = Rig(policy)
    rig.duty(rig.other, **terms)
    rig.service.seat = seat
    async with rig.running():
        rig.price = CRASH
        await trio.sleep(8)
        assert not rig.sent
        await trio.sleep(60)
    assert "".join("fill" if given else "request" for _, given in rig.sent) == expected
    assert not rig.problems()
    assert bool(rig.reads) == bool(policy or seat)


async def test_a_lock_from_after_the_committee_stopped_is_filled_only_once_it_runs(
    autojump_clock, rig
):
    earlier = rig.listed(borrower=b"e" * 20)
    for model in rig.env.chains.values():
        model.number += 100
    later = rig.env.lock(borrower=b"l" * 20)
    async with rig.running():
        rig.price = CRASH
        await trio.sleep(60)
        assert [one for one, _ in rig.sent] == [earlier]
        rig.env.wait(100)
        rig.publish()
        await trio.sleep(POLL_S + 2)
    assert [one for one, _ in rig.sent] == [earlier, later]


async def test_a_lock_in_a_contradicted_index_is_filled_only_on_duty(autojump_clock, rig):
    own = rig.duty(rig.me, borrower=b"o" * 20)
    rig.duty(rig.other)
    rig.watchers[A].is_contradicted = True
    async with rig.running():
        rig.price = CRASH
        await trio.sleep(60)
    assert [one for one, _ in rig.sent] == [own]


async def test_a_vault_is_no_longer_accepted_once_the_policys_settings_change(autojump_clock):
    rig, vault = Rig(policy=True), b"s" * 20
    own = rig.duty(rig.me, token=vault, borrower=b"o" * 20)
    other = rig.duty(rig.other, token=vault)
    async with rig.running():
        rig.service.known.vaults.add((A, vault))  # as a bid does
        await trio.sleep(POLL_S)
        assert other in rig.service.chains[B].orders
        running = Mock(policies={}, settings_of=lambda _: {"vaults": []})
        control_of(rig.store).as_running = lambda _: running
        await trio.sleep(POLL_S)
        rig.price = CRASH
        await trio.sleep(60)
    assert [one for one, _ in rig.sent] == [own]


@pytest.mark.slow
async def test_a_premium_and_a_penalty_are_counted_once(autojump_clock):
    rig = Rig()
    served, missed = rig.duty(rig.me), rig.duty(rig.me)
    rig.env.request(missed)
    for _ in range(8):
        rig.env.wait(6)
    rig.env.cancel(served)
    rig.env.view()
    for _ in range(2):  # a restart shows the results again
        rig.service.known.state = replace(rig.service.known.state, results=())
        rig.publish()
    premium, penalty = (
        sum(getattr(result, name) for result in rig.env.standby.results)
        for name in ("premium", "penalty")
    )
    value = rig.metrics.registry.get_sample_value
    assert value("keeper_standby_penalties_dollars_total") == penalty / USD > 0
    assert value("keeper_standby_premiums_dollars_total") == premium / USD > 0
    assert rig.report.status()["premiums_uusd"] == premium


@pytest.mark.slow
async def test_a_refused_payout_is_reported_and_collected_after_its_lock_has_closed(autojump_clock):
    rig = Rig()
    order = rig.duty(rig.me)
    async with rig.running():
        rig.env.cancel(order)
        rig.env.settle()
        rig.publish()
        rig.unpaid, rig.refusal = USD, "standby: token refused"
        await trio.sleep(CHECK_S)
        assert rig.service.known.book.get(order) is None
        assert "standby: token refused" in rig.notes()[0]
        rig.refusal = ""
        await trio.sleep(2 * CHECK_S)
        assert not rig.unpaid
        assert not rig.notes()
        rig.reads = 0
        await trio.sleep(CHECK_S)
        assert not rig.reads


@pytest.mark.slow
async def test_shares_are_collected_soon_even_if_the_first_checks_fail(autojump_clock):
    rig = Rig()
    order = rig.duty(rig.me, token=b"s" * 20)
    async with rig.running():
        await trio.sleep(CHECK_S / 2)
        rig.env.cancel(order)
        rig.env.settle()
        rig.publish()
        rig.unpaid, rig.is_down = USD, True
        await trio.sleep(60)
        rig.is_down = False
        await trio.sleep(2 * QUICK_CHECK_S)
        assert not rig.unpaid


@pytest.mark.slow
async def test_a_payout_is_expected_from_the_send_until_the_chain_closes_the_lock(
    autojump_clock, rig
):
    order, payouts = rig.duty(rig.other), rig.service.payouts

    async def stay_pending(request, wait_for_finality):
        await trio.sleep_forever()

    async with rig.running():
        rig.submit, rig.price = stay_pending, CRASH
        await trio.sleep(20)
        assert payouts.is_expected(order, ACCOUNT)
        rig.service.known.book.get = lambda _: None  # as while the index catches up
        for rig.is_closed in (False, True):
            await trio.sleep(CHECK_S + 1)
            assert payouts.is_expected(order, ACCOUNT) != rig.is_closed


async def test_a_keeper_pays_only_for_claims_that_it_earned_and_keeps_its_dutys_gas(autojump_clock):
    rig = Rig()
    own, other, allowance = rig.duty(rig.me), rig.duty(rig.other), rig.service.allowance
    claims = [
        Mock(kind="StandbyClaim", chain=B, fields=fields)
        for fields in ((own, ACCOUNT), (own, POOL), (other, ACCOUNT))
    ]
    async with rig.running():
        assert [allowance.is_own(claim) for claim in claims] == [True, False, False]
        assert not allowance.refusal(claims[0], 0)
        need = rig.service.chains[B].inventory.gas(2)
        rig.wei = need.units * need.price - 1
        await trio.sleep(POLL_S + 1)
        assert "duties need its gas" in allowance.refusal(claims[0], 0)


async def test_open_bids_and_duties_together_never_exceed_the_inventory(autojump_clock, rig):
    rig.duty(rig.me)
    rig.listed(4)
    round_, bidder, _ = duty_bidder(rig)
    async with rig.running():
        bids = await round_()
        assert len(bids) == 2
        assert bidder.commit(1, bids, 10**20, bytes(32), lambda _: bytes(64))
        assert bidder.reserved() == 2 * rig.env.standby.tasks[0].lock
        rig.inventory += BUDGET - 1
        await trio.sleep(POLL_S + 1)
        assert not await round_()
        rig.inventory += 1
        await trio.sleep(POLL_S + 1)
        assert len(await round_()) == 1


async def test_a_keeper_bids_for_no_more_duties_than_it_can_fill_in_one_window(
    autojump_clock, monkeypatch
):
    assert [max_duties(1, 36), max_duties(8453, 30)] == [32, 64]  # Ethereum and Base
    monkeypatch.setattr("keeper.network.runners.standby.capacity.MAX_IN_FLIGHT", 4)
    rig, dust = Rig(policy=True), {"budget": USD, "minimum": USD}
    rig.duty(rig.me, **dust)
    rig.listed(8, window=300, **dust)
    round_, _, _ = duty_bidder(rig)
    async with rig.running():
        assert len(await round_()) == max_duties(B, 30) - 1 == 3


@pytest.mark.parametrize(
    ("latency_s", "fills"), [(0.1, 96), (0.6, 64), (1.1, 32), (2.6, 16), (5, 0)]
)
def test_slower_endpoints_allow_fewer_fills(latency_s, fills):
    assert max_duties(8453, 30, latency_s) <= max_fills(8453, 30, latency_s) == fills


@pytest.fixture
def three_duties(monkeypatch):
    """A keeper on a chain like Base, whose batches have one fill."""
    monkeypatch.setattr("keeper.network.runners.standby.capacity.MAX_IN_FLIGHT", 1)
    monkeypatch.setattr("keeper.network.runners.standby.capacity.FACTS", {B: FACTS[8453]})
    rig = Rig(policy=True)
    for _ in range(3):
        rig.duty(rig.me)
    return rig


@pytest.mark.slow
async def test_a_keeper_is_not_ready_while_its_endpoints_stay_too_slow(
    autojump_clock, three_duties
):
    rig, text = three_duties, "take 1.1 s to answer, which allows 2 fills within 30 s"
    steps = (0.1, 5, False), (4, 1, False), (0.1, 5, False), (1.1, 5, True), (0.1, 1, True)
    async with rig.running():
        for rig.latency_s, polls, is_slow in (*steps, (0.1, 3, False)):
            await trio.sleep(polls * POLL_S)
            assert (text in rig.problems()) == is_slow
            assert [alert.kind for alert in conditions.alerts(rig.report)] == ["duty"] * is_slow


@pytest.mark.slow
@pytest.mark.parametrize(("latency_s", "renewed"), [(0.1, 3), (0.8, 2)])
async def test_a_keeper_renews_only_the_duties_that_it_can_fill(
    autojump_clock, three_duties, latency_s, renewed
):
    rig = three_duties
    rig.latency_s, (round_, _, _) = latency_s, duty_bidder(rig)
    rig.publish()
    rig.env.wait(min(duty.end for duty in rig.service.known.own_duties()) - rig.env.now - 60)
    async with rig.running():
        assert len(rig.env.standby.tasks) == len(rig.service.duties(B)) == 3
        assert len(await round_()) == renewed


async def test_a_keeper_over_its_cap_renews_although_a_view_lists_few_renewals(
    autojump_clock, three_duties, monkeypatch
):
    monkeypatch.setattr("keeper.snapshot.competition.duties.PLACES", 1)
    rig = three_duties
    rig.latency_s, (round_, _, _) = 0.8, duty_bidder(rig)
    rig.env.wait(DUTY_S - 1_800)
    async with rig.running():
        assert len(await round_()) == len(rig.env.standby.tasks) == 1


@pytest.mark.slow
async def test_a_small_duty_lapses_for_a_better_order(autojump_clock, monkeypatch):
    monkeypatch.setattr("keeper.network.runners.standby.capacity.MAX_IN_FLIGHT", 2)
    rig = Rig(policy=True)
    for _ in range(2):
        rig.duty(rig.me, budget=USD, minimum=USD, premium=20_000, penalty=0)
    rig.env.wait(DUTY_S - 1_800)
    better = rig.listed()
    round_, _, _ = duty_bidder(rig)
    async with rig.running():
        (renewal,) = await round_()
        assert "does not bid for 2 orders" in rig.notes()[0]
        rig.env.bid([renewal.subject], {rig.me: 0})
        rig.env.wait_for_notice()
        rig.env.wait(1_900)
        assert [bid.subject for bid in await round_()] == [better]


@pytest.mark.slow
@pytest.mark.parametrize(("premium", "renewed"), [(5 * USD, 4), (20 * USD, 1)])
async def test_an_order_with_a_short_window_must_outweigh_all_duties_that_it_displaces(
    autojump_clock, monkeypatch, premium, renewed
):
    monkeypatch.setattr("keeper.network.runners.standby.capacity.MAX_IN_FLIGHT", 1)
    rig, dust = Rig(policy=True), {"budget": USD, "minimum": USD, "penalty": 0}
    for _ in range(4):
        rig.duty(rig.me, window=60, premium=2 * USD, **dust)
    rig.env.wait(DUTY_S - 1_800)
    rig.listed(window=36, premium=premium, **dust)
    round_, _, _ = duty_bidder(rig)
    async with rig.running():
        assert len(await round_()) == renewed


@pytest.mark.slow
async def test_a_keeper_renews_what_its_inventory_covers_although_a_view_lists_few_renewals(
    autojump_clock, three_duties, monkeypatch
):
    monkeypatch.setattr("keeper.snapshot.competition.duties.PLACES", 1)
    monkeypatch.setattr("keeper.snapshot.competition.duties.PAGE_VIEWS", 1)
    rig = three_duties
    rig.inventory, (round_, bidder, _) = 2 * BUDGET, duty_bidder(rig)
    rig.env.wait(DUTY_S - 1_800)
    async with rig.running():
        for view in range(1, 6):
            bidder.commit(view, await round_(), 10**20, bytes(32), lambda _: bytes(64))
            rig.env.view()
    assert len(bidder.subjects()) == 2


async def test_the_policy_is_not_offered_an_order_that_the_bond_excludes(autojump_clock, rig):
    rig.env.bond(rig.me, rig.env.wei(2 * BUDGET))
    rig.env.lock(budget=3 * BUDGET, minimum=BUDGET, premium=50 * USD)
    small = rig.listed()
    round_, _, _ = duty_bidder(rig)
    async with rig.running():
        assert [bid.subject for bid in await round_()] == [small]
        assert "1 order, because its bond is too small" in rig.notes()[0]


@pytest.mark.slow
@pytest.mark.parametrize("pause_s", [1, PERIOD_MS // 1000])
@pytest.mark.parametrize(
    ("latency_s", "attempts"), [(0.1, MAX_OFFERS), (2, 1)], ids=["lost", "cap"]
)
async def test_orders_that_the_keeper_does_not_get_leave_the_inventory_to_others(
    autojump_clock, latency_s, attempts, pause_s, rig
):
    rig.inventory, rig.latency_s = BUDGET, latency_s
    for _ in range(2):
        rig.env.lock(premium=50 * USD)
    other = rig.listed(window=300)
    round_, _, _ = duty_bidder(rig)
    async with rig.running():
        await trio.sleep(30)
        for _ in range(2 * attempts):
            assert other not in [bid.subject for bid in await round_()]
            rig.env.wait(pause_s)
        assert [bid.subject for bid in await round_()] == [other]


async def test_routing_sees_a_bid_that_may_still_win(autojump_clock):
    rig, routing = Rig(policy=True), Mock()
    order = rig.listed()
    costs, bidder = Mock(native_price=lambda *_: 3_000 * E8), Mock(subjects=set)
    bids = DutyBidder(rig.service, InlinePolicy(), rig.env.setting, costs, bidder, lambda: 10**20)
    async with rig.running():
        bids.on_final(rig.env.snapshot)
        await bids.step(None)
        connect_routing(Mock(filler=None, duty_bidder=bids), routing, rig.service)
        assert [(row.order, row.held) for row in routing.duties()] == [(order, True)]


@pytest.mark.slow
@pytest.mark.parametrize(("latency_s", "left", "bids"), [(1, BUDGET, 1), (1, 0, 0), (60, 0, 0)])
async def test_a_bid_needs_a_recent_balance(autojump_clock, latency_s, left, bids, rig):
    round_, _, _ = duty_bidder(rig)
    async with rig.running():
        rig.listed()
    assert not await round_()  # it waits for the loan's reading
    await trio.sleep(60)
    rig.latency_s, rig.inventory = latency_s, left
    assert len(await round_()) == bids


async def test_a_fills_fee_comes_from_the_senders_receipt(autojump_clock):
    rig, data = Rig(), word(0) + word(1_000 * USD)
    filled = Mock(address=address(B, "Standby"), topics=[standby.FILLED_TOPIC], data=data)
    rig.duty(rig.me)
    async with rig.running():
        rig.price, rig.receipt = CRASH, Mock(logs=[filled])
        await trio.sleep(POLL_S + 2)
    assert rig.report.status()["fees_uusd"] == 3 * USD


async def test_a_keeper_without_gas_for_a_crash_bids_for_no_duty(autojump_clock, rig):
    rig.listed()
    rig.wei, (round_, _, _) = 10**9, duty_bidder(rig)
    async with rig.running():
        assert not await round_()
        assert "it bids for no new duty" in rig.notes()[0]


async def test_a_keeper_takes_no_duty_whose_fill_endpoints_would_refuse_in_a_crash(
    autojump_clock, monkeypatch
):
    assert [chain for chain in FACTS if crash_refusal(chain, FILL_GAS, 0)] == [137]
    rig = Rig(policy=True)
    rig.wei = 10**24
    rig.duty(rig.me)
    rig.listed()
    round_, _, _ = duty_bidder(rig)
    async with rig.running():
        with monkeypatch.context() as polygon:
            polygon.setitem(FACTS, B, FACTS[137])
            assert not await round_()
            assert "allows it 555 gwei, and a crash's fee is 2,000" in rig.problems()
            assert "it bids for no duty" in rig.notes()[0]
        rig.env.wait(PERIOD_MS // 1000)
        assert await round_()
        assert not rig.problems()


@pytest.mark.slow
@pytest.mark.parametrize("spare_fills", [0, 1])
async def test_fills_for_others_leave_a_dutys_gas_and_are_as_urgent(
    autojump_clock, spare_fills, rig
):
    rig.duty(rig.me, borrower=b"o" * 20)
    others = [rig.env.lock(borrower=name * 20) for name in (b"a", b"b")]
    rig.env.view()
    async with rig.running():
        rig.wei = rig.service.chains[B].inventory.gas(1 + spare_fills).crash_wei
        submit = rig.submit

        async def pay_gas(request, wait_for_finality):
            assert request.urgent
            rig.wei -= 1
            return await submit(request, wait_for_finality)

        rig.submit = pay_gas
        for order in others:
            rig.request(order, 2_000 * USD)
        await trio.sleep(60)
    assert len(rig.sent) == spare_fills


@pytest.mark.slow
@pytest.mark.parametrize("spare_fills", [0, 1])
async def test_a_members_requests_leave_its_dutys_gas_at_the_current_fee(
    autojump_clock, spare_fills
):
    rig = Rig()
    rig.duty(rig.me, borrower=b"o" * 20)
    other = rig.duty(rig.other)
    rig.service.seat = (0, 1)
    async with rig.running():
        need = rig.service.chains[B].inventory.gas(1 + spare_fills)
        rig.wei, rig.debts[b"o" * 20], rig.price = need.units * need.price, DEBT // 2, CRASH
        await trio.sleep(60)
    assert rig.sent == [(other, 0)] * spare_fills


@pytest.mark.slow
async def test_the_gas_must_pay_for_the_fills_of_all_duties(autojump_clock, rig):
    rig.duty(rig.me)
    rig.duty(rig.me)
    rig.listed()
    round_, _, _ = duty_bidder(rig)
    async with rig.running():
        needs = [rig.service.chains[B].inventory.gas(fills).crash_wei for fills in (1, 2)]
        rig.wei = needs[0]
        await trio.sleep(POLL_S + 1)
        assert "for 2 fills in a crash" in rig.problems()
        rig.wei = needs[1]
        await trio.sleep(POLL_S + 1)
        assert not rig.problems()
        assert not await round_()
        assert "for 3 fills in a crash" in rig.notes()[0]


@pytest.mark.slow
@pytest.mark.parametrize("native_price", [3_000 * E8, E8 // 5])
async def test_a_duty_is_filled_in_a_fee_spike_while_that_costs_less_than_a_miss(
    autojump_clock, native_price
):
    rig = Rig()
    rig.market.native_price, rig.wei = native_price, 10**24
    order = rig.duty(rig.me)
    async with rig.running():
        penalty_usd = rig.report.status()["duties"][0]["penalty_uusd"] // USD
        highest = (1_000 + 3 * penalty_usd) * 10**18 * E8 // native_price // FILL_GAS
        rig.base_fee = highest * 101 // 100
        await trio.sleep(POLL_S + 1)
        assert "costs more than its cap" in rig.problems()
        rig.base_fee, rig.price = highest * 99 // 100, CRASH
        await trio.sleep(POLL_S + 2)
        assert [one for one, _ in rig.sent] == [order]
        assert "costs more than its cap" not in rig.problems()


@pytest.mark.parametrize("duties", [2, MAX_IN_FLIGHT])
async def test_the_gas_of_a_ready_keeper_lets_all_fills_be_pending_at_once(
    autojump_clock, duties, rig
):
    async with rig.running():
        need = rig.service.chains[B].inventory.gas(duties)
    spendable, market = need.crash_wei, Fees(crash_fee(B, need.price) // 2 - 1, 0)
    for _ in range(duties):
        offer = fees.first_offer(fees.FeeSchedule(), market)
        assert fees.within_balance(offer, FILL_GAS, spendable, market) == offer
        spendable -= fees.cost(offer, FILL_GAS, market)


@pytest.mark.parametrize(("premium", "calls"), [(0, 1), (2 * USD, MAX_OFFERS)])
async def test_a_duty_that_stays_in_auction_is_offered_again_only_in_the_next_period(
    autojump_clock, premium, calls, rig
):
    rig.listed(premium=premium)
    round_, _, policy = duty_bidder(rig)
    async with rig.running():
        for _ in range(10):
            await round_()
        assert len(policy.views) == calls
        rig.env.wait(PERIOD_MS // 1000)
        await round_()
        assert len(policy.views) == calls + 1


async def test_the_first_inventory_is_approved_before_any_order_exists(autojump_clock, rig):
    rig.inventory = 0
    async with rig.running():
        rig.inventory = BUDGET
        await trio.sleep(15)
        assert rig.report.status()["inventory"][0]["available_uusd"] == BUDGET


@pytest.mark.slow
async def test_a_fill_for_another_order_leaves_the_inventory_of_an_open_bid(autojump_clock, rig):
    rig.inventory, (round_, bidder, _) = BUDGET, duty_bidder(rig)
    rig.env.lock(borrower=b"b" * 20)
    other = rig.listed(premium=0)
    async with rig.running():
        assert bidder.commit(1, await round_(), 10**20, bytes(32), lambda _: bytes(64))
        rig.request(other, BUDGET)
        await trio.sleep(60)
    assert not rig.sent


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_bid_leaves_the_inventory_of_an_unmined_fill(autojump_clock, restarts, rig):
    rig.inventory, (round_, _, _) = BUDGET, duty_bidder(rig)
    rig.env.lock(borrower=b"b" * 20)
    other = rig.listed(premium=0)
    async with rig.running():
        rig.submit_s = 600
        rig.request(other, BUDGET)
        await trio.sleep(POLL_S + 1)
        assert not await round_()
    if restarts:
        rig.start()
        round_, _, _ = duty_bidder(rig)
        async with rig.running():
            assert not await round_()
    assert len(rig.open) == 1


async def test_a_policy_that_bids_for_everything_commits_only_the_inventory(autojump_clock, rig):
    rig.listed(5)
    round_, _, policy = duty_bidder(rig)

    async def decide(view):
        return SimpleNamespace(decisions=[Act(one.order, 0, 1, 1, "all") for one in view.duties])

    policy.decide = decide
    async with rig.running():
        assert len(await round_()) == 3
        assert "needs 10,000 USDC, and 0 are not reserved" in rig.notes()[-1]


@pytest.mark.slow
@pytest.mark.parametrize(("fee_ppm", "fills"), [(0, 0), (999, 0), (3_000, 1)])
async def test_before_its_duty_begins_a_keeper_fills_only_at_a_profit(
    autojump_clock, fee_ppm, fills, rig
):
    rig.inventory, order = BUDGET, rig.env.lock(fee_ppm=fee_ppm)
    rig.env.view()
    rig.env.bid([order], {rig.me: 0})
    start = rig.env.standby.roster.of(order)[0].start
    with patch.object(Rig, "now", start - 1):
        async with rig.running():
            rig.price = CRASH
            await trio.sleep(30)
    assert len(rig.sent) == fills


async def test_a_network_without_a_market_for_the_native_token_gets_bids(autojump_clock, rig):
    rig.listed()
    round_, _, _ = duty_bidder(rig, native_price=0)
    async with rig.running():
        assert len(await round_()) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("terms", "reason"),
    [
        ({"premium": 0}, "the premium of $0.00 is less than"),
        ({"fee_ppm": 0}, "moving funds back"),
        ({"venue": b"v" * 20}, "does not watch the market"),
    ],
)
async def test_a_keeper_says_why_it_does_not_bid_until_the_order_has_a_keeper(
    autojump_clock, terms, reason, rig
):
    order = rig.listed(**terms)
    round_, _, _ = duty_bidder(rig)
    async with rig.running():
        assert not await round_()
        assert reason in rig.notes()[0]
        rig.env.bid([order], {rig.other: 0})
        await round_()
        assert not rig.notes()


@pytest.mark.slow
def test_the_route_lists_all_orders_of_a_dutys_account_and_each_keepers_free_bond():
    rig = Rig()
    rig.env.bond(rig.me, rig.env.wei(5 * BUDGET))
    own = [rig.duty(rig.me), rig.duty(rig.me, budget=BUDGET // 2)]
    rig.duty(rig.other)
    rig.publish()
    rig.service.select()
    routes = SnapshotRoutes(rig.env.setting, Mock(), 1, rig.service.known)
    routes.sealed = rig.env.snapshot
    answer = routes.standby(own[:1])
    assert [(row["payee"], row["budget"]) for row in answer["liabilities"]] == [
        (answer["duties"][0]["payee"], budget) for budget in (BUDGET, BUDGET // 2)
    ]
    (me,) = (row for row in answer["keepers"] if row["keeper"] == "0x" + rig.me.hex())
    assert me["lock_uusd"] == 5 * BUDGET - rig.env.standby.roster.guarded[rig.me]


async def test_a_bid_that_no_round_has_taken_ends_its_reservation(autojump_clock, rig):
    order = rig.listed()
    costs, bidder = Mock(native_price=lambda *_: 3_000 * E8), Mock(subjects=set)
    bids = DutyBidder(rig.service, InlinePolicy(), rig.env.setting, costs, bidder, lambda: 10**20)
    async with rig.running():
        bids.on_final(rig.env.snapshot)
        await bids.step(None)
        assert rig.reservations.reserved(B, rig.now).total() == BUDGET
        rig.env.bid([order], {rig.other: 0})
        rig.publish()
        bids.on_final(rig.env.snapshot)
        await bids.step(None)
        assert not rig.reservations.reserved(B, rig.now)


@pytest.mark.parametrize(("debt", "fills"), [(10 * USD, 0), (DEBT, 1)])
async def test_off_duty_a_keeper_fills_no_request_far_above_the_debt(autojump_clock, debt, fills):
    rig, borrower = Rig(policy=True), b"b" * 20
    order = rig.env.lock(borrower=borrower, minimum=BUDGET)
    rig.debts[borrower] = DEBT - debt
    rig.env.view()
    async with rig.running():
        rig.request(order, BUDGET)
        await trio.sleep(POLL_S + 2)
    assert len(rig.sent) == fills
