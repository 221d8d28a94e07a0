"""Own positions: what a node remembers of a policy that names every task anew."""

from types import SimpleNamespace
from typing import Any, cast

import trio

from keeper.common.errors import RemoteFault
from keeper.common.legs import Leg, LegKind
from keeper.common.reasons import Reason
from keeper.common.units import ChainId
from keeper.policy_runtime.deleverage import MAX_TASKS, DeleverageRunner
from keeper.transactions.request import Mode
from policies.api import Act, PlanStep, Wide

CHAIN, VENUE, MARKET, ACCOUNT = ChainId(7), b"\x70" * 20, b"ETH-USD".ljust(32, b"\0"), b"\x11" * 32
SPEC = SimpleNamespace(id=CHAIN, contract=lambda _name: VENUE)
NETWORK = SimpleNamespace(chains=(SPEC,), account=lambda _owner, at: bytes([0x11 + at]) * 32)
LEG = Leg(CHAIN, VENUE, MARKET, LegKind.PERP, 100, 0, 0)


class Silent:
    """A chain that does not answer: every try is in vain."""

    async def head(self) -> None:
        raise RemoteFault("chain 7", Reason.ENDPOINT_DOWN)

    async def calls(self, *_: object) -> None:
        await self.head()


def remembered(mode: Mode, acts: int) -> int:
    async def main() -> int:
        executor = SimpleNamespace(mode=mode)
        snapshot = SimpleNamespace(legs={ACCOUNT: (LEG,)}, margins={}, cut={})
        work = DeleverageRunner(
            cast(Any, NETWORK), b"\x22" * 20, cast(Any, None), cast(Any, executor),
            {CHAIN: cast(Any, Silent())}, cast(Any, None),
        )  # fmt: skip
        blobs = (("account", ACCOUNT), ("market", MARKET))
        step = PlanStep("only", CHAIN, "reduce", VENUE, (("size", Wide(10)),), blobs)
        for number in range(acts):
            act = Act(number.to_bytes(32, "big"), 0, Wide(10), 5_000, "", 0, (step,))
            work._busy[act.task] = (ChainId(0), 0)
            await work._act(act, cast(Any, snapshot))
        return len(work._busy) + len(work._tries)

    return trio.run(main)


def test_tasks_invented_by_a_policy_use_no_memory() -> None:
    assert remembered(Mode.SHADOW, 3) == remembered(Mode.LIVE, 3) == 3
    assert (
        remembered(Mode.SHADOW, 3 * MAX_TASKS) == remembered(Mode.LIVE, 3 * MAX_TASKS) == MAX_TASKS
    )
