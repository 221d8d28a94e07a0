"""Lenders under any history: who knows more than the keepers wins nothing by it.

Blocks of the venue's chain are final half a minute late. In that time a trader opens and closes, so
a lender who follows the chain knows what the house has won or lost before keepers may. One asks at
once; another lent the same, and asks when all is final. Nothing happens in between, so what the
second gets is what the house was truly worth.
"""

from random import Random

import pytest

from keeper.chain.index.observation import SeenHead
from keeper.chain.index.table import Table
from keeper.contracts.records.house import PoolRequest, wishes
from keeper.settings.network import ChainSpec
from keeper.snapshot.clearing.lenders import Lenders
from tests.support.clearing_model import (
    E8,
    ETH,
    GENESIS_MS,
    HOUSE,
    UNIT,
    USD,
    A,
    B,
    ModelChain,
    World,
    trader,
)

TRADER, KNOWS, WAITS = trader(1), trader(2), trader(3)
LENT, ALL = 10_000 * USD, 10**6
LATE = 60
"""Blocks, two a second."""
FEW = 9
"""µUSD that rounding may take from who leaves."""


class Late(ModelChain):
    """A chain whose blocks are final some time after they are made."""

    def head(self) -> SeenHead:
        number = max(min(self.heads), self.number - LATE)
        block_hash, table = self.heads[number]
        made = GENESIS_MS // 1_000 + max(0, number - 2) // 2
        return SeenHead(self.id, number, block_hash, table.root, made)


def live(world: World, views: int) -> None:
    for _ in range(views):
        for decision in world.view().decisions:
            if decision.kind in ("Credit", "Transfer", "Release"):
                world.bring(decision)


def own(world: World, account: bytes) -> int:
    return world.balance(account, A) + world.balance(account, B)


def begun(seed: int) -> tuple[World, int]:
    """Let two lend, and a trader win or lose; return the world and what the house won unseen."""
    world, random = World(), Random(seed)
    late = Late(B)
    late.mine()
    world.chains[B] = late
    world.deposit(HOUSE, A, random.randint(0, 20_000) * USD)
    world.deposit(TRADER, A, 20_000 * USD)
    for who in (KNOWS, WAITS):
        world.deposit(who, A, 2 * LENT)
        world.wish(who, lend=LENT)
    live(world, LATE + 20)
    world.request_credit(TRADER, 4_000 * USD)
    live(world, LATE + 20)
    before = late.realised.get(HOUSE, 0)
    for _ in range(random.randint(1, 3)):
        world.increase(TRADER, random.choice([1, -1]) * random.randint(5, 15) * UNIT)
        world.prices[ETH] = random.randint(1_800, 2_200) * E8
        live(world, 1)
        world.close(TRADER)
    return world, late.realised[HOUSE] - before


def gained(seed: int) -> int:
    """Return what the one who knows has more than the one who waits, µUSD."""
    world, won = begun(seed)
    if won < 0:  # out, before the loss is seen
        world.wish(KNOWS, part=ALL)
        live(world, 2 * LATE + 40)
    else:  # more, before the gain is
        world.wish(KNOWS, lend=LENT)
        live(world, 2 * LATE + 40)
        world.wish(KNOWS, part=ALL)
    world.wish(WAITS, part=ALL)
    live(world, 4 * LATE + 40)
    assert sum(own(world, who) for who in (KNOWS, WAITS, TRADER, HOUSE)) == sum(
        world.moved.values()
    )
    assert own(world, WAITS) > LENT, "everybody is out"
    return own(world, KNOWS) - own(world, WAITS)


@pytest.mark.parametrize("seed", range(5))
def test_who_knows_what_is_not_final_yet_wins_nothing(seed: int) -> None:
    assert gained(seed) <= FEW


def test_control_answering_at_once_pays_who_knows(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keepers who take a wish from a block that is not final answer at what they knew before."""
    chains, head = list[Late](), Late.head

    def noted(chain: Late) -> SeenHead:
        chains.append(chain)
        return head(chain)

    def at_once(_: Lenders, spec: ChainSpec, __: Table, answered: int) -> list[PoolRequest]:
        table = chains[-1].table
        return sorted(
            (one for one in wishes(spec, table) if one.at >= answered), key=lambda one: one.at
        )

    monkeypatch.setattr(Late, "head", noted)
    monkeypatch.setattr(Lenders, "_due", at_once)
    assert max(gained(seed) for seed in range(3)) > USD
