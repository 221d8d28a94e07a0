"""Serve the live page, and read the node's components for it while a visitor watches."""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from keeper.common.json_object import Json
from keeper.common.schedule import Schedule
from keeper.common.timing.aligned_sleep import aligned_sleep
from keeper.common.timing.clock import CLOCK
from keeper.common.units import ChainId
from keeper.contracts.records import bonds
from keeper.network.bond_use import bonds_at
from keeper.network.components import NodeComponents
from keeper.network.epoch.manager import EpochManager
from keeper.network.epoch.member import MemberWork
from keeper.network.epoch.session import IndexTables
from keeper.network.live import auctions
from keeper.network.live.explorer import Explorer
from keeper.network.live.history import AuctionHistory
from keeper.network.live.objects import LiveAuction, LiveNode
from keeper.network.live.outcomes import AuctionOutcomes
from keeper.network.live.peers import peer_rows
from keeper.network.live.policy_names import PolicyNames
from keeper.network.live.scoreboard import LiveScoreboard
from keeper.network.live.views import ViewTimeline
from keeper.network.status.accounts import NetworkAccounts
from keeper.node.api.status import json_response
from keeper.node.dashboard.event_log import EventLog
from keeper.node.dashboard.overview import Overview
from keeper.node.policy_runtime.control import control_of
from keeper.snapshot.competition.state import auctions_in
from keeper.snapshot.types import Snapshot
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.accounts import account_of
from keeper.web.assets import static_file_route
from keeper.web.server import Route, Send, StreamingResponse
from p2p.consensus.wal import StoreLog
from p2p.types import Committee, Member
from policies.records.auction import AuctionRecord

FRAME_S = 1.0
"""The interval of the page's events. The browser animates the time between them."""
SCRIPTS = ("main", "draw", "peers", "views", "auctions", "ranking", "explorer")


def file_routes() -> dict[str, Route]:
    """Return the handler of each of the page's files."""
    return {
        "/network": static_file_route("network/page.html", "text/html"),
        "/common.js": static_file_route("common.js", "text/javascript"),
        "/network/theme.css": static_file_route("theme.css", "text/css"),
        "/network/page.css": static_file_route("network/page.css", "text/css"),
    } | {
        f"/network/{name}.js": static_file_route(f"network/{name}.js", "text/javascript")
        for name in SCRIPTS
    }


