"""Commands send nothing twice, even if endpoints lag, time out or refuse."""

import sys
from contextlib import nullcontext, suppress
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from subprocess import PIPE
from typing import Any, cast

import pytest
import trio.testing

from keeper.chain.evm import rlp
from keeper.chain.port import IncompleteReceipts
from keeper.common.errors import LocalError, RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.timing.background import background_tasks
from keeper.common.units import ChainId
from keeper.transactions.calls import BatchCall
from keeper.transactions.lifecycle import MAX_IN_FLIGHT
from keeper.transactions.sessions.notes import OutcomeUnknown, PendingTransactions
from keeper.transactions.sessions.session_sender import REPORT_S, SessionSender
from keeper.transactions.sessions.steps import Steps
from keeper.transactions.signing.signer import Signer, call_of, nonce_of, unsigned_of
from tests.unit.transactions.sessions.faulty_chain import (
    APPROVE,
    CHAIN,
    DEPOSIT,
    MINED_S,
    REF,
    FaultyChain,
)


@pytest.fixture
def ledger() -> FaultyChain:
    return FaultyChain()


@pytest.fixture
def owner(ledger: FaultyChain, tmp_path: Path) -> SessionSender:
    notes, steps = PendingTransactions(tmp_path / "under-way.json"), Steps(lambda _: None)
    steps.answered.add(CHAIN)
    return SessionSender(cast(Any, ledger), Signer(b"\x07" * 32), notes, lambda _: None, steps)


def repeated(owner: SessionSender) -> SessionSender:
    """Return the sender of the command's next run."""
    steps = Steps(lambda _: None)
    steps.answered.add(CHAIN)
    return replace(owner, steps=steps, mined={})


async def time_out(owner: SessionSender) -> None:
    with pytest.raises(LocalError, match="not mined"):
        await owner.send([DEPOSIT])


async def interrupted(owner: SessionSender, *calls: BatchCall) -> None:
    with trio.move_on_after(5):
        await owner.send(calls)


async def hashes_of(owner: SessionSender, *calls: BatchCall) -> list[bytes]:
    return [receipt.transaction for receipt in await owner.send(calls)]


async def test_endpoints_that_differ_briefly_do_not_abort_a_command(
    owner: SessionSender, ledger: FaultyChain, autojump_clock: trio.testing.MockClock
) -> None:
    ledger.disagree = 3
    assert len(await owner.send([APPROVE, DEPOSIT])) == 2


async def test_a_transaction_whose_submission_timed_out_is_not_signed_again(
    owner: SessionSender, ledger: FaultyChain, autojump_clock: trio.testing.MockClock
) -> None:
    """The endpoint accepted the transaction, but its response was lost."""
    ledger.arrives = True
    ledger.faults = [RemoteFault("endpoints", Reason.ENDPOINT_DOWN, "no answer within 10 s")] * 6
    with pytest.raises(RemoteFault):
        await owner.send([DEPOSIT])
    await repeated(owner).send([DEPOSIT])
    assert len(ledger.pool) == 1


async def test_after_a_refusal_the_rest_follows_without_a_gap(
    owner: SessionSender, ledger: FaultyChain, autojump_clock: trio.testing.MockClock
) -> None:
    ledger.faults = [None, RemoteFault("endpoints", Reason.TX_REFUSED, "insufficient funds")]
    with pytest.raises(RemoteFault):
        await owner.send([APPROVE, DEPOSIT])
    await owner.send([APPROVE, DEPOSIT])
    assert [nonce_of(raw) for raw in ledger.pool] == [0, 1]


async def test_a_transaction_that_is_not_mined_yet_is_waited_for(
    owner: SessionSender, ledger: FaultyChain, autojump_clock: trio.testing.MockClock
) -> None:
    ledger.mines = False
    await time_out(owner)
    ledger.mines = True
    await owner.send([DEPOSIT])
    assert ledger.nonces == 1
    await owner.send([DEPOSIT])
    assert ledger.nonces == 2, "a repeat after completion is a new transaction"


