"""Play three recoveries of whole keepers on an aged network, and print their seconds as JSON.

The arguments are a folder, and the numbers of past events and of past views.
"""

import tests.support.faults.virtual_time  # noqa: F401  # isort: skip

import json
import shutil
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio

from keeper.chain.rpc import Rpc
from keeper.contracts.records.vault import BALANCE_TOPIC
from keeper.devnet.cluster import Cluster, KeeperProcess, scaled_timeout
from keeper.devnet.feeds import FIRST_PRICES, publishing_prices
from keeper.devnet.flaky_rpc.profile import Profile
from keeper.devnet.flaky_rpc.provider import Provider, serve
from keeper.devnet.launch import PASSWORD, stop_keepers
from keeper.devnet.traders import TraderActions, make_traders
from keeper.node import backup
from keeper.web.client import get_json
from tests.support.scenarios.aged_network import add_views, aged_cluster
from tests.support.scenarios.clusters import add_keeper, start_all
from tests.support.virtual_devnet.rig import virtual_keepers

TIMEOUT_S = 60


class PrunedEndpoint(Provider):
    """Refuses queries for logs before a block, and can omit all balance events."""

    def __init__(self, chain: Rpc, first_block: int) -> None:
        super().__init__(Profile(1, 2, 1, latency_s=0, log_range=0, batch=100), chain)
        self._first_block = first_block
        self.old_queries = 0
        self.omits = False
        self.omitted_at: float | None = None

    def _refusal(self, method: str, params: Sequence[Any]) -> tuple[int, str] | None:
        first = params[0].get("fromBlock") if method == "eth_getLogs" else None
        if first is None or int(first, 16) >= self._first_block:
            return None
        self.old_queries += 1
        return 4444, "pruned history unavailable"

    async def _answer_calls(self, calls: Sequence[Any], stale: bool) -> list[Any]:
        answers = await super()._answer_calls(calls, stale)
        for call, answer in zip(calls, answers, strict=True):
            if self.omits and call["method"] == "eth_getLogs" and (logs := answer.get("result")):
                answer["result"] = [it for it in logs if it["topics"][0][2:] != BALANCE_TOPIC.hex()]
                if answer["result"] != logs:
                    self.omitted_at = self.omitted_at or trio.current_time()
        return answers


async def _seconds_until(holds: Callable[[], Awaitable[bool]], poll_s: float = 0.25) -> float:
    began = trio.current_time()
    with trio.fail_after(scaled_timeout(TIMEOUT_S)):
        while not await holds():  # noqa: ASYNC110 - it polls another process
            await trio.sleep(poll_s)
    return trio.current_time() - began


async def _until_ready(keeper: KeeperProcess) -> float:
    answer = None

    async def is_ready() -> bool:
        nonlocal answer
        return bool((answer := await keeper.ready()) and answer["ready"])

    try:
        return await _seconds_until(is_ready)
    except trio.TooSlowError:
        raise AssertionError(f"keeper {keeper.index} is not ready: {answer}") from None


async def known_owners(keeper: KeeperProcess) -> int:
    """Wait until a keeper serves `/margins`, and count the owners whose keys it lists.

    The route answers 404 while the sealed state is one from a peer, as it can be after a repair.
    """
    answer: dict[str, Any] = {}

    async def is_served() -> bool:
        nonlocal answer
        answer = await get_json("127.0.0.1", keeper.http_port, "/margins") or {}
        return "owners" in answer

    try:
        await _seconds_until(is_served)
    except trio.TooSlowError:
        raise AssertionError(f"keeper {keeper.index} serves no margins: {answer}") from None
    return len(answer["owners"])


