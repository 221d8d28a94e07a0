"""A network from `keeper network new`, with a hub, two venues, feeds and one whole member.

The member costs CPU time for each virtual second. It is therefore stopped while time is skipped,
and polls Bitcoin and its own dashboard less often.
"""

# The member has no event to wait for.
# ruff: noqa: ASYNC110
import math
from bisect import bisect_right
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, replace
from functools import cache
from statistics import median
from typing import Any, Self
from unittest.mock import patch

import trio

from keeper.chain.evm.codec import to_hex
from keeper.common.units import PPM, ChainId, symbol
from keeper.contracts import encode_call
from keeper.contracts.records.positions import SystemAccount, pool_account
from keeper.devnet.chains import mnemonic_key
from keeper.devnet.cluster import KeeperProcess
from keeper.settings.keys import address_of
from keeper.web.client import get_json
from tests.support.chains.finality_steps import ETHEREUM_STEPS
from tests.support.chains.trader_chains import deploying_version
from tests.support.faults import clock
from tests.support.faults.chain import ChainRules
from tests.support.trader_lives.bitcoin import LazyDaemon
from tests.support.trader_lives.feeds import MAX_DELAY_S, Feed
from tests.support.trader_lives.keeper_urls import KeeperUrl
from tests.support.virtual_devnet.anvils import PORTS, serve
from tests.support.virtual_devnet.commands import commands_in_loop
from tests.support.virtual_devnet.planned import (
    ADMIN,
    BITCOIN_USD,
    DAY_S,
    FOUNDER,
    HOUR_S,
    MAX_START_S,
    PlannedNetwork,
    run_planned,
)

HUB, FIRST_VENUE, SECOND_VENUE = map(ChainId, (31_501, 31_502, 31_503))
VENUES = FIRST_VENUE, SECOND_VENUE
BITCOIN = ChainId(900)
MARKET, SECOND_MARKET = "ETH-USD", "BTC-USD"
FINAL_S = ETHEREUM_STEPS.lag_s + ETHEREUM_STEPS.step_s + 24
"""Every block is final after this time."""
STRANGER = address_of(mnemonic_key(9))
"""It sends the calls that anyone may make."""
BITCOIN_FINAL_S = 80 * 60
HUB_BLOCK_S, TICK_S = 12, 8
STATES = 20
"""They span as much time as a rollup's 128, and include the final block only after a jump."""
BUSY_ROUND_S, QUIET_ROUND_S = 16, HOUR_S
"""The time between two rounds of a feed whose price does not change."""
FEED_POLL_S = 4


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


