"""A network from `keeper network new`, with a hub, two venues, feeds and one whole member.

The member costs CPU time for each virtual second. It is therefore stopped while time is skipped,
and polls Bitcoin and its own dashboard less often.
"""

# The member has no event to wait for.
# ruff: noqa: ASYNC110
import json
from bisect import bisect_right
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from statistics import median
from typing import Any
from unittest.mock import patch

import trio

from keeper.common.abi import calldata
from keeper.common.units import PPM, ChainId, symbol
from keeper.contracts import encode_call
from keeper.contracts.records.positions import SystemAccount, pool_account, system_account
from keeper.devnet import launch
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import AnvilSpec, free_port, run_anvil
from keeper.devnet.cluster import Cluster, KeeperProcess
from keeper.devnet.protocols.multicall import install_multicall
from keeper.devnet.services.book_server import EXCHANGES_FILE
from keeper.network.deploy.contract_calls import creation
from keeper.settings import network
from keeper.settings.parameters import Parameters
from keeper.web.client import get_json
from tests.support.anvil import pinned_anvil
from tests.support.exchanges.memory_books import SECTION, memory_books
from tests.support.faults import clock
from tests.support.faults.transport import Connection
from tests.support.finality_steps import ETHEREUM_STEPS
from tests.support.trader_chains import deploying_version
from tests.support.trader_lives.bitcoin import LazyDaemon
from tests.support.trader_lives.chains import FINAL_S, LazyChain, hex_of
from tests.support.trader_lives.commands import commands_in_loop, keeper
from tests.support.trader_lives.feeds import MAX_DELAY_S, Feed
from tests.support.trader_lives.keeper_urls import KeeperUrl
from tests.support.virtual_devnet.rig import scratch_folder, start_of_step, virtual_keepers

HUB, FIRST_VENUE, SECOND_VENUE = map(ChainId, (31_501, 31_502, 31_503))
VENUES = FIRST_VENUE, SECOND_VENUE
BITCOIN = ChainId(900)
MARKET, SECOND_MARKET = "ETH-USD", "BTC-USD"
DECIMALS = {"USDC": 6, "WETH": 18}
BITCOIN_USD = 60_000
HOUR_S, DAY_S = 3_600, 86_400
BITCOIN_FINAL_S = 80 * 60
HUB_BLOCK_S, TICK_S, LATENCY_S = 12, 8, 0.02
STATES = 20
"""They span as much time as a rollup's 128, and include the final block only after a jump."""
BUSY_ROUND_S, QUIET_ROUND_S = 16, HOUR_S
"""The time between two rounds of a feed whose price does not change."""
FEED_POLL_S = 4
MAX_START_S = 300


@dataclass(frozen=True, slots=True)
class Setting:
    """A network.

    `feeds` are those of ether on the hub and at the venues. Without them, all publish at once.
    With `has_exchanges`, the member reads stand-in exchanges that have the true prices.
    """

    contract_version: int
    pool_usd: int
    has_bitcoin: bool = False
    venue_block_s: int = HUB_BLOCK_S
    feeds: tuple[Feed, ...] = ()
    has_second_market: bool = False
    has_exchanges: bool = False


