"""When a loan counts as ended, in a running keeper and after a restart."""

import pytest
import trio

from keeper.chain.port import Log
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.guard.continuity import REOPENED, REPAID, REPLACED, SAVE_S, SEARCHING
from keeper.guard.formatting import USD
from keeper.guard.loans.debt_history import MAX_QUERIES, SEARCH_S
from tests.support.guard_memory_chains import POOL, USDC, GuardEnv, MemoryMarket


class LoggingMarket(MemoryMarket):
    """A market with debt events, on a chain that serves ten blocks a query."""

    debt_topics = ()

    def __init__(self, env: GuardEnv) -> None:
        super().__init__(env)
        self.logs: list[Log] = []
        self.queries, self.refuses = 0, False
        env.markets["market"], env.home.span = self, self.span

    def emit(self, dollars: int) -> None:
        self.chain.mine()
        data = (dollars * USD).to_bytes(32, "big", signed=True)
        self.logs.append(Log(self.chain.blocks[-1].header.ref, 0, b"", POOL, (), data))

    def debt_change(self, log, owner):
        return USDC, int.from_bytes(log.data, "big", signed=True)

    async def span(self, addresses, first, last, topics):
        self.queries += 1
        await trio.sleep(0.01)
        if self.refuses:
            raise RemoteFault("logs", Reason.ENDPOINT_DOWN, "HTTP 503")
        end = min(first + 9, last.number)
        return end, [log for log in self.logs if first <= log.block.number <= end]


def set_loan(env: GuardEnv, dollars: int, ether: int = 10) -> None:
    owner = env.accounts[0].owner
    env.home.mine()
    env.home.state["debt", owner], env.coins[owner] = dollars * USD, ether * 10**18


@pytest.mark.parametrize(
    ("dollars", "ether", "ended"),
    [
        (12_000, 10, ""),
        (15_000, 15, ""),
        (12_500, 50, REPLACED),
        (30_000, 30, REPLACED),
        (8_000, 10, ""),
        (5_000, 8, REPLACED),
        (9_000, 40, REPLACED),
        (0, 10, REPAID),
    ],
)
async def test_without_events_a_restart_ends_only_a_loan_that_is_unlike_the_stored_one(
    autojump_clock, dollars, ether, ended
):
    env = GuardEnv()
    key, env.downtime_s = env.accounts[0].key, 100
    async with env.run():
        await trio.sleep(10)
        await env.guard.continuity.save()
        env.kill()
        set_loan(env, dollars, ether)
        await trio.sleep(101)
        assert (env.guard.continuity.doubt(key), env.guard.continuity.ended(key)) == (ended, "")
        await trio.sleep(20)
        assert env.guard.continuity.ended(key) == ended


@pytest.mark.parametrize(("is_down", "ended"), [(False, ""), (True, REPLACED)])
async def test_a_large_repayment_continues_a_loan_unless_it_falls_into_a_gap(
    autojump_clock, is_down, ended
):
    env = GuardEnv()
    async with env.run():
        await trio.sleep(10)
        env.home.down = is_down
        set_loan(env, 1_000)
        await trio.sleep(60)
        env.home.down = False
        await trio.sleep(30)
        assert env.guard.continuity.ended(env.accounts[0].key) == ended


async def test_an_endpoint_that_stays_at_a_block_without_debt_ends_no_loan(autojump_clock):
    env = GuardEnv()
    key = env.accounts[0].key
    async with env.run():
        await trio.sleep(10)
        set_loan(env, 0)
        env.home.frozen_at = len(env.home.blocks) - 1
        set_loan(env, 12_000)
        await trio.sleep(60)
        assert (env.guard.continuity.doubt(key), env.guard.continuity.ended(key)) == (REPAID, "")
        env.home.frozen_at = None
        await trio.sleep(10)
        assert not env.guard.continuity.doubt(key)


async def restart(env: GuardEnv, market: LoggingMarket, changes, dollars, ether) -> None:
    """Change the loan while the keeper is off, and return a second after its next start."""
    env.downtime_s = 100
    await trio.sleep(10)
    await env.guard.continuity.save()
    env.kill()
    await trio.sleep(1)
    for change in changes:
        market.emit(change)
    set_loan(env, dollars, ether)
    await trio.sleep(100)


@pytest.mark.parametrize(
    ("changes", "dollars", "ether", "ended"),
    [
        ([-12_001, 12_500], 12_500, 50, REOPENED),
        ([-7_000, -4_999, 13_000], 13_001, 12, REOPENED),
        ([-6_600], 5_400, 10, ""),
        ([-1_200], 10_800, 19, ""),
        ([20_000, -12_000], 20_000, 50, ""),
        ([], 12_500, 50, REPLACED),  # the endpoint omits the logs
        ([], 12_500, 12, ""),
    ],
)
async def test_a_loan_ends_in_a_gap_only_if_its_debt_reached_zero(
    autojump_clock, changes, dollars, ether, ended
):
    env = GuardEnv()
    key, market = env.accounts[0].key, LoggingMarket(env)
    async with env.run():
        await restart(env, market, changes, dollars, ether)
        assert (env.guard.continuity.doubt(key), env.guard.continuity.ended(key)) == (ended, "")
        queries = market.queries
        await trio.sleep(30)
        assert (env.guard.continuity.ended(key), market.queries) == (ended, queries)


@pytest.mark.parametrize(
    ("dollars", "ether", "ended"), [(5_400, 10, REPLACED), (12_500, 50, REPLACED), (9_000, 10, "")]
)
async def test_amounts_decide_if_the_logs_are_not_read_in_time(
    autojump_clock, dollars, ether, ended
):
    env = GuardEnv()
    key, market = env.accounts[0].key, LoggingMarket(env)
    market.refuses = True
    async with env.run():
        await restart(env, market, [dollars - 12_000], dollars, ether)
        assert env.guard.continuity.doubt(key) == SEARCHING
        await trio.sleep(SEARCH_S)
        assert env.guard.continuity.doubt(key) == ended
        await trio.sleep(30)
        assert env.guard.continuity.ended(key) == ended


async def test_the_search_of_a_long_gap_is_bounded(autojump_clock):
    env = GuardEnv()
    market = LoggingMarket(env)
    async with env.run():
        await restart(env, market, [-1] * 7_000, 5_000, 10)
        await trio.sleep(30)
        assert market.queries == MAX_QUERIES
        assert env.guard.continuity.ended(env.accounts[0].key) == REPLACED


async def test_an_unchanged_loan_needs_no_search_and_its_stored_block_advances(autojump_clock):
    env = GuardEnv()
    key, market = env.accounts[0].key, LoggingMarket(env)
    async with env.run():
        await restart(env, market, [], 12_001, 10)
        loans = env.guard.continuity
        assert (loans.doubt(key), market.queries) == ("", 0)
        await loans.save()
        block = env.store.known_loans()[key].block
        await trio.sleep(SAVE_S / 2)
        await loans.save()
        assert env.store.known_loans()[key].block == block
        await trio.sleep(SAVE_S)
        await loans.save()
        assert env.store.known_loans()[key].block > block
