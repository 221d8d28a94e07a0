"""The progress of a repayment, derived from its entry in the transaction ledger."""

from types import SimpleNamespace

import pytest
import trio

from keeper.bridges.port import BridgeCall, Stage
from keeper.bridges.services import ServiceAnswer
from keeper.chain.gas_estimates import CallKind
from keeper.chain.port import BlockRef, Log, Receipt
from keeper.common.hashing import keccak
from keeper.guard.adapters.hyperliquid_deposits import HookDeposits
from keeper.guard.history import MIN_LATE_S
from keeper.guard.loans.execution import RescueTracker
from keeper.guard.loans.quotes import RouteQuotes
from keeper.guard.loans.tasks import LIFETIME_S
from keeper.guard.loans.transfers import POLL_S
from keeper.guard.port import Phase
from keeper.guard.rescue import Rescue, RescueMethod
from keeper.transactions.ledger import LedgerTask
from keeper.transactions.request import Mode, Status, TaskOutcome, TaskState
from keeper.venues.loans.balances import Balances, ChainFunds
from tests.support.guard.memory_chains import (
    AWAY,
    BRIDGE,
    CROSSING,
    HOME,
    KEEPER,
    MemoryBridge,
    word,
)
from tests.support.manual_clock import ManualClock

CHAIN, DEADLINE, BLOCK = 1, 1_800_000_000, 50
REPAY = Rescue(
    b"\x01" * 32, b"account", RescueMethod.REPAY, 1, 0, "", 0, 0,
    (BridgeCall(CHAIN, b"\x02" * 20, b""),), DEADLINE,
)  # fmt: skip


class Executor:
    """Refuses every transaction."""

    def __init__(self, mode=Mode.LIVE):
        self.mode, self.submitted, self.tasks = mode, [], {}

    async def find_task(self, key):
        return self.tasks.get(key)

    def obstacle(self, key):
        return None

    async def submit(self, intent, *, wait_for_finality):
        return (await self.submit_together([intent], wait_for_finality=wait_for_finality))[0]

    async def submit_together(self, intents, *, wait_for_finality):
        self.submitted += intents
        return [TaskOutcome(intent.key, Status.REFUSED, detail="no funds") for intent in intents]


def balances_of(*chains, now_s=0):
    return Balances(dict.fromkeys(chains), bytes(20), ManualClock(now_s))


def tracker_of(executor, chains=(CHAIN,), now_s=0):
    return RescueTracker(executor, balances_of(*chains, now_s=now_s), None, None)


class Burned:
    """A transfer that has left its origin and whose attestation is available."""

    def __init__(self, executor, *, sent_here=True, bridges=None):
        async def fetch(*_):
            return ServiceAnswer({})

        async def receipt(transaction):
            log = Log(BlockRef(AWAY, 1, b""), 0, transaction, BRIDGE, (), word(99))
            return Receipt(transaction, log.block, True, 0, 0, (log,))

        async def send(requests, **_):
            executor.tasks[requests[0].key], executor.submit_together = self.entry, submit
            return [self.entry.outcome]

        chains = {HOME: None, AWAY: SimpleNamespace(receipt=receipt)}
        balances = Balances(chains, KEEPER, ManualClock(0))
        routes = RouteQuotes([MemoryBridge()] if bridges is None else bridges, balances, fetch)
        self.tracker = RescueTracker(executor, balances, routes, fetch)
        submit = executor.submit_together
        self.rescue = REPAY.changed(
            method=RescueMethod.TRANSFER, crossing=CROSSING, bridge=BRIDGE,
            sends=(BridgeCall(AWAY, BRIDGE, b""),),
        )  # fmt: skip
        outcome = TaskOutcome(b"", Status.SUCCEEDED, transaction=b"burn")
        self.entry = LedgerTask(None, TaskState.MINED, KEEPER, 0, (), outcome)
        if sent_here and executor.mode is Mode.LIVE:
            executor.submit_together = send
        else:
            executor.tasks[self.rescue.key(0)] = self.entry

    async def advance(self, steps=1):
        with trio.move_on_after((steps - 0.5) * POLL_S):
            await self.tracker.execute(self.rescue)