class World:
    """A network in the current directory. `net.json` describes it to traders."""

    cluster: Cluster
    member: KeeperProcess
    urls: tuple[KeeperUrl, ...] = ()

    def __init__(self, setting: Setting, chains: dict[ChainId, LazyChain]) -> None:
        self.setting, self.chains = setting, chains
        self.daemon = LazyDaemon()
        self.tokens: dict[str, bytes] = {}
        """The addresses are the same on all chains, as are those of the feeds."""
        self._feeds: dict[str, bytes] = {}
        self._prices = [(0.0, 3_000.0)]
        self.books = {"ETH": round(self.price * 10**8), "BTC": BITCOIN_USD * 10**8}
        self._published_at = 0.0
        self.round_s = QUIET_ROUND_S
        self.late_feeds: Collection[ChainId] = ()
        """The chains whose feeds publish nothing."""
        self.frozen_feeds: Collection[ChainId] = ()
        """The chains whose feed of ether publishes nothing."""
        self.ether_feeds = dict(zip(chains, setting.feeds or [Feed()] * len(chains), strict=True))
        self.answers = dict.fromkeys(chains, self.price)
        """The price of ether that each chain's feed has published last."""
        self.answers_mined_at = 0.0
        """The time by which a block has the last change of these prices."""

    @property
    def spec(self) -> network.NetworkSpec:
        """The network's description."""
        return self.cluster.spec

    @property
    def price(self) -> float:
        """The dollar price of ether."""
        return self._prices[-1][1]

    def price_at(self, moment: float) -> float:
        """Return an earlier price of ether."""
        return self._prices[bisect_right(self._prices, (moment,)) - 1][1]

    def move_price(self, factor: float) -> None:
        """Change the price of ether. Feeds that differ publish it in their own time."""
        self._move(clock.now(), factor)
        if not self.setting.feeds:
            self.publish()

    def _move(self, moment: float, factor: float) -> None:
        self._prices.append((moment, round(self.price * factor, 2)))
        self.books["ETH"] = round(self.price * 10**8)

    def median_answer(self) -> float:
        """Return the median of the feeds' prices of ether."""
        return median(self.answers.values())

    def _seen(self, chain: ChainId) -> float:
        feed = self.ether_feeds[chain]
        return feed.answer(self.price_at(clock.now() - feed.delay_s + 0.001))

    def _report(self, chain: ChainId, name: str, dollars: float) -> None:
        if chain in self.late_feeds or (name == "ETH" and chain in self.frozen_feeds):
            return
        if name == "ETH" and dollars != self.answers[chain]:
            self.answers[chain] = dollars
            self.answers_mined_at = clock.now() + HUB_BLOCK_S
        answer = round(dollars * 10**8), int(clock.now()) - 1
        self.chains[chain].send(self._feeds[name], calldata("report(int256,uint256)", *answer))

    def publish(self, *, is_due: bool = False) -> None:
        """Publish ether where its feed is not late, and the other prices when they are due."""
        is_due |= clock.now() > self._published_at + QUIET_ROUND_S / 2
        self._published_at = clock.now() if is_due else self._published_at
        for chain in self.chains:
            answers = {"USDC": 1, "ETH": self._seen(chain), "BTC": BITCOIN_USD}
            for name, dollars in answers.items():
                if is_due or name == "ETH":
                    self._report(chain, name, dollars)

    async def run_feeds(self) -> None:
        """Publish at each feed's threshold, and every `BUSY_ROUND_S` while `round_s` asks."""
        while True:
            for _ in range(BUSY_ROUND_S // FEED_POLL_S):
                await trio.sleep(FEED_POLL_S)
                for chain, feed in self.ether_feeds.items() if self.setting.feeds else ():
                    if feed.is_due(self.answers[chain], answer := self._seen(chain)):
                        self._report(chain, "ETH", answer)
            if self.round_s == BUSY_ROUND_S:
                self.publish()

    def mint(self, chain: ChainId, token: str, to: bytes, units: int) -> None:
        """Create tokens in the next block."""
        self.chains[chain].send(self.tokens[token], calldata("mint(address,uint256)", to, units))

    def give(self, account: bytes, units: int, token: str = "USDC", chain: ChainId = HUB) -> None:
        """Deposit new tokens for an account."""
        node, vault, address = self.chains[chain], self.spec.chain(chain).vault, self.tokens[token]
        self.mint(chain, token, bytes.fromhex(node.admin[2:]), units)
        node.send(address, calldata("approve(address,uint256)", vault, units))
        node.send(vault, encode_call("Vault", "deposit_for", account, address, units))

    def propose_higher_margins(self) -> None:
        """Propose the largest rise of the maintenance margins and the assumed jumps."""
        old = self.cluster.parameters

        def raised(ppm: int) -> int:
            return ppm * (PPM + old.breakers.step_ppm) // PPM

        markets = tuple(
            replace(one, maintenance_ppm=raised(one.maintenance_ppm)) for one in old.margin.markets
        )
        underlyings = tuple(
            replace(one, jump_ppm=tuple(map(raised, one.jump_ppm)))
            for one in old.margin.underlyings
        )
        margin = replace(old.margin, markets=markets, underlyings=underlyings)
        new = self.cluster.parameters = replace(old, margin=margin)
        hub = self.chains[HUB]
        governor = hex_of(BatchSender.account(hub.anvil.key(1)))
        data = encode_call("Breaker", "propose_parameters", new.encode())
        hub.send(self.spec.chain(HUB).contract("Breaker"), data, governor)

    async def ask(self, path: str) -> Any:
        """Return the member's own answer, or None while it is down."""
        return await get_json("127.0.0.1", self.member.http_port, path)

    async def skip(self, seconds: float = 0, price_factor: float = 1) -> None:
        """Let time pass, at least until everything is final, and let the member catch up."""
        await self.member.stop()
        least_s = BITCOIN_FINAL_S if self.setting.has_bitcoin else FINAL_S
        self._jump(max(seconds, least_s), price_factor)
        await self.start_member()

    def _jump(self, seconds: float, price_factor: float = 1) -> None:
        end = clock.now() + seconds
        for chain in self.chains.values():
            chain.catch_up()
        moved_at = max(clock.now(), end - FINAL_S - MAX_DELAY_S)
        self._move(moved_at, price_factor)
        for moment in (end - FINAL_S, end):
            clock.skip_to(moment)
            for chain in self.chains.values():
                chain.mine_skipped()
            self.publish()
            if seconds >= DAY_S and moment < end:
                self._record_funding()

    def _record_funding(self) -> None:
        """Make the call that a running member makes every hour. Margins omit funding until then."""
        for venue in VENUES:
            data = encode_call("Perps", "settle", bytes(32), symbol(MARKET))
            self.chains[venue].send(self.spec.chain(venue).contract("Perps"), data)

    async def start_member(self) -> None:
        """Start the member, and wait until it has acted on the newest final blocks."""
        await self.member.start()
        began = clock.now()
        with trio.fail_after(MAX_START_S):
            while (await self.ask("/pools") or {}).get("time", 0) < began + TICK_S:
                await trio.sleep(TICK_S / 2)
        await trio.sleep(3 * TICK_S)

    async def build(self) -> None:
        """Deploy and found the network, fund its pools, and let it become older than an hour."""
        await self._create_tokens_and_feeds()
        await trio.sleep(FINAL_S)  # the deployment measures the chains
        await self._deploy()
        pool = self.setting.pool_usd * PPM
        self.give(system_account(self.spec, SystemAccount.INSURANCE), pool // 10)
        for venue in VENUES:
            self.give(pool_account(self.spec, venue), pool)
        if self.setting.has_exchanges:
            write_private(EXCHANGES_FILE, SECTION)
        launch.make_home(self.cluster, self.member, ())
        await launch.fund(self.cluster, [self.member])
        await launch.join(self.cluster, [self.member])
        self._jump(FINAL_S)
        await self.member.start()
        record = self.member.home / "keys" / "recovery-1.bin"
        with trio.fail_after(MAX_START_S):
            while not record.exists():
                await trio.sleep(2)
        # An earlier release has founded the networks of versions 4 and 5, which this one refuses.
        with patch("keeper.cli.network.app.refuse_older_contracts"):
            await keeper(f"network found net.toml --key founder.key --record {record} --yes")
        await self.skip(HOUR_S)

    async def _create_tokens_and_feeds(self) -> None:
        contracts = [creation("DevToken", name, name, places) for name, places in DECIMALS.items()]
        prices = {"USDC": 1, "ETH": int(self.price), "BTC": BITCOIN_USD}
        contracts += [creation("DevFeed", f"{name} / USD", prices[name] * 10**8) for name in prices]
        for chain in self.chains.values():
            await install_multicall(chain.anvil.rpc)
            sent = [chain.send(None, contract.data) for contract in contracts]
            await trio.sleep(chain.block_s)
            receipts = [chain.call("eth_getTransactionReceipt", one) for one in sent]
            addresses = [bytes.fromhex(receipt["contractAddress"][2:]) for receipt in receipts]
            self.tokens = dict(zip(DECIMALS, addresses, strict=False))
            self._feeds = dict(zip(prices, addresses[len(DECIMALS) :], strict=True))

    def _completed(self, plan: str) -> str:
        """Return the template of a plan with this world's tokens, markets and Bitcoin chain."""
        feeds = {name: hex_of(feed) for name, feed in self._feeds.items()}
        tokens = "".join(
            f'{name} = {{ address = "{hex_of(token)}", feed = "{feeds[name.lstrip("W")]}" }}\n'
            for name, token in self.tokens.items()
        )
        tables = {f"[chains.{chain}.tokens]\n": tokens for chain in self.chains}
        for index, venue in enumerate(VENUES):  # equal venues would have one address
            threshold = self.ether_feeds.get(venue, Feed()).threshold_ppm
            terms = f"threshold_ppm = {threshold}, gap_ppm = {500_000 - index}"
            tables[f"[chains.{venue}.markets]\n"] = "".join(
                f'{market} = {{ feed = "{feeds[market[:3]]}", {terms} }}\n'
                for market in (MARKET, SECOND_MARKET)[: 1 + self.setting.has_second_market]
            )
        for head, rows in tables.items():
            plan = plan.replace(head, head + rows)
        if self.setting.has_bitcoin:
            plan += f'\n[chains.{BITCOIN}]\nledger = "bitcoin-regtest"\nfeed = "{feeds["BTC"]}"\n'
        return plan.replace("tick_ms = 1000", f"tick_ms = {1000 * TICK_S}")

    async def _deploy(self) -> None:
        anvils = {chain.id: chain.anvil for chain in self.chains.values()}
        write_private("founder.key", anvils[HUB].key(1).hex())
        write_private("password", launch.PASSWORD)
        chains = " ".join(f"--chain {chain}={anvil.url}" for chain, anvil in anvils.items())
        await keeper(f"network new net.toml --empty {chains}")
        write_private("net.toml", self._completed(await trio.Path("net.toml").read_text()))
        version = self.setting.contract_version
        with deploying_version(max(version, 6)):  # its code has all functions of versions 4 and 5
            consent = "--quorum-can-take-bitcoin" * self.setting.has_bitcoin
            await keeper(f"network deploy net.toml --key founder.key {consent}")
        self.member = KeeperProcess(0, Path.cwd() / "member", free_port(), free_port())
        self.urls = KeeperUrl(self.member.http_port), KeeperUrl(self.member.http_port)
        description = json.loads(await trio.Path("net.json").read_text()) | {
            "committee_size": 1,
            "rpc": {str(chain): [anvil.url] for chain, anvil in anvils.items()},
            "api": [url.url for url in self.urls],
        }
        for chain in description["chains"]:
            chain |= {"version": version} if chain.get("version") else {}
        for name in ("net.json", "network.json"):
            write_private(name, json.dumps(description))
        spec = network.load(Path("net.json"))
        wallets = {at: BatchSender(one.rpc, at, one.key(0)) for at, one in anvils.items()}
        self.cluster = Cluster(
            Path.cwd(), anvils, spec, Parameters.decode(spec.parameters), wallets, [self.member]
        )
        self.cluster.litecoin_daemons = [self.daemon]  # type: ignore[list-item]


def write_private(name: str, text: str) -> None:
    """Write a file that only its owner can read."""
    Path(name).touch(0o600)
    Path(name).write_text(text)


@asynccontextmanager
async def _built(setting: Setting) -> AsyncIterator[World]:
    async with AsyncExitStack() as stack:
        chains = {}
        for chain in (HUB, *VENUES):
            started = run_anvil(pinned_anvil(), AnvilSpec(chain, no_mining=True, history=STATES))
            block_s = HUB_BLOCK_S if chain == HUB else setting.venue_block_s
            chains[chain] = LazyChain(anvil := await stack.enter_async_context(started), block_s)
            await anvil.rpc.aclose()  # its connections bypass the `LazyChain`
            anvil.rpc = type(anvil.rpc)(anvil.url)
        world, open_stream = World(setting, chains), trio.open_tcp_stream
        answers = {chain.anvil.port: chain.answer for chain in chains.values()}
        answers[world.daemon.port] = world.daemon.answer

        async def connect(host: str, port: int, **options: Any) -> trio.abc.Stream:
            if port in answers:
                return Connection(lambda request: lambda: answers[port](request), LATENCY_S)
            url = next((url for url in world.urls if url.port == port), None)
            return url.connect() if url else await open_stream(host, port, **options)

        stack.enter_context(patch("trio.open_tcp_stream", connect))
        stack.enter_context(commands_in_loop())
        stack.enter_context(memory_books(world.books))
        await world.build()
        stack.push_async_callback(launch.stop_keepers, world.cluster)
        nursery = await stack.enter_async_context(trio.open_nursery())
        nursery.start_soon(world.run_feeds)
        yield world
        nursery.cancel_scope.cancel()


def run_in_world[T](setting: Setting, story: Callable[[World], Awaitable[T]]) -> T:
    """Build a world in a temporary directory, and return the result of a story in it."""

    async def main() -> T:
        async with _built(setting) as world:
            return await story(world)

    with (
        scratch_folder(),
        patch("keeper.chain.bitcoin.client.POLL_S", TICK_S),
        patch("keeper.node.dashboard.overview.POLL_S", 2 * TICK_S),
        patch("keeper.network.status.risk.REPORT_INTERVAL_S", 60),
        patch("keeper.trader.connection.reader.encode_call", cache(encode_call)),
        virtual_keepers(start_s=start_of_step(ETHEREUM_STEPS), has_sandbox=False) as virtual,
    ):
        return trio.run(main, clock=virtual)
