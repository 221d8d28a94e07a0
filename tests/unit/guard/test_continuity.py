"""When a loan counts as ended, in a running keeper and after a restart."""

import pytest
import trio

from keeper.guard.continuity import REPAID, REPLACED
from keeper.guard.formatting import USD
from tests.support.guard_memory_chains import GuardEnv


def set_loan(env: GuardEnv, dollars: int, ether: int = 10) -> None:
    owner = env.accounts[0].owner
    env.home.mine()
    env.home.state["debt", owner], env.coins[owner] = dollars * USD, ether * 10**18


@pytest.mark.parametrize(
    ("dollars", "ether", "ended"),
    [
        (12_000, 10, ""),
        (12_000, 50, ""),
        (30_000, 30, ""),
        (8_000, 10, ""),
        (5_000, 8, REPLACED),
        (9_000, 40, REPLACED),
        (0, 10, REPAID),
    ],
)
async def test_a_restart_ends_only_a_loan_that_is_unlike_the_stored_one(
    autojump_clock, dollars, ether, ended
):
    env = GuardEnv()
    key, env.downtime_s = env.accounts[0].key, 100
    async with env.run():
        await trio.sleep(10)
        env.guard.continuity.save()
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