async def delivery_keys(executor, *, sent_here=True, steps=1):
    """Take steps of a transfer, and return the keys of the deliveries that were submitted."""
    await Burned(executor, sent_here=sent_here).advance(steps)
    return [intent.key for intent in executor.submitted]


@pytest.mark.parametrize(
    ("state", "status", "read_block", "phase", "debited"),
    [
        (TaskState.SENT, Status.RECORDED, BLOCK, Phase.SENDING, False),
        (TaskState.MINED, Status.SUCCEEDED, BLOCK - 1, Phase.SENDING, False),
        (TaskState.MINED, Status.SUCCEEDED, BLOCK, Phase.APPLIED, True),
        (TaskState.FINAL, Status.SUCCEEDED, BLOCK, Phase.DONE, True),
        (TaskState.MINED, Status.REVERTED, BLOCK, Phase.REVERTED, False),
        (TaskState.FINAL, Status.REVERTED, BLOCK, Phase.FAILED, False),
    ],
)
def test_the_phase_follows_the_ledger_and_the_block_that_was_read(
    state, status, read_block, phase, debited
):
    task = LedgerTask(None, state, bytes(20), 0, (), TaskOutcome(b"", status, block=BLOCK))
    progress = tracker_of(Executor()).progress(REPAY, task, ChainFunds(read_block), ())
    assert (progress.phase, progress.debited) == (phase, debited)


@pytest.mark.parametrize(("late_s", "phase"), [(0, Phase.SENDING), (1, Phase.FAILED)])
def test_a_rescue_that_was_never_sent_fails_one_lifetime_after_its_deadline(late_s, phase):
    funds = ChainFunds(timestamp=DEADLINE + LIFETIME_S + late_s)
    assert tracker_of(Executor()).progress(REPAY, None, funds, ()).phase is phase


@pytest.mark.parametrize(("late_s", "phase"), [(0, Phase.SENDING), (1, Phase.REVERTED)])
def test_a_reverted_bridge_order_waits_only_briefly_for_a_reading_of_its_origin(late_s, phase):
    send = BridgeCall(CROSSING.origin, b"\x02" * 20, b"")
    rescue = REPAY.changed(
        method=RescueMethod.TRANSFER, crossing=CROSSING, order=b"order", sends=(send,)
    )
    now_s = rescue.began_s + MIN_LATE_S + late_s
    tracker = tracker_of(Executor(), [rescue.chain], now_s)
    outcome = TaskOutcome(b"", Status.REVERTED, block=BLOCK)
    task = LedgerTask(None, TaskState.MINED, bytes(20), 0, (), outcome)
    assert tracker.progress(rescue, task, ChainFunds(BLOCK), ()).phase is phase


def test_a_rescue_is_not_stuck_once_a_clock_that_was_ahead_at_the_start_is_corrected():
    balances = balances_of(CHAIN, now_s=7_200)
    tracker, clock, blocked = RescueTracker(Executor(), balances, None, None), balances.clock, []
    for clock.start_s, clock.elapsed_s in ((7_200, 0), (0, 4), (0, MIN_LATE_S + 30)):
        blocked.append(tracker.progress(REPAY, None, ChainFunds(), ()).blocked)
    assert blocked == [True, False, True]


@pytest.mark.parametrize("mode", list(Mode))
async def test_only_live_mode_submits_and_a_refusal_ends_the_rescue(mode):
    executor = Executor(mode)
    tracker = tracker_of(executor)
    await tracker.execute(REPAY)
    progress = tracker.progress(REPAY, None, ChainFunds(), ())
    expected = (1, Phase.FAILED, "no funds") if mode is Mode.LIVE else (0, Phase.SENDING, "")
    assert (len(executor.submitted), progress.phase, progress.detail) == expected


async def test_a_chain_that_left_the_configuration_is_named():
    with pytest.raises(ValueError, match="no endpoint of chain 1"):
        await tracker_of(Executor(), chains=()).execute(REPAY)


@pytest.mark.parametrize(
    ("chains", "detail"), [((CHAIN,), ""), ((), "its chain is no longer in keeper.toml")]
)
async def test_a_deposit_at_an_exchange_is_followed_on_the_chain_of_its_burn(chains, detail):
    evm = SimpleNamespace(tracker=tracker_of(Executor()), balances=balances_of(*chains))
    progress = await HookDeposits.burn_progress(SimpleNamespace(_evm=evm), REPAY)
    assert (progress.phase, progress.detail) == (Phase.SENDING, detail)


