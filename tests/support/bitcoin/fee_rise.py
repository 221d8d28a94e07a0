"""A withdrawal is broadcast at 2 sat/vB, and all later blocks need 40."""

from collections.abc import Iterator
from dataclasses import replace

from keeper.chain.bitcoin.payments import Spend
from keeper.network.deploy.ledger_plan import FINALITY_DEPTH
from tests.support.bitcoin.model import COIN, CoinEnv

CALM_RATE = 2_000
BUSY_RATE = 40_000
MAX_BLOCKS = 200


def calm_ledger(name: str) -> CoinEnv:
    """Return a ledger with a plan's finality depth."""
    env = CoinEnv(name, depth=FINALITY_DEPTH, rate=CALM_RATE)
    env.spec = replace(env.spec, finality_depth=FINALITY_DEPTH)
    return env


def offers(env: CoinEnv) -> Iterator[tuple[Spend, ...]]:
    """Yield the only payment's transactions before each block. The rules see final blocks only."""
    for block in range(MAX_BLOCKS):
        (payment,) = env.view()
        yield env.spends(payment)
        env.rate = BUSY_RATE if block >= FINALITY_DEPTH else CALM_RATE
        env.block()


def blocks_until_mined(name: str) -> int:
    """Return the number of the first block after the broadcast that takes the withdrawal."""
    env = calm_ledger(name)
    env.block(env.pay((0, COIN)))
    env.decide(b"\x01" * 32, "Release", 0, COIN // 10, b"\x99" * 20)
    for block, package in enumerate(offers(env), 1):
        vsize = sum(spend.transaction.signed([(bytes(64),)]).vsize for spend in package)
        if 1_000 * sum(spend.fee for spend in package) >= BUSY_RATE * vsize:
            return block
    raise AssertionError(f"the withdrawal is not mined within {MAX_BLOCKS} blocks")
