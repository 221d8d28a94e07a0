"""The chain, the provider and the keeper process of the liquidator's benchmark.

Unmodified Aave v3.6 with 14 reserves, or Morpho Blue with 50 markets, runs in anvil beside Uniswap
v3. Ether trades in a pool with narrow liquidity, beside tiny pools. Its price changes every 10 s,
and a real borrower changes a position every 6 s. The provider is 25 ms away in each direction.

The crowd is synthetic. All of it has debt, and 1 % is near liquidation. The provider maps each of
its addresses to one of two real accounts, so every read of them runs the real contracts. Their
positions are in the keeper's database at the start, as after a first scan.
"""

# ruff: noqa: ASYNC110  (the bench polls other processes)
import json
import random
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, cast

import trio
import trio_websocket
from eth_utils.address import to_checksum_address

from keeper.chain.evm.client import EvmChain
from keeper.chain.rpc import Request, Rpc
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.devnet.chains import ensure_anvil, free_port
from keeper.devnet.cluster import KeeperProcess
from keeper.devnet.contract_harness import MAX_UINT
from keeper.devnet.flaky_rpc.profile import load
from keeper.devnet.flaky_rpc.provider import Provider, serve
from keeper.liquidator.borrowers import BorrowerSet
from keeper.liquidator.position_store import PositionStore
from keeper.settings import config
from keeper.venues import close_contract
from keeper.venues.block_reader import BlockReader
from keeper.venues.deployments import section_of
from keeper.venues.lending.indexed import IndexedVenue
from keeper.venues.settings import open_venue, venues_of
from tests.support.anvil import CACHE
from tests.support.liquidator.new_user import PLACE, Newcomer
from tests.support.liquidator.private_relay import PrivateRelay
from tests.support.protocols import lending as packages
from tests.support.protocols.lending import E8, ETHER, USD, Lending, lending
from tests.support.protocols.morpho import Morpho, deploy_morpho
from tests.support.protocols.price_oracles import feed_proxy, morpho_oracle

CHAIN = ChainId(8453)
ONE_WAY_S = 0.025
FINAL_BLOCKS = 600
"""The depth of the final block, which the local chain must have mined before the keeper starts."""
PREFIX = "5eed" * 6
_SYNTHETIC = re.compile(PREFIX + "([0-9a-f]{16})")
FAR, NEAR, BUSY = range(1, 4)
FALLS = tuple(range(1_910, 1_750, -8))
"""The price of ether after each fall. Each makes one more loan liquidatable."""
MORPHO_MARKETS = 50


class CrowdRpc:
    """Replaces synthetic addresses in calls by real ones."""

    def __init__(self, deployment: Lending) -> None:
        self._rpc, self._people = deployment.harness.anvil.rpc, deployment.harness.accounts
        self.call = self._rpc.call

    def _real(self, match: re.Match[str]) -> str:
        return self._people[FAR if int(match[1], 16) % 100 else NEAR][2:].lower()

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        for method, params in requests:
            if method == "eth_call":
                params[0]["data"] = _SYNTHETIC.sub(self._real, params[0].get("data", "0x"))
        return await self._rpc.batch(requests)