@pytest.mark.parametrize(("later_s", "sent"), [(60, 2), (REPORT_S - 1, 2), (REPORT_S, 4)])
async def test_an_interrupted_command_is_reported_for_an_hour_and_then_sent_again(
    owner: SessionSender,
    ledger: FaultyChain,
    autojump_clock: trio.testing.MockClock,
    later_s: int,
    sent: int,
) -> None:
    ledger.mines = False
    with trio.move_on_after(5) as stopped:
        await owner.send([APPROVE, DEPOSIT])
    assert stopped.cancelled_caught
    ledger.now += 7 * 86_400
    await interrupted(owner, APPROVE, DEPOSIT)
    assert len(ledger.pool) == 2, "it may still be mined"
    ledger.mines, ledger.now = True, MINED_S + later_s
    await owner.send([APPROVE, DEPOSIT])
    assert len(ledger.pool) == sent


async def test_an_approval_that_another_command_has_used_is_sent_anew(
    owner: SessionSender, ledger: FaultyChain, autojump_clock: trio.testing.MockClock
) -> None:
    ledger.mines = False
    await interrupted(owner, APPROVE, DEPOSIT)
    ledger.mines = True
    other = BatchCall(b"\x02" * 20, b"another deposit")
    ledger.refused = {other.data}
    await owner.send([APPROVE, other])
    assert [call_of(raw)[1] for raw in ledger.pool[2:]] == [APPROVE.data, other.data]


async def test_a_dependent_call_is_estimated_once_its_approval_is_mined(
    owner: SessionSender, ledger: FaultyChain, autojump_clock: trio.testing.MockClock
) -> None:
    ledger.mines, ledger.refused, ledger.gas = False, {DEPOSIT.data}, 1_000_000
    async with trio.open_nursery() as nursery:
        nursery.start_soon(owner.send, [APPROVE, DEPOSIT])
        await trio.sleep(10)
        assert len(ledger.pool) == 1
        ledger.mines = True
    assert int.from_bytes(rlp.decode(ledger.pool[1][1:])[4]) == 1_250_000


async def test_a_nonce_that_a_keeper_took_first_is_read_again(
    owner: SessionSender, ledger: FaultyChain, autojump_clock: trio.testing.MockClock
) -> None:
    ledger.faults = [RemoteFault("endpoints", Reason.TX_REFUSED, "replacement underpriced")]
    await owner.send([DEPOSIT])
    assert len(ledger.pool) == 1


@pytest.mark.parametrize("error", ["nonce too low", "replacement underpriced", "code 19"])
async def test_a_transaction_that_a_gateway_delivered_and_then_refused_is_not_signed_again(
    owner, ledger, autojump_clock, error
):
    """The gateway repeated the request, and the node behind it that answers lookups lags."""
    ledger.arrives, ledger.lookups = True, [None] * 2
    ledger.faults = [RemoteFault("endpoints", Reason.TX_REFUSED, error)] * 9
    assert await hashes_of(owner, DEPOSIT) == list(map(keccak, ledger.pool))


@pytest.mark.parametrize("has_receipts", [True, False])
async def test_a_used_nonce_is_not_signed_again_if_lookups_miss_a_mined_transaction(
    owner, ledger, autojump_clock, has_receipts
):
    """A node that is still indexing answers lookups with an error, which `known` reads as no."""
    ledger.arrives, ledger.lookups, ledger.disagree = True, [None] * 99, int(not has_receipts)
    ledger.faults = [RemoteFault("endpoints", Reason.TX_REFUSED, "nonce too low")]
    if not has_receipts:
        with pytest.raises(RemoteFault, match="unknown"):
            await owner.send([DEPOSIT])
    await owner.send([DEPOSIT])
    assert len(ledger.pool) == 1


