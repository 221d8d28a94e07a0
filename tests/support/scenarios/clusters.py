"""Start a devnet of two chains for a check of whole keepers, and change its members."""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

from keeper.devnet import launch
from keeper.devnet.chains import free_port
from keeper.devnet.cluster import Cluster, KeeperProcess
from tests.support.anvil import CACHE


def devnet(folder: Path, keepers: int, **options: Any) -> AbstractAsyncContextManager[Cluster]:
    """Return `run_cluster` with a tick of a second and no progress, unless `options` differ."""
    defaults: dict[str, Any] = {"chains": 2, "tick_ms": 1_000, "announce": lambda _: None}
    return launch.run_cluster(folder, CACHE, keepers=keepers, **defaults | options)


async def add_keeper(cluster: Cluster, name: str, *, is_bonded: bool = True) -> KeeperProcess:
    """Create and fund another keeper. A bonded one has the members' approval for a seat."""
    home = cluster.folder / name
    keeper = KeeperProcess(
        len(cluster.keepers), home, free_port(), free_port(), guard=cluster.guard
    )
    launch.make_home(cluster, keeper, (launch.bootstrap_multiaddr(cluster.keepers[0]),))
    await launch.fund(cluster, [keeper])
    if is_bonded:
        await launch.join(cluster, [keeper])
        launch.admit(cluster, keeper)
    return keeper


async def start_all(keepers: Sequence[KeeperProcess]) -> None:
    for keeper in keepers:
        await keeper.start()


async def kill_all(keepers: Sequence[KeeperProcess]) -> None:
    """Kill keepers at the same moment, and wait until they have ended."""
    for keeper in keepers:
        keeper.kill()
    for keeper in keepers:
        await keeper.stop()
