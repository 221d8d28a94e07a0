"""A keeper's page over a modelled network: real snapshots, awards, history and server.

Traders deposit and open positions, the price falls, keepers bid, one is awarded and paid. Only what
a running node would hold (links, watchers, the epoch at work) stands in.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import trio
from eth_abi.abi import encode as abi_encode

from keeper.chain.gas_estimates import GasEstimates
from keeper.chain.index.accounts import IndexedBlock
from keeper.chain.port import BlockRef, Log
from keeper.common.condition import ok
from keeper.common.hashing import keccak, type_hash
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.timing.clock import NEVER, Clock, Instant
from keeper.common.units import BlockNumber, ChainId
from keeper.devnet.chains import free_port
from keeper.margin.audit import report
from keeper.network.auction_record import auctions_of
from keeper.network.components import NodeComponents
from keeper.network.epoch.member import MemberWork
from keeper.network.live.history import AuctionHistory
from keeper.network.live.page import LivePage
from keeper.network.status.breaker_text import history_subject
from keeper.network.status.consensus_checks import ConsensusConditions
from keeper.network.status.dashboard import NetworkDashboard
from keeper.network.status.network_checks import NetworkConditions
from keeper.network.status.network_status import NetworkStatus
from keeper.network.status.risk import tick_of
from keeper.network.status.snapshots import SnapshotRoutes
from keeper.node.dashboard.event_log import EventLog
from keeper.node.dashboard.overview import Overview
from keeper.node.monitoring.conditions import Monitor
from keeper.node.monitoring.gas_balance import GasBalance, GasBalanceMonitor
from keeper.node.monitoring.notifier import Notifier
from keeper.node.monitoring.restarts import Restarter
from keeper.node.services import Services
from keeper.settings.config import Config
from keeper.settings.sections import ChainSection, Http, NodeSection, SignerSection
from keeper.snapshot.archive import Archive
from keeper.snapshot.clearing.breakers import BreakerRule
from keeper.snapshot.clearing.credit import CreditRule
from keeper.snapshot.clearing.release import ReleaseRule
from keeper.snapshot.clearing.transfer import TransferRule
from keeper.snapshot.committee.rule_sets import MemberRuleSets
from keeper.snapshot.competition.award import AwardRule
from keeper.snapshot.competition.tasks.task import Target
from keeper.snapshot.decision_fields import AwardFields, fields_of
from keeper.snapshot.decisions import Decision
from keeper.snapshot.derive import payload_bytes
from keeper.snapshot.reports.member import ChosenReport
from keeper.web.server import Route, Server
from p2p.consensus.wal import StoreLog
from p2p.port import PeerView, Role
from p2p.scoring import PeerStanding
from p2p.types import Certificate, Committee, Kind, Member
from policies.records.auction import OwnRounds
from tests.support.models.clearing import (
    ETH,
    NETWORK,
    UNIT,
    USD,
    A,
    B,
    ClearingEnv,
    address,
    trader,
)

READY = "return !document.querySelector('#rest').hidden"
"""A script that tells whether the page has shown its first answer."""
ME = b"\x64" * 20
KEEPERS = tuple(bytes([100 + i]) * 20 for i in range(4))
NOW = 1_000.0


def transaction_in(chain: int, block: int) -> bytes:
    """Return the hash of a modelled block's transaction."""
    return keccak(f"{chain} {block}".encode())


class Watched:
    """A stand-in for a node's state of one chain."""

    def __init__(self, at: ChainId, chain_errors: dict[ChainId, str], env: ClearingEnv) -> None:
        self.table_at = env.at
        self._at, self._errors = at, chain_errors
        self.chain, self.index = SimpleNamespace(calls_a_day=0, progress=""), None
        self.behind = self.waiting = ""
        self.is_fetching_table, self.head, self.time = False, None, 0

    @property
    def last_error(self) -> str:
        return self._errors.get(self._at, "")


class _PageClock(Clock):
    def __init__(self, page: DashboardFixture) -> None:
        self._page = page

    def now(self) -> Instant:
        return Instant(self._page.now)