async def test_a_passing_refusal_is_outlasted_and_a_lasting_one_is_reported(
    owner, ledger, autojump_clock
):
    full = RemoteFault("endpoints", Reason.TX_REFUSED, "txpool is full")
    ledger.faults = [full] * 7
    with pytest.raises(RemoteFault, match="txpool is full"):
        await owner.send([DEPOSIT])
    assert not owner.notes.calls()
    await repeated(owner).send([DEPOSIT])
    assert (len(ledger.pool), ledger.faults) == (1, [])


@pytest.mark.parametrize("lag_s", [60, 600])
async def test_a_used_nonce_is_not_signed_again_while_the_endpoints_lag(
    owner, ledger, autojump_clock, lag_s
):
    async def pending_nonce(account):
        return int(trio.current_time() >= lag_s)

    ledger.pending_nonce, ledger.mines = pending_nonce, False
    ledger.faults = [RemoteFault("endpoints", Reason.TX_REFUSED, "nonce too low")]
    with pytest.raises((LocalError, RemoteFault), match="not mined" if lag_s == 60 else "unknown"):
        await owner.send([DEPOSIT])
    assert [nonce_of(raw) for raw in ledger.pool] == ([1] if lag_s == 60 else [])
    assert len(owner.notes.calls()) == 1


@pytest.mark.parametrize(
    ("blocks", "error"), [(5, "no transaction with nonce 0"), (-5, "not mined")]
)
async def test_a_nonce_gap_ends_the_wait_unless_the_endpoints_lag(
    owner, ledger, autojump_clock, blocks, error
):
    await owner.send([APPROVE])
    owner, before, submit = repeated(owner), await ledger.head(), ledger.submit

    async def head():
        return replace(before, ref=replace(REF, number=REF.number + blocks))

    async def no_transactions(account):
        return 0

    async def submit_during_reorg(raw):
        ledger.pool, ledger.head, ledger.pending_nonce = [], head, no_transactions
        return await submit(raw)

    ledger.submit = submit_during_reorg
    with pytest.raises(LocalError, match=error):
        await owner.send([DEPOSIT])
    del ledger.submit, ledger.pending_nonce, ledger.head
    ledger.pool = []
    await owner.send([APPROVE])
    await owner.send([DEPOSIT])
    assert [call_of(raw)[1] for raw in ledger.pool] == [APPROVE.data, DEPOSIT.data]


async def test_a_command_sends_its_own_undone_transaction_again(owner, ledger, autojump_clock):
    async def no_transactions(account):
        return 0

    await owner.send([APPROVE])
    undone, ledger.pending_nonce = ledger.pool.pop(), no_transactions
    await owner.send([DEPOSIT])
    assert (nonce_of(ledger.pool[0]), ledger.pool[1:]) == (1, [undone])


async def test_a_refusal_that_cannot_be_confirmed_keeps_the_note(owner, ledger, autojump_clock):
    ledger.arrives, ledger.mines = True, False
    ledger.lookups = [None, *[RemoteFault("endpoints", Reason.ENDPOINT_DOWN, "HTTP 503")] * 99]
    ledger.faults = [RemoteFault("endpoints", Reason.TX_REFUSED, "nonce too low")]
    with pytest.raises(RemoteFault, match="unknown"):
        await owner.send([DEPOSIT])
    ledger.mines = True
    await owner.send([DEPOSIT])
    assert len(ledger.pool) == 1


async def test_a_transaction_that_a_keeper_replaced_is_reported_and_forgotten(
    owner: SessionSender, ledger: FaultyChain, autojump_clock: trio.testing.MockClock
) -> None:
    ledger.mines, ledger.mined_nonce, ledger.lookups = False, 1, [None] * 99
    with pytest.raises(LocalError, match="used nonce 0"):
        await owner.send([DEPOSIT])
    assert owner.notes.calls() == []


async def test_a_missing_receipt_alone_does_not_invite_a_repeat(owner, ledger, autojump_clock):
    ledger.mines, ledger.mined_nonce = False, 1
    await time_out(owner)
    assert len(owner.notes.calls()) == 1


