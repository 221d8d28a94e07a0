"""Transaction rules: fees, pruning, decisions, ledger transitions, modes and profit."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
from eth_account import Account
from hypothesis import given
from hypothesis import strategies as st

from keeper.chain.port import BlockRef, Fees, Log, Receipt
from keeper.common.errors import ConfigError, LocalError
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.common.units import BlockNumber, ChainId, Wei
from keeper.transactions import fees, lifecycle, modes
from keeper.transactions.executor import Executor
from keeper.transactions.fees import FeeOffer, FeeSchedule
from keeper.transactions.group_commit import GroupCommit
from keeper.transactions.ledger import (
    _TABLES,
    LOOKUP_INTERVAL_S,
    RETENTION_S,
    Attempt,
    LedgerTask,
    NewTask,
    SignedTransaction,
    StateChange,
    TransactionLedger,
)
from keeper.transactions.profit import NATIVE, NATIVE_TRANSFER_LOG_ADDRESS, TRANSFER, Price, profit
from keeper.transactions.request import (
    Mode,
    SenderRole,
    Status,
    TaskOutcome,
    TaskState,
    TransactionRequest,
)
from keeper.transactions.signing.signer import Signer, UnsignedTransaction
from tests.support.blocks import in_background

CHAIN = ChainId(7)
GWEI = 10**9
SENDER = b"\x51" * 20
REQUEST = TransactionRequest(
    b"task", CHAIN, SenderRole.URGENT, b"\x70" * 20, b"x", BlockNumber(100), Wei(10**17)
)
MARKET = Fees(Wei(10 * GWEI), Wei(GWEI))
RULES = FeeSchedule(replace_after=3)
FIRST = Attempt(b"\xa1" * 32, b"raw", FeeOffer(Wei(GWEI), Wei(21 * GWEI)), 50_000, 10)


def receipt(of: Attempt = FIRST, block: int = 12, ok: bool = True, fork: int = 0) -> Receipt:
    ref = BlockRef(CHAIN, BlockNumber(block), bytes([fork]) * 32)
    return Receipt(of.hash, ref, ok, 30_000, Wei(GWEI), ())


def task(state: TaskState = TaskState.SENT, attempts: tuple[Attempt, ...] = (FIRST,)) -> LedgerTask:
    mined = receipt() if state is TaskState.MINED else None
    outcome = TaskOutcome(
        REQUEST.key, Status.RECORDED, block_hash=b"" if mined is None else mined.block.hash
    )
    return LedgerTask(REQUEST, state, SENDER, 5, attempts, outcome)


def facts(**changes: object) -> lifecycle.ChainObservation:
    base = lifecycle.ChainObservation(12, 0, 9, 5, 0, None, True, MARKET, 12_000)
    return replace(base, **changes)  # type: ignore[arg-type]  # fields by name


# fees ------------------------------------------------------------------------------------------


def test_fees_on_a_cheap_chain_follow_its_market() -> None:
    """Base in August 2026: 0.005 gwei and a tip of 0.001; the first release paid 1 gwei more."""
    market = Fees(Wei(5_000_000), Wei(1_000_000))
    assert fees.first_offer(RULES, market) == FeeOffer(Wei(1_000_000), Wei(11_000_000))
    assert fees.first_offer(RULES, Fees(Wei(7), Wei(0))).tip == 1, (
        "nodes drop a transaction without a tip"
    )
    rollup = replace(market, data=Wei(10**12))
    cap = 100_000 * 11_000_000
    assert fees.within_cap(fees.first_offer(RULES, market), 100_000, cap, market)
    assert fees.within_cap(fees.first_offer(RULES, rollup), 100_000, cap, rollup) is None


wei = st.integers(1, 10**13)


@given(wei, wei, wei, wei)
def test_a_bump_is_always_accepted_by_a_node(base: int, tip: int, old_tip: int, extra: int) -> None:
    last = FeeOffer(Wei(old_tip), Wei(old_tip + extra))
    for offer in (
        fees.bump(RULES, Fees(Wei(base), Wei(tip)), last),
        fees.min_bump(RULES, last),
    ):
        assert offer.tip * 1000 >= last.tip * 1130
        assert offer.max_fee * 1000 >= last.max_fee * 1130
        assert offer.max_fee >= offer.tip


@given(wei, st.integers(21_000, 10**7), st.integers(0, 10**19))
def test_an_offer_never_costs_more_than_its_cap(base: int, gas: int, cap: int) -> None:
    market = Fees(Wei(base), Wei(GWEI))
    offer = fees.within_cap(fees.first_offer(RULES, market), gas, cap, market)
    if offer is not None:
        assert gas * offer.max_fee <= cap
        assert offer.max_fee >= base + offer.tip, "it can be mined now"


def test_an_invalid_fee_schedule_is_rejected() -> None:
    for changes in ({"bump_ppm": 1_100_000}, {"replace_after": 0}, {"gas_ppm": 999_999}):
        with pytest.raises(ValueError, match=r"."):
            FeeSchedule(**changes)  # type: ignore[arg-type]  # fields by name


# forgetting ------------------------------------------------------------------------------------


def store_finished_task(ledger: TransactionLedger, number: int, at: int, deadline: int) -> bytes:
    """Store a task with all states up to final, and return its key."""
    key = number.to_bytes(4, "big")
    done = replace(FIRST, hash=key * 8)
    seen = receipt(done, block=number)
    ledger.apply(
        [
            NewTask(replace(REQUEST, key=key, deadline=BlockNumber(deadline))),
            SignedTransaction(key, SENDER, number, done),
            StateChange(key, TaskState.MINED, receipt=seen),
            StateChange(key, TaskState.FINAL, receipt=seen),
        ],
        at,
    )
    return key


@pytest.mark.slow
def test_the_ledger_prunes_old_finished_tasks() -> None:
    store = Store(":memory:")
    ledger = TransactionLedger(store)
    ledger.apply([NewTask(REQUEST)], 0)  # stays open
    distant = store_finished_task(ledger, 0, 0, deadline=10**6)
    first = store_finished_task(ledger, 1, 0, deadline=20)
    for hour in range(2, 400):
        store_finished_task(ledger, hour, hour * 3600, deadline=hour + 20)
    assert ledger.task(first) is None
    assert ledger.task(REQUEST.key) is not None
    assert ledger.task(distant) is not None, "the same request again would be done again"
    for table in ("tx_task", "tx_attempt", "tx_event"):
        (count,) = store.read(f"SELECT COUNT(DISTINCT key) FROM {table}")[0]
        assert count <= RETENTION_S // 3600 + 4
    assert ledger.next_nonce(CHAIN, SENDER) == 400


NOW = 1_800_000_000
"""Unix seconds, the unit of task deadlines."""


def store_hourly_tasks(ledger: TransactionLedger, first: int, last: int) -> None:
    """Store one finished transaction per hour."""
    for hour in range(first, last):
        store_finished_task(ledger, hour, NOW + hour * 3600, deadline=NOW + hour * 3600 + 600)


def test_tasks_with_time_deadlines_are_pruned_and_fee_totals_are_kept() -> None:
    store = Store(":memory:")
    ledger = TransactionLedger(store)
    store_hourly_tasks(ledger, 0, 400)
    (task_count,) = store.read("SELECT COUNT(*) FROM tx_task")[0]
    assert task_count <= RETENTION_S // 3600 + 4
    paid = -(-receipt().fee // GWEI)
    assert ledger.fees() == {CHAIN: (400, 400 * paid)}


def test_a_task_that_is_still_looked_up_is_not_pruned() -> None:
    """The sale of seized collateral resumes from its first step, which may be weeks old."""
    store = Store(":memory:")
    ledger = TransactionLedger(store)
    store_hourly_tasks(ledger, 1, 3)
    tracked = ledger.task((1).to_bytes(4, "big"))
    assert tracked is not None
    for hour in range(3, 100):
        store_hourly_tasks(ledger, hour, hour + 1)
        ledger.apply([NewTask(tracked.request)], NOW + hour * 3600)
    assert ledger.task((2).to_bytes(4, "big")) is None
    again = ledger.task(tracked.request.key)
    assert again is not None
    assert (again.state, again.outcome) == (tracked.state, tracked.outcome)
    assert len(ledger.history(tracked.request.key)) <= 4 + 100 * 3600 // LOOKUP_INTERVAL_S
    later = TransactionLedger(store)  # after a week offline, other tasks come first
    store_hourly_tasks(later, 300, 310)
    assert later.task(tracked.request.key) is None, "control: no lookup in the first hour"


def test_nothing_is_pruned_right_after_a_restart() -> None:
    store = Store(":memory:")
    store_hourly_tasks(TransactionLedger(store), 1, 3)
    later = TransactionLedger(store)
    for number in range(500, 510):
        store_finished_task(later, number, NOW + 300 * 3600, deadline=NOW + 300 * 3600)
    assert later.task((1).to_bytes(4, "big")) is not None


def test_a_lookup_is_recorded_at_most_once_per_interval() -> None:
    async def main() -> None:
        ledger = TransactionLedger(Store(":memory:"))
        store_hourly_tasks(ledger, 0, 1)
        key, stories = (0).to_bytes(4, "big"), []
        for later in (LOOKUP_INTERVAL_S - 1, LOOKUP_INTERVAL_S, LOOKUP_INTERVAL_S + 1):
            journal = GroupCommit(ledger, lambda later=later: NOW + later)  # type: ignore[misc]
            async with in_background(journal.run):
                assert await journal.find_task(key) is not None
            stories.append(len(ledger.history(key)))
        assert stories == [4, 5, 5]

    trio.run(main)


def test_an_older_ledger_is_migrated() -> None:
    store = Store(":memory:")
    store.table(
        "execution",
        1,
        *[table for table in _TABLES if "tx_paid" not in table and "tx_gas" not in table],
    )
    ledger = TransactionLedger(store)
    store_hourly_tasks(ledger, 0, 100)
    assert ledger.fees()[CHAIN][0] == 100


def test_an_idle_ledger_keeps_its_newest_nonce() -> None:
    ledger = TransactionLedger(Store(":memory:"))
    last = store_finished_task(ledger, 9, 0, deadline=5)
    ledger.apply([NewTask(REQUEST)], 10 * RETENTION_S)
    assert ledger.task(last) is not None
    assert ledger.next_nonce(CHAIN, SENDER) == 10


# decisions -------------------------------------------------------------------------------------


def decided(of: LedgerTask, **changes: object) -> lifecycle.Action:
    return lifecycle.decide(of, facts(**changes), RULES)


def test_receipts_move_a_task_forward() -> None:
    assert decided(task(), receipt=receipt()) == lifecycle.RecordChange(
        StateChange(REQUEST.key, TaskState.MINED, receipt=receipt())
    )
    assert decided(task(TaskState.MINED), receipt=receipt()) == lifecycle.NoAction()
    assert decided(task(TaskState.MINED), receipt=receipt(), final=12) == lifecycle.RecordChange(
        StateChange(REQUEST.key, TaskState.FINAL, receipt=receipt())
    )
    bad = receipt(ok=False)
    assert decided(task(), receipt=bad) == lifecycle.RecordChange(
        StateChange(REQUEST.key, TaskState.MINED, Reason.REVERTED, receipt=bad)
    )
    moved = receipt(fork=1)
    assert decided(task(TaskState.MINED), receipt=moved, final=12) == lifecycle.RecordChange(
        StateChange(REQUEST.key, TaskState.MINED, receipt=moved)
    ), "another block is recorded before it may be final"


def test_a_vanished_receipt_is_a_reorg() -> None:
    assert decided(task(TaskState.MINED)) == lifecycle.RecordChange(
        StateChange(REQUEST.key, TaskState.SENT, detail="its block was retracted")
    )


def test_a_transaction_is_superseded_only_when_its_nonce_is_finally_used() -> None:
    assert decided(task(), known=False) == lifecycle.Resend(FIRST)
    assert decided(task(TaskState.SIGNED), known=False) == lifecycle.Resend(FIRST)
    assert decided(task()) == lifecycle.NoAction()
    assert decided(task(), nonce=6) == lifecycle.NoAction(), "the nonce's user is not known yet"
    assert decided(task(), nonce=6, nonce_final=5) == lifecycle.NoAction()
    assert decided(task(), nonce=6, nonce_final=6) == lifecycle.RecordChange(
        StateChange(REQUEST.key, TaskState.SUPERSEDED, Reason.NONCE_TAKEN)
    )


def test_a_stuck_transaction_with_the_next_nonce_is_replaced() -> None:
    action = decided(task(), head=13)
    assert isinstance(action, lifecycle.Replace)
    assert action.offer.tip * 100 >= FIRST.offer.tip * 113
    assert decided(task(), head=13, block_ms=250) == lifecycle.NoAction(), (
        "three blocks, and not a second"
    )
    assert isinstance(decided(task(), head=22, block_ms=250), lifecycle.Replace)
    assert decided(task(), head=13, nonce=4) == lifecycle.NoAction(), "another one blocks it"
    dear = Fees(Wei(30 * GWEI), Wei(GWEI))
    assert isinstance(decided(task(), head=13, nonce=4, market=dear), lifecycle.Replace)
    beyond = Fees(Wei(10**6 * GWEI), Wei(GWEI))
    assert decided(task(), head=13, market=beyond) == lifecycle.NoAction(), "the cap holds"
    assert decided(task(), head=13, market=beyond, known=False) == lifecycle.Resend(FIRST)
    assert decided(task(), head=13, known=False) == lifecycle.Resend(FIRST), "no node may have it"
    assert isinstance(decided(task(), head=13, known=False, accepted=True), lifecycle.Replace)
    assert decided(task(), known=False, accepted=True) == lifecycle.Resend(FIRST)


def test_a_transaction_past_its_deadline_is_cancelled() -> None:
    action = decided(task(), head=100)
    assert isinstance(action, lifecycle.Cancel)
    cancel = Attempt(b"\xc0" * 32, b"", action.offer, 21_000, 100, cancels=True)
    cancelled = task(attempts=(FIRST, cancel))
    assert decided(cancelled, head=101) == lifecycle.NoAction()
    outbid = decided(cancelled, head=103)
    assert isinstance(outbid, lifecycle.Cancel)
    while isinstance(outbid, lifecycle.Cancel):
        assert outbid.offer.max_fee <= REQUEST.fee_cap // cancel.gas
        newest = replace(cancel, offer=outbid.offer)
        outbid = decided(task(attempts=(FIRST, newest)), head=103)
    assert outbid == lifecycle.NoAction(), "replacements stop at the cap"
    dear = Fees(Wei(10**6 * GWEI), Wei(GWEI))
    assert isinstance(decided(cancelled, head=103, market=dear), lifecycle.Cancel), (
        "a cancellation pays the market fee"
    )
    done = receipt(cancel, 101)
    assert decided(cancelled, receipt=done) == lifecycle.RecordChange(
        StateChange(REQUEST.key, TaskState.MINED, Reason.PAST_DEADLINE, "cancelled", done)
    )
    mined = task(TaskState.MINED, (FIRST, cancel))
    assert decided(mined, receipt=done) == lifecycle.NoAction()
    assert decided(mined, receipt=done, final=101) == lifecycle.RecordChange(
        StateChange(REQUEST.key, TaskState.SUPERSEDED, Reason.PAST_DEADLINE, "cancelled", done)
    )
    late = decided(cancelled, receipt=receipt(FIRST, 101))
    assert late == lifecycle.RecordChange(
        StateChange(REQUEST.key, TaskState.MINED, receipt=receipt(FIRST, 101))
    )


def test_a_deadline_is_a_time_or_a_block_number_from_the_first_release() -> None:
    """A time does not depend on the block interval. Old ledgers hold block numbers."""
    late = replace(task(), request=replace(REQUEST, deadline=1_800_000_000))
    assert decided(late, time=1_799_999_999) == lifecycle.NoAction()
    assert isinstance(decided(late, head=0, time=1_800_000_000), lifecycle.Cancel)
    assert isinstance(decided(task(), head=100, time=0), lifecycle.Cancel)


# ledger ----------------------------------------------------------------------------------------


def empty_ledger() -> TransactionLedger:
    return TransactionLedger(Store(":memory:"))


def sign(nonce: int = 5, attempt: Attempt = FIRST, key: bytes = REQUEST.key) -> SignedTransaction:
    return SignedTransaction(key, SENDER, nonce, attempt)


def test_every_invalid_state_transition_raises() -> None:
    mined = receipt()
    moves = {
        TaskState.SENT: StateChange(REQUEST.key, TaskState.SENT),
        TaskState.MINED: StateChange(REQUEST.key, TaskState.MINED, receipt=mined),
        TaskState.FINAL: StateChange(REQUEST.key, TaskState.FINAL, receipt=mined),
        TaskState.DROPPED: StateChange(REQUEST.key, TaskState.DROPPED, Reason.OVER_CAP),
        TaskState.SUPERSEDED: StateChange(REQUEST.key, TaskState.SUPERSEDED, Reason.NONCE_TAKEN),
    }
    reach: dict[TaskState, list[object]] = {
        TaskState.PLANNED: [],
        TaskState.SIGNED: [sign()],
        TaskState.SENT: [sign(), moves[TaskState.SENT]],
        TaskState.MINED: [sign(), moves[TaskState.MINED]],
        TaskState.FINAL: [sign(), moves[TaskState.MINED], moves[TaskState.FINAL]],
        TaskState.DROPPED: [moves[TaskState.DROPPED]],
        TaskState.SUPERSEDED: [sign(), moves[TaskState.SUPERSEDED]],
    }
    planned, signed, sent = TaskState.PLANNED, TaskState.SIGNED, TaskState.SENT
    mined, gone = TaskState.MINED, TaskState.SUPERSEDED
    allowed = {
        (planned, TaskState.DROPPED), (planned, gone),
        (signed, sent), (signed, mined), (signed, gone),
        (sent, sent), (sent, mined), (sent, gone),
        (mined, sent), (mined, mined), (mined, TaskState.FINAL), (mined, gone),
    }  # fmt: skip
    for start, path in reach.items():
        for target, move in moves.items():
            ledger = empty_ledger()
            ledger.apply([NewTask(REQUEST), *path], 0)  # type: ignore[list-item]  # changes of three kinds
            if (start, target) in allowed:
                ledger.apply([move], 0)
            else:
                with pytest.raises(LocalError, match="cannot go"):
                    ledger.apply([move], 0)
                stored = ledger.task(REQUEST.key)
                assert stored is not None
                assert stored.state is start


def test_a_nonce_has_one_task_and_a_task_one_nonce() -> None:
    ledger = empty_ledger()
    other = replace(REQUEST, key=b"other")
    ledger.apply([NewTask(REQUEST), NewTask(other), sign()], 0)
    second = replace(FIRST, hash=b"\xa2" * 32)
    with pytest.raises(LocalError, match="nonce cannot change"):
        ledger.apply([sign(6, second)], 0)
    with pytest.raises(Exception, match="UNIQUE"):
        ledger.apply([sign(5, second, b"other")], 0)
    assert ledger.next_nonce(CHAIN, SENDER) == 6
    ledger.apply([sign(6, second, b"other")], 0)
    assert [open_task.nonce for open_task in ledger.open_tasks(CHAIN, SenderRole.URGENT)] == [5, 6]


def test_a_refused_change_rolls_back_the_whole_batch() -> None:
    ledger = empty_ledger()
    with pytest.raises(LocalError):
        ledger.apply([NewTask(REQUEST), StateChange(REQUEST.key, TaskState.SENT)], 0)
    assert ledger.task(REQUEST.key) is None


def test_attempts_are_returned_in_order_of_block_and_fee() -> None:
    ledger = empty_ledger()
    ledger.apply([NewTask(REQUEST), sign()], 0)
    rises = (9 * GWEI, 30 * GWEI, 100 * GWEI)
    attempts = [
        Attempt(bytes([n]) * 32, b"r", FeeOffer(Wei(n), Wei(rise)), 1, (11, 10, 10)[n])
        for n, rise in enumerate(rises)
    ]
    cancel = Attempt(b"\xcc" * 32, b"r", FeeOffer(Wei(1), Wei(200 * GWEI)), 1, 9, cancels=True)
    for attempt in (attempts[2], cancel, attempts[0], attempts[1]):
        ledger.apply([sign(5, attempt)], 0)
    stored = ledger.task(REQUEST.key)
    assert stored is not None
    assert [a.offer.max_fee // GWEI for a in stored.attempts] == [21, 30, 100, 9, 200]
    assert stored.attempts[-1].cancels


# modes -----------------------------------------------------------------------------------------


def never() -> bytes:
    raise AssertionError("a key was read")


@pytest.mark.parametrize("mode", [Mode.OFF, Mode.SHADOW, Mode.DRY])
def test_only_live_mode_reads_keys(mode: Mode) -> None:
    equipment = modes.capabilities_for(mode, {(CHAIN, SenderRole.URGENT): never})
    assert not equipment.sends
    assert equipment.accepts == (mode is not Mode.OFF)
    assert equipment.simulates == (mode is Mode.DRY)


def test_live_mode_needs_a_key_per_sender() -> None:
    keys = {(CHAIN, role): (lambda n=n: bytes([n]) * 32) for n, role in enumerate(SenderRole, 1)}
    assert modes.capabilities_for(Mode.LIVE, keys).sends
    with pytest.raises(ConfigError, match="share an account"):
        modes.capabilities_for(
            Mode.LIVE, {(CHAIN, role): (lambda: b"\1" * 32) for role in SenderRole}
        )
    twice = {(ChainId(n), SenderRole.URGENT): (lambda: b"\1" * 32) for n in (1, 2)}
    assert modes.capabilities_for(Mode.LIVE, twice).sends, "the same account on two chains is fine"
    assert not modes.capabilities_for(Mode.LIVE, {}).signers, "a keeper may have no chain"
    assert "01" * 32 not in repr(Signer(b"\1" * 32))


# profit ----------------------------------------------------------------------------------------


def transfer(token: bytes, sender: bytes, to: bytes, amount: int) -> Log:
    topics = (TRANSFER, sender.rjust(32, b"\0"), to.rjust(32, b"\0"))
    ref = BlockRef(CHAIN, BlockNumber(1), bytes(32))
    return Log(ref, 0, bytes(32), token, topics, amount.to_bytes(32, "big"))


def test_profit_comes_from_receipts() -> None:
    us, usdc = b"\x05" * 20, b"\x0c" * 20
    logs = (
        transfer(usdc, b"\x09" * 20, us, 5_000_000),
        transfer(usdc, us, b"\x09" * 20, 1_000_000),
        transfer(usdc, us, us, 7),
        transfer(usdc, b"\x09" * 20, b"\x08" * 20, 10**12),
        replace(transfer(usdc, b"\x09" * 20, us, 1), topics=(TRANSFER,)),
    )
    good = replace(receipt(), logs=logs)
    bad = receipt(ok=False)
    prices = {
        (CHAIN, usdc): Price(10**8, 6),
        (CHAIN, NATIVE): Price(2_000 * 10**8, 18),
    }
    earned = profit([good, bad], us, prices)
    assert earned.net == (((CHAIN, NATIVE), -60_000 * GWEI), ((CHAIN, usdc), 4_000_000))
    assert earned.usd_e6 == 4_000_000 - 120_000
    assert earned.unpriced == ()
    coin = replace(
        receipt(),
        logs=(transfer(NATIVE_TRANSFER_LOG_ADDRESS, b"\x09" * 20, us, 10**17),),
        data_fee=Wei(7),
    )
    assert profit([coin], us, prices).net == (((CHAIN, NATIVE), 10**17 - 30_000 * GWEI - 7),)
    assert profit([good], us, {}).unpriced == ((CHAIN, NATIVE), (CHAIN, usdc))
    dust = {(CHAIN, NATIVE): Price(1, 18)}
    assert profit([bad], us, dust).usd_e6 == -1, "a cost is rounded up"


@pytest.mark.slow
@given(
    st.integers(1, 2**40),
    st.integers(0, 2**40),
    st.binary(max_size=300),
    st.integers(0, 10**24),
    st.binary(min_size=32, max_size=32).filter(lambda raw: 0 < int.from_bytes(raw, "big") < 2**255),
)
def test_a_signed_transaction_matches_eth_account(
    chain: int, nonce: int, data: bytes, value: int, secret: bytes
) -> None:
    envelope = UnsignedTransaction(ChainId(chain), nonce, SENDER, data, value, 90_000, FIRST.offer)
    account = Account.from_key(secret)
    expected = account.sign_transaction(
        {
            "type": 2,
            "chainId": chain,
            "nonce": nonce,
            "to": SENDER,
            "data": data,
            "value": value,
            "gas": 90_000,
            "maxPriorityFeePerGas": FIRST.offer.tip,
            "maxFeePerGas": FIRST.offer.max_fee,
        }
    )
    signer = Signer(secret)
    assert signer.sign(envelope) == (bytes(expected.hash), bytes(expected.raw_transaction))
    assert signer.address == bytes.fromhex(account.address[2:])
    assert secret.hex() not in repr(signer)


async def test_an_executor_limited_to_shadow_mode_sends_nothing() -> None:
    place = (CHAIN, SenderRole.URGENT)
    keys = {place: lambda: b"\x07" * 32}
    chains = {CHAIN: cast(Any, SimpleNamespace(id=CHAIN))}
    own = Executor(TransactionLedger(Store(":memory:")), chains, Mode.LIVE, keys)
    lower = own.limited_to(Mode.SHADOW)
    assert own.address(*place) is not None
    assert (own.mode, lower.mode, lower.address(*place)) == (Mode.LIVE, Mode.SHADOW, None)
    assert (await lower.submit(REQUEST)).status is Status.RECORDED
    assert own.limited_to(Mode.LIVE) is own
    assert lower.limited_to(Mode.LIVE) is lower, "the mode cannot be raised"


@pytest.mark.parametrize(("gas", "detail"), [(50_000, ""), (31_000, lifecycle.OUT_OF_GAS)])
def test_a_revert_is_compared_with_the_gas_of_the_mined_attempt(gas, detail):
    action = replace(FIRST, gas=gas)
    cancellation = replace(FIRST, hash=b"\xa2" * 32, gas=21_000, cancels=True)
    seen = facts(receipt=receipt(action, ok=False))
    assert (
        lifecycle.decide(task(attempts=(action, cancellation)), seen, RULES).change.detail == detail
    )
