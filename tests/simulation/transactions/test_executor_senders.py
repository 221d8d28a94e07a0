"""The executor on a simulated chain: stuck, dropped, replaced and reorged transactions."""

from collections.abc import Sequence
from dataclasses import replace

import pytest
import trio
import trio.lowlevel
from structlog.testing import capture_logs

from keeper.chain.evm import rlp
from keeper.chain.gas_estimates import CallKind
from keeper.chain.port import BlockRef, Call, Fees, IncompleteReceipts, Level, Receipt, Simulation
from keeper.chain.simulated import CallFrame, Reverted, SimulatedChain
from keeper.common.errors import LocalError, RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.timing.background import background_tasks
from keeper.common.units import BlockNumber, Wei
from keeper.transactions.fees import FeeOffer
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.lifecycle import MAX_IN_FLIGHT
from keeper.transactions.request import (
    Effect,
    Mode,
    SenderRole,
    Status,
    TaskState,
    TransactionRequest,
)
from keeper.transactions.signing.signer import Signer, UnsignedTransaction, call_of
from tests.simulation.transactions.executor_rig import (
    CHAIN,
    FUSED,
    SIGNERS,
    Rig,
    fused,
    make_request,
    rig,
)
from tests.support.chains.chain_ports import ECHO, ETH


async def test_a_task_submitted_many_times_is_executed_once() -> None:
    async with rig() as at, trio.open_nursery() as nursery:
        outcomes = []

        async def send() -> None:
            outcomes.append(await at.executor.submit(make_request(1)))

        for _ in range(5):
            nursery.start_soon(send)
        await at.settle()
        await at.block(4)
        while len(outcomes) < 5:
            await at.settle()
        assert {outcome.status for outcome in outcomes} == {Status.SUCCEEDED}
        assert await at.chain.nonce(SIGNERS[SenderRole.URGENT].address) == 1
        assert (await at.executor.submit(make_request(1))).succeeded
        with pytest.raises(LocalError, match="another request"):
            await at.executor.submit(make_request(1, data=b"other"))
        assert at.executor._journal._waiters == {}, "waiters are cleaned up"


@pytest.mark.parametrize(
    ("exclusive", "congested", "tip"), [(True, False, 7), (True, True, 15), (False, False, 15)]
)
@pytest.mark.slow
async def test_an_exclusive_task_outbids_the_median_tip_only_in_full_blocks(
    exclusive, congested, tip, monkeypatch
):
    async def fees(chain):
        return Fees(chain.base_fee, Wei(7), congested=congested)

    monkeypatch.setattr(SimulatedChain, "fees", fees)
    task = make_request(1, exclusive=exclusive)
    async with rig() as at, background_tasks() as nursery:
        await at.send(nursery, task)
        assert at.ledger.task(task.key).attempts[0].offer.tip == tip


@pytest.mark.slow
async def test_the_receipts_of_one_block_are_stored_in_one_commit(monkeypatch):
    commits, apply = [], TransactionLedger.apply

    def counted(ledger, changes, now):
        commits.append([getattr(change, "state", None) for change in changes])
        apply(ledger, changes, now)

    monkeypatch.setattr(TransactionLedger, "apply", counted)
    tasks = [make_request(number) for number in range(MAX_IN_FLIGHT)]
    async with rig() as at, background_tasks() as nursery:
        for task in tasks:
            nursery.start_soon(at.executor.submit, task)
        await at.until(TaskState.SENT, *tasks)
        await at.settle()
        await at.block()
        await at.until(TaskState.MINED, *tasks)
        assert [TaskState.MINED] * MAX_IN_FLIGHT in commits


