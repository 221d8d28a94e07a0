"""Usage of the daily limit, pauses of failed sources, and the records in `guard.db`."""

import msgspec
import pytest

from keeper.common.errors import StoreBlockedError
from keeper.common.storage.store import Store
from keeper.guard import journal
from keeper.guard.history import DAY_S, Usage, due_s, paused_sources, route_health, usage_of
from keeper.guard.port import Phase, RescueProgress
from keeper.guard.rescue import GuardedAccount, GuardSettings, Rescue, RescueMethod, RescueState
from keeper.guard.store import GuardStore
from tests.support.manual_clock import ManualClock

REPAY, TRANSFER, UNWIND = RescueMethod
NOW = 10 * DAY_S


def rescue(method, phase, age_s=1, name=b"id", **fields):
    draft = Rescue(name, b"", method, 100, 0, "", NOW - age_s, 10, source="source", **fields)
    if phase in (Phase.DONE, Phase.FAILED):
        return draft.ended(RescueState(phase.value), draft.began_s, "cause"), {}
    return draft, {name: RescueProgress(draft, phase)} if phase else {}


@pytest.mark.parametrize(
    ("made", "acting", "incoming", "spent", "unused"),
    [
        (rescue(REPAY, None), True, 0, 100, 0),
        (rescue(REPAY, Phase.APPLIED), False, 0, 100, 0),
        (rescue(REPAY, Phase.REVERTED), False, 0, 100, 0),
        (rescue(REPAY, Phase.FAILED), False, 0, 0, 0),
        (rescue(REPAY, Phase.DONE, DAY_S), False, 0, 0, 0),
        (rescue(UNWIND, Phase.SENDING), True, 0, 0, 0),
        (rescue(TRANSFER, Phase.IN_TRANSIT, fee=1), False, 100, 101, 0),
        (rescue(TRANSFER, Phase.IN_TRANSIT, 2 * DAY_S), False, 0, 100, 0),
        (rescue(TRANSFER, Phase.DONE, fee=1), False, 0, 1, 100),
        (rescue(TRANSFER, Phase.DONE, missing=True), False, 0, 100, 0),
        (rescue(TRANSFER, Phase.DONE, repays_on_arrival=True), False, 0, 100, 0),
    ],
)
def test_spent_funds_count_against_the_limit_until_they_return(
    made, acting, incoming, spent, unused
):
    usage = usage_of([made[0]], made[1], NOW)
    assert usage.acting == acting
    assert usage.incoming == incoming
    assert usage.spent == spent
    assert usage.unused == unused


@pytest.mark.parametrize(("partial", "retries"), [(False, {"source": (b"", 100)}), (True, {})])
def test_the_retry_of_an_orders_full_repayment_takes_its_place_in_the_limit(partial, retries):
    reverted, progress = rescue(REPAY, Phase.REVERTED, order=b"order", partial=partial)
    usage = usage_of([reverted], progress, NOW)
    assert (usage.spent, usage.retries) == (100, retries)


@pytest.mark.parametrize("age_s", range(28, 34))
def test_a_transfer_is_always_either_incoming_or_blocks_its_route(age_s):
    transfer, progress = rescue(TRANSFER, Phase.IN_TRANSIT, age_s)
    blocked = route_health([transfer], progress, NOW).blocked
    assert bool(usage_of([transfer], progress, NOW).incoming) != bool(blocked)


def test_a_route_takes_as_long_as_its_transfers_took():
    transfer, _ = rescue(TRANSFER, Phase.DONE, 500, arrived_s=NOW - 300)
    assert route_health([transfer], {}, NOW).seconds == {"source": 200}


def test_the_pause_after_failures_doubles_and_is_bounded():
    failed, _ = rescue(REPAY, Phase.FAILED, 0)
    for count, pause in ((1, 2), (3, 8), (20, 15)):
        assert "cause" in paused_sources([failed] * count, {}, NOW + pause - 1)["source"]
        assert not paused_sources([failed] * count, {}, NOW + pause)
    assert not paused_sources([failed, rescue(REPAY, Phase.DONE)[0]], {}, NOW)


def test_a_failure_that_was_noticed_late_is_not_paused_again():
    failed = rescue(REPAY, Phase.FAILED, 40)[0].changed(ended_s=NOW)
    assert not paused_sources([failed] * 20, {}, NOW)


def test_a_slow_route_whose_transaction_reverted_is_tried_again_soon():
    reverted, progress = rescue(TRANSFER, Phase.REVERTED, 17)
    assert not paused_sources([reverted.changed(seconds=1_200)], progress, NOW)


def journal_with(stored, clock):
    store = GuardStore(Store(":memory:"))
    store.save([stored], [])
    book = journal.RescueJournal(store, clock=clock)
    book.timeline()
    return book


