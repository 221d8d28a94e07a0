"""Members take turns to fill orders that have a price and pay the whole fee or hold up another."""

from dataclasses import dataclass, field, replace
from typing import Any

import pytest
import trio

from keeper.chain.index.table import IndexedLog as Entry
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.timing.background import background_tasks
from keeper.common.timing.round_robin import TURN_S
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.records.perps import FILLED_TOPIC, ORDERED_TOPIC
from keeper.network.duties.due_calls.call import KINDS, DueCall
from keeper.network.duties.due_calls.schedule import BATCH_SIZE, CallSchedule
from keeper.network.duties.due_calls.sender import POLL_S
from keeper.network.duties.head_logs import ACTIVE_S, IDLE_CHECK_S
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.rules import RULE_SET
from tests.support.blocks import in_background
from tests.support.chains.due_calls import StubChain, run_member
from tests.support.models.snapshots import setting

CHAIN, VENUE, FEE = ChainId(7), b"\x07" * 20, 100_000
SPEC = NetworkSpec(
    b"n" * 32, 0, 500, CHAIN, (ChainSpec(CHAIN, (("Perps", VENUE),)),), rule_set=RULE_SET
)


def account_id(number: int) -> bytes:
    return number.to_bytes(4, "big") + bytes(28)


@dataclass
class Venue(StubChain):
    fee: int | None = FEE
    pays: dict[bytes, int] = field(default_factory=dict)
    """Maps an account to the fee of its oldest order. An order without a price has no entry."""

    def emit(self, topic: bytes, account: bytes, number: int) -> None:
        self.logs.append(Entry(VENUE, (topic, account), number.to_bytes(32) + bytes(32 * 4)))

    def answer(self, data: bytes) -> int | None:
        return self.fee if data == encode_call("Perps", "fill_fee") else self.pays.get(data[4:36])


async def run(venue: Venue, seconds: float, me: int = 0, size: int = 1) -> list[bytes]:
    """Run one member for some seconds, and return the accounts whose orders it filled."""
    epoch = replace(setting(), network=SPEC)
    sent = await run_member(epoch, venue, seconds, me=me, size=size)
    assert all(request.data[36:] == SPEC.account(epoch.members[me]) for request in sent)
    return [request.data[4:36] for request in sent]


async def test_an_order_is_filled_once_there_is_a_price(autojump_clock: object) -> None:
    venue = Venue()
    for account in (1, 2, 3):
        venue.emit(ORDERED_TOPIC, account_id(account), 1)
    venue.emit(FILLED_TOPIC, account_id(1), 1)
    venue.final = 1  # open at the final block, but filled since
    assert await run(venue, 10) == []
    venue.pays = {account_id(2): FEE, account_id(3): FEE - 1}
    assert await run(venue, 3) == [account_id(2)]


@pytest.mark.slow
@pytest.mark.parametrize("others", [0, 10 * BATCH_SIZE])
async def test_an_order_without_a_fee_is_filled_as_soon_as_another_waits_behind_it(
    autojump_clock: object, others: int
) -> None:
    owner, began = account_id(others), trio.current_time()
    venue = Venue(pays={account_id(number): 0 for number in range(others + 1)})
    for account in venue.pays:
        venue.emit(ORDERED_TOPIC, account, 1)

    async def mine() -> None:
        for second in range(40):
            await trio.sleep(1)
            venue.emit(ORDERED_TOPIC, owner, 1 if second < 24 else 2)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(mine)
        assert set(await run(venue, 40)) == {owner}
    assert 25 <= venue.sent[0][0] - began <= 25 + POLL_S


async def test_the_next_member_fills_what_the_first_does_not(autojump_clock: object) -> None:
    venue = Venue(pays={account_id(0): FEE})
    venue.emit(ORDERED_TOPIC, account_id(0), 4)  # the earlier orders have ended

    async def mine() -> None:
        while True:
            await trio.sleep(1)
            venue.emit(ORDERED_TOPIC, account_id(9), 1)  # an order without a price

    async with in_background(mine):
        for member in range(4):
            venue.sent.clear()
            began = trio.current_time()
            assert (await run(venue, 20, me=member, size=4))[0] == account_id(0)
            assert venue.sent[0][0] - began == pytest.approx(member * TURN_S, abs=POLL_S)


