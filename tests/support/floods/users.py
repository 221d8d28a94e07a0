"""The honest users, who act beside a flood. Their results are read from the chains and sockets."""

import re
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any
from unittest.mock import patch

import trio

from keeper.chain.concurrent import gather
from keeper.common.errors import LocalError, RemoteFault
from keeper.contracts import triggers
from keeper.contracts.records.positions import SystemAccount, system_account
from keeper.contracts.triggers import Side, Trigger
from keeper.devnet.cluster import Cluster, KeeperProcess
from keeper.devnet.feeds import Feeds
from keeper.devnet.launch import bootstrap_multiaddr
from keeper.devnet.scenarios.liquidation import cut_passed, until
from keeper.devnet.traders import GAS, USD, Trader, TraderActions
from keeper.transactions.calls import BatchCall
from keeper.web.client import request
from p2p.gater import Gate
from p2p.port import StreamProtocol, Topic
from p2p.transport.host import Libp2pNetwork
from p2p.types import Sync
from p2p.wire import encode
from tests.support.floods.accounts import (
    MARKET,
    PRICE_E8,
    RISKY_PPM,
    SAFE_PPM,
    Accounts,
)

DEPOSIT_USD, SMALL_USD = 50_000, 140
"""The second is less than each of the outsider's accounts has."""
ANSWERS = ((26, 100), (36, DEPOSIT_USD))
"""The time and the dollars of each deposit with which a trader answers its margin call."""
FALL_S, WATCH_S = 58, 28
"""The price falls after the opening's usual fill. The answers are not final until both are over."""
LEFT_PPM = 35_000
"""The share of its position that the fall leaves as the equity of a trader who does not answer."""
POLL_S, ALERTS_S = 2, 10
_ALERT = re.compile(r'^keeper_trouble\{[^}]*kind="(\w+)"[^}]*\} 1', re.MULTILINE)


@dataclass(slots=True)
class Results:
    """What the honest users got in one run."""

    actions: list[str] = field(default_factory=list)
    waits: dict[str, float] = field(default_factory=dict)
    """Each action that has ended → its seconds."""
    told: list[str] = field(default_factory=list)
    """The actions whose user was told why they fail."""
    liquidated_usd: float = 0
    """The value that keepers closed of the accounts that answered their margin calls."""
    bids: tuple[int, int] = (0, 0)
    """The copies of members' bids that arrived at the other members, and those that were due."""
    banned: int = 0
    """The members that another one has muted or banned."""
    alerts: list[str] = field(default_factory=list)
    """The kinds that any member raised."""


@contextmanager
def counting_bids(members: Sequence[KeeperProcess], results: Results) -> Iterator[None]:
    """Observe the members' hosts, and record the bids and the bans."""
    peers = {member.keys.peer_id for member in members if member.keys}
    published, arrived = dict[bytes, float](), Counter[bytes]()
    publish, enqueue, report = Libp2pNetwork.publish, Gate.enqueue, Gate.report
    banned = set[bytes]()

    def on_publish(host: Libp2pNetwork, topic: Topic, frame: bytes, *more: Any) -> None:
        if topic is Topic.BIDS:
            published.setdefault(frame, trio.current_time())
        publish(host, topic, frame, *more)

    seen = set[tuple[bytes, bytes]]()

    def on_frame(gate: Gate, peer: bytes, topic: str, frame: bytes, *more: Any, **by: Any) -> None:
        if topic == Topic.BIDS and gate.me in peers and (gate.me, frame) not in seen:
            seen.add((gate.me, frame))
            arrived[frame] += 1
        enqueue(gate, peer, topic, frame, *more, **by)

    def on_report(gate: Gate, peer: bytes, *more: Any) -> None:
        report(gate, peer, *more)
        if gate.me in peers and peer in peers and gate.is_muted(peer):
            banned.add(peer)

    with (
        patch.object(Libp2pNetwork, "publish", on_publish),
        patch.object(Gate, "enqueue", on_frame),
        patch.object(Gate, "report", on_report),
    ):
        yield
    due = [frame for frame, at in published.items() if at < trio.current_time() - POLL_S]
    results.bids = sum(arrived[frame] for frame in due), len(due) * (len(members) - 1)
    results.banned = len(banned)


