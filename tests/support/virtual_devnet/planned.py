"""Found a network from the plan of `keeper network new`, with the commands of its guide.

Its chains have the ids of Sepolia and Base Sepolia, and its files are in the current directory.
"""

# A thread for file access would let virtual time pass.
# ruff: noqa: ASYNC240
import json
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack
from pathlib import Path
from types import MappingProxyType
from typing import Any

import trio

from keeper.common.chains.facts import ChainTraits
from keeper.common.units import ChainId
from keeper.contracts.records.positions import SystemAccount, pool_account, system_account
from keeper.devnet import launch
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import Anvil, AnvilSpec, free_port, run_anvil
from keeper.devnet.cluster import Cluster, KeeperProcess
from keeper.devnet.protocols.multicall import install_multicall
from keeper.devnet.scenarios.liquidation import all_sealed
from keeper.devnet.services.book_server import EXCHANGES_FILE
from keeper.network.deploy.contract_calls import creation, transaction
from keeper.settings import network
from keeper.settings.parameters import Parameters
from tests.support.anvil import pinned_anvil
from tests.support.exchanges.memory_books import SECTION, memory_books
from tests.support.faults import clock
from tests.support.finality_steps import ETHEREUM_STEPS, FinalitySteps
from tests.support.in_process import output_of
from tests.support.trader_lives.commands import keeper_requests_in_loop
from tests.support.virtual_devnet.rig import scratch_folder, start_of_step, virtual_keepers

HUB, VENUE = ChainId(11_155_111), ChainId(84_532)
BLOCK_S, LATENCY_S = 2, 0.05
FINAL_S = ETHEREUM_STEPS.lag_s + ETHEREUM_STEPS.step_s + BLOCK_S
USD, PRICE_USD, DEPOSIT_USD = 10**6, 3_000, 10_000
FOUNDER, LEAVER, NEWCOMER, *LONGS = range(1, 10)
"""Accounts of the chains' mnemonic. The longs' orders span one step of finality."""
ALLOWANCE = 'confirmations = 5\nallowance_usd = "50000"\n'