@pytest.mark.parametrize(
    ("state", "status", "indexes"),
    [
        (TaskState.SENT, Status.RECORDED, []),
        (TaskState.MINED, Status.SUCCEEDED, []),
        (TaskState.MINED, Status.REVERTED, [2]),
        (TaskState.DROPPED, Status.DROPPED, [2]),
    ],
)
async def test_a_delivery_is_sent_again_only_if_the_last_one_had_no_effect(
    autojump_clock, state, status, indexes
):
    executor = Executor()
    executor.tasks[REPAY.key(1)] = LedgerTask(None, state, b"s", 0, (), TaskOutcome(b"", status))
    assert await delivery_keys(executor) == [REPAY.key(at) for at in indexes]
    assert all(intent.kind is CallKind.BRIDGE_DELIVERY for intent in executor.submitted)


@pytest.mark.parametrize(
    ("mode", "sent_here", "steps", "deliveries"),
    [(Mode.LIVE, True, 1, 1), (Mode.LIVE, False, 1, 0), (Mode.LIVE, False, 2, 1)]
    + [(mode, True, 2, 0) for mode in Mode if mode is not Mode.LIVE],
)
async def test_a_live_guard_delivers_at_once_but_waits_one_step_after_a_restart(
    autojump_clock, mode, sent_here, steps, deliveries
):
    keys = await delivery_keys(Executor(mode), sent_here=sent_here, steps=steps)
    assert keys == [keccak(b"guard" + REPAY.id + b"\x00\x01")] * deliveries


@pytest.mark.parametrize(
    ("method", "kind"),
    [
        (RescueMethod.REPAY, CallKind.REPAYMENT),
        (RescueMethod.TRANSFER, CallKind.BRIDGE_SEND),
        (RescueMethod.UNWIND, CallKind.UNWIND),
    ],
)
async def test_the_last_call_of_a_rescue_names_its_gas_estimate(method, kind):
    executor = Executor()
    await tracker_of(executor).execute(REPAY.changed(method=method, sends=REPAY.sends * 2))
    assert [intent.kind for intent in executor.submitted] == [None, kind]


@pytest.mark.parametrize(
    ("bridges", "is_asked", "arrival", "phase"),
    [
        (None, True, [word(Stage.ARRIVED)], Phase.APPLIED),
        ([], True, [word(Stage.ARRIVED)], Phase.IN_TRANSIT),
        (None, False, [word(Stage.ARRIVED)], Phase.IN_TRANSIT),
        (None, True, [], Phase.IN_TRANSIT),
    ],
    ids=["arrived", "its bridge was removed", "found after the request", "no answer"],
)
async def test_a_transfer_stays_in_transit_without_a_reading_of_it(
    autojump_clock, bridges, is_asked, arrival, phase
):
    burned = Burned(Executor(), bridges=bridges)
    await burned.advance()
    if is_asked:
        burned.tracker.transfers.arrival_reads(burned.rescue)
    progress = burned.tracker.progress(burned.rescue, burned.entry, ChainFunds(BLOCK), arrival)
    assert (progress.phase, progress.debited) == (phase, True)


@pytest.mark.parametrize(("status", "earlier"), [(Status.SUCCEEDED, 7), (Status.REVERTED, 0)])
def test_a_rescue_is_reserved_until_a_balance_shows_its_payment(status, earlier):
    balances, rescue = balances_of(CHAIN), REPAY.changed(token=b"token", units=7)
    tracker = RescueTracker(Executor(), balances, None, None)
    tracker.reserve(rescue)
    assert balances.reservations.reserved(CHAIN, BLOCK) == {b"token": 7}
    outcome = TaskOutcome(b"", status, block=BLOCK)
    task = LedgerTask(None, TaskState.MINED, bytes(20), 0, (), outcome)
    tracker.progress(rescue, task, ChainFunds(BLOCK), ())
    assert not balances.reservations.reserved(CHAIN, BLOCK)
    assert balances.reservations.reserved(CHAIN, BLOCK - 1).total() == earlier