class DistantProvider(Provider):
    """A paid plan behind a delay in each direction, over HTTP or a WebSocket that pushes logs."""

    def __init__(self, chain: Rpc) -> None:
        plan = load("alchemy-paid")
        super().__init__(replace(plan, final_s=FINAL_BLOCKS * plan.block_s), chain)
        self.cpu: Callable[[], float] = float
        self.polls: list[tuple[float, float]] = []
        """When each poll of the prices arrived, with the keeper's CPU time then."""
        self.broadcasts: list[tuple[float, float]] = []
        self._subscriptions: dict[str, tuple[Any, dict[str, Any]]] = {}

    async def answer(self, body: Any) -> tuple[int, Any]:
        calls = body if isinstance(body, list) else [body]
        methods, arrival = [call["method"] for call in calls], trio.current_time() + ONE_WAY_S
        if set(methods) == {"eth_call"} and "latest" in calls[0]["params"]:
            self.polls.append((arrival, self.cpu()))
        if "eth_sendRawTransaction" in methods:
            self.broadcasts.append((arrival, self.cpu()))
        with self.meter.request(methods):
            await trio.sleep_until(arrival)
            answer = await self._answer(body, calls)
            await trio.sleep(ONE_WAY_S)
        return answer

    async def push(self, block: int, mined_at: float) -> None:
        """Send a block's logs to their subscribers. Each message is billed."""
        for key, (connection, query) in list(self._subscriptions.items()):
            blocks = {"fromBlock": hex(block), "toBlock": hex(block)}
            for log in await self.chain.call("eth_getLogs", [query | blocks]):
                self.meter.bill("eth_subscription", 0)
                note = {
                    "method": "eth_subscription",
                    "params": {"subscription": key, "result": log},
                }
                await trio.sleep_until(mined_at + ONE_WAY_S)
                with suppress(trio_websocket.ConnectionClosed):  # the keeper has stopped
                    await connection.send_message(json.dumps({"jsonrpc": "2.0", **note}))

    @asynccontextmanager
    async def socket(self) -> AsyncIterator[str]:
        """Serve a WebSocket on loopback, and yield its address."""
        async with trio.open_nursery() as nursery:
            listen = partial(trio_websocket.serve_websocket, self._serve, "127.0.0.1", 0, None)
            server = await nursery.start(listen)
            yield f"ws://127.0.0.1:{server.port}"
            nursery.cancel_scope.cancel()

    async def _serve(self, request: trio_websocket.WebSocketRequest) -> None:
        connection = await request.accept()
        try:
            async with trio.open_nursery() as nursery:
                while True:
                    body = json.loads(await connection.get_message())
                    nursery.start_soon(self._reply, connection, body)
        except* trio_websocket.ConnectionClosed:
            self._subscriptions.clear()

    async def _reply(self, connection: Any, body: Any) -> None:
        method = body["method"] if isinstance(body, dict) else ""
        if method.endswith("subscribe"):
            self.meter.bill(method, 0)
            key = hex(body["id"])
            if method == "eth_subscribe":
                self._subscriptions[key] = connection, body["params"][1]
            else:
                self._subscriptions.pop(body["params"][0], None)
            answer = {"jsonrpc": "2.0", "id": body["id"], "result": key}
        else:
            _, answer = await self.answer(body)
        await connection.send_message(json.dumps(answer))