@dataclass
class Stories:
    """A running network. The recovering keeper reads through `endpoints`, the hub's first."""

    cluster: Cluster
    endpoints: list[PrunedEndpoint]

    async def join(self) -> tuple[float, KeeperProcess]:
        """Start a keeper with a new home, and wait until it is ready. It stays running."""
        keeper = await add_keeper(self.cluster, "newcomer", is_bonded=False)
        self.cluster.keepers.append(keeper)
        await keeper.start()
        return await _until_ready(keeper), keeper

    async def restore(self) -> float:
        """Restore member 3 from a backup, and wait until it is ready and its votes are counted."""
        cluster, keeper = self.cluster, self.cluster.keepers[3]
        await keeper.stop()
        backup.save(keeper.home, cluster.folder / "backup.tar.gz")
        shutil.rmtree(keeper.home)
        backup.restore(cluster.folder / "backup.tar.gz", keeper.home, lambda: PASSWORD)
        settings = keeper.home / "keeper.toml"
        for chain, url in cluster.providers.items():
            settings.write_text(settings.read_text().replace(cluster.chains[chain].url, url))

        async def is_missed() -> bool:
            return "votes_missing" in str(await cluster.keepers[0].ready())

        async def votes() -> bool:
            return not await is_missed()

        await _seconds_until(is_missed)
        await keeper.start()
        return await _until_ready(keeper) + await _seconds_until(votes)

    async def omit_logs(self) -> tuple[float, float, str]:
        """Hide a deposit from the restored member.

        Returns:
            The times from the wrong answer until the member reports it and until it is ready again,
            and the report.
        """
        keeper, endpoint, reports = self.cluster.keepers[3], self.endpoints[0], list[str]()
        traders = make_traders(self.cluster, 1, 9, FIRST_PRICES["ETH-USD"])[8:]
        actions = TraderActions(self.cluster, traders)
        await actions.fund()
        await trio.sleep(5)  # until the pool's deposit is indexed
        endpoint.omits = True
        await actions.deposit()

        async def is_reported() -> bool:
            reasons = (await keeper.ready() or {}).get("reasons", ())
            reports.extend(it["text"] for it in reasons if it["code"] == "index_differs")
            return bool(reports)

        await _seconds_until(is_reported, poll_s=0.05)  # a repair can take less than a second
        assert endpoint.omitted_at is not None
        noticed_s = trio.current_time() - endpoint.omitted_at
        return noticed_s, noticed_s + await _until_ready(keeper), reports[0]

    async def depend_on_restored(self) -> None:
        """Stop member 2, and wait for ten final views, each of which needs member 3's vote."""
        await self.cluster.keepers[2].stop()
        first = self.cluster.keepers[0]
        view = (await first.status() or {})["final_view"] + 10
        await self.cluster.wait("ten views", lambda seen: seen[0]["final_view"] > view, 60, [first])


@asynccontextmanager
async def aged_network(folder: Path, events: int, views: int) -> AsyncIterator[Stories]:
    """Run a network with this past and eight depositors, once all of its members are ready."""
    async with AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(aged_cluster(folder, events))
        await stack.enter_async_context(publishing_prices(cluster))
        actions = TraderActions(cluster, make_traders(cluster, 1, 8, FIRST_PRICES["ETH-USD"]))
        await actions.fund()
        await actions.deposit()
        for keeper in cluster.keepers:
            await _until_ready(keeper)
        if views:
            await stop_keepers(cluster)
            await trio.to_thread.run_sync(add_views, cluster, views)
            await start_all(cluster.keepers)
            for keeper in cluster.keepers:
                await _until_ready(keeper)
        endpoints = []
        for chain, anvil in cluster.chains.items():
            is_pruned = views and chain == cluster.spec.hub
            endpoints.append(PrunedEndpoint(anvil.rpc, events if is_pruned else 0))
            cluster.providers[chain] = await stack.enter_async_context(serve(endpoints[-1]))
        yield Stories(cluster, endpoints)


async def _play(folder: Path, events: int, views: int) -> None:
    async with aged_network(folder, events, views) as stories:
        join_s, newcomer = await stories.join()
        restore_s = await stories.restore()
        noticed_s, repaired_s, report = await stories.omit_logs()
        owners = await known_owners(newcomer)
        await newcomer.stop()
        await stories.depend_on_restored()
        results = {
            "seconds": [join_s, restore_s, noticed_s, repaired_s],
            "report": report,
            "endpoint": stories.cluster.providers[stories.cluster.spec.hub],
            "old_queries": stories.endpoints[0].old_queries,
            "owners": owners,
        }
    sys.stdout.write(json.dumps(results) + "\n")


if __name__ == "__main__":
    with virtual_keepers() as virtual:
        trio.run(_play, Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]), clock=virtual)