@pytest.mark.slow
async def test_stuck_housekeeping_transactions_do_not_delay_an_urgent_one() -> None:
    async with rig() as at, background_tasks() as nursery:
        stuck = [make_request(n, SenderRole.HOUSEKEEPING, fee_cap=Wei(10**14)) for n in range(100)]
        for task in stuck:
            nursery.start_soon(at.executor.submit, task)
        while sum(at.state(task) is TaskState.SENT for task in stuck) < MAX_IN_FLIGHT:
            await at.settle()
        at.chain.base_fee = Wei(50 * 10**9)
        await at.block(3)
        before = (await at.chain.head()).ref.number
        urgent = make_request(1_000)
        await at.send(nursery, urgent)
        await at.block()
        receipt = await at.chain.receipt(at.ledger.task(urgent.key).attempts[-1].hash)  # type: ignore[union-attr]
        assert receipt is not None
        assert receipt.block.number == before + 1
        assert await at.chain.nonce(SIGNERS[SenderRole.HOUSEKEEPING].address) == 0


async def test_small_urgent_stakes_delay_neither_a_large_one_nor_a_task_without_one() -> None:
    async with rig() as at, background_tasks() as nursery:
        small = [make_request(n, urgent=True, stake_uusd=1) for n in range(3 * MAX_IN_FLIGHT)]
        later = [make_request(1_000), make_request(1_001, stake_uusd=2)]
        for requests in (small, later):
            await stored(at, nursery, requests)
        while sum(at.state(task) is TaskState.SENT for task in small) < MAX_IN_FLIGHT:
            await at.settle()
        await at.block()
        while sum(at.state(task) is TaskState.SENT for task in small + later) < MAX_IN_FLIGHT:
            await at.settle()
        assert [at.state(task) for task in later] == [TaskState.SENT] * 2


async def stored(at, nursery, requests) -> None:
    for request in requests:
        nursery.start_soon(at.executor.submit, request)
    while not all(map(at.state, requests)):
        await at.settle()
    await at.settle()


async def test_small_stakes_that_a_gas_spike_holds_give_way_to_a_large_one() -> None:
    async with rig() as at, background_tasks() as nursery:
        terms = {"urgent": True, "stake_uusd": 1, "fee_cap": Wei(10**14)}
        small = [make_request(n, **terms) for n in range(MAX_IN_FLIGHT)]
        await stored(at, nursery, small)
        await at.until(TaskState.SENT, *small)
        at.chain.base_fee = Wei(50 * 10**9)
        large = make_request(1_000, stake_uusd=1_000)
        await stored(at, nursery, [large])
        await at.block(8)
        assert at.ledger.task(large.key).outcome.succeeded


async def test_a_large_stake_keeps_its_rank_after_it_was_too_expensive() -> None:
    async with rig() as at, background_tasks() as nursery:
        usual = at.chain.base_fee
        at.chain.base_fee = Wei(usual * 10**4)
        await at.block()
        terms = {"stake_uusd": 1, "fee_cap": Wei(usual * 2 * 10**7)}
        small = [make_request(n, **terms) for n in range(3 * MAX_IN_FLIGHT)]
        large = make_request(1_000, stake_uusd=2, fee_cap=Wei(usual * 10**7))
        await stored(at, nursery, [*small, large])
        await at.block(15)
        assert at.state(large) is TaskState.PLANNED
        at.chain.base_fee = usual
        while all(at.state(task) is TaskState.PLANNED for task in small):
            await at.block()
        await at.settle()
        assert at.state(large) is not TaskState.PLANNED


async def test_a_reverted_receipt_is_reported_as_a_failure() -> None:
    async with rig() as at, trio.open_nursery() as nursery:
        request = make_request(2, to=FUSED)
        await at.send(nursery, request)
        at.chain.contracts[FUSED] = fused_now
        await at.block(4)
        outcome = await at.executor.wait(request.key)
        assert (outcome.status, outcome.reason) == (Status.REVERTED, Reason.REVERTED)
        assert not outcome.succeeded
        assert outcome.fee > 0


def fused_now(frame: CallFrame) -> bytes:
    raise Reverted


