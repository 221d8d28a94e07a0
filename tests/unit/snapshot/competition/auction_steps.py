"""Liquidatable accounts, and the steps of an auction for them."""

from keeper.snapshot.competition.tasks.task import Target
from keeper.snapshot.decisions import Decision
from tests.support.models.clearing import E8, ETH, UNIT, USD, A, B, ClearingEnv, address, trader

ALICE, BOB = trader(1), trader(2)
K = tuple(bytes([50 + i]) * 20 for i in range(5))
VENUE = address(B, "Perps")
SUBJECT = Target(B, ALICE, VENUE, ETH).subject


def liquidatable_env(keepers: int = 3, **options) -> ClearingEnv:
    """Return an environment in which Alice has just become liquidatable."""
    env = ClearingEnv(**options)
    for keeper in K[:keepers]:
        env.bond(keeper)
    env.deposit(ALICE, A, 1_000 * USD)
    env.request_credit(ALICE, 400 * USD)
    (credit,) = env.view().decisions
    env.bring(credit)
    env.increase(ALICE, 4 * UNIT)
    env.view()
    env.prices[ETH] = 1_820 * 10**8
    assert not env.view().margins[ALICE].healthy
    return env


def only(env: ClearingEnv, kind: str) -> list[Decision]:
    return [decision for decision in env.snapshot.decisions if decision.kind == kind]


def auction(env: ClearingEnv, prices: dict[bytes, int]) -> Decision | None:
    env.auction({keeper: {SUBJECT: price} for keeper, price in prices.items()})
    awards = only(env, "Award")
    return awards[0] if awards else None


def awarded(env: ClearingEnv, prices: dict[bytes, int]) -> Decision:
    award = auction(env, prices)
    assert award is not None
    return award


def mine_to(env: ClearingEnv, block: int) -> None:
    while env.chains[B].now < block:
        env.chains[B].mine()


def expire(env: ClearingEnv, award: Decision) -> None:
    mine_to(env, award.expiry + 1)
    env.view()


def small_task():
    env = liquidatable_env()
    env.prices[ETH] = 1_860 * E8
    env.view()
    return env
