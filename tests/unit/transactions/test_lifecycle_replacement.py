"""When a pending transaction is replaced or cancelled, and what counts as its latest attempt."""

from dataclasses import replace

import pytest

from keeper.chain.port import Receipt
from keeper.transactions import admission, lifecycle
from keeper.transactions.fees import FeeOffer, FeeSchedule
from keeper.transactions.observer import SenderObserver
from tests.support.protocols.stub_lenders import GWEI, KEEPER, StubChain
from tests.unit.transactions.pending_task import (
    DEADLINE,
    FACTS,
    FIRST,
    NONCE,
    REQUEST,
    SENT_AT,
    TASK,
)


def decision(task=TASK, **changes):
    return type(lifecycle.decide(task, replace(FACTS, **changes), FeeSchedule(replace_after=3)))


@pytest.mark.parametrize(("block_ms", "blocks"), [(12_000, 3), (2_000, 3), (250, 12), (1, 3_000)])
def test_a_replacement_waits_for_three_blocks_and_three_seconds(block_ms, blocks):
    assert decision(head=SENT_AT + blocks - 1, block_ms=block_ms) is lifecycle.NoAction
    assert decision(head=SENT_AT + blocks, block_ms=block_ms) is lifecycle.Replace


@pytest.mark.parametrize(
    ("held", "time", "expected"),
    [
        ({NONCE - 1}, DEADLINE - 1, lifecycle.NoAction),
        ({NONCE + 1}, DEADLINE - 1, lifecycle.Cancel),
        (set(), DEADLINE, lifecycle.Cancel),
        ({NONCE, NONCE + 1}, DEADLINE, lifecycle.NoAction),
    ],
)
def test_an_unused_released_nonce_is_cancelled_if_it_blocks_or_expires(held, time, expected):
    assert decision(replace(TASK, sender=None), held_nonces=frozenset(held), time=time) is expected


class Mempool(StubChain):
    """Has mined nothing, and knows some transactions."""

    def __init__(self, *transactions):
        super().__init__()
        self.transactions = transactions

    async def receipts(self, hashes):
        return [None] * len(hashes)

    async def nonce(self, account, at):
        return NONCE

    async def known(self, hashes):
        return [tx_hash in self.transactions for tx_hash in hashes]


@pytest.mark.parametrize(("held", "known"), [(b"first", False), (b"second", True)])
async def test_only_the_newest_attempt_counts_as_known_to_the_chain(held, known):
    chain = Mempool(held)
    task = replace(TASK, attempts=(FIRST, replace(FIRST, hash=b"second")))
    ((_, facts),) = await SenderObserver(chain, KEEPER).observe(
        [task], chain.header, chain.header, ()
    )
    assert facts.known is known


@pytest.mark.parametrize("is_taken", [False, True])
async def test_a_mined_nonce_costs_one_receipt_however_many_attempts_it_had(is_taken):
    chain, asked = Mempool(), []
    attempts = tuple(replace(FIRST, hash=bytes([index])) for index in range(5))
    tasks = [replace(TASK, attempts=attempts)]
    tasks += [replace(TASK, request=replace(REQUEST, key=b"next"))] * is_taken
    head, mined = chain.header, tasks[-1].attempts[-1].hash
    final = replace(head, ref=replace(head.ref, number=head.ref.number - 1))

    async def receipts(hashes):
        asked.extend(hashes)
        return [Receipt(one, head.ref, True, 1, 1, ()) if one == mined else None for one in hashes]

    async def nonce(account, at):
        asked.append("nonce")
        return NONCE + 1

    chain.receipts, chain.nonce, observer = receipts, nonce, SenderObserver(chain, KEEPER)
    await observer.observe(tasks, head, final, ())
    asked.clear()
    assert (await observer.observe(tasks, head, final, ()))[-1][1].receipt.transaction == mined
    assert asked == [mined] + ["nonce"] * is_taken


@pytest.mark.parametrize("size", [0, 19, 21, 32])
def test_a_recipient_has_exactly_20_bytes(size):
    with pytest.raises(ValueError, match=f"to has {size} bytes"):
        replace(REQUEST, to=bytes(size))


@pytest.mark.parametrize(("cap_gwei", "max_fee_gwei"), [(200, 113), (50, 50), (5, 3)])
def test_taking_over_a_nonce_outbids_its_last_user_only_within_the_fee_cap(cap_gwei, max_fee_gwei):
    request, last = (
        replace(REQUEST, fee_cap=cap_gwei * GWEI * 1_000),
        FeeOffer(10 * GWEI, 100 * GWEI),
    )
    offer = admission.offer(request, FeeSchedule(), FACTS.market, 1_000, last, None, 0)
    assert offer.max_fee == max_fee_gwei * GWEI


class Relay(Mempool):
    """A private relay, on a chain where every call reverts."""

    has_relays = True

    async def submit_publicly(self, raw):
        raise AssertionError("nothing is sent")


@pytest.mark.parametrize(
    ("changes", "blocks", "reason"),
    [
        ({}, 1, "execution reverted"),
        ({}, 0, ""),
        ({"nonce": NONCE + 1}, 1, ""),
        ({"attempts": (FIRST, replace(FIRST, cancels=True))}, 1, ""),
    ],
    ids=["next", "just sent", "depends on an earlier one", "cancellation"],
)
async def test_only_the_next_transaction_at_a_relay_is_simulated_again(changes, blocks, reason):
    chain = Relay()
    chain.number = SENT_AT + blocks
    task, head = replace(TASK, **changes), chain.header
    ((_, facts),) = await SenderObserver(chain, KEEPER).observe([task], head, head, [FIRST.hash])
    assert facts.would_revert == reason


@pytest.mark.parametrize(
    ("accepted", "blocks", "known"),
    [([FIRST.hash], 2, True), ([FIRST.hash], 3, False), ([], 1, False)],
)
async def test_a_relay_is_not_trusted_to_keep_a_transaction(accepted, blocks, known):
    chain = Relay()
    chain.number, chain.known = SENT_AT + blocks, None  # the endpoints are not asked
    head = chain.header
    ((_, facts),) = await SenderObserver(chain, KEEPER).observe([TASK], head, head, accepted)
    assert (facts.known, bool(facts.would_revert)) == (known, bool(accepted))