@dataclass
class Running:
    """A keeper process and its provider."""

    process: KeeperProcess
    provider: DistantProvider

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
    providers: list[DistantProvider] = field(default_factory=list)
    mined: tuple[float, int] = 0.0, 0
    """When the newest block was made, and its number."""
    _next_block: trio.Event = field(default_factory=trio.Event)

    @property
    def place(self) -> str:
        """The arguments of `keeper venue add`."""
        if not self.morpho:
            return PLACE
        return (
            f"morpho_blue@base --set blue={self.morpho[0].blue.address} --set pre_liquidations="
            f" --set first_block={section_of(PLACE)['first_block']}"
            f" --set coin={self.made.weth.address} --set dollar={self.made.usdc.address}"
            f" --set markets={','.join('0x' + market.id.hex() for market in self.morpho)}"
        )

    async def set_price(self, price_e8: int) -> None:
        """Queue an update of the feed of ETH."""
        await self.send(self.made.feed, "set_answer", price_e8)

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

    async def mine(self, nursery: trio.Nursery) -> None:
        """Make blocks, with ordinary price updates and position changes."""
        anvil, rng, due = self.made.harness.anvil, random.Random(1), trio.current_time()
        first = int(await anvil.rpc.call("eth_blockNumber"), 16) + 1
        for number in range(10**6):
            await trio.sleep_until(due := max(due + self.block_s, trio.current_time()))
            async with self.turn:
                if number % round(10 / self.block_s) == 0:
                    await self.set_price(int(self.dollars * E8 * rng.uniform(0.999, 1.001)))
                if number % round(6 / self.block_s) == 0:
                    await self.change_position()
                if self.relay is not None:
                    await self.relay.forward()
                await anvil.mine()
                self.mined = trio.current_time(), first + number
                self._next_block.set()
                self._next_block = trio.Event()
            for provider in self.providers:
                nursery.start_soon(provider.push, first + number, self.mined[0])

    async def fall(self, dollars: int, *also: tuple[Any, ...]) -> tuple[float, int]:
        """Move the oracle and the pool in the next block; return that block's time and number."""
        deployment = self.made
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
            mined = self._next_block
        await mined.wait()
        return self.mined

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
    async def keeper(
        self,
        count: int,
        options: str = "",
        *,
        pushed: bool = False,
        relay_url: str = "",
        provider: DistantProvider | None = None,
        mode: str = "live",
    ) -> AsyncIterator[Running]:
        """Run a keeper until it has a crowd in its book; `options` go to `keeper venue add`."""
        anvil = self.made.harness.anvil
        provider = provider or DistantProvider(cast(Rpc, CrowdRpc(self.made)))
        self.providers.append(provider)
        user = Newcomer(self.made, self.folder / str(count), free_port())
        user.home.mkdir()
        async with provider.socket() if pushed else serve(provider) as url:
            await user.types(
                f"keeper init ~/keeper --standalone --rpc {CHAIN}={url} --mode {mode} --quick-keys"
                f" --http-port {user.port}"
                f" && keeper venue add {self.place} {options} --home ~/keeper"
            )
            file = user.home / "keeper" / "keeper.toml"
            if relay_url:
                relayed = f'\nsend = ["{relay_url}"]\nrpc ='
                file.write_text(file.read_text().replace("\nrpc =", relayed))
            if count:
                await self.seed(file.parent, count)
            for row in json.loads(
                await user.types("keeper wallet balances --json --home ~/keeper")
            ):
                await anvil.rpc.call("anvil_setBalance", [row["address"], hex(100 * ETHER)])
            running = Running(KeeperProcess(0, file.parent, user.port, 0), provider)
            await running.process.start()
            try:
                with trio.fail_after(120):
                    while not is_loaded(await running.status(), count):
                        await trio.sleep(1)
                provider.cpu = running.cpu
                yield running
            finally:
                with trio.CancelScope(shield=True):
                    await running.process.stop()


def is_loaded(row: dict[str, Any], count: int) -> bool:
    """Return whether the scan has ended, and the book has a crowd and the real borrowers."""
    return row.get("with_debt", 0) > count and row["scan_ppm"] == 10**6 and not row["unread"]


def account_address(number: int) -> str:
    """Return the address of `new_account`."""
    return str(to_checksum_address(f"0x{0xB0 << 152 | number:040x}"))


async def new_account(deployment: Lending, number: int) -> str:
    """Return an account with gas, for which the chain signs."""
    account = account_address(number)
    await deployment.harness.anvil.rpc.call("anvil_setBalance", [account, hex(ETHER)])
    return account


async def aave_loans(deployment: Lending) -> None:
    """List twelve more reserves, and open the real accounts' loans."""
    harness, aave = deployment.harness, deployment.aave
    others = [await harness.token(f"C{number}", 18) for number in range(12)]
    for token in others:
        await aave.list_reserve(token, await harness.feed(2_000 * E8), (8_000, 8_300, 10_500))
    for index, debt in {FAR: 6_000, NEAR: 15_000, BUSY: 1_000}.items():
        collateral = deployment.weth if index == BUSY else others[0]
        await aave.borrow(
            harness.accounts[index], collateral, 10 * ETHER, deployment.usdc, debt * USD
        )
    for number, dollars in enumerate(FALLS):
        user, debt = await new_account(deployment, number), (dollars + 4) * 83 * USD // 10
        await aave.borrow(user, deployment.weth, 10 * ETHER, deployment.usdc, debt)