async def test_a_fee_cap_in_dollars_follows_the_gas_token_price() -> None:
    """A fixed cap of 0.05 tokens would pay for nothing if the token is worth 20 cents."""
    async with rig(native_price=lambda _: 20_000_000) as at, background_tasks() as nursery:
        request = make_request(17, fee_cap=Wei(1), cap_usd=3)
        task = await at.send(nursery, request)
        assert task is not None
        assert task.request.fee_cap == 15 * ETH


async def test_a_call_that_would_revert_never_takes_a_nonce() -> None:
    async with rig() as at:
        outcome = await at.executor.submit(make_request(3, data=b""))
        assert (outcome.status, outcome.reason) == (Status.REFUSED, Reason.REVERTED)
        assert at.ledger.task(make_request(3).key) is None


async def test_a_call_is_simulated_again_right_before_signing() -> None:
    async with rig() as at, trio.open_nursery() as nursery:
        at.chain.base_fee = Wei(10**12)
        at.chain.mine()  # the sender notices the later fall by the head's base fee
        request = make_request(4, to=FUSED, fee_cap=Wei(10**15))
        nursery.start_soon(at.executor.submit, request)
        await at.until(TaskState.PLANNED, request)
        at.chain.contracts[FUSED] = fused_now
        at.chain.base_fee = Wei(10**9)
        await at.block()
        outcome = await at.executor.wait(request.key)
        assert (outcome.status, outcome.reason) == (Status.DROPPED, Reason.REVERTED)
        assert at.ledger.next_nonce(CHAIN, SIGNERS[SenderRole.URGENT].address) == 0


async def test_the_gas_limit_is_capped_below_the_block_gas_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with rig() as at, background_tasks() as nursery:

        async def endless(call: Call, ref: BlockRef | None = None) -> Simulation:
            return Simulation(True, b"", 10**15)

        monkeypatch.setattr(at.chain, "simulate", endless)
        request = make_request(16)
        task = await at.send(nursery, request)
        assert task is not None
        assert task.attempts[0].gas == 2**24 < (await at.chain.head()).gas_limit