async def test_one_address_on_two_chains_is_two_venues(autojump_clock: object) -> None:
    """Their orders have the same account and number, and are filled in the same second."""
    venue, other = Venue(pays={account_id(0): FEE}), ChainId(8)
    venue.emit(ORDERED_TOPIC, account_id(0), 1)
    both = (*SPEC.chains, ChainSpec(other, (("Perps", VENUE),)))
    sent = await run_member(
        replace(setting(), network=replace(SPEC, chains=both)), venue, 1, size=1
    )
    assert len(sent) == len({request.key for request in sent}) == 2


@pytest.mark.parametrize("account", [0, 5], ids=["an undone fill", "an order at a read height"])
async def test_a_reorg_delays_no_order(autojump_clock: object, account: int) -> None:
    venue = Venue(pays={account_id(account): FEE})
    venue.emit(ORDERED_TOPIC, account_id(0), 1)
    venue.emit(FILLED_TOPIC, account_id(0), 1)

    async def reorganise() -> None:
        await trio.sleep(9)
        venue.logs.pop()
        venue.branch = b"other"
        for number in (5, 6):
            venue.emit(ORDERED_TOPIC, account_id(number), 1)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(reorganise)
        assert await run(venue, 9 + POLL_S) == [account_id(account)]


async def test_a_venue_of_the_first_release_has_no_orders(autojump_clock: object) -> None:
    venue = Venue(fee=None, pays={account_id(0): FEE})
    venue.emit(ORDERED_TOPIC, account_id(0), 1)
    assert await run(venue, 10) == []


@dataclass
class IdleRollup(Venue):
    """A chain whose head is sampled every 8 s. `requests` counts as an endpoint does."""

    requests: int = 0

    async def by_number(self, numbers: Any) -> Any:
        self.requests += 1
        return await super().by_number(numbers)

    async def span(self, *query: Any) -> Any:
        self.requests += 2  # the logs, and the header of their last block
        return await super().span(*query)

    async def peek(self, *query: Any) -> Any:
        self.requests += 1
        return await super().span(*query)

    async def mine(self) -> None:
        while True:
            await trio.sleep(8)
            self.emit(bytes(32), account_id(9), 0)


@pytest.mark.slow
@pytest.mark.parametrize("phase_s", [1, 9, 17])
@pytest.mark.parametrize("in_reorg", [False, True])
async def test_the_first_order_after_a_pause_is_filled_at_the_next_head(
    autojump_clock: object, phase_s: int, in_reorg: bool, nursery
) -> None:
    venue = IdleRollup(pays={account_id(0): FEE})
    nursery.start_soon(venue.mine)
    nursery.start_soon(run, venue, 2 * ACTIVE_S)
    await trio.sleep(ACTIVE_S + 96 + phase_s)
    if in_reorg:  # the order replaces a block that was read
        venue.logs.pop()
        venue.branch = b"other"
    venue.emit(ORDERED_TOPIC, account_id(0), 1)
    if in_reorg:
        venue.emit(bytes(32), account_id(9), 0)
    await trio.sleep(POLL_S + in_reorg * (IDLE_CHECK_S + 8))
    assert venue.sent


@pytest.mark.slow
async def test_the_requests_of_an_idle_member(autojump_clock: object) -> None:
    """The member's other work takes about 55,000 of its 75,000 requests a day."""
    venue = IdleRollup()
    async with background_tasks() as nursery:
        nursery.start_soon(venue.mine)
        nursery.start_soon(run, venue, ACTIVE_S + 3_600)
        await trio.sleep(ACTIVE_S)
        venue.requests = 0
        await trio.sleep(3_600)
    assert 24 * venue.requests < 16_000