@pytest.mark.parametrize("step_s", [-DAY_S, -600, 0])
async def test_a_clock_that_is_set_back_prolongs_neither_the_spending_nor_a_pause(step_s):
    clock, (paid, _) = ManualClock(NOW), rescue(REPAY, Phase.DONE, 60, b"paid")
    book = journal_with(paid, clock)
    await book.save([rescue(REPAY, Phase.FAILED, 0, b"failed")[0]], NOW)
    assert book.timeline() == list(book.rescues.values())
    clock.start_s += step_s
    for clock.elapsed_s, is_paused, is_spent in ((1, True, True), (2, False, True), (DAY_S, 0, 0)):
        rescues, now_s = book.timeline(), clock.unix_s()
        assert bool(paused_sources(rescues, {}, now_s)) == is_paused
        assert usage_of(rescues, {}, now_s).spent == paid.amount * is_spent
    assert book.rescues[paid.id] == paid


@pytest.mark.parametrize(
    ("age_s", "wrong_s", "is_spent"),
    [(3 * DAY_S, -3 * DAY_S, False), (300, 2 * DAY_S, True)],
    ids=["the clock was behind, or the machine slept", "the clock was ahead"],
)
def test_the_daily_limit_follows_a_clock_that_is_corrected_later(age_s, wrong_s, is_spent):
    clock, (paid, _) = ManualClock(NOW + wrong_s), rescue(REPAY, Phase.DONE, age_s)
    book, clock.start_s, clock.elapsed_s = journal_with(paid, clock), NOW, 20
    assert usage_of(book.timeline(), {}, clock.unix_s()).spent == paid.amount * is_spent


@pytest.mark.parametrize(("wrong_s", "step_s"), [(0, 3_600), (0, -3_600), (DAY_S, -DAY_S)])
def test_a_step_of_the_clock_neither_hastens_nor_prevents_a_transfers_lateness(wrong_s, step_s):
    clock, (sent, progress) = ManualClock(NOW + wrong_s), rescue(TRANSFER, Phase.IN_TRANSIT, 0)
    book, allowed_s = journal_with(sent, clock), due_s(sent) - sent.began_s
    clock.start_s += step_s
    for clock.elapsed_s, incoming in ((allowed_s, sent.amount), (allowed_s + 1, 0)):
        assert usage_of(book.timeline(), progress, clock.unix_s()).incoming == incoming


async def test_pruning_keeps_every_rescue_that_counts_against_a_limit(monkeypatch):
    monkeypatch.setattr(journal, "MAX_CLOSED", 1)
    store = GuardStore(Store(":memory:"))
    ages = {b"old": 2 * DAY_S, b"today": 60, b"newest": 1}
    rescues = [rescue(REPAY, Phase.DONE, age, name)[0] for name, age in ages.items()]
    await journal.RescueJournal(store).save(rescues, NOW)
    assert [stored.id for stored in store.rescues()] == [b"today", b"newest"]


@pytest.mark.parametrize(
    ("is_full", "outgoing", "state"),
    [
        (True, True, RescueState.FAILED),
        (True, False, RescueState.OPEN),
        (False, True, RescueState.OPEN),
    ],
)
async def test_a_full_disk_stops_only_a_withdrawal_of_profit(monkeypatch, is_full, outgoing, state):
    def refuse(*_):
        raise StoreBlockedError("the disk is full")

    store = GuardStore(Store(":memory:"))
    if is_full:
        monkeypatch.setattr(store, "save", refuse)
    new, _ = rescue(TRANSFER, None, outgoing=outgoing)
    (saved,) = await journal.RescueJournal(store).save_new([new], NOW)
    assert saved.state is state
    assert ("the disk is full" in saved.result) == (state is RescueState.FAILED)


async def test_a_failed_write_is_repeated_after_a_pause_but_a_new_rescue_at_once():
    async def write(save):
        attempts.append(clock.elapsed_s)
        if clock.elapsed_s < 9:
            raise StoreBlockedError("the database is locked")
        save()

    clock, store, attempts = ManualClock(NOW), GuardStore(Store(":memory:")), []
    book = journal.RescueJournal(store, write, clock)
    for clock.elapsed_s in range(20):
        is_new = clock.elapsed_s in (0, 4)
        await book.save([rescue(REPAY, None, 0, bytes(clock.elapsed_s + 1))[0]] * is_new, NOW)
    assert (attempts, len(store.rescues()), book.writes.failure) == ([0, 1, 3, 4, 8, 12], 2, "")


def test_records_keep_the_field_names_of_the_released_format():
    account = GuardedAccount(b"o", "aave", GuardSettings(1, 2, 3))
    assert msgspec.to_builtins(account)["wish"] == {"floor_ppm": 1, "target_ppm": 2, "most": 3}
    stored = msgspec.to_builtins(rescue(REPAY, Phase.DONE)[0])
    assert {"ward", "way", "works", "said", "left"} <= stored.keys()


def test_an_account_without_rescues_has_the_default_usage():
    assert usage_of([], {}, NOW) == Usage()