@pytest.mark.parametrize("amsterdam", [False, True])
async def test_an_estimate_above_the_transaction_gas_cap_counts_only_under_amsterdam(
    amsterdam: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with rig() as at, background_tasks() as nursery:
        fees = replace(await at.chain.fees(), amsterdam=amsterdam)

        async def expensive(call: Call, ref: BlockRef | None = None) -> Simulation:
            return Simulation(True, b"", 20_000_000)

        async def current_fees() -> Fees:
            return fees

        monkeypatch.setattr(at.chain, "simulate", expensive)
        monkeypatch.setattr(at.chain, "fees", current_fees)
        request = make_request(16)
        await at.send(nursery, request)
        assert (at.ledger.task(request.key).attempts[0].gas >= 20_000_000) is amsterdam


async def test_after_a_reorg_the_same_transaction_is_broadcast_again() -> None:
    async with rig() as at, trio.open_nursery() as nursery:
        request = make_request(5, SenderRole.SETTLEMENT)
        await at.send(nursery, request)
        await at.block()
        assert at.state(request) is TaskState.MINED
        at.chain.reorg(1)
        at.chain.forget()
        await at.settle()
        assert at.state(request) is TaskState.SENT
        await at.block(4)
        outcome = await at.executor.wait(request.key)
        task = at.ledger.task(request.key)
        assert outcome.succeeded
        assert task is not None
        assert len(task.attempts) == 1
        assert await at.chain.nonce(SIGNERS[SenderRole.SETTLEMENT].address) == 1
        states = [event.state for event in at.ledger.history(request.key)]
        assert states == ["planned", "signed", "sent", "mined", "sent", "mined", "final"]


async def test_a_stuck_transaction_is_replaced_within_its_fee_cap() -> None:
    async with rig() as at, trio.open_nursery() as nursery:
        request = make_request(6)
        await at.send(nursery, request)
        at.chain.base_fee = Wei(100 * 10**9)
        await at.block(2)
        assert (await at.executor.wait(request.key, wait_for_finality=False)).succeeded
        assert at.state(request) is TaskState.MINED
        await at.block(2)
        outcome = await at.executor.wait(request.key)
        task = at.ledger.task(request.key)
        assert outcome.succeeded
        assert task is not None
        assert len(task.attempts) >= 2
        for old, new in zip(task.attempts, task.attempts[1:], strict=False):
            assert new.offer.tip * 100 >= old.offer.tip * 113
            assert new.offer.max_fee * 100 >= old.offer.max_fee * 113
        assert all(a.gas * a.offer.max_fee <= request.fee_cap for a in task.attempts)
        assert await at.chain.nonce(SIGNERS[SenderRole.URGENT].address) == 1


async def test_a_stuck_transaction_is_replaced_when_no_endpoint_shows_its_mempool(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with rig() as at, trio.open_nursery() as nursery:

        async def known(transactions: Sequence[bytes]) -> tuple[bool, ...]:
            return (False,) * len(transactions)

        monkeypatch.setattr(at.chain, "known", known)
        request = make_request(21)
        await at.send(nursery, request)
        at.chain.mine(3, empty=True)  # others pay more
        await at.settle()
        task = at.ledger.task(request.key)
        assert task is not None
        assert len(task.attempts) == 2
        await at.block(3)
        assert (await at.executor.wait(request.key)).succeeded


async def test_a_transaction_past_its_deadline_is_cancelled() -> None:
    async with rig() as at, trio.open_nursery() as nursery:
        head = (await at.chain.head()).ref.number
        request = make_request(7, deadline=BlockNumber(head + 3), fee_cap=Wei(3 * 10**14))
        await at.send(nursery, request)
        at.chain.base_fee = Wei(50 * 10**9)
        await at.block(3)
        at.chain.base_fee = Wei(10**9)
        await at.block(4)
        outcome = await at.executor.wait(request.key)
        assert (outcome.status, outcome.reason) == (Status.SUPERSEDED, Reason.PAST_DEADLINE)
        assert (await at.chain.proof(ECHO, [0], await at.chain.head())).slots == ((0, 0),)
        following = make_request(8)
        await at.send(nursery, following)
        await at.block(3)
        assert (await at.executor.wait(following.key)).succeeded


async def test_a_caller_that_waits_for_inclusion_learns_of_a_cancellation_before_finality() -> None:
    """Finality takes 15 minutes on many chains, and the caller is blocked meanwhile."""
    async with rig() as at, trio.open_nursery() as nursery:
        head = (await at.chain.head()).ref.number
        request = make_request(18, deadline=BlockNumber(head + 3), fee_cap=Wei(3 * 10**14))
        told = []

        async def send() -> None:
            told.append(await at.executor.submit(request, wait_for_finality=False))

        nursery.start_soon(send)
        await at.sent(request)
        at.chain.base_fee = Wei(50 * 10**9)
        await at.block(3)
        at.chain.base_fee = Wei(10**9)
        while not told:
            await at.block()
        assert at.state(request) is TaskState.MINED, "its block may still change"
        assert (told[0].status, told[0].reason) == (Status.SUPERSEDED, Reason.PAST_DEADLINE)
        at.chain.reorg(1)
        at.chain.forget()
        await at.settle()
        assert at.state(request) is TaskState.SENT
        await at.block(4)
        outcome = await at.executor.wait(request.key)
        assert (outcome.status, outcome.reason) == (Status.SUPERSEDED, Reason.PAST_DEADLINE)


async def test_a_planned_task_past_its_deadline_costs_nothing() -> None:
    async with rig() as at:
        head = (await at.chain.head()).ref.number
        outcome = await at.executor.submit(make_request(9, deadline=BlockNumber(head)))
        assert (outcome.status, outcome.reason) == (Status.DROPPED, Reason.PAST_DEADLINE)
        dear = make_request(10, deadline=BlockNumber(head), fee_cap=Wei(1))
        outcome = await at.executor.submit(dear)
        assert (outcome.status, outcome.reason) == (Status.DROPPED, Reason.OVER_CAP)


async def outsider_takes_the_nonce(at: Rig) -> None:
    """Mine a transaction that another process signed with our key and our nonce."""
    at.chain.forget()
    thief = UnsignedTransaction(
        CHAIN, 0, bytes(20), b"", 0, 21_000, FeeOffer(Wei(2 * 10**9), Wei(9 * 10**9))
    )
    await at.chain.submit(SIGNERS[SenderRole.URGENT].sign(thief)[1])
    await at.block()


async def test_a_foreign_transaction_with_our_nonce_is_detected() -> None:
    async with rig() as at, trio.open_nursery() as nursery:
        request = make_request(11)
        await at.send(nursery, request)
        await outsider_takes_the_nonce(at)
        while at.state(request) is TaskState.SENT:
            await at.block()
        outcome = await at.executor.wait(request.key)
        assert (outcome.status, outcome.reason) == (Status.SUPERSEDED, Reason.NONCE_TAKEN)


async def test_a_foreign_transaction_is_detected_when_old_state_is_pruned(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with rig() as at, trio.open_nursery() as nursery:
        told = at.chain.nonce

        async def nonce(account: bytes, ref: BlockRef | None = None) -> int:
            if ref is not None and ref.number <= (await at.chain.head(Level.FINAL)).ref.number:
                raise RemoteFault("endpoints", Reason.NO_QUORUM, "missing trie node")
            return await told(account, ref)

        monkeypatch.setattr(at.chain, "nonce", nonce)
        request, following = make_request(18), make_request(19)
        await at.send(nursery, request)
        await outsider_takes_the_nonce(at)
        nursery.start_soon(at.executor.submit, following)
        while at.state(request) is TaskState.SENT or at.state(following) is not TaskState.FINAL:
            await at.block()
        assert (await at.executor.wait(request.key)).reason is Reason.NONCE_TAKEN


async def test_a_late_receipt_is_not_mistaken_for_a_foreign_transaction(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Behind a load balancer, one node reports the new nonce while another has no receipt."""
    async with rig() as at, trio.open_nursery() as nursery:
        told, lags = at.chain.receipts, False

        async def receipts(hashes: Sequence[bytes]) -> tuple[Receipt | None, ...]:
            return (None,) * len(hashes) if lags else await told(hashes)

        monkeypatch.setattr(at.chain, "receipts", receipts)
        request = make_request(20)
        await at.send(nursery, request)
        lags = True
        await at.block(3)  # the transaction's block is final by now
        assert at.state(request) is TaskState.SENT
        lags = False
        await at.block(1)
        assert (await at.executor.wait(request.key)).succeeded


async def test_a_task_whose_effect_is_already_on_chain_is_not_sent() -> None:
    async with rig() as at, trio.open_nursery() as nursery:
        at.chain.base_fee = Wei(10**12)
        request = make_request(12, fee_cap=Wei(10**15), effect=Effect(ECHO, b"done", b"done"))
        nursery.start_soon(at.executor.submit, request)
        await at.until(TaskState.SUPERSEDED, request)
        assert at.ledger.next_nonce(CHAIN, SIGNERS[SenderRole.URGENT].address) == 0


async def test_an_endpoint_outage_loses_no_task() -> None:
    async with rig() as at, trio.open_nursery() as nursery:
        request = make_request(13)
        await at.send(nursery, request)
        at.chain.broken = RemoteFault("endpoints", Reason.NO_QUORUM)
        await at.block(2)
        assert at.state(request) is TaskState.SENT
        at.chain.broken = None
        await at.block(3)
        assert (await at.executor.wait(request.key)).succeeded


@pytest.mark.parametrize("mode", [Mode.OFF, Mode.SHADOW, Mode.DRY])
async def test_no_signer_is_created_outside_live_mode(
    mode: Mode, monkeypatch: pytest.MonkeyPatch
) -> None:
    def forbidden(self: Signer, key: bytes) -> None:
        raise AssertionError("a signer was made")

    monkeypatch.setattr(Signer, "__init__", forbidden)
    async with rig(mode) as at:
        outcome = await at.executor.submit(make_request(14))
        assert outcome.reason is Reason.MODE_OFF
        assert not outcome.succeeded
        assert at.ledger.recent() == []
        assert await at.chain.nonce(SIGNERS[SenderRole.URGENT].address) == 0
        if mode is Mode.DRY:
            assert outcome.status is Status.REHEARSED
            assert (await at.executor.submit(make_request(15, data=b""))).reason is Reason.REVERTED


async def test_every_transaction_is_in_the_ledger_before_it_is_broadcast(monkeypatch) -> None:
    """The first attempt, a replacement and a cancellation, which sends nothing to the target."""
    async with rig() as at, trio.open_nursery() as nursery:
        request, submit, broadcast = make_request(30, value=ETH, deadline=6), at.chain.submit, []

        async def checked(raw: bytes) -> bytes:
            assert raw in [task.raw for task in at.ledger.task(request.key).attempts]
            broadcast.append(raw)
            return await submit(raw)

        monkeypatch.setattr(at.chain, "submit", checked)
        await at.send(nursery, request)
        while not at.ledger.task(request.key).attempts[-1].cancels:
            at.chain.mine(empty=True)
            await at.settle()
        await at.block(4)
        assert len(set(broadcast)) >= 3
        assert call_of(broadcast[-1]) == (SIGNERS[SenderRole.URGENT].address, b"")
        assert rlp.decode(broadcast[-1][1:])[6] == b"", "the value"
        assert await at.chain.balances([ECHO]) == (0,)


async def test_a_reported_base_fee_below_the_head_blocks_is_ignored(monkeypatch) -> None:
    async with rig() as at, background_tasks() as nursery:

        async def too_low() -> Fees:
            return Fees(Wei(1), Wei(1))

        monkeypatch.setattr(at.chain, "fees", too_low)
        task = await at.send(nursery, make_request(31))
        assert task.attempts[0].offer.max_fee >= 2 * at.chain.base_fee


def gate(frame: CallFrame) -> bytes:
    """Accepts b"use" only after b"approve"."""
    if frame.call.data == b"approve":
        frame.state.storage[FUSED, 2] = 1
    elif not frame.state.storage.get((FUSED, 2)):
        raise Reverted
    return b""


async def test_without_state_overrides_a_dependent_call_is_estimated_after_the_first() -> None:
    pair = [make_request(32, to=FUSED, data=b"approve"), make_request(33, to=FUSED, data=b"use")]
    async with rig() as at, trio.open_nursery() as nursery:
        at.chain.contracts[FUSED] = gate
        nursery.start_soon(at.executor.submit_together, pair)
        await at.sent(pair[0])
        assert at.state(pair[1]) is TaskState.PLANNED
        await at.block()
        assert (await at.sent(pair[1])).nonce == 1
        await at.block(4)
        first, second = await at.executor.submit_together(pair)
        assert (first.succeeded, second.succeeded, first.block + 1) == (True, True, second.block)
        assert at.executor._workers[CHAIN, SenderRole.URGENT].hints == {}


async def test_a_receipt_updates_the_estimate_of_its_kind() -> None:
    async with rig() as at, trio.open_nursery() as nursery:
        delivery = make_request(36, kind=CallKind.BRIDGE_DELIVERY, bridge=b"b")
        task = await at.send(nursery, delivery)
        await at.block(4)
        receipt = await at.chain.receipt(task.attempts[0].hash)
        assert receipt is not None
        assert at.executor.gas.units(CHAIN, CallKind.BRIDGE_DELIVERY, b"b") == receipt.gas_used


async def test_a_dependent_call_is_not_sent_without_its_predecessor() -> None:
    pair = [make_request(34, fee_cap=Wei(1), deadline=4), make_request(35)]
    async with rig() as at, trio.open_nursery() as nursery:
        nursery.start_soon(at.executor.submit_together, pair)
        while at.state(pair[1]) is None:
            await at.settle()
        await at.block(3)
        assert [at.state(task) for task in pair] == [TaskState.DROPPED] * 2
        assert at.ledger.next_nonce(CHAIN, SIGNERS[SenderRole.URGENT].address) == 0


def behind_a_relay(chain: SimulatedChain) -> list[bytes]:
    """Never forward a transaction to FUSED or a self-transfer, like Flashbots Protect."""
    public, held = chain.submit, []

    async def submit(raw: bytes) -> bytes:
        if call_of(raw)[0] == ECHO:
            return await public(raw)
        held.append(raw)
        return keccak(raw)

    chain.submit, chain.submit_publicly, chain.has_relays = submit, public, True
    return held


async def lose_a_race(
    at: Rig, nursery: trio.Nursery, lost: TransactionRequest, *behind: TransactionRequest
) -> None:
    for task in (lost, *behind):
        await at.send(nursery, task)
    at.chain.contracts[FUSED] = fused_now
    await at.block()
    outcome = await at.executor.wait(lost.key, wait_for_finality=False)
    assert (outcome.status, outcome.reason) == (Status.SUPERSEDED, Reason.REVERTED)


async def test_one_failed_simulation_releases_no_nonce(monkeypatch: pytest.MonkeyPatch) -> None:
    task, results = make_request(36, to=FUSED), []
    async with rig() as at, background_tasks() as nursery:
        behind_a_relay(at.chain)
        await at.send(nursery, task)
        simulate = at.chain.simulate

        async def fails_once(*arguments):
            results.append(replace(await simulate(*arguments), ok=bool(results)))
            return results[-1]

        monkeypatch.setattr(at.chain, "simulate", fails_once)
        await at.block(2)
        assert results
        assert not at.ledger.task(task.key).released


async def test_a_lost_race_through_a_relay_gives_its_nonce_to_the_next_task() -> None:
    lost, following = make_request(36, to=FUSED), make_request(37)
    async with rig() as at, trio.open_nursery() as nursery:
        behind_a_relay(at.chain)
        await lose_a_race(at, nursery, lost)
        assert (await at.send(nursery, following)).nonce == 0
        await at.block()
        assert at.state(following) is TaskState.MINED
        await at.block(5)
        assert at.ledger.task(lost.key).outcome.reason is Reason.NONCE_TAKEN


@pytest.mark.parametrize(("excess", "released"), [(0, False), (1, True)])
async def test_a_relayed_transaction_that_would_run_out_of_gas_releases_its_nonce(
    excess: int, released: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    request = make_request(42, to=FUSED)
    async with rig() as at, background_tasks() as nursery:
        behind_a_relay(at.chain)
        limit = (await at.send(nursery, request)).attempts[-1].gas

        async def dearer(call: Call, ref: BlockRef | None = None) -> Simulation:
            return Simulation(ok=True, output=b"", gas=limit + excess)

        monkeypatch.setattr(at.chain, "simulate", dearer)
        await at.block()
        assert at.ledger.task(request.key).released is released


async def test_a_released_nonce_that_blocks_another_task_is_cancelled_publicly() -> None:
    lost, behind = make_request(38, to=FUSED), make_request(39)
    async with rig() as at, trio.open_nursery() as nursery:
        behind_a_relay(at.chain)
        await lose_a_race(at, nursery, lost, behind)
        await at.block()
        assert at.state(behind) is TaskState.MINED
        await at.block(3)
        assert at.state(lost) is TaskState.SUPERSEDED


async def test_the_cancellation_of_a_lost_transaction_is_followed_without_a_pause() -> None:
    lost = make_request(41, to=FUSED, deadline=6)
    async with rig() as at, background_tasks() as nursery:
        behind_a_relay(at.chain)
        await at.send(nursery, lost)
        worker = at.executor._workers[CHAIN, lost.role]
        while not at.ledger.task(lost.key).attempts[-1].cancels:
            failed = worker._signed.lookups.failures
            await at.block()
        assert worker._signed.lookups.failures <= failed, "the count has begun again"


async def test_a_released_transaction_that_is_mined_after_all_is_recorded() -> None:
    lost = make_request(40, to=FUSED)
    async with rig() as at, trio.open_nursery() as nursery:
        held = behind_a_relay(at.chain)
        await lose_a_race(at, nursery, lost)
        at.chain.contracts[FUSED] = fused
        await at.chain.submit_publicly(held[0])
        await at.block(4)
        assert (await at.executor.wait(lost.key)).succeeded


async def test_a_task_whose_simulation_keeps_failing_is_logged_and_dropped_with_the_cause(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with rig() as at, trio.open_nursery() as nursery:
        request = make_request(17, deadline=BlockNumber((await at.chain.head()).ref.number + 4))
        at.chain.base_fee = Wei(10**15)  # above the fee cap, so the task stays planned
        await at.block()
        nursery.start_soon(at.executor.submit, request)
        await at.until(TaskState.PLANNED, request)

        async def failing(call: Call, ref: BlockRef | None = None) -> Simulation:
            raise RemoteFault("endpoints", Reason.NO_QUORUM, "no estimate")

        monkeypatch.setattr(at.chain, "simulate", failing)
        with capture_logs() as logs:
            for _ in range(5):
                await at.block()
            outcome = await at.executor.wait(request.key)
        assert outcome.reason is Reason.PAST_DEADLINE
        assert "no estimate" in outcome.detail
        assert [entry["event"] for entry in logs].count("lane_waits") == 1


def start_indexing(at: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the chain fail where it would answer that a transaction has no receipt."""
    told = at.chain.receipts

    async def receipts(hashes: Sequence[bytes]) -> tuple[Receipt | None, ...]:
        if not all(found := await told(hashes)):
            raise IncompleteReceipts(found, "transaction indexing is in progress")
        return found

    async def known(hashes: Sequence[bytes]) -> tuple[bool, ...]:
        return tuple(map(bool, await told(hashes)))

    monkeypatch.setattr(at.chain, "receipts", receipts)
    monkeypatch.setattr(at.chain, "known", known)


async def test_a_fee_is_raised_while_the_node_indexes_transactions(monkeypatch) -> None:
    async with rig() as at, trio.open_nursery() as nursery:
        start_indexing(at, monkeypatch)
        request = make_request(1)
        await at.send(nursery, request)
        at.chain.base_fee *= 10
        while at.state(request) is not TaskState.FINAL:
            await at.block()
        assert (await at.executor.wait(request.key)).succeeded
        assert len(at.ledger.task(request.key).attempts) > 1


@pytest.mark.slow
async def test_an_incomplete_index_proves_no_displacement_and_stops_no_other_task(monkeypatch):
    async with rig() as at, trio.open_nursery() as nursery:
        request, following = make_request(1), make_request(2)
        await at.send(nursery, request)
        with monkeypatch.context() as patch:
            start_indexing(at, patch)
            await outsider_takes_the_nonce(at)
            nursery.start_soon(at.executor.submit, following)
            while at.state(following) is not TaskState.FINAL:
                await at.block()
            await at.block(8)
            assert at.state(request) is TaskState.SENT
        while at.state(request) is TaskState.SENT:
            await at.block()
        assert (await at.executor.wait(request.key)).reason is Reason.NONCE_TAKEN
