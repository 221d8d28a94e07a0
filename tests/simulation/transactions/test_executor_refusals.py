"""The executor in fee spikes, with little gas, and when nodes refuse its transactions."""

from dataclasses import replace

import pytest
import trio

from keeper.chain.port import Call
from keeper.chain.rejections import Rejection, rejection_of
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.common.timing.background import background_tasks
from keeper.contracts.standby import FILL_GAS
from keeper.transactions import executor
from keeper.transactions.fees import FeeOffer
from keeper.transactions.ledger import Attempt, NewTask, SignedTransaction, TransactionLedger
from keeper.transactions.lifecycle import MAX_IN_FLIGHT
from keeper.transactions.request import SenderRole, TaskState
from keeper.transactions.signing.signer import UnsignedTransaction, unsigned_of
from tests.simulation.transactions.executor_rig import CHAIN, SIGNERS, Rig, make_request, rig

GWEI = 10**9
URGENT = SIGNERS[SenderRole.URGENT]


async def fund(at, gwei):
    """Leave the account enough for one transaction at this fee, and return that balance."""
    request = make_request(0)
    call = Call(request.to, request.data, URGENT.address, request.value)
    balance = (await at.chain.simulate(call)).gas * 5 // 4 * gwei * GWEI
    at.chain.state.balances[URGENT.address] = balance
    return balance


async def obstructed(at, request):
    while (obstacle := at.executor.obstacle(request.key)) is None:
        await at.settle()
    return obstacle


async def test_an_offer_is_lowered_to_the_balance():
    async with rig() as at, background_tasks() as nursery:
        balance, at.chain.base_fee = await fund(at, 25), 20 * GWEI
        (attempt,) = (await at.send(nursery, make_request(1))).attempts
        assert attempt.gas * attempt.offer.max_fee <= balance
        await at.block()
        assert at.state(make_request(1)) is TaskState.MINED


async def test_a_task_waits_out_a_spike_that_it_cannot_pay_without_taking_a_nonce():
    async with rig() as at, background_tasks() as nursery:
        await fund(at, 5)
        at.chain.base_fee = 20 * GWEI
        await at.block()
        nursery.start_soon(at.executor.submit, make_request(1))
        obstacle = await obstructed(at, make_request(1))
        assert (obstacle.reason, at.state(make_request(1))) == (Reason.NO_GAS, TaskState.PLANNED)
        assert URGENT.address.hex() in obstacle.detail
        at.chain.base_fee = GWEI // 50
        await at.block(2)
        assert at.state(make_request(1)) is TaskState.MINED
        assert at.executor.obstacles() == {}


