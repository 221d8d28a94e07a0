"""Own positions are reduced once each, however often one comes back to the same size."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest

from keeper.common.legs import Leg, LegKind
from keeper.common.storage.store import Store
from keeper.common.units import ChainId, symbol
from keeper.network.runners.deleverage import DeleverageRunner
from keeper.transactions.ledger import NewTask, TransactionLedger
from keeper.transactions.request import Mode, Status, TaskOutcome, TransactionRequest
from policies.api import Act, PlanStep, Wide
from tests.support.models.clearing import NETWORK, B
from tests.support.policies.scripted_policy import ScriptedPolicy, complete_round

ETH = symbol("ETH-USD")


@pytest.mark.slow
async def test_a_position_that_grew_back_is_reduced_again(tmp_path: Path) -> None:
    ledger = TransactionLedger(Store(tmp_path / "keeper.db"))
    venue, account = NETWORK.chain(B).contract("Perps"), NETWORK.account(b"\1" * 20)

    class Chain:
        id, now = ChainId(B), 1_800_000_000

        async def head(self) -> Any:
            self.now += 60
            return SimpleNamespace(ref=None, timestamp=self.now)

        async def calls(self, *_: object) -> list[Any]:
            return [SimpleNamespace(ok=False, output=b"")]  # it trades at once

    class Executor:
        mode = Mode.LIVE

        async def submit(
            self, request: TransactionRequest, *, wait_for_finality: bool
        ) -> TaskOutcome:
            ledger.apply([NewTask(request)], Chain.now)
            return TaskOutcome(request.key, Status.SUCCEEDED, block=7)

        async def wait(self, key: bytes, *, wait_for_finality: bool) -> TaskOutcome:
            return TaskOutcome(key, Status.SUCCEEDED, block=7)

    def own() -> DeleverageRunner:
        chains = cast(Any, {B: Chain()})
        return DeleverageRunner(
            NETWORK, b"\1" * 20, ScriptedPolicy((act,)), cast(Any, Executor()), chains, Mock()
        )

    blobs = (("account", account), ("market", ETH))
    step = PlanStep("only", B, "reduce", venue, (("size", Wide(100)),), blobs)
    act = Act(b"t" * 32, 0, Wide(1), 5_000, "why", 0, (step,))
    first = Leg(ChainId(B), venue, ETH, LegKind.PERP, 1_000, -2_000_000, 5)
    grown = Leg(ChainId(B), venue, ETH, LegKind.PERP, 1_000, -2_100_000, 9)
    for leg, sent in ((first, 1), (first, 1), (grown, 2)):
        snapshot = SimpleNamespace(legs={account: (leg,)}, margins={}, cut={})
        await complete_round(own(), snapshot)  # a new life each time
        assert len(ledger.recent()) == sent