class Users:
    """Six large traders, a small one, a follower, and a client of the HTTP API."""

    def __init__(self, cluster: Cluster, feeds: Feeds) -> None:
        self.cluster, self.feeds, self.accounts = cluster, feeds, Accounts(cluster)
        self.answering, self.failing, self.stopped, self.opening, self.leaving, self.new = (
            self.accounts.trader(at, DEPOSIT_USD, RISKY_PPM if at < 2 else SAFE_PPM)
            for at in range(6)
        )
        self.closing = self.accounts.trader(6, SMALL_USD, RISKY_PPM)
        self.accounts.honest = [it.account for it in (self.answering, self.closing, self.failing)]
        self.results = Results()

    async def prepare(self, crowd: Sequence[Trader] = ()) -> None:
        """Make the deposits and positions final, with those of the outsider's accounts."""
        cluster, accounts = self.cluster, self.accounts
        honest = self.answering, self.closing, self.failing, self.stopped
        holders = TraderActions(cluster, [*honest, *crowd])
        funded = TraderActions(cluster, [self.opening, self.leaving, *holders.traders])
        await funded.fund()
        await funded.deposit()
        outsider = accounts.trader(0, 0, 0, in_crowd=True)
        owners = self.answering, self.new, outsider
        for trader in owners:
            await accounts.give_tokens(trader, 20 * DEPOSIT_USD * USD)
        insurance = system_account(cluster.spec, SystemAccount.INSURANCE)
        funds = accounts.at_vault("deposit_for", insurance, accounts.token, 500_000 * USD)
        await accounts.send_as_crowd([funds])
        await holders.request_credit()
        await cluster.skip_finality()
        await until("the credits", lambda: self._are_credited(holders), 240)
        await holders.open()
        stop = triggers.set_call(0, Trigger(0, Side.BELOW, PRICE_E8 * 95 // 100))
        await accounts.send(self.stopped, BatchCall(accounts.perps, stop, gas=GAS))
        last = int(await cluster.chains[accounts.venue].rpc.call("eth_blockNumber"), 16)
        await cluster.skip_finality()
        await cluster.wait("a cut with all positions", cut_passed(accounts.venue, last), 120)

    @staticmethod
    async def _are_credited(holders: TraderActions) -> bool:
        return await holders.credited() == len(holders.traders)

    def actions(self) -> dict[str, Callable[[], Awaitable[None]]]:
        """Return what the users do at the same time, by the result that each waits for."""
        return {
            "an opening's fill": self._open,
            "a newcomer's credit": self._join,
            "a withdrawal": self._withdraw,
            "a stop's fill": lambda: self._until_reduced(self.stopped),
            "a liquidation": lambda: self._until_reduced(self.failing),
            "a follower's first view": self._follow,
            "an answer of each member's API": self._ask_api,
        }

    async def act(self, names: Sequence[str], seconds: float) -> None:
        """Run some actions through the fall, for at most this long, and record the results."""
        accounts, began = self.accounts, trio.current_time()
        self.results.actions = list(names)

        async def timed(name: str) -> None:
            with suppress(LocalError):  # a late transaction can revert, so the action never ends
                await self.actions()[name]()
                self.results.waits[name] = trio.current_time() - began

        with counting_bids(self.cluster.keepers, self.results):
            async with trio.open_nursery() as watching:
                watching.start_soon(self._watch_alerts)
                with trio.move_on_after(seconds):
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(self._answer_and_fall)
                        for name in names:
                            nursery.start_soon(timed, name)
                watching.cancel_scope.cancel()
        closed = self.answering.size - await accounts.size(self.answering)
        closed += max(0, self._kept_size - await accounts.size(self.closing))
        self.results.liquidated_usd = closed * self.feeds.prices["ETH-USD"] / 10**16

    @property
    def _kept_size(self) -> int:
        """What the small trader keeps when it answers its margin call with a close."""
        return self.closing.size // 5

    async def _answer_and_fall(self) -> None:
        accounts, began = self.accounts, trio.current_time()
        close = accounts.at_venue("order", 0, MARKET, self.closing.size - self._kept_size, True, 0)
        await accounts.send(self.closing, close)
        for at_s, dollars in ANSWERS:
            await trio.sleep_until(began + at_s)
            answer = accounts.at_vault("deposit", 0, accounts.token, dollars * USD)
            await accounts.send(self.answering, answer)
        await trio.sleep_until(began + FALL_S)
        collateral_ppm = DEPOSIT_USD * 10**22 // (self.failing.size * PRICE_E8)
        await self.feeds.move("ETH-USD", LEFT_PPM - collateral_ppm)
        await trio.sleep(WATCH_S)

    async def _poll(self, holds: Callable[[], Awaitable[object]]) -> None:
        while not await holds():  # noqa: ASYNC110  a chain can only be polled
            await trio.sleep(POLL_S)

    async def _obtain_credit(self, trader: Trader) -> None:
        accounts = self.accounts
        await accounts.send(trader, accounts.at_venue("request_credit", 0, trader.credit))
        await self._poll(lambda: accounts.has_credit(trader))

    async def _open(self) -> None:
        accounts, trader = self.accounts, self.opening
        await self._obtain_credit(trader)
        await accounts.send(trader, accounts.at_venue("order", 0, MARKET, trader.size, False, 0))
        await self._poll(lambda: accounts.size(trader))

    async def _join(self) -> None:
        accounts, trader = self.accounts, self.new
        await accounts.send(trader, accounts.at_vault("deposit", 0, accounts.token, trader.on_hub))
        await self._obtain_credit(trader)

    async def _withdraw(self) -> None:
        accounts, trader = self.accounts, self.leaving
        terms = 0, accounts.token, trader.on_hub // 2, trader.owner
        await accounts.send(trader, accounts.at_vault("request_withdraw", *terms))
        await self._poll(lambda: accounts.cash(trader))

    async def _until_reduced(self, trader: Trader) -> None:
        async def is_reduced() -> bool:
            return await self.accounts.size(trader) < trader.size

        await self._poll(is_reduced)

    async def _follow(self) -> None:
        """Connect, hear a message of a member, and fetch that member's newest blocks."""
        members = self.cluster.keepers
        known = tuple(map(bootstrap_multiaddr, members))
        host = Libp2pNetwork(b"follower".ljust(32), "/ip4/127.0.0.1/tcp/0", known)
        host.set_roles(frozenset(it.keys.peer_id for it in members if it.keys), frozenset())
        try:
            async with trio.open_nursery() as nursery:
                await nursery.start(host.run)
                while True:
                    member = (await host.inbox.receive()).peer
                    with suppress(RemoteFault):
                        await host.request(member, StreamProtocol.SYNC, encode(Sync(1, 1)))
                        break
                nursery.cancel_scope.cancel()
        finally:
            if any(getattr(row, "turned_away", 0) for row in host.peers()):
                self.results.told.append("a follower's first view")

    async def _ask_api(self) -> None:
        await gather([lambda it=it: self._poll(it.ready) for it in self.cluster.keepers])

    async def _watch_alerts(self) -> None:
        while True:
            await trio.sleep(ALERTS_S)
            for member in self.cluster.keepers:
                with suppress(RemoteFault):
                    url = f"http://127.0.0.1:{member.http_port}"
                    page = await request("GET", url, path="/metrics", timeout_s=1)
                    kinds = {*self.results.alerts, *_ALERT.findall(page.body.decode())}
                    self.results.alerts = sorted(kinds)
