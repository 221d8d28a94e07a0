"""A liquidity provider cannot profit from information that is not yet final.

The venue's chain finalizes blocks after 30 seconds. A trader opens and closes a position within
that time, so a provider who watches the chain head knows the house's PnL before the keepers do. The
informed provider acts at once. A second provider deposited the same amount and withdraws after
finality. Nothing else happens in between, so the second provider receives the true share value.
"""

from random import Random

import pytest

from keeper.chain.index.observation import SeenHead
from keeper.chain.index.table import Table
from keeper.contracts.records.pool import PoolRequest, pool_requests
from keeper.settings.network import ChainSpec
from keeper.snapshot.clearing.pools.lenders import Lenders
from tests.support.models.clearing import (
    E8,
    ETH,
    GENESIS_MS,
    HOUSE,
    UNIT,
    USD,
    A,
    B,
    ClearingEnv,
    ModelChain,
    trader,
)

TRADER, INFORMED, UNINFORMED = trader(1), trader(2), trader(3)
LENT, ALL = 10_000 * USD, 10**6
LATE = 60
"""Finality delay in blocks, at two blocks per second."""
ROUNDING = 9
"""µUSD that a withdrawing provider may lose to rounding."""


class SlowFinalityChain(ModelChain):
    """A chain that finalizes a block `LATE` blocks after producing it."""

    def head(self) -> SeenHead:
        number = max(min(self.heads), self.number - LATE)
        block_hash, table = self.heads[number]
        timestamp = GENESIS_MS // 1_000 + max(0, number - 2) // 2
        return SeenHead(self.id, number, block_hash, table.root, timestamp)


def run_views(env: ClearingEnv, views: int) -> None:
    for _ in range(views):
        for decision in env.view().decisions:
            is_repeated = decision.leaf in env.chains[decision.chain].used
            if decision.kind in ("Credit", "Transfer", "Release") and not is_repeated:
                env.bring(decision)


def total_balance(env: ClearingEnv, account: bytes) -> int:
    return env.balance(account, A) + env.balance(account, B)


def trade_before_finality(seed: int) -> tuple[ClearingEnv, int]:
    """Let two providers deposit and a trader trade. Return the model and the unfinalized PnL."""
    env, random = ClearingEnv(), Random(seed)
    late = SlowFinalityChain(B)
    late.mine()
    env.chains[B] = late
    env.deposit(HOUSE, A, random.randint(0, 20_000) * USD)
    env.deposit(TRADER, A, 20_000 * USD)
    for account in (INFORMED, UNINFORMED):
        env.deposit(account, A, 2 * LENT)
        env.request_pool(account, lend=LENT)
    run_views(env, LATE + 20)
    env.request_credit(TRADER, 4_000 * USD)
    run_views(env, LATE + 20)
    before = late.realised.get(HOUSE, 0)
    for _ in range(random.randint(1, 3)):
        env.increase(TRADER, random.choice([1, -1]) * random.randint(5, 15) * UNIT)
        env.prices[ETH] = random.randint(1_800, 2_200) * E8
        run_views(env, 1)
        env.close(TRADER)
    return env, late.realised[HOUSE] - before


def informed_advantage(seed: int) -> int:
    """Return the informed provider's advantage over the other provider, in µUSD."""
    env, won = trade_before_finality(seed)
    if won < 0:  # withdraw before the loss is final
        env.request_pool(INFORMED, part=ALL)
        run_views(env, 2 * LATE + 40)
    else:  # deposit more before the gain is final
        env.request_pool(INFORMED, lend=LENT)
        run_views(env, 2 * LATE + 40)
        env.request_pool(INFORMED, part=ALL)
    env.request_pool(UNINFORMED, part=ALL)
    run_views(env, 4 * LATE + 40)
    assert sum(
        total_balance(env, account) for account in (INFORMED, UNINFORMED, TRADER, HOUSE)
    ) == sum(env.moved.values())
    assert total_balance(env, UNINFORMED) > LENT, "both providers have withdrawn"
    return total_balance(env, INFORMED) - total_balance(env, UNINFORMED)


@pytest.mark.parametrize(
    "seed", [*range(2), *(pytest.param(n, marks=pytest.mark.more_seeds) for n in range(2, 5))]
)
def test_knowing_unfinalized_pnl_gives_no_profit(seed: int) -> None:
    assert informed_advantage(seed) <= ROUNDING


def test_control_serving_requests_before_finality_rewards_the_informed_provider(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Keepers that serve a request from an unfinalized block use a stale share price."""
    chains, head = list[SlowFinalityChain](), SlowFinalityChain.head

    def noted(chain: SlowFinalityChain) -> SeenHead:
        chains.append(chain)
        return head(chain)

    def at_once(_: Lenders, spec: ChainSpec, __: Table, answered: int) -> list[PoolRequest]:
        table = chains[-1].table
        return sorted(
            (request for request in pool_requests(spec, table) if request.at >= answered),
            key=lambda request: request.at,
        )

    monkeypatch.setattr(SlowFinalityChain, "head", noted)
    monkeypatch.setattr(Lenders, "_due", at_once)
    assert any(informed_advantage(seed) > USD for seed in range(3))