async def morpho_loans(deployment: Lending) -> list[Morpho]:
    """Create Morpho Blue's markets, and open the real accounts' loans."""
    harness = deployment.harness
    oracle = await morpho_oracle(harness, await feed_proxy(harness, deployment.feed))
    first = await deploy_morpho(
        harness, deployment.usdc, deployment.weth, 10**6 * USD, packages.CACHE, oracle
    )
    await first.borrow(harness.accounts[BUSY], 10 * ETHER, 1_000 * USD)
    for number, dollars in enumerate(FALLS):
        user = await new_account(deployment, number)
        await first.borrow(user, 10 * ETHER, (dollars + 4) * 86 * USD // 10)
    steady = await morpho_oracle(harness, await harness.feed(2_000 * E8))
    await deployment.usdc.tx("mint", harness.deployer, MORPHO_MARKETS * 10**6 * USD)
    await deployment.weth.tx("approve", first.blue.address, MAX_UINT)
    markets = [first]
    for number in range(1, MORPHO_MARKETS):
        oracle = await harness.copy_to(steady, f"0x{0xABC000 + number:040x}", slots=0)
        params = (*first.market[:2], oracle.address, *first.market[3:])
        markets.append(replace(first, oracle=oracle, market=params))
        await first.blue.tx("createMarket", params)
        await first.blue.tx("supply", params, 10**6 * USD, 0, harness.deployer, b"")
        for account_index, debt in {FAR: 6_000, NEAR: 16_000}.items():
            await markets[-1].borrow(harness.accounts[account_index], 10 * ETHER, debt * USD)
    return markets


@asynccontextmanager
async def market(
    block_s: float,
    loans: Callable[[Lending], Awaitable[Sequence[Morpho] | None]],
    *,
    are_final: bool = True,
) -> AsyncIterator[Market]:
    """Run the chain. `loans` opens the loans, and returns Morpho's markets if it uses any.

    Without `are_final`, the loans are in recent blocks. Each block costs anvil a copy of its state,
    so that is faster if they create many contracts.
    """
    row = section_of(PLACE)
    extra = ("--number", str(row["first_block"]), "--auto-impersonate")
    async with lending(ensure_anvil(CACHE), CHAIN, row, extra=extra) as deployment:
        harness = deployment.harness
        pair, proxy = (deployment.weth, deployment.usdc), await feed_proxy(harness, deployment.feed)
        await deployment.aave.oracle.tx("setAssetSources", [pair[0].address], [proxy.address])
        await deployment.dex.add_pool(pair, (2_000 * ETHER, 4_000_000 * USD), ticks=1_500)
        for fee in (100, 3_000):
            await deployment.dex.add_pool(pair, (ETHER // 10, 200 * USD), fee, ticks=600)
        if not are_final:
            await harness.anvil.mine(FINAL_BLOCKS + 100)
        markets = await loans(deployment) or ()
        for token in (deployment.weth, deployment.usdc):
            await token.tx("mint", harness.deployer, 10**31)
            await token.tx("approve", deployment.dex.router.address, MAX_UINT)
        call = close_contract.deploy(CHAIN)
        await harness.send("0x" + call.to.hex(), "0x" + call.data.hex())
        if are_final:
            await harness.anvil.mine(FINAL_BLOCKS + 100)
        await harness.anvil.rpc.call("evm_setAutomine", [False])
        with TemporaryDirectory() as folder:
            async with trio.open_nursery() as nursery:
                running = Market(deployment, Path(folder), block_s, trio.Lock(), morpho=markets)
                nursery.start_soon(running.mine, nursery)
                yield running
                nursery.cancel_scope.cancel()