@pytest.mark.parametrize("content", ['{"ab": "02f8', "[]", '{"ab": 1}', '{"ab": "xy"}'])
async def test_a_damaged_notes_file_is_kept_and_nothing_is_sent(owner, ledger, tmp_path, content):
    (tmp_path / "under-way.json").write_text(content)
    with pytest.raises(LocalError, match="cannot read the file of pending transactions"):
        await owner.send([DEPOSIT])
    assert not ledger.pool
    assert (tmp_path / "under-way.json").read_text() == content


async def test_a_transaction_that_an_endpoint_dropped_is_sent_again(owner, ledger, autojump_clock):
    ledger.mines = False
    async with trio.open_nursery() as nursery:
        nursery.start_soon(owner.send, [DEPOSIT])
        await trio.sleep(5)
        dropped, ledger.mines = ledger.pool.pop(), True
    assert ledger.pool == [dropped]


async def test_a_repeat_finds_the_first_attempt_of_a_replaced_transaction(
    owner, ledger, autojump_clock
):
    ledger.mines = False
    async with background_tasks() as nursery:
        nursery.start_soon(owner.send, [DEPOSIT])
        await trio.sleep(5)
        ledger.base_fee = 1_000
        await trio.sleep(25)
    first, replacement = ledger.pool
    assert (nonce_of(replacement), unsigned_of(replacement).offer.max_fee) == (0, 2_001)
    ledger.mines = True
    assert await hashes_of(owner, DEPOSIT) == [keccak(first)]
    assert (len(ledger.pool), owner.notes.calls()) == (2, [])


async def test_a_repeat_behind_a_lagging_endpoint_keeps_its_note(owner, ledger, autojump_clock):
    ledger.mines = False
    await interrupted(owner, DEPOSIT)
    ledger.lookups = [None] * 99
    ledger.faults = [RemoteFault("endpoints", Reason.TX_REFUSED, "nonce too low")]
    await time_out(owner)
    assert len(owner.notes.calls()) == 1


async def test_only_a_repeat_pays_a_fee_far_above_the_first_offer(owner, ledger, autojump_clock):
    ledger.mines, ledger.base_fee, reports = False, 10**9, []
    owner.report = reports.append
    async with background_tasks() as nursery:
        nursery.start_soon(owner.send, [DEPOSIT])
        await trio.sleep(5)
        ledger.base_fee = 500 * 10**9
        await trio.sleep(80)
    assert len(ledger.pool) == 1
    assert "repeat the command" in reports[-1]
    await interrupted(owner, DEPOSIT)
    _, replacement = ledger.pool
    assert (nonce_of(replacement), unsigned_of(replacement).offer.max_fee) == (0, 10**12 + 1)


async def test_a_wait_that_the_fee_has_ended_names_what_a_repeat_pays(
    owner, ledger, autojump_clock
):
    ledger.mines, ledger.base_fee = False, 10**9
    owner.report = lambda _: setattr(ledger, "base_fee", 800 * 10**9)
    with pytest.raises(LocalError, match=r"to about 0\.05.*to pay the current fee"):
        await owner.send([DEPOSIT])


async def test_an_urgent_command_ends_at_a_fee_far_above_its_offer(owner, ledger, autojump_clock):
    ledger.mines, ledger.base_fee, owner.waits_for_fees = False, 10**9, False
    owner.report = lambda _: setattr(ledger, "base_fee", 500 * 10**9)
    with trio.fail_after(30), pytest.raises(LocalError, match="far above its offer"):
        await owner.send([DEPOSIT])
    assert len(ledger.pool) == len(owner.notes.calls()) == 1


async def test_another_pending_transaction_with_the_nonce_is_not_replaced(
    owner, ledger, autojump_clock
):
    ledger.mines = False
    await interrupted(owner, DEPOSIT)
    ledger.pool.clear()
    ledger.base_fee = 1_000
    await interrupted(owner, APPROVE)
    ledger.faults = [RemoteFault("endpoints", Reason.TX_REFUSED, "underpriced")] * 99
    await time_out(owner)
    assert owner.notes.calls() == [(DEPOSIT.to, DEPOSIT.data), (APPROVE.to, APPROVE.data)]