class DashboardFixture:
    """One keeper of four, with its dashboard."""

    def __init__(self, home: Path, traders: int = 12, notifier: Notifier | None = None) -> None:
        self.env = ClearingEnv(
            rules=(BreakerRule(), TransferRule(), ReleaseRule(), CreditRule(), AwardRule())
        )
        self.store = Store(home / "keeper.db")
        self.archive, self.event_log = Archive(self.store), EventLog(self.store)
        self.snapshots = SnapshotRoutes(self.env.setting, self.archive, 1, Mock(free_bonds=dict))
        self.now, self.metrics = NOW, Metrics()
        self.liquidated = b""
        """The account that this keeper liquidated."""
        self.chain_errors: dict[ChainId, str] = {}
        members = tuple(Member(keeper, b"peer" + keeper) for keeper in KEEPERS)
        self.committee = Committee(NETWORK.id, 1, members, b"\0" * 32)
        self.log = StoreLog(self.store)
        self.peers = [
            PeerView(
                m.peer_id,
                Role.COMMITTEE,
                True,
                PeerStanding.GOOD,
                0.0,
                0.012,
                0.02,
                0,
                0,
                0,
                (),
                (),
            )
            for m in members[1:]
        ]
        due_calls = Mock(head_logs={}, orders_problem=lambda _: "")
        quotes = Mock(orders_problem=lambda _: "")
        self.work = Mock(spec=MemberWork, due_calls=due_calls, quotes=quotes, routing=None)
        self.work.last_report = ChosenReport()
        conservation = SimpleNamespace(conditions=lambda: [ok("conservation")])
        self.work.risk, self.work.hedger = (
            SimpleNamespace(tick=None, report=None, conservation=conservation),
            None,
        )
        self.work.session = SimpleNamespace(
            missing_votes=dict,
            lost_logs=(),
            last_error="",
            observation_share=SimpleNamespace(ppm=None),
        )
        self.work.auction = SimpleNamespace(
            policy=SimpleNamespace(host=SimpleNamespace(faults={})),
            filler=None,
            recent=[],
            missed_at=NEVER,
            unfunded=0,
        )
        self.parts = cast(
            NodeComponents,
            SimpleNamespace(
                home=home,
                network=NETWORK,
                parameters=self.env.parameters,
                keys=SimpleNamespace(
                    address=ME,
                    peer_id=members[0].peer_id,
                    operator=b"\1" * 32,
                    signer=SignerSection(),
                ),
                store=self.store,
                archive=self.archive,
                restarter=Restarter(),
                p2p=SimpleNamespace(peers=lambda: self.peers),
                recorder=SimpleNamespace(put=Mock(), own_rounds=OwnRounds()),
                executor=SimpleNamespace(signer_errors=dict, stalls=dict, gas=GasEstimates()),
                watchers={chain: Watched(chain, self.chain_errors, self.env) for chain in (A, B)},
            ),
        )
        self.epochs = cast(
            Any,
            SimpleNamespace(
                phase="member",
                work=self.work,
                committee=self.committee,
                snapshots=self.snapshots,
                waits=list,
                shares=None,
                registry=None,
            ),
        )
        self.status = NetworkStatus(
            self.parts, cast(Any, self.parts.p2p), self.epochs, {}, Services(), lambda: 0
        )
        config = Config(
            home=home,
            node=NodeSection("live"),
            http=Http(1),
            chains=dict.fromkeys((A, B), ChainSection(("http://127.0.0.1:1",))),
        )
        balances = {chain: {"urgent": GasBalance(ME, 10**18, 900)} for chain in (A, B)}
        self.gas, clock = Mock(GasBalanceMonitor, balances=balances), _PageClock(self)
        checks = NetworkConditions(self.parts, self.epochs, self.status, clock)
        self.monitor = Monitor((checks, ConsensusConditions(self.parts, self.epochs, clock)), clock)
        self.dashboard = NetworkDashboard(
            self.parts, self.epochs, self.status, config, self.event_log, self.gas, clock
        )
        self.overview = Overview(
            self.dashboard.name,
            ME,
            self.event_log,
            self.monitor.conditions,
            (self.dashboard,),
            (self.dashboard.accounts,),
            self.dashboard.status_sentence,
            notifier,
            self.metrics,
            clock,
            subject=history_subject,
        )
        self.history = AuctionHistory(self.store)
        self.live_page = LivePage(
            self.parts,
            self.epochs,
            self.overview,
            self.dashboard.accounts,
            self.history,
            self.event_log,
        )
        for model in self.env.chains.values():
            model.log = partial(self._log, model, model.log)  # type: ignore[method-assign]
        for keeper in KEEPERS:
            self.env.bond(keeper)
        self._open(traders)

    def _log(self, model: Any, log: Callable[..., None], *event: Any) -> None:
        """Pass an event to its chain and to the history. A block has one transaction."""
        log(*event)
        block = BlockRef(model.id, BlockNumber(model.number + 1), b"")
        topics = type_hash(event[1]), *event[2]
        data = abi_encode(event[3], event[4:]) if event[3] else b""
        self.history.add_logs(
            [Log(block, 0, transaction_in(model.id, block.number), b"", topics, data)]
        )

    def routes(self) -> dict[str, Route]:
        return self.overview.routes() | self.live_page.routes()

    def _open(self, traders: int) -> None:
        env = self.env
        for at in range(traders):
            env.deposit(trader(at), A, (1_000 + 40 * at) * USD)
            if at < 12:
                env.request_credit(trader(at), 400 * USD)
        self.view()
        for credit in env.snapshot.decisions:
            env.bring(credit)
        for at in range(min(12, traders)):
            env.increase(trader(at), 4 * UNIT - at * UNIT // 4)
        self.view()

    def view(self) -> None:
        """Decide one view, and let the node see it."""
        previous, snapshot = self.snapshots.newest, self.env.view()
        header = snapshot.header
        digest = header.view.to_bytes(32, "big")
        self.archive.add(digest, snapshot, int(self.now * 1000))
        self.archive.add_seal(header.view, (1, 2, 3), int(self.now * 1000))
        self.snapshots.on_final(snapshot)
        self.snapshots.on_seal(header.view)
        for chain, model in self.env.chains.items():
            head = model.head()
            newest = IndexedBlock(head.number, head.hash, head.timestamp, model.table)
            self.parts.watchers[chain].index = cast(
                Any, SimpleNamespace(newest=newest, block={head.number: newest}.get)
            )
        self.log.write(
            (Certificate(1, Kind.FINALIZE, header.view, digest, 0b1111, (bytes(64),) * 4),)
        )
        self.work.state = SimpleNamespace(
            view=header.view,
            sealed_view=header.view,
            final_at=self.now,
            sealed_at=self.now,
            outdated=None,
            application=SimpleNamespace(rule_sets=MemberRuleSets(members=4, quorum=3)),
        )
        payloads = [payload_bytes(snapshot, self.env.attachments)]
        auctions = auctions_of(self.env.setting, previous, snapshot, payloads)
        self.parts.recorder.on_auctions(snapshot, auctions)

    def poll(self, seconds: float = 3.0) -> None:
        """Advance time and poll the dashboard."""
        self.now += seconds
        self.work.state.final_at = self.work.state.sealed_at = self.now
        self.overview.poll(self.now)

    def report(self) -> None:
        """Make the risk report of the newest view."""
        tick = tick_of(self.parts.network, self.parts.parameters, self.env.snapshot)
        risk_report = report.report(tick.book, tick.marks, tick.parameters.breakers, engine="numpy")
        self.work.risk.tick = tick
        self.work.risk.report = risk_report

    def liquidate(self, price: int = 1_820, best_bidder: bytes = ME) -> None:
        """Drop the price until accounts are liquidatable, and let the winner close the weakest."""
        award = self.award(price, best_bidder)
        self.execute(award, fields_of(award, AwardFields).ranks[0])

    def award(self, price: int = 1_820, best_bidder: bytes = ME) -> Decision:
        """Drop the price, and return the award of the weakest account once its turn has begun."""
        env = self.env
        env.prices[ETH] = price * 10**8
        self.view()
        self.poll()
        account = min(
            env.snapshot.margins, key=lambda candidate: env.snapshot.margins[candidate].health_ppm
        )
        subject = Target(B, account, address(B, "Perps"), ETH).subject
        bidders = sorted(KEEPERS, key=lambda keeper: keeper != best_bidder)
        vectors = [
            env.commit(one, {subject: (90 - at) * USD // 10}) for at, one in enumerate(bidders)
        ]
        self.view()
        for vector in vectors:
            env.reveal(vector)
        self.view()
        self.poll()
        self.liquidated = account
        (award,) = (one for one in env.snapshot.decisions if one.kind == "Award")
        while env.chains[B].now < env.competition.awards[-1].start:
            self.view()
        return award

    def execute(self, award: Decision, keeper: bytes = ME) -> None:
        """Let a keeper execute an award, and the node see it."""
        self.env.execute(award, keeper)
        self.view()
        self.poll()

    def collect(self) -> None:
        """Let the network decide and execute the transfers that are due."""
        for _ in range(4):
            self.view()
            for transfer in self.env.snapshot.decisions:
                if transfer.kind == "Transfer":
                    self.env.bring(transfer)


@asynccontextmanager
async def served(overview: Overview | DashboardFixture) -> AsyncIterator[str]:
    """Serve a page on loopback for the length of the block; yield its address."""
    port = free_port()
    async with trio.open_nursery() as nursery:
        await nursery.start(Server("127.0.0.1", port, overview.routes()).run)
        yield f"http://127.0.0.1:{port}/"
        nursery.cancel_scope.cancel()