class World(PlannedNetwork):
    """A network with one member. `net.json` describes it to traders."""

    member: KeeperProcess
    tick_s = TICK_S
    latency_s = 0.02
    has_sandbox = False

    def __init__(self, setting: Setting, venues: Collection[ChainId] = VENUES) -> None:
        self.block_s = {HUB: HUB_BLOCK_S} | dict.fromkeys(venues, setting.venue_block_s)
        super().__init__(members=1)
        self.weth_chains = chains = list(self.block_s)
        self.setting = setting
        self.has_exchanges = setting.has_exchanges
        self.daemon = LazyDaemon()
        self._prices = [(0.0, 3_000.0)]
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
        self.chains[chain].send(
            self.owner(ADMIN), self.feeds[name], "report(int256,uint256)", *answer
        )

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
        self.chains[chain].send(STRANGER, self.tokens[token], "mint(address,uint256)", to, units)

    def give(self, account: bytes, units: int, token: str = "USDC", chain: ChainId = HUB) -> None:
        """Deposit new tokens for an account."""
        node, vault, address = self.chains[chain], self.spec.chain(chain).vault, self.tokens[token]
        self.mint(chain, token, STRANGER, units)
        node.send(STRANGER, address, "approve(address,uint256)", vault, units)
        node.send(STRANGER, vault, encode_call("Vault", "deposit_for", account, address, units))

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
        data = encode_call("Breaker", "propose_parameters", new.encode())
        self.chains[HUB].send(self.owner(FOUNDER), self.contract(HUB, "Breaker"), data)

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
        moved_at = max(clock.now(), end - FINAL_S - MAX_DELAY_S)
        self._move(moved_at, price_factor)
        for moment in (end - FINAL_S, end):
            clock.skip_to(min(clock.now() + HUB_BLOCK_S, moment))  # for the pending transactions
            every_s = ETHEREUM_STEPS.step_s if moment == end else math.inf
            for chain in self.chains.values():  # only the blocks at which finality will stop
                chain.thin_out(moment - chain.rules.block_ms / 1000, every_s)
            clock.skip_to(moment)
            self.publish()
            if seconds >= DAY_S and moment < end:
                self._record_funding()

    def _record_funding(self) -> None:
        """Make the call that a running member makes every hour. Margins omit funding until then."""
        for venue in self.venues:
            data = encode_call("Perps", "settle", bytes(32), symbol(MARKET))
            self.chains[venue].send(STRANGER, self.contract(venue, "Perps"), data)

    async def start_member(self) -> None:
        """Start the member, and wait until it has acted on the newest final blocks."""
        await self.member.start()
        began = clock.now()
        with trio.fail_after(MAX_START_S):
            while (await self.ask("/pools") or {}).get("time", 0) < began + TICK_S:
                await trio.sleep(TICK_S / 2)
        await trio.sleep(3 * TICK_S)

    def rules_of(self, chain: ChainId) -> ChainRules:
        return replace(super().rules_of(chain), states=STATES)

    def markets_of(self, venue: ChainId) -> str:
        gap_ppm = 500_000 - self.venues.index(venue)  # equal venues would have one address
        terms = f"threshold_ppm = {self.ether_feeds[venue].threshold_ppm}, gap_ppm = {gap_ppm}"
        return "".join(
            f'{market} = {{ feed = "{to_hex(self.feeds[market[:3]])}", {terms} }}\n'
            for market in (MARKET, SECOND_MARKET)[: 1 + self.setting.has_second_market]
        )

    def edit_plan(self, plan: str) -> str:
        if not self.setting.has_bitcoin:
            return plan
        feed = to_hex(self.feeds["BTC"])
        return f'{plan}\n[chains.{BITCOIN}]\nledger = "bitcoin-regtest"\nfeed = "{feed}"\n'

    async def deploy_contracts(self) -> None:
        consent = "--quorum-can-take-bitcoin" if self.setting.has_bitcoin else ""
        # The code of version 6 has all functions of versions 4 and 5.
        with deploying_version(max(self.setting.contract_version, 6)):
            await self.as_founder(f"network deploy net.toml --key {FOUNDER}.key {consent}")

    def edit_description(self, description: dict[str, Any]) -> dict[str, Any]:
        (self.member,) = self.members
        self.urls = KeeperUrl(self.member.http_port), KeeperUrl(self.member.http_port)
        PORTS.update({url.port: url.connect for url in self.urls})
        for chain in description["chains"]:
            if chain.get("version"):
                chain["version"] = self.setting.contract_version
        endpoints = {str(chain): [anvil.url] for chain, anvil in self.anvils.items()}
        return description | {"rpc": endpoints, "api": [url.url for url in self.urls]}

    async def wait_for_finality(self) -> None:
        self._jump(FINAL_S)

    async def found(self) -> None:
        """Found the network, fund its pools, and let it become older than an hour."""
        serve(self.daemon.port, self.daemon.answer, self.latency_s)
        self.cluster.litecoin_daemons = [self.daemon]  # type: ignore[list-item]
        pool = self.setting.pool_usd * PPM
        self.give(self.system(SystemAccount.INSURANCE), pool // 10)
        for venue in VENUES:
            self.give(pool_account(self.spec, venue), pool)
        await self.enrol(self.members)
        # An earlier release has founded the networks of versions 4 and 5, which this one refuses.
        with patch("keeper.cli.network.app.refuse_older_contracts"):
            await self.register_key()
        await self.skip(HOUR_S)

    async def play[T](self, story: Callable[[Self], Awaitable[T]]) -> T:
        """Found the network, and return the result of a story while the feeds publish."""
        with commands_in_loop():
            await self.found()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.run_feeds)
                result = await story(self)
                nursery.cancel_scope.cancel()
        return result


def run_in_world[T](setting: Setting, story: Callable[[World], Awaitable[T]]) -> T:
    """Build a world in a temporary directory, and return the result of a story in it."""
    with (
        patch("keeper.chain.bitcoin.client.POLL_S", TICK_S),
        patch("keeper.devnet.cluster.POLL_S", 2),
        patch("keeper.node.dashboard.overview.POLL_S", 2 * TICK_S),
        patch("keeper.network.status.risk.REPORT_INTERVAL_S", 60),
        patch("keeper.trader.connection.reader.encode_call", cache(encode_call)),
    ):
        return run_planned(World(setting), lambda world: world.play(story))
