"""The standalone liquidator as a real process: RPC bill, reaction, memory, and a lost race.

    python scripts/benches/liquidator.py [base] [arbitrum] [morpho] [memory] [relay]

Unmodified Aave v3.6 with 14 reserves and Uniswap v3 run in anvil. Each keeper reads through a
counting provider with 50 ms of latency and the limits of a paid plan. The price of ETH changes
every 10 s, and a real borrower changes a position every 6 s. The case `morpho` uses unmodified
Morpho Blue instead, with the crowd spread over 50 markets that each have their own oracle.

The crowd is synthetic. All of it has debt, and 1 % is near liquidation. The provider maps each of
its addresses to one of two real accounts, so every read of them runs the real contracts. Their
positions are in the keeper's database at the start, as after a first scan.
"""

# ruff: noqa: ASYNC110  (the bench polls other processes)
import os
import random
import re
import sys
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, cast

import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.rpc import Request, Rpc
from keeper.common.store import Store
from keeper.common.units import ChainId
from keeper.devnet.chains import ensure_anvil, free_port
from keeper.devnet.cluster import KeeperProcess
from keeper.devnet.contract_harness import MAX_UINT
from keeper.devnet.flaky_rpc.profile import load
from keeper.devnet.flaky_rpc.provider import Provider, serve
from keeper.policy_runtime.venue.borrowers import BorrowerSet
from keeper.policy_runtime.venue.position_store import PositionStore
from keeper.settings import config
from keeper.venues import close_contract
from keeper.venues.aave_v3 import calls
from keeper.venues.block_reader import BlockReader
from keeper.venues.deployments import section_of
from keeper.venues.indexed import IndexedVenue
from keeper.venues.port import outputs
from keeper.venues.settings import open_venue, venues_of
from scripts.benches._figure import at_most, figure
from tests.support.anvil import CACHE
from tests.support.lending import E8, ETHER, USD, Lending, lending
from tests.support.morpho import Morpho, deploy_morpho
from tests.support.private_relay import PrivateRelay
from tests.support.readme_commands import PASSWORD, PLACE, Newcomer

CHAIN = ChainId(8453)
WINDOW_S = 60
"""One cycle of the keeper's slowest regular work."""
PREFIX = "5eed" * 6
_SYNTHETIC = re.compile(PREFIX + "([0-9a-f]{16})")
FAR, NEAR, FIRST, SECOND, BUSY = range(1, 6)
MORPHO_MARKETS = 50


class CrowdRpc:
    """Replaces synthetic addresses in calls by real ones."""

    def __init__(self, deployment: Lending) -> None:
        self._rpc, self._people = deployment.harness.anvil.rpc, deployment.harness.accounts
        self.call = self._rpc.call

    def _real(self, match: re.Match[str]) -> str:
        return self._people[FAR if int(match[1], 16) % 100 else NEAR][2:].lower()

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        """Return the chain's responses."""
        for method, params in requests:
            if method == "eth_call":
                params[0]["data"] = _SYNTHETIC.sub(self._real, params[0].get("data", "0x"))
        return await self._rpc.batch(requests)


class TimingProvider(Provider):
    """Notes the keeper's CPU time at each head request and at its first broadcast."""

    cpu: Callable[[], float] = float
    at_head = spent = 0.0
    polls: list[float]

    async def answer(self, body: Any) -> tuple[int, Any]:
        """Answer a request."""
        methods = [call["method"] for call in (body if isinstance(body, list) else [body])]
        if methods == ["eth_getBlockByNumber"] and "latest" in str(body):
            self.at_head = self.cpu()
            self.polls.append(trio.current_time())
        if "eth_sendRawTransaction" in methods and not self.spent:
            self.spent = self.cpu() - self.at_head
        return await super().answer(body)