async def test_two_identical_calls_that_start_together_are_sent_once(
    owner, ledger, tmp_path, autojump_clock
):
    head, errors = ledger.head, []

    async def slow_head():
        await trio.sleep(1)
        return await head()

    async def send(call):
        try:
            await owner.send([call])
        except OutcomeUnknown as error:
            errors.append(error)

    ledger.head = slow_head
    async with trio.open_nursery() as nursery:
        for call in (DEPOSIT, DEPOSIT, APPROVE):
            nursery.start_soon(send, call)
    assert sorted(call_of(raw)[1] for raw in ledger.pool) == [APPROVE.data, DEPOSIT.data]
    assert len(errors) == 1
    assert not list(tmp_path.glob("*.lock"))


async def test_the_lock_of_a_killed_process_is_released(owner, ledger, tmp_path):
    with owner.lock([DEPOSIT]):
        (path,) = tmp_path.glob("*.lock")
    hold = "import fcntl, sys; fcntl.flock(f := open(sys.argv[1], 'w'), 2); print(); input()"
    command = [sys.executable, "-uSc", hold, path]
    process = await trio.lowlevel.open_process(command, stdin=PIPE, stdout=PIPE)
    async with process.stdin, process.stdout:
        await process.stdout.receive_some()
        with pytest.raises(OutcomeUnknown):
            await owner.send([DEPOSIT])
        process.kill()
        await process.wait()
    await owner.send([DEPOSIT])
    assert len(ledger.pool) == 1


async def test_an_outage_in_the_broadcast_is_waited_out_with_the_same_bytes(
    owner, ledger, autojump_clock
):
    ledger.faults = [RemoteFault("node", Reason.ENDPOINT_DOWN, "HTTP 503")] * 5
    assert await hashes_of(owner, DEPOSIT) == list(map(keccak, ledger.pool))
    assert trio.current_time() > 60


async def test_a_transaction_that_stays_pending_is_replaced_with_its_nonce(
    owner, ledger, autojump_clock
):
    """Its fee is above the base fee, but no block includes it."""
    ledger.mines, ledger.base_fee = False, 10**9
    await time_out(owner)
    offers = [unsigned_of(raw).offer.max_fee for raw in ledger.pool]
    assert len(offers) > 2
    assert all(later >= 1.125 * earlier for earlier, later in pairwise(offers))
    assert set(map(nonce_of, ledger.pool)) == {0}