@pytest.mark.parametrize(
    ("pays", "revert", "refusal", "causes"),
    [
        (None, "execution reverted: perps: price not yet available", "", []),
        (
            None,
            "execution reverted: perps: stale price",
            "",
            ["execution reverted: perps: stale price"],
        ),
        (FEE, "", "the account lacks gas", ["the account lacks gas"]),
        (FEE - 1, "", "", []),
    ],
)
async def test_only_a_fill_that_is_due_is_pending(autojump_clock, pays, revert, refusal, causes):
    venue = Venue(pays={account_id(1): pays}, revert=revert, refusal=refusal)
    venue.emit(ORDERED_TOPIC, account_id(1), 1)
    await run(venue, 11)
    assert [work.cause for work in venue.pending] == causes


async def test_calls_that_cannot_be_simulated_are_pending_with_the_cause(autojump_clock):
    class Refusing(Venue):
        def answer(self, data):
            if data == encode_call("Perps", "fill_fee"):
                return FEE
            raise RemoteFault("endpoint", Reason.RPC_ERROR, "calls are disabled")

    venue = Refusing()
    venue.emit(ORDERED_TOPIC, account_id(1), 1)
    await run(venue, 5)
    (work,) = venue.pending
    assert (work.name, "calls are disabled" in work.cause) == ("simulation of Perps.fill", True)


@pytest.mark.parametrize("delay_s", [10, 30])
@pytest.mark.parametrize(("after_s", "members"), [(10, 0), (30, 1), (42, 1), (50, 0)])
def test_one_member_simulates_a_fill_again_while_it_is_about_to_become_due(
    delay_s, after_s, members
):
    age_s = delay_s + after_s
    call = DueCall(1, bytes(20), "fill", (bytes(32), bytes(32)), first=2, urgent=True)
    schedules = [CallSchedule(KINDS["fill"], member, 4, delay_s) for member in range(4)]
    for schedule in schedules:
        schedule.update([call], 0)
        schedule.simulated(call, "head", age_s - 2, succeeds=False, passes=True)
    assert sum(len(schedule.to_simulate("head", age_s)) for schedule in schedules) == members


def test_orders_that_wait_in_a_stopped_market_do_not_delay_a_new_one():
    *waiting, new = (
        DueCall(1, bytes(20), "fill", (number.to_bytes(32), bytes(32)), urgent=True, news=2)
        for number in range(5_000)
    )
    schedule = CallSchedule(KINDS["fill"], 0, 1)
    schedule.update(waiting, 0)
    for call in waiting:
        schedule.simulated(call, "earlier", 70, succeeds=False, passes=True)
    schedule.update([*waiting, new], 600)
    assert {new, waiting[0]} <= set(schedule.to_simulate("head", 600))


@pytest.mark.parametrize(("age_s", "members"), [(10, 0), (30, 2), (72, 2), (80, 0)])
def test_two_members_simulate_the_fill_of_a_trigger_again_from_the_end_of_its_delay(age_s, members):
    call = DueCall(1, bytes(20), "fill", (bytes(32), bytes(32)), urgent=True, value_uusd=1)
    schedules = [CallSchedule(KINDS["fill"], member, 4, 30) for member in range(4)]
    for schedule in schedules:
        schedule.update([call], 0)
        schedule.simulated(call, "head", age_s - 2, succeeds=False, passes=True)
    assert sum(len(schedule.to_simulate("head", age_s)) for schedule in schedules) == members


@pytest.mark.parametrize("function", ["trigger", "fill"])
def test_small_calls_that_are_not_mined_leave_room_for_a_much_larger_one(function):
    kind = KINDS[function]
    schedule, values = CallSchedule(kind, 0, 1), [300] * kind.concurrent + [600, 415_000]
    *small, alike, large = calls = [
        DueCall(1, bytes(20), function, (at,), value_uusd=usd * 10**6)
        for at, usd in enumerate(values)
    ]
    schedule.update(calls, 0)
    for due, sent in ((small, small), ([alike, large], [large])):
        for call in due:
            schedule.simulated(call, 1, 0, succeeds=True, passes=True)
        assert schedule.start(0) == sent
