"""The bonuses and the accounts that a liquidation policy receives."""

from types import SimpleNamespace
from typing import Any

from keeper.chain.port import Simulation
from keeper.network.runners.auction.market_view import market_view, read_bonuses
from policies import api
from tests.support.models.clearing import (
    BTC,
    ETH,
    FIRST_NETWORK,
    NETWORK,
    UNIT,
    USD,
    A,
    B,
    ClearingEnv,
    address,
    trader,
)

BONUS_PPM = 25_000
FIRST_TERMS = (1, 2, 3_600, 8, 50_000, 30_000, 500, BONUS_PPM, 10_000, 10**14)
"""The struct `Market` of release 0.1.0."""


class Venue:
    """A chain whose venue knows one market, and answers garbage for another."""

    id = B

    async def head(self) -> Any:
        return SimpleNamespace(ref=None)

    async def calls(self, calls: Any, at: Any) -> tuple[Simulation, ...]:
        terms = b"".join(n.to_bytes(32, "big") for n in FIRST_TERMS)
        replies = {ETH: terms, BTC: b"\1" * 31}
        return tuple([Simulation(True, replies[call.data[-32:]], 0, "") for call in calls])


async def test_the_bonus_of_a_venue_of_the_first_release_is_read() -> None:
    chain: Any = Venue()
    bonuses = await read_bonuses(FIRST_NETWORK, chain, [ETH, BTC])
    assert bonuses == {(B, address(B, "Perps"), ETH): BONUS_PPM}
    assert await read_bonuses(NETWORK, chain, [ETH]) == {}, "the award names it there"


def test_a_view_with_too_many_accounts_keeps_those_with_tasks_and_the_least_healthy(monkeypatch):
    env = ClearingEnv()
    for number in range(6):
        env.deposit(trader(number), A, (20 + number) * USD)
        env.chains[B].set_position(trader(number), ETH, UNIT, -env.value(ETH, UNIT))
    snapshot = env.view()
    tasks = [task for task in env.competition.tasks if task.target.account == trader(5)]
    monkeypatch.setattr(api, "MAX_ACCOUNTS", 4)
    view = market_view(env.setting, snapshot, (), {}, tasks=tasks, margin_account=trader(4))
    assert {row.account for row in view.accounts} == {trader(number) for number in (0, 1, 4, 5)}
