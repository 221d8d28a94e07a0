"""Members ask for quotes and send them in turn, also in floods, restarts and reorgs."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from random import Random

import pytest
import trio

from keeper.common.timing.round_robin import TURN_S
from keeper.contracts.quotes import QUOTE_S
from keeper.network.deploy.creation import Arguments
from keeper.network.duties.due_calls.unpaid_budget import DAILY_UUSD
from keeper.network.duties.due_calls.venue import OVER_BUDGET
from keeper.network.duties.quotes.stakes import quoted_chains
from keeper.transactions.profiles import UNPRICED_WEI
from tests.support.models.quote_lives import BLOCK_S, FILL_FEE, QuoteLife
from tests.support.models.quotes import ETH_USD, HEARTBEAT_S, PRICE_E8, SETTING, START, VENUE_SPEC
from tests.support.models.snapshots import CHAIN

GWEI = 10**9


@asynccontextmanager
async def running() -> AsyncIterator[QuoteLife]:
    async with trio.open_nursery() as nursery:
        life = QuoteLife(nursery)
        await trio.sleep(3)
        yield life
        nursery.cancel_scope.cancel()


def causes(worker):
    return [work.cause for work in worker.pending()]


async def test_one_member_fills_an_order_in_the_second_block_after_it(autojump_clock):
    async with running() as life:
        account = life.chain.order(1, 1_000)
        await trio.sleep(30)
        assert life.chain.fills[account][0] == 2 * BLOCK_S
        assert (len(life.chain.sent), life.fees) == (1, [FILL_FEE])


async def test_orders_of_one_block_bear_the_impact_in_the_chains_order(autojump_clock):
    async with running() as life:
        accounts = [life.chain.order(*one) for one in ((2, 90_000), (3, 30_000), (1, 60_000))]
        await trio.sleep(10)
        prices = {order.account: min(quoted) for order, quoted in life.chain.quoted.items()}
        assert sorted(accounts, key=prices.get) == accounts


async def test_the_next_member_sends_if_the_first_is_down(autojump_clock):
    async with running() as life:
        for me in range(4):
            life.stop(me)
            life.chain.order(me, 1_000)
            await trio.sleep(12)
            life.start(me)
            await trio.sleep(4)
        assert sorted(wait_s for wait_s, _ in life.chain.fills.values()) == [4, 4, 4, 4 + TURN_S]
        assert len(life.chain.sent) == 4


async def test_a_fill_that_a_reorg_removes_is_sent_again(autojump_clock):
    async with running() as life:
        account = life.chain.order(1, 1_000)
        await trio.sleep(10)
        _, price_e8 = life.chain.fills[account]
        life.chain.reorganize(3)
        life.books = [(ETH_USD, PRICE_E8 + 1_000, PRICE_E8 + 1_000)]
        await trio.sleep(10)
        assert life.chain.fills[account][1] == price_e8
        assert len(life.chain.sent) == 2


@pytest.mark.slow
async def test_the_cap_grows_with_the_value_and_a_dearer_order_is_still_quoted(autojump_clock):
    async with running() as life:
        life.chain.base_fee = 100 * GWEI
        small, large = life.chain.order(1, 1_000), life.chain.order(2, 100_000)
        await trio.sleep(30)
        assert (life.chain.fills.keys(), len(life.chain.quoted)) == ({large}, 2)
        assert life.chain.sent[0].fee_cap == 150 * UNPRICED_WEI
        assert causes(life.members[0].sender) == [
            "the fee of 100 gwei is more than this transaction may cost"
        ]
        life.chain.base_fee = GWEI
        await trio.sleep(30)
        assert (small in life.chain.fills, len(life.chain.sent)) == (True, 2)


async def test_unpaid_closes_use_the_daily_budget_and_paid_orders_do_not(autojump_clock):
    async with running() as life:
        life.chain.base_fee = GWEI // 100
        dust = life.chain.order(1, -1, closes=True)
        await trio.sleep(10)
        assert dust in life.chain.fills
        left = [member.budget.left_uusd(CHAIN) for member in life.members.values()]
        assert 4 * DAILY_UUSD - sum(left) == pytest.approx(4_500, abs=1)
        for member in life.members.values():
            member.budget.charge(CHAIN, member.budget.hour, DAILY_UUSD)
        dust, paid = life.chain.order(2, -1, closes=True), life.chain.order(3, -100, closes=True)
        await trio.sleep(30)
        assert (dust in life.chain.fills, paid in life.chain.fills) == (False, True)
        assert OVER_BUDGET not in causes(life.members[0].sender), "dust raises no alert"


@pytest.mark.slow
async def test_at_a_failed_feed_only_orders_that_members_would_send_are_quoted(autojump_clock):
    async with running() as life:
        life.model.round = replace(life.model.round, observed_at=START - 2 * HEARTBEAT_S)
        life.chain.base_fee = 100 * GWEI
        await trio.sleep(2)
        life.chain.order(1, 1_000)
        large = life.chain.order(2, 100_000)
        await trio.sleep(QUOTE_S + 20)
        assert [order.account for order in life.chain.quoted] == [large]
        life.chain.base_fee = GWEI
        await trio.sleep(5)
        assert {0} in life.chain.quoted.values(), "the expired order is renewed"


async def test_an_order_without_a_quote_is_pending_with_the_cause(autojump_clock):
    async with running() as life:
        life.books = [(ETH_USD, 2 * PRICE_E8, 2 * PRICE_E8), (b"malformed", 0, 0)]
        life.chain.order(1, 1_000)
        life.chain.order(2, 1)
        await trio.sleep(10)
        (work,) = life.members[0].requests.pending()
        assert (work.name, work.expected_s < QUOTE_S) == ("quote", True)
        assert work.cause == "the exchanges' price is too far from the feeds'"


@pytest.mark.slow
async def test_larger_orders_that_wait_for_a_round_displace_none_that_has_one(autojump_clock):
    async with running() as life:
        life.books = []
        account = life.chain.order(0, 100)
        await trio.sleep(20)
        for owner in range(1, 100):
            life.chain.order(owner, 100_000)
        await trio.sleep(16)
        life.model.round = replace(life.model.round, observed_at=life.chain.now)
        await trio.sleep(6)
        assert life.chain.fills.keys() == {account}


async def test_members_that_started_at_different_prices_ask_for_the_same_orders(autojump_clock):
    async with running() as life:
        life.books = []
        for wave, permille in enumerate((1_000, 1_001, 950)):
            life.model.agreed = replace(life.model.agreed, price_e8=PRICE_E8 * permille // 1_000)
            for owner in range(40):
                life.chain.order(100 * wave + owner, 1_000)
            await trio.sleep(4)
            life.start(wave)
        await trio.sleep(4)
        assert len({one.body.orders for one in life.model.context.observed}) == 1


def test_a_venue_with_another_order_delay_gets_no_quotes():
    arguments = replace(Arguments.of(VENUE_SPEC), order_delay_s=30).publish()
    other = replace(SETTING.network, chains=(replace(VENUE_SPEC, arguments=arguments),))
    assert (quoted_chains(SETTING.network), quoted_chains(other)) == ([VENUE_SPEC], [])


@pytest.mark.slow
async def test_an_order_behind_thousands_of_small_ones_is_filled_with_a_member_down(autojump_clock):
    async with running() as life:
        life.stop(0)
        for owner in range(1, 2_001):
            life.chain.order(owner, 11)
        await trio.sleep(6)
        account = life.chain.order(0, 1_000)
        await trio.sleep(12)
        assert life.chain.fills[account][0] <= 4 + TURN_S


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
async def test_each_order_gets_one_quote_and_each_quote_is_sent_in_time(autojump_clock, seed):
    """A new epoch restarts all members' duties, and a state sync one member's."""
    draw = Random(seed)
    async with running() as life:
        life.lacks_votes = lambda member, view: Random(f"{seed} {view} {member % 2}").random() < 0.4
        owners = iter(range(10**6))
        for _ in range(60):
            price_e8 = PRICE_E8 + draw.randrange(-(10**9), 10**9)
            life.books = [(ETH_USD, price_e8, price_e8)]
            for _ in range(draw.choice((0, 1, 1, 3, 40))):
                life.chain.order(next(owners), draw.choice((11, -500, 80_000)))
            event = draw.choice(("restart", "epoch", "down", "reorg", *[""] * 6))
            for me in {"restart": [draw.randrange(4)], "epoch": range(4)}.get(event, ()):
                life.start(me)
            if event == "down" and len(life.members) == 4:
                life.stop(draw.randrange(4))
            if event == "reorg":
                life.chain.reorganize(draw.randint(1, 3))
            await trio.sleep(draw.choice((0.5, 1, 3)))
        await trio.sleep(QUOTE_S)
        assert {len(prices) for prices in life.chain.quoted.values()} == {1}
        assert len(life.chain.fills) == next(owners)