@pytest.mark.parametrize("answers", [True, False])
async def test_a_refusal_in_a_fee_spike_is_signed_again_only_if_nothing_can_be_pending(
    owner, ledger, autojump_clock, answers
):
    async def end_spike():
        await trio.sleep(20)
        ledger.base_fee = 1

    ledger.id, ledger.base_fee = ChainId(8453), 10**13
    ledger.faults = [RemoteFault("node", Reason.ENDPOINT_DOWN, "no answer")] * (not answers)
    ledger.faults.append(RemoteFault("endpoints", Reason.TX_REFUSED, "insufficient funds"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(end_spike)
        with suppress(RemoteFault):
            await owner.send([DEPOSIT])
    assert [unsigned_of(raw).offer.max_fee for raw in ledger.pool] == [3] * answers


async def test_a_call_is_not_estimated_at_a_head_before_the_commands_last_transaction(
    owner, ledger, autojump_clock
):
    async def lagging_head():
        return replace(before, ref=replace(REF, number=REF.number - (trio.current_time() < 30)))

    before = await ledger.head()
    await owner.send([APPROVE])
    ledger.head = lagging_head
    await owner.send([DEPOSIT])
    assert trio.current_time() >= 30


async def test_no_more_transactions_are_unmined_than_a_node_accepts(owner, ledger, autojump_clock):
    ledger.mines = False
    with trio.move_on_after(10):
        await owner.send([BatchCall(DEPOSIT.to, bytes([at])) for at in range(20)])
    assert len(ledger.pool) == MAX_IN_FLIGHT


async def test_a_note_whose_nonce_the_repeated_command_has_used_is_signed_anew(
    owner, ledger, autojump_clock
):
    """The first run ended before its broadcast arrived, and the second makes another call first."""
    ledger.faults = [RemoteFault("node", Reason.ENDPOINT_DOWN, "no answer")] * 6
    with pytest.raises(RemoteFault):
        await owner.send([DEPOSIT])
    second = repeated(owner)
    await second.send([APPROVE])
    await second.send([DEPOSIT])
    assert [(nonce_of(raw), call_of(raw)[1]) for raw in ledger.pool] == [
        (0, APPROVE.data),
        (1, DEPOSIT.data),
    ]


@pytest.mark.parametrize("is_nonce_used", [False, True])
async def test_an_indexing_node_allows_a_higher_fee_but_proves_no_displacement(
    owner, ledger, autojump_clock, is_nonce_used
):
    async def receipts(hashes):
        ledger.base_fee = 1_000
        raise IncompleteReceipts((None,) * len(hashes), "transaction indexing is in progress")

    ledger.receipts = receipts
    ledger.lookups = [None] * 99 * is_nonce_used
    ledger.mined_nonce = int(is_nonce_used)
    await time_out(owner)
    assert (len(ledger.pool) == 1) is is_nonce_used
    assert len(owner.notes.calls()) == len(ledger.pool)


def refuse(ledger, cause_of):
    """Let the endpoint refuse each transaction for which a function returns a message."""
    submit = ledger.submit

    async def checked(raw):
        if cause := cause_of(unsigned_of(raw)):
            raise RemoteFault("node", Reason.TX_REFUSED, cause)
        return await submit(raw)

    ledger.submit = checked


@pytest.mark.parametrize("base_gwei", [15, 30])
async def test_an_offer_is_lowered_to_the_endpoints_cap(owner, ledger, base_gwei, autojump_clock):
    ledger.gas, ledger.base_fee = 20_000_000, base_gwei * 10**9
    message = "tx fee (0.75 ether) exceeds the configured cap (0.50 ether)"
    refuse(ledger, lambda tx: message if tx.gas * tx.offer.max_fee > 10**18 // 2 else "")
    if base_gwei == 15:
        await owner.send([DEPOSIT])
        assert [unsigned_of(raw).offer.max_fee for raw in ledger.pool] == [20 * 10**9]
    else:
        with pytest.raises(RemoteFault, match="wait for a lower base fee on chain 7"):
            await owner.send([DEPOSIT])


@pytest.mark.parametrize("may_be_sent", [False, True])
async def test_gas_is_estimated_again_if_the_refused_transaction_is_certainly_unsent(
    owner, ledger, may_be_sent, autojump_clock
):
    timeouts = [RemoteFault("node", Reason.ENDPOINT_DOWN, "timeout")] * may_be_sent

    def after_the_spike(tx):
        ledger.gas = 900_000
        if timeouts:
            raise timeouts.pop()
        return "intrinsic gas too low" if tx.gas < 850_000 else ""

    refuse(ledger, after_the_spike)
    with pytest.raises(RemoteFault) if may_be_sent else nullcontext():
        await owner.send([DEPOSIT])
    assert [unsigned_of(raw).gas for raw in ledger.pool] == [1_125_000] * (not may_be_sent)


async def test_a_call_waits_for_earlier_ones_whose_offers_hold_the_balance(
    owner, ledger, autojump_clock
):
    ledger.gas, ledger.base_fee = 20_000_000, 15 * 10**9
    refuse(ledger, lambda tx: "insufficient funds" if len(owner.mined) < tx.nonce else "")
    assert len(await owner.send([APPROVE, DEPOSIT])) == 2
