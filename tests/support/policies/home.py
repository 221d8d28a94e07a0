"""Run the liquidation policy of a home as a node does, for a few views."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import trio

from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.node.policy_runtime.control import control_of
from keeper.node.policy_runtime.instance import PolicyInstance
from keeper.settings import config
from tests.support.timeouts import fail_after


def write_home(home: Path, policy: str) -> None:
    home.mkdir(exist_ok=True)
    (home / "keeper.toml").write_text(
        '[node]\nmode = "live"\n[http]\nport = 9\n[chains.1]\nrpc = ["http://127.0.0.1:9"]\n'
        f'[policies]\nliquidation = "{policy}"\n'
    )


@asynccontextmanager
async def running_policy(
    home: Path, record: Callable[[Any], None] = lambda _: None
) -> AsyncIterator[PolicyInstance]:
    with closing(Store(home / "keeper.db")) as store, fail_after(120):
        spec = control_of(store).configured_spec(config.load(home), "liquidation")
        policy = PolicyInstance("liquidation", "", spec, home, store, record, Metrics())
        async with trio.open_nursery() as nursery:
            nursery.start_soon(policy.run)
            yield policy
            nursery.cancel_scope.cancel()