@pytest.mark.parametrize(("blocks_another", "urgent"), [(False, True), (True, False), (True, True)])
@pytest.mark.slow
async def test_a_task_above_its_cap_gives_way_to_a_more_valuable_one(blocks_another, urgent):
    async with rig() as at, background_tasks() as nursery:
        balance, at.chain.base_fee = await fund(at, 1_000), GWEI
        small = replace(make_request(1), fee_cap=balance // 100, urgent=urgent)
        large = replace(make_request(2), fee_cap=balance)
        for request in (small, large) if blocks_another else (small,):
            await at.send(nursery, request)
        at.chain.base_fee = 50 * GWEI
        await at.block(10)
        assert at.ledger.task(small.key).attempts[-1].cancels is (blocks_another and urgent)
        assert await at.chain.nonce(URGENT.address) == 2 * (blocks_another and urgent)


@pytest.mark.parametrize("min_gas", [0, FILL_GAS])
@pytest.mark.parametrize("urgent", [False, True])
@pytest.mark.parametrize("are_signed", [False, True])
@pytest.mark.slow
async def test_a_full_queue_of_tasks_above_their_cap_does_not_block_a_fill(
    are_signed, urgent, min_gas
):
    fill = make_request(0, urgent=True, min_gas=FILL_GAS)
    if are_signed and not urgent:  # its cap must pay for the whole queue
        fill = replace(fill, fee_cap=MAX_IN_FLIGHT * 50 * GWEI * FILL_GAS)
    async with rig() as at:
        cap = 10 * GWEI * (min_gas or 30_000)
        at.chain.base_fee = GWEI if are_signed else 50 * GWEI
        await at.block()
        small = [
            make_request(1 + number, fee_cap=cap, urgent=urgent, min_gas=min_gas)
            for number in range(MAX_IN_FLIGHT)
        ]
        at.ledger.apply(map(NewTask, small), 0)
        await (Rig.sent if are_signed else obstructed)(at, small[-1])
        at.chain.base_fee = 50 * GWEI
        at.ledger.apply([NewTask(fill)], 0)
        await at.block(5)
        assert at.ledger.task(fill.key).outcome.succeeded


@pytest.mark.slow
async def test_a_fill_that_was_above_its_cap_is_sent_when_only_it_can_pay_the_fee():
    caps = [10] * MAX_IN_FLIGHT + [100]
    requests = [
        make_request(number, fee_cap=gwei * GWEI * FILL_GAS, urgent=True, min_gas=FILL_GAS)
        for number, gwei in enumerate(caps)
    ]
    async with rig() as at:
        at.chain.base_fee = 200 * GWEI
        await at.block()
        at.ledger.apply(map(NewTask, requests), 0)
        await at.block(3)
        assert at.executor.obstacle(requests[-1].key).reason is Reason.OVER_CAP
        at.chain.base_fee = 50 * GWEI
        await at.block(3)
        assert at.ledger.task(requests[-1].key).outcome.succeeded


@pytest.mark.parametrize(
    ("count", "balance_gwei", "passes"),
    [(1, 1_000, True), (2, 1_000, True), (3, 1_000, False), (1, 120, False)],
)
@pytest.mark.slow
async def test_the_cap_of_a_fill_pays_for_the_tasks_that_block_it(count, balance_gwei, passes):
    unit = GWEI * FILL_GAS
    fill = make_request(0, fee_cap=100 * unit, urgent=True, min_gas=FILL_GAS)
    trades = [make_request(1 + n, fee_cap=10 * unit, min_gas=FILL_GAS) for n in range(count)]
    async with rig() as at:
        at.chain.state.balances[URGENT.address] = balance_gwei * unit
        at.ledger.apply(map(NewTask, trades), 0)
        await at.sent(trades[-1])
        at.chain.base_fee = 50 * GWEI
        at.ledger.apply([NewTask(fill)], 0)
        await at.block(5)
        tasks = [at.ledger.task(one.key) for one in (*trades, fill)]
        assert {task.outcome.succeeded for task in tasks} == {passes}
        assert await at.chain.nonce(URGENT.address) == passes * len(tasks)
        offered = sum(FILL_GAS * task.attempts[-1].offer.max_fee for task in tasks[:-1])
        assert offered <= sum(task.request.fee_cap for task in tasks)


def test_the_ledger_keeps_that_a_task_is_exclusive():
    store, request = Store(":memory:"), make_request(1, exclusive=True)
    ledger = TransactionLedger(store)
    ledger.apply([NewTask(request)], 0)
    assert ledger.task(request.key).request == request
    store.close()


async def test_a_restart_keeps_the_gas_floor_and_the_urgency_of_a_task():
    role, store = SenderRole.SETTLEMENT, Store(":memory:")
    small = make_request(1, role, fee_cap=10 * GWEI * FILL_GAS, urgent=True, min_gas=FILL_GAS)
    large = make_request(2, role)
    TransactionLedger(store).apply([NewTask(small), NewTask(large)], 0)
    async with rig(store=store) as at:
        (first,), (second,) = [(await at.sent(one)).attempts for one in (small, large)]
        assert (first.gas, first.offer.tip > second.offer.tip) == (FILL_GAS, True)
        at.chain.base_fee = 50 * GWEI
        await at.block(10)
        assert at.ledger.task(small.key).attempts[-1].cancels
    store.close()


async def test_the_replacements_of_one_round_share_the_balance():
    requests = [make_request(index) for index in (1, 2, 3)]
    async with rig() as at, background_tasks() as nursery:
        balance, at.chain.base_fee = await fund(at, 60), GWEI
        for request in requests:
            await at.send(nursery, request)
        at.chain.base_fee = 20 * GWEI
        while len(at.ledger.task(requests[0].key).attempts) == 1:
            await at.block()
        newest = [at.ledger.task(request.key).attempts[-1] for request in requests]
        assert sum(one.gas * one.offer.max_fee for one in newest) <= balance * 11 // 10


@pytest.mark.parametrize("is_signed", [False, True])
@pytest.mark.slow
async def test_an_approval_does_not_use_up_the_gas_of_its_dependent_call_in_a_spike(
    is_signed, monkeypatch
):
    approval, repayment = make_request(1), make_request(2)
    async with rig() as at, background_tasks() as nursery:
        approval_gas = await fund(at, 100) // (100 * GWEI)
        monkeypatch.setattr(executor, "dependent_gas", lambda *_: 6 * approval_gas)
        at.chain.base_fee = GWEI if is_signed else 90 * GWEI
        nursery.start_soon(at.executor.submit_together, [approval, repayment])
        await (at.sent(repayment) if is_signed else obstructed(at, approval))
        at.chain.base_fee = 90 * GWEI
        await at.block(8)
        assert await at.chain.nonce(URGENT.address) == 0
        assert at.executor.obstacle(approval.key).reason is Reason.NO_GAS
        at.chain.base_fee = GWEI
        await at.block(3)
        assert at.ledger.task(repayment.key).outcome.succeeded


@pytest.mark.parametrize("cancelled", [False, True])
async def test_an_unaffordable_transaction_of_an_earlier_run_is_signed_again(cancelled):
    store, request = Store(":memory:"), make_request(1, deadline=1 if cancelled else 1_000)
    offer = FeeOffer(GWEI, 10**7 * GWEI)
    unsigned = UnsignedTransaction(CHAIN, 0, request.to, request.data, 0, 100_000, offer)
    attempt = Attempt(*await URGENT.signed(unsigned), offer, 100_000, 50)
    signed = SignedTransaction(request.key, URGENT.address, 0, attempt)
    TransactionLedger(store).apply([NewTask(request), signed], 0)
    async with rig(store=store) as at:
        await at.sent(request)
        await at.block()
        task = at.ledger.task(request.key)
        assert (task.state, task.outcome.succeeded) == (TaskState.MINED, not cancelled)
        assert len(task.attempts) == 2
        assert task.attempts[-1].offer.max_fee < 10 * GWEI
    store.close()


@pytest.mark.parametrize(
    ("message", "reason", "accepts"),
    [
        (
            "insufficient funds for gas * price + value",
            Reason.NO_GAS,
            lambda first, new: new.offer.max_fee < first.offer.max_fee,
        ),
        (
            "transaction underpriced",
            Reason.TX_REFUSED,
            lambda first, new: new.offer.tip > first.offer.tip,
        ),
        ("intrinsic gas too low", Reason.TX_REFUSED, lambda first, new: new.gas > first.gas),
        (
            "tx fee (1.20 ether) exceeds the configured cap (1.00 ether)",
            Reason.TX_REFUSED,
            lambda first, new: new.offer.max_fee <= 130 * GWEI,
        ),
        (
            "Transaction fee cap exceeded",
            Reason.TX_REFUSED,
            lambda first, new: new.offer.max_fee <= 130 * GWEI,
        ),
        ("txpool is full", Reason.TX_REFUSED, lambda first, new: new.offer.max_fee < 10 * GWEI),
    ],
)
@pytest.mark.slow
async def test_a_refused_transaction_is_shown_and_signed_again(message, reason, accepts):
    async with rig() as at, background_tasks() as nursery:
        submit, request, is_open = at.chain.submit, make_request(1), False

        async def picky(raw):
            attempts = at.ledger.task(request.key).attempts
            if not (is_open and accepts(attempts[0], attempts[-1])):
                raise RemoteFault("node", Reason.TX_REFUSED, message)
            return await submit(raw)

        at.chain.submit, at.chain.base_fee = picky, 100 * GWEI
        nursery.start_soon(at.executor.submit, request)
        obstacle = await obstructed(at, request)
        assert (obstacle.reason, obstacle.detail) == (reason, message)
        is_open = True
        if "txpool" in message:
            await at.block(3)
            assert len(at.ledger.task(request.key).attempts) == 1
            at.chain.base_fee = GWEI
        await at.block(3)
        assert at.ledger.task(request.key).outcome.succeeded
        assert at.executor.obstacles() == {}


@pytest.mark.slow
async def test_a_transaction_that_stays_unmined_is_replaced_ever_more_rarely():
    async with rig() as at, background_tasks() as nursery:
        await at.send(nursery, make_request(1))
        for _ in range(40):
            at.chain.mine(empty=True)
            await at.settle()
        assert 5 <= len(at.ledger.task(make_request(1).key).attempts) <= 8


@pytest.mark.parametrize(
    ("fault", "blocks", "cause"),
    [
        ("dropped", 3, "no block includes it"),
        ("dropped", 2, ""),
        ("refused", 0, "txpool is full"),
        ("no gas", 0, "insufficient funds"),
        ("over the cap", 3, ""),
    ],
)
@pytest.mark.slow
async def test_a_sender_is_stalled_from_15_seconds_without_progress_until_its_task_is_mined(
    mock_clock, fault, blocks, cause
):
    async with rig() as at, background_tasks() as nursery:
        submit, request = at.chain.submit, make_request(1, fee_cap=10**6 * GWEI)

        async def failing(raw):
            if fault == "refused":
                raise RemoteFault("node", Reason.TX_REFUSED, "txpool is full")
            return bytes(32)

        at.chain.submit = failing
        if fault == "no gas":
            await fund(at, 1)
        at.chain.base_fee = {"no gas": 5, "over the cap": 1_000}.get(fault, 1) * GWEI
        await at.block()
        nursery.start_soon(at.executor.submit, request)
        await (Rig.sent if fault == "dropped" else obstructed)(at, request)
        await at.block(blocks)
        await at.settle()
        mock_clock.jump(14)
        assert at.executor.stalls() == {}
        await at.settle()
        mock_clock.jump(1)
        assert list(at.executor.stalls()) == ([CHAIN] if cause else [])
        assert cause in at.executor.stalls().get(CHAIN, "")
        at.chain.submit, at.chain.base_fee = submit, GWEI // 50
        await at.block(3)
        assert at.ledger.task(request.key).outcome.succeeded
        assert at.executor.stalls() == {}


@pytest.mark.parametrize("between", ["nothing", "a mined task", "a quiet minute"])
@pytest.mark.slow
async def test_the_stuck_time_of_an_expired_task_counts_for_the_next(mock_clock, between):
    async with rig(limit_s=100) as at, background_tasks() as nursery:
        submit = at.chain.submit

        async def refuse(raw):
            raise RemoteFault("node", Reason.TX_REFUSED, "txpool is full")

        async def stuck_for_10_s(request):
            at.chain.submit = refuse
            nursery.start_soon(at.executor.submit, request)
            await obstructed(at, request)
            await at.settle()
            mock_clock.jump(10)

        first = make_request(1, deadline=(await at.chain.head()).ref.number + 1)
        await stuck_for_10_s(first)
        assert at.executor.stalls() == {}
        await at.block()
        at.chain.submit = submit
        while at.ledger.task(first.key).open:
            await at.block()
        assert at.ledger.task(first.key).outcome.reason is Reason.PAST_DEADLINE
        if between == "a mined task":
            await at.send(nursery, make_request(2))
            await at.block(3)
        mock_clock.jump(60 if between == "a quiet minute" else 0)
        await stuck_for_10_s(make_request(3))
        assert list(at.executor.stalls()) == ([CHAIN] if between == "nothing" else [])


async def test_missing_receipts_alone_do_not_close_a_mined_task():
    async with rig() as at, trio.open_nursery() as nursery:
        await at.send(nursery, make_request(1))
        receipts = at.chain.receipts

        async def none(transactions):
            return (None,) * len(transactions)

        async def known(transactions):
            return tuple(receipt is not None for receipt in await receipts(transactions))

        at.chain.receipts, at.chain.known = none, known
        await at.block(8)
        at.chain.receipts = receipts
        await at.block(2)
        assert (await at.executor.wait(make_request(1).key)).succeeded


@pytest.mark.parametrize(
    ("message", "kind"),
    [
        ("AlreadyKnown", Rejection.KNOWN),
        ("unknown transaction type", Rejection.OTHER),
        ("InsufficientFunds, Account balance: 1", Rejection.NO_FUNDS),
        ("max fee per gas less than block base fee", Rejection.UNDERPRICED),
        ("Request timeout on the free tier", Rejection.UNKNOWN_OUTCOME),
    ],
)
def test_rejections_are_classified(message, kind):
    assert rejection_of(message) is kind


async def test_an_underpriced_transaction_costs_no_second_read_of_the_head(monkeypatch):
    async with rig() as at, background_tasks() as nursery:
        await fund(at, 5)
        await at.send(nursery, make_request(1))
        blocks, balances = [], at.chain.balances

        async def recorded(accounts, block=None):
            blocks.append(block)
            return await balances(accounts, block)

        monkeypatch.setattr(at.chain, "balances", recorded)
        at.chain.base_fee = 20 * GWEI
        await at.block(8)
        assert blocks
        assert None not in blocks


@pytest.mark.parametrize("lost", [1, MAX_IN_FLIGHT + 2])
@pytest.mark.slow
async def test_the_nonces_of_reverted_final_blocks_are_used_again(lost):
    async with rig(limit_s=120) as at:
        fork = (await at.chain.head()).ref.number
        at.ledger.apply([NewTask(make_request(number)) for number in range(lost)], 0)
        await at.block(7)
        assert at.state(make_request(lost - 1)) is TaskState.FINAL
        for number in (lost, lost + 1):  # the second time, the self-transfers are lost too
            at.chain.reorg((await at.chain.head()).ref.number - fork)
            at.ledger.apply([NewTask(request := make_request(number))], 0)
            while at.state(request) is not TaskState.FINAL:
                await at.block()
            assert at.ledger.task(request.key).outcome.succeeded
            assert await at.chain.nonce(URGENT.address) == number + 1
        assert await at.chain.receipt(at.ledger.task(bytes(32)).outcome.transaction) is None


async def test_a_gas_limit_covers_the_call_again_after_the_price_of_data_has_risen():
    async with rig() as at, background_tasks() as nursery:
        submit, simulate, request, data_gas = at.chain.submit, at.chain.simulate, make_request(1), 0
        call_gas = (await simulate(Call(request.to, request.data, URGENT.address))).gas

        async def estimate(*arguments):
            result = await simulate(*arguments)
            return replace(result, gas=result.gas + data_gas)

        async def accept_what_covers_the_data(raw):
            nonlocal data_gas
            data_gas = 400_000
            if unsigned_of(raw).gas < data_gas:
                raise RemoteFault("node", Reason.TX_REFUSED, "intrinsic gas too low")
            return await submit(raw)

        at.chain.submit, at.chain.simulate = accept_what_covers_the_data, estimate
        _, second = (await at.send(nursery, request)).attempts
        assert second.gas >= data_gas + call_gas