@dataclass
class Running:
    """A keeper process and its provider."""

    process: KeeperProcess
    provider: TimingProvider

    @property
    def _folder(self) -> Path:
        assert self.process.process is not None
        return Path(f"/proc/{self.process.process.pid}")

    def cpu(self) -> float:
        """Return the CPU seconds of the keeper and its policy process."""
        total, folders = 0, [self._folder]
        while folders:
            for task in (folders.pop() / "task").glob("*"):
                try:
                    total += int((task / "schedstat").read_text().split()[0])
                    folders += [
                        Path("/proc", pid) for pid in (task / "children").read_text().split()
                    ]
                except OSError:  # the thread has ended
                    continue
        return total / 1e9

    def peak_megabytes(self) -> float:
        """Return the keeper's highest resident memory."""
        return int((self._folder / "status").read_text().split("VmHWM:")[1].split()[0]) / 1024

    async def status(self) -> dict[str, Any]:
        """Return the venue's status row; "desks" has one for each venue."""
        row: dict[str, Any] = ((await self.process.status() or {}).get("desks") or [{}])[0]
        return row


@dataclass
class Market:
    """The chain; `turn` is held while a block is made."""

    made: Lending
    folder: Path
    block_s: float
    turn: trio.Lock
    dollars: int = 2_000
    relay: PrivateRelay | None = None
    morpho: Sequence[Morpho] = ()
    """Morpho Blue's markets, if that is the venue. Only the first one follows the price of ETH."""

    @property
    def place(self) -> str:
        """The arguments of `keeper venue add`."""
        if not self.morpho:
            return PLACE
        return (
            f"morpho_blue@base --set blue={self.morpho[0].blue.address} --set pre_liquidations="
            f" --set first_block={section_of(PLACE)['first_block']}"
            f" --set coin={self.made.weth.address} --set dollar={self.made.usdc.address}"
        )

    async def set_price(self, price_e8: int) -> None:
        """Queue an update of the oracles of ETH."""
        await self.send(self.made.feed, "set_answer", price_e8)
        if self.morpho:
            await self.send(self.morpho[0].oracle, "setPrice", price_e8 * 10**16)

    async def change_position(self) -> None:
        """Queue a deposit of collateral for a real borrower."""
        deployment, user = self.made, self.made.harness.accounts[BUSY]
        if self.morpho:
            first = self.morpho[0]
            await self.send(first.blue, "supplyCollateral", first.market, 10**15, user, b"")
        else:
            await self.send(
                deployment.aave.pool, "supply", deployment.weth.address, 10**15, user, 0
            )

    async def send(self, contract: Any, *call: Any, sender: str = "") -> None:
        """Queue a transaction for the next block."""
        sent = {
            "from": sender or self.made.harness.deployer,
            "to": contract.address,
            "gas": hex(10**6),
        }
        await self.made.harness.anvil.rpc.call(
            "eth_sendTransaction", [sent | {"data": contract.data(*call)}]
        )

    async def mine(self) -> None:
        """Make blocks, with ordinary price updates and position changes."""
        deployment, rng, due = self.made, random.Random(1), trio.current_time()
        for number in range(10**6):
            await trio.sleep_until(due := due + self.block_s)
            async with self.turn:
                if number % round(10 / self.block_s) == 0:
                    await self.set_price(int(self.dollars * E8 * rng.uniform(0.999, 1.001)))
                if number % round(6 / self.block_s) == 0:
                    await self.change_position()
                if self.relay is not None:
                    await self.relay.forward()
                await deployment.harness.anvil.mine()

    async def fall(self, dollars: int, *also: tuple[Any, ...]) -> tuple[float, int]:
        """Move the oracle and the pool in the next block; return that block's time and number."""
        deployment, anvil = self.made, self.made.harness.anvil
        async with self.turn:
            self.dollars = dollars
            await self.set_price(dollars * E8)
            root = int(
                (dollars * USD / ETHER)
                ** (0.5 if deployment.weth.raw < deployment.usdc.raw else -0.5)
                * 2**96
            )
            swap = (
                deployment.weth.address,
                deployment.usdc.address,
                500,
                deployment.harness.deployer,
                2**40,
                10**30,
                0,
                root,
            )
            await self.send(deployment.dex.router, "exactInputSingle", swap)
            for call in also:
                await self.send(*call)
        height, began = await anvil.rpc.call("eth_blockNumber"), trio.current_time()
        while (now := await anvil.rpc.call("eth_blockNumber")) == height:
            began = trio.current_time()
            await trio.sleep(0.005)
        return began, int(now, 16)

    async def seed(self, home: Path, count: int) -> None:
        """Store the crowd's positions, as a first scan would have."""
        settings = config.load(home)
        (spec,) = venues_of(settings.venues, "keeper.toml")
        chain = EvmChain(CHAIN, [self.made.harness.anvil.url])
        venue, head = (
            cast(IndexedVenue, await open_venue(spec, chain, bytes(20))),
            await chain.head(),
        )
        ids = [morpho.id for morpho in self.morpho[1:]] or [b""]
        models = [
            ids[0] + bytes.fromhex(self.made.harness.accounts[account_index][2:])
            for account_index in (FAR, NEAR)
        ]
        await venue.refresh(models, BlockReader(chain, head))
        await chain.aclose()
        far, near = map(venue.book.packed, models)
        keys = [ids[n // 100 % len(ids)] + bytes.fromhex(f"{PREFIX}{n:016x}") for n in range(count)]
        with closing(Store(settings.store_file)) as store:
            BorrowerSet(store, spec.name, spec.first_block).add(keys, None)
            PositionStore(store, spec.name).save(venue.book, head.ref.number)
            with store.cached() as rows:
                rows.executemany(
                    "INSERT INTO venue_positions VALUES (?, ?, ?, 0)",
                    ((spec.name, key, far if at % 100 else near) for at, key in enumerate(keys)),
                )

    @asynccontextmanager
    async def keeper(self, count: int, relay_url: str = "") -> AsyncIterator[Running]:
        """Run a live keeper until it has the whole crowd in its book."""
        anvil = self.made.harness.anvil
        profile = load("alchemy-paid")
        provider = TimingProvider(profile, cast(Rpc, CrowdRpc(self.made)))
        provider.polls = []
        user = Newcomer(self.made, self.folder / str(count), free_port())
        user.home.mkdir()
        async with serve(provider) as url:
            await user.types(
                f"keeper init ~/keeper --alone --rpc {CHAIN}={url} --mode live --quick-keys"
                f" --http-port {user.port} && keeper venue add {self.place} --home ~/keeper"
            )
            file = user.home / "keeper" / "keeper.toml"
            if relay_url:
                file.write_text(
                    file.read_text().replace("\nrpc =", f'\nsend = ["{relay_url}"]\nrpc =')
                )
            await self.seed(file.parent, count)
            running = Running(KeeperProcess(0, file.parent, user.port, 0), provider)
            await running.process.start()
            try:
                with trio.fail_after(120):
                    while (await running.status()).get("with_debt", 0) < count + 5:
                        await trio.sleep(1)
                for account in (await running.process.status() or {})["lanes"].values():
                    await anvil.rpc.call("anvil_setBalance", [account, hex(100 * ETHER)])
                provider.cpu = running.cpu
                yield running
            finally:
                with trio.CancelScope(shield=True):
                    await running.process.stop()


async def aave_loans(deployment: Lending) -> None:
    """List twelve more reserves, and open the real accounts' loans."""
    harness, aave = deployment.harness, deployment.aave
    others = [await harness.token(f"C{number}", 18) for number in range(12)]
    for token in others:
        await aave.list_reserve(token, await harness.feed(2_000 * E8), (8_000, 8_300, 10_500))
    debts = {FAR: 6_000, NEAR: 15_000, FIRST: 15_900, SECOND: 15_000, BUSY: 1_000}
    for account_index, debt in debts.items():
        collateral = others[0] if account_index in (FAR, NEAR) else deployment.weth
        await aave.borrow(
            harness.accounts[account_index], collateral, 10 * ETHER, deployment.usdc, debt * USD
        )


async def morpho_loans(deployment: Lending) -> list[Morpho]:
    """Create Morpho Blue's markets, and open the real accounts' loans."""
    harness = deployment.harness
    first = await deploy_morpho(harness, deployment.usdc, deployment.weth, 10**6 * USD, CACHE)
    await first.price(ETHER, 2_000 * USD)
    for account_index, debt in {FIRST: 16_500, SECOND: 15_000, BUSY: 1_000}.items():
        await first.borrow(harness.accounts[account_index], 10 * ETHER, debt * USD)
    await deployment.usdc.tx("mint", harness.deployer, MORPHO_MARKETS * 10**6 * USD)
    await deployment.weth.tx("approve", first.blue.address, MAX_UINT)
    markets = [first]
    for number in range(1, MORPHO_MARKETS):
        oracle = await harness.copy_to(first.oracle, f"0x{0xABC000 + number:040x}", slots=1)
        params = (*first.market[:2], oracle.address, *first.market[3:])
        markets.append(replace(first, oracle=oracle, market=params))
        await first.blue.tx("createMarket", params)
        await first.blue.tx("supply", params, 10**6 * USD, 0, harness.deployer, b"")
        for account_index, debt in {FAR: 6_000, NEAR: 16_000}.items():
            await markets[-1].borrow(harness.accounts[account_index], 10 * ETHER, debt * USD)
    return markets


@asynccontextmanager
async def market(block_s: float, *, morpho: bool = False) -> AsyncIterator[Market]:
    """Run the chain."""
    row = section_of(PLACE)
    extra = ("--number", str(row["first_block"]))
    async with lending(ensure_anvil(CACHE), CHAIN, row, extra=extra) as deployment:
        harness = deployment.harness
        markets = await morpho_loans(deployment) if morpho else []
        if not morpho:
            await aave_loans(deployment)
        for token in (deployment.weth, deployment.usdc):
            await token.tx("mint", harness.deployer, 10**31)
            await token.tx("approve", deployment.dex.router.address, MAX_UINT)
        call = close_contract.deploy(CHAIN)
        await harness.send("0x" + call.to.hex(), "0x" + call.data.hex())
        await harness.anvil.mine(700)
        await harness.anvil.rpc.call("evm_setAutomine", [False])
        with TemporaryDirectory() as folder:
            async with trio.open_nursery() as nursery:
                running = Market(deployment, Path(folder), block_s, trio.Lock(), morpho=markets)
                nursery.start_soon(running.mine)
                yield running
                nursery.cancel_scope.cancel()


async def bill_and_reaction(name: str, block_s: float, counts: Sequence[int]) -> None:
    """Measure keepers side by side: a minute of ordinary blocks, then a fall of 5.5 %."""
    async with market(block_s, morpho=name == "morpho") as chain, AsyncExitStack() as stack:
        keepers = {count: await stack.enter_async_context(chain.keeper(count)) for count in counts}
        await trio.sleep(10)
        for keeper in keepers.values():
            keeper.provider.meter.reset()
        await trio.sleep(WINDOW_S)
        for count, keeper in keepers.items():
            calls_a_day = keeper.provider.meter.calls_a_day()
            at_most(f"liquidator.{name}.{count}.calls_a_day", calls_a_day, "calls", 150_000)
        since, _ = await chain.fall(1_890)
        with trio.fail_after(30):
            while not all(keeper.provider.spent for keeper in keepers.values()):
                await trio.sleep(0.5)
        await trio.sleep(0.5)
        for count, keeper in keepers.items():
            provider, prefix = keeper.provider, f"liquidator.{name}.{count}"
            # The series starts at the first head request after the block. Event polling that
            # ended before that request did not delay it; the seconds include the wait for it.
            served = [row for row in provider.meter.timeline if row.began >= since]
            sent = min(row.began for row in served if "eth_sendRawTransaction" in row.methods)
            # A request that was under way when the block was made may already have returned it.
            polls = [time for time in provider.polls if time < sent]
            polled = next((time for time in polls if time >= since), polls[-1])
            at_most(f"{prefix}.round_trips", provider.meter.round_trips(polled), "trips", 4)
            figure(f"{prefix}.requests_in_series", provider.meter.round_trips(since), "trips")
            figure(f"{prefix}.block_to_broadcast", sent - since, "s")
            at_most(f"{prefix}.cpu", 1_000 * provider.spent, "ms", 50)
        if not chain.morpho:
            await baseline(chain, name)


async def baseline(chain: Market, name: str, count: int = 1_000) -> None:
    """Measure the simple design: one aggregated read of every health factor in each block."""
    provider = Provider(load("alchemy-paid"), cast(Rpc, CrowdRpc(chain.made)))
    pool = calls.AaveDeployment(CHAIN, chain.made.aave.pool.raw, b"", b"")
    reads = [
        calls.account_data_read(pool, bytes.fromhex(f"{PREFIX}{n:016x}")) for n in range(count)
    ]
    async with serve(provider) as url:
        port = EvmChain(CHAIN, [url], attempt_s=30)
        for _ in range(2):  # the first read learns the gas of a call
            provider.meter.reset()
            await outputs(port, reads, (await port.head()).ref)
        await port.aclose()
    a_day = provider.meter.billed * 86_400 / max(2, chain.block_s)
    figure(f"liquidator.{name}.baseline_polling.{count}.calls_a_day", a_day, "calls")


async def memory(count: int = 1_000_000) -> None:
    """Measure the whole process with a million positions."""
    async with market(2) as chain, chain.keeper(count) as keeper:
        await trio.sleep(15)
        at_most(f"liquidator.{count}.memory", keeper.peak_megabytes(), "MB", 1_000)


async def lost_race() -> None:
    """Count the blocks from a rival's liquidation to this keeper's next one, through a relay."""
    async with market(2) as chain:
        deployment, rpc = chain.made, chain.made.harness.anvil.rpc
        relay, accounts = PrivateRelay(rpc), deployment.harness.accounts
        async with serve(relay) as url, chain.keeper(100, url):
            await trio.sleep(4)
            await chain.fall(1_890)
            with trio.fail_after(30):
                while not relay.held:
                    await trio.sleep(0.05)
                pair = deployment.weth.address, deployment.usdc.address
                rival = (
                    deployment.aave.pool,
                    "liquidationCall",
                    *pair,
                    accounts[FIRST],
                    MAX_UINT,
                    False,
                )
                _, lost = await chain.fall(1_790, rival)
                chain.relay = relay
                topics = ["0x" + calls.LIQUIDATION_CALL.hex()]
                query = {"fromBlock": hex(lost), "toBlock": "latest", "topics": topics}
                while True:
                    await trio.sleep(2)
                    if logs := (await rpc.call("eth_getLogs", [query]))[1:]:  # the rival's is first
                        break
        blocks = int(logs[0]["blockNumber"], 16) - lost
        at_most("liquidator.lost_race_to_next_liquidation", blocks, "blocks", 2)


def main() -> None:
    """Print the figures of the named cases, or of all."""
    os.environ["KEEPER_PASSWORD"] = PASSWORD
    cases: dict[str, tuple[Any, ...]] = {
        "base": (bill_and_reaction, "base", 2, (100, 10_000, 100_000)),
        "arbitrum": (bill_and_reaction, "arbitrum", 0.25, (100_000,)),
        "morpho": (bill_and_reaction, "morpho", 2, (100_000,)),
        "memory": (memory,),
        "relay": (lost_race,),
    }
    for name in sys.argv[1:] or cases:
        trio.run(*cases[name])


if __name__ == "__main__":
    main()