class PlannedNetwork:
    """A network in the current directory, and its traders."""

    cluster: Cluster
    final_s = FINAL_S
    block_s: Mapping[ChainId, int] = MappingProxyType({HUB: BLOCK_S, VENUE: BLOCK_S})
    founders_program: Any = None
    """Another release's `keeper`, which then deploys and founds the network."""
    like: Mapping[ChainId, ChainTraits] = MappingProxyType({})
    """The chains that have a real one's fees."""
    has_exchanges = False
    """Whether members read stand-in exchanges that follow `publish`, and clients ask members."""

    def __init__(self, anvils: dict[ChainId, Anvil], steps: FinalitySteps) -> None:
        self.anvils, self.steps = anvils, steps
        self.wallets = {
            chain: BatchSender(node.rpc, chain, node.key(0)) for chain, node in anvils.items()
        }
        self.endpoints = " ".join(f"--rpc {chain}={node.url}" for chain, node in anvils.items())
        self.token = self.ether_feed = b""
        self.books = {"ETH": PRICE_USD * 10**8}
        for index in (FOUNDER, LEAVER, NEWCOMER, *LONGS):
            Path(f"{index}.key").touch(0o600)
            Path(f"{index}.key").write_text(anvils[HUB].key(index).hex())

    def owner(self, index: int) -> bytes:
        """Return a trader's address."""
        return BatchSender.account(self.anvils[HUB].key(index))

    async def trade(self, index: int, line: str) -> float:
        """Run `keeper trade account` as a trader, and return how long it took."""
        began = clock.now()
        urls = (f"http://127.0.0.1:{member.http_port}" for member in self.cluster.keepers)
        api = " ".join(f"--api {url}" for url in urls if self.has_exchanges)
        await output_of(
            f"trade account {line} --network net.json {self.endpoints} {api} --key {index}.key"
        )
        return clock.now() - began

    async def publish(self, price_usd: int) -> int:
        """Publish a round that was observed one block earlier, and return its block."""
        self.books["ETH"] = price_usd * 10**8
        answer = price_usd * 10**8, int(clock.now()) - BLOCK_S
        report = transaction("DevFeed", self.ether_feed, "report", *answer)
        return (await self.wallets[VENUE].send(report))[0].block

    async def event_time(self, topic: bytes, index: int | None = None) -> int:
        """Return the time of the venue's first such event, of one trader or of any; 0 for none."""
        topics = [topic] if index is None else [topic, self.cluster.spec.account(self.owner(index))]
        return await self.first_log_time(topics)

    async def first_log_time(self, topics: list[bytes]) -> int:
        """Return the time of the first log with these topics on the venue's chain; 0 for none."""
        rpc = self.anvils[VENUE].rpc
        query = {"fromBlock": "0x0", "topics": ["0x" + word.hex() for word in topics]}
        if not (logs := await rpc.call("eth_getLogs", [query])):
            return 0
        block = await rpc.call("eth_getBlockByNumber", [logs[0]["blockNumber"], False])
        return int(block["timestamp"], 16)

    async def _as_founder(self, line: str) -> None:
        await output_of(line, program=self.founders_program)

    async def edit_plan(self, plan: str) -> str:
        """Add the allowance."""
        return with_row(plan, f"chains.{HUB}", ALLOWANCE)

    async def deploy(self, members: int) -> None:
        """Deploy a new plan, to which only tokens, feeds and `edit_plan` add lines."""
        await self._as_founder(
            f"network new net.toml --empty {self.endpoints.replace('--rpc', '--chain')}"
        )
        plan = Path("net.toml").read_text()
        for chain, wallet in self.wallets.items():  # the addresses are the same on both chains
            await install_multicall(wallet.rpc)
            created = await wallet.send(
                creation("DevToken", "USDC", "USDC", 6),
                creation("DevFeed", "USDC / USD", 10**8),
                creation("DevFeed", "ETH / USD", PRICE_USD * 10**8),
            )
            self.token, dollar_feed, self.ether_feed = (sent.contract or b"" for sent in created)
            row = f'USDC = {{ address = "0x{self.token.hex()}", feed = "0x{dollar_feed.hex()}" }}\n'
            plan = with_row(plan, f"chains.{chain}.tokens", row)
        row = f'ETH-USD = {{ feed = "0x{self.ether_feed.hex()}", threshold_ppm = 1_500 }}\n'
        plan = with_row(plan, f"chains.{VENUE}.markets", row)
        Path("net.toml").write_text(await self.edit_plan(plan))
        await self.publish(PRICE_USD)
        await trio.sleep(self.final_s)
        await self._as_founder(f"network deploy net.toml --key {FOUNDER}.key")
        await self._as_founder("network verify net.toml")
        text = json.dumps(json.loads(Path("net.json").read_text()) | {"committee_size": members})
        for name, content in (
            ("net.json", text),
            ("network.json", text),
            ("password", launch.PASSWORD),
        ):
            Path(name).touch(0o600)
            Path(name).write_text(content)
        spec = network.load(Path("net.json"))
        self.cluster = Cluster(
            Path.cwd(), self.anvils, spec, Parameters.decode(spec.parameters), self.wallets
        )

    async def fund(self) -> None:
        """Fund the pool and the insurance, and let all traders but the newcomer deposit."""
        spec, wallet, funds = self.cluster.spec, self.wallets[HUB], 1_000_000 * USD
        vault = spec.chain(HUB).vault
        for account in (pool_account(spec, VENUE), system_account(spec, SystemAccount.INSURANCE)):
            await wallet.send(
                transaction("DevToken", self.token, "mint", wallet.address, funds),
                transaction("DevToken", self.token, "approve", vault, funds),
                transaction("Vault", vault, "deposit_for", account, self.token, funds),
            )
        for index in (LEAVER, NEWCOMER, *LONGS):
            await wallet.send(
                transaction("DevToken", self.token, "mint", self.owner(index), DEPOSIT_USD * USD)
            )
            if index != NEWCOMER:
                await self.trade(index, f"deposit {DEPOSIT_USD} --chain {HUB}")

    async def found(self) -> None:
        """Bond the members and register their key. They are stopped while they would only wait."""
        cluster = self.cluster
        for index in range(cluster.spec.committee_size):
            member = KeeperProcess(
                index, cluster.folder / f"keeper-{index}", free_port(), free_port()
            )
            peers = tuple(map(launch.bootstrap_multiaddr, cluster.keepers[:1]))
            cluster.keepers.append(launch.make_home(cluster, member, peers))
        await launch.fund(cluster, cluster.keepers)
        await launch.join(cluster, cluster.keepers)
        await self._start_after_finality()
        await cluster.wait(
            "a key", lambda seen: all(page["generated"] for page in seen.values()), 300
        )
        record = "keeper-0/keys/recovery-1.bin"
        await self._as_founder(
            f"network found net.toml --key {FOUNDER}.key --record {record} --yes"
        )
        await launch.stop_keepers(cluster)
        await self._start_after_finality()
        await cluster.wait("a sealed view", all_sealed, 300)
        await trio.sleep(30)  # until the pool has its credit

    async def wait_for_finality(self) -> None:
        """Let the present blocks become final."""
        await trio.sleep(self.final_s)

    async def _start_after_finality(self) -> None:
        await self.wait_for_finality()
        for member in self.cluster.keepers:
            await member.start()


def with_row(plan: str, table: str, row: str) -> str:
    """Return a plan with a line added to one of its tables."""
    return plan.replace(f"[{table}]\n", f"[{table}]\n{row}")


def run_planned[Network: PlannedNetwork, Result](
    kind: type[Network],
    members: int,
    story: Callable[[Network], Awaitable[Result]],
    steps: FinalitySteps = ETHEREUM_STEPS,
    *,
    has_sandbox: bool = True,
    has_operators: bool = False,
) -> Result:
    """Return the result of a story on a deployed network, which the story funds and founds."""

    async def main() -> Result:
        async with AsyncExitStack() as stack:
            anvils = {}
            for chain, block_s in kind.block_s.items():
                spec = AnvilSpec(chain, block_time_s=block_s, like=kind.like.get(chain))
                anvils[chain] = await stack.enter_async_context(run_anvil(pinned_anvil(), spec))
            net = kind(anvils, steps)
            if net.has_exchanges:
                Path(EXCHANGES_FILE).write_text(SECTION)
                stack.enter_context(memory_books(net.books))
                stack.enter_context(keeper_requests_in_loop())
            await net.deploy(members)
            stack.push_async_callback(launch.stop_keepers, net.cluster)
            return await story(net)

    rig = virtual_keepers(
        steps,
        LATENCY_S,
        start_s=start_of_step(steps),
        has_sandbox=has_sandbox,
        has_operators=has_operators,
    )
    with scratch_folder(), rig as virtual:
        return trio.run(main, clock=virtual)