class LivePage:
    """The routes of the live page, on a member or a follower."""

    def __init__(
        self,
        parts: NodeComponents,
        epochs: EpochManager,
        overview: Overview,
        accounts: NetworkAccounts,
        history: AuctionHistory,
        event_log: EventLog,
    ) -> None:
        self._parts, self._epochs, self._overview = parts, epochs, overview
        self._scoreboard = LiveScoreboard(
            parts.network,
            parts.store,
            IndexTables(parts.watchers).at,
            parts.parameters.clearing.transfer_minimum,
            parts.keys.address,
        )
        self._scoreboard.on_view = AuctionOutcomes(
            parts.keys.address, history, event_log, parts.recorder.own_rounds, self._block_time
        ).on_view
        self._scoreboard.stored_execution = history.execution_of
        self._explorer = Explorer(
            parts.network,
            history,
            accounts,
            lambda: epochs.snapshots.newest if epochs.snapshots else None,
            lambda: self._scoreboard.state.missed_views,
        )
        self._policies = PolicyNames(parts.home, parts.keys.address, control_of(parts.store))
        self._views = ViewTimeline(
            parts.network, parts.archive, StoreLog(parts.store), self._committee_of
        )
        self._bond_records: object = None
        self._bonds: Mapping[bytes, bonds.BondRecord] = {}
        self._bonded_peers: Mapping[bytes, bytes] = {}
        self._results: tuple[int, list[Json[LiveAuction]]] | None = None
        """The scoreboard's revision, and its rows."""
        self._latest: dict[str, Any] = {}
        self._readings = Schedule()
        parts.recorder.on_auctions = self._on_auctions
        parts.recorder.on_lost_race = self._scoreboard.on_lost_race
        parts.recorder.on_failure = self._scoreboard.on_failure
        self._scoreboard.on_ended = parts.recorder.put
        name_payees = self._scoreboard.state.direct_fills.name_payees
        name_payees({parts.keys.address: account_of(parts.keys, SenderRole.SETTLEMENT)})
        parts.recorder.on_payees = name_payees

    def _on_auctions(self, snapshot: Snapshot, recorded: Sequence[AuctionRecord]) -> None:
        update = partial(self._scoreboard.on_final, recorded=recorded)
        self._parts.restarter.call("scoreboard", update, snapshot)
        self._policies.share()

    def routes(self) -> dict[str, Route]:
        """Return the handler of each path of the page."""
        return file_routes() | {
            "/network/state": lambda _: json_response(self.sections()),
            "/network/events": lambda _: StreamingResponse(self._stream),
            "/network/search": self._explorer.route,
        }

    def sections(self) -> dict[str, Any]:
        """Read every section of the page."""
        work, snapshots = self._epochs.work, self._epochs.snapshots
        if work is not None:
            self._views.update(work.state.view)
        self._read_bonds()
        scoreboard = self._scoreboard
        if self._results is None or self._results[0] != scoreboard.revision:
            self._results = scoreboard.revision, auctions.awarded_rows(scoreboard.state)
        opened = []
        competing = {}
        if snapshots is not None and snapshots.newest is not None:
            opened = auctions.open_rows(auctions_in(snapshots.newest.state.rules))
            parameters = snapshots.newest.parameters(snapshots.setting)
            competing = bonds_at(self._parts.network, parameters, snapshots.newest, self._bonds)
        return {
            "node": self._node(),
            "verdict": self._overview.verdict_section(),
            "views": list(self._views.rows.values()),
            "auctions": [*opened, *self._results[1]],
            "ranking": scoreboard.ranking(self._bonds, self._policies.known(), competing),
        }

    async def _stream(self, send: Send) -> None:
        """Send the changed sections in every frame. All visitors share one reading."""
        sent: dict[str, Any] = {}
        while True:
            if self._readings.start_if_due(FRAME_S / 2):
                self._latest = self.sections()
            changed = {name: part for name, part in self._latest.items() if part != sent.get(name)}
            if "views" in changed:
                known = {row["view"]: row for row in sent.get("views", ())}
                changed["views"] = [
                    row for row in changed["views"] if known.get(row["view"]) is not row
                ]
            sent = self._latest
            await send(b"data: %s\n\n" % json_response(changed).body)
            await aligned_sleep(FRAME_S)

    def _node(self) -> Json[LiveNode]:
        keys, committee, work = self._parts.keys, self._epochs.committee, self._epochs.work
        now_ms = CLOCK.unix_ms()
        return LiveNode(
            now_ms=now_ms,
            address=keys.address,
            epoch=committee.epoch if committee else None,
            quorum=committee.quorum if committee else None,
            tick_ms=self._parts.network.tick_ms,
            final_ms=self._views.final_ms,
            peers=peer_rows(
                Member(keys.address, keys.peer_id),
                committee.members if committee else (),
                self._bonded_peers,
                self._parts.p2p.peers(),
                late=self._views.late(committee) if committee else (),
                voters=self._views.voters(now_ms),
                missing_seats=work.session.missing_votes() if isinstance(work, MemberWork) else (),
            ),
        ).json()

    def _block_time(self, chain: int, number: int) -> int:
        block = self._parts.watchers[ChainId(chain)].index.block(number)
        return block.timestamp if block else 0

    def _committee_of(self, number: int) -> Committee | None:
        current, registry = self._epochs.committee, self._epochs.registry
        if current is not None and current.epoch == number:
            return current
        epoch = registry.epoch(number)
        return None if epoch is None else registry.committee(epoch)

    def _read_bonds(self) -> None:
        """Read the bonds again if their records have changed."""
        hub = self._parts.network.chain(self._parts.network.hub)
        newest = self._parts.watchers[hub.id].index.newest
        if newest is None:
            return
        table = newest.table
        contract = hub.contract("Bonds") or b""
        records = [table.events.get(contract + one) for one in (bonds.BOND_TOPIC, bonds.PEER_TOPIC)]
        if records != self._bond_records:
            self._bond_records, self._bonds = records, bonds.bonds(hub, table)
            self._bonded_peers = {
                keeper: peer
                for keeper, peer in bonds.peers(hub, table).items()
                if keeper in self._bonds and self._bonds[keeper].status.can_compete
            }
