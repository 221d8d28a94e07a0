"""The dashboard of a network keeper: committee members, earnings and risk.

It only reads the components of the running node and makes no decisions. `epochs.work` runs the
active epoch, and a watcher indexes one chain.

In the JSON, `say` is a summary sentence, `state` a row's severity (`SOON` is a warning, `ACT` is
critical), `standing` its label, and `uusd` millionths of a dollar.
"""

from collections import deque
from collections.abc import Mapping, Sequence
from typing import Any

from keeper.bridges.shipment_store import ShipmentStore
from keeper.common.amounts import truncated_dollars
from keeper.common.formatting import (
    chain_name,
    count,
    keeper_name,
    rate_text,
    sentence,
    short,
    title,
)
from keeper.common.json_object import Json
from keeper.common.timing.clock import CLOCK, Clock
from keeper.common.units import ChainId
from keeper.margin.audit.report import Report
from keeper.margin.breaker import LEVELS_BY_RULE
from keeper.margin.cover import CoverLevel
from keeper.network.components import NodeComponents
from keeper.network.epoch.manager import EpochManager
from keeper.network.epoch.member import MemberWork
from keeper.network.status.accounts import NetworkAccounts
from keeper.network.status.breaker_text import cause_text
from keeper.network.status.network_events import NetworkEvents
from keeper.network.status.network_status import NetworkStatus
from keeper.network.status.pools import pool_statuses
from keeper.network.status.rpc_costs import RpcCosts
from keeper.node.dashboard.earnings import Earnings
from keeper.node.dashboard.event_log import EventLog
from keeper.node.dashboard.objects import (
    ChainStateRow,
    MemberRow,
    NetworkSection,
    PoolRow,
    RiskSection,
    ShockRow,
    StateRow,
    TripRow,
)
from keeper.node.dashboard.routing_history import RoutingHistory
from keeper.node.monitoring.alerts import Urgency
from keeper.node.monitoring.gas_balance import GasBalanceMonitor
from keeper.settings.config import Config
from keeper.transactions.ledger import TransactionLedger
from p2p.consensus.wal import StoreLog
from p2p.port import PeerView
from p2p.types import Committee, Kind, Member

RECENT_VIEWS = 5
"""A member agrees if it signed one of this many views; a certificate may omit a slow signer."""
VIEW_SAMPLES = 20
"""Polls over which the view rate is measured: one minute."""
PRICE_FALLS_PPM = (50_000, 100_000, 200_000, 300_000, 500_000)
COVER_URGENCY = {
    None: Urgency.UNKNOWN,
    CoverLevel.COVERED: Urgency.FINE,
    CoverLevel.LOW: Urgency.SOON,
    CoverLevel.DELEVERAGING: Urgency.SOON,
    CoverLevel.INSOLVENT: Urgency.ACT,
}


class NetworkDashboard:
    """The dashboard's data source for a node in a network.

    Args:
        parts: the node's components.
        epochs: provides the active epoch.
        status: provides the chains' status.
        config: provides the mode, and the price market of each chain's native token.
        event_log: the stored history.
        gas: the balances of the sending accounts.
        clock: measures the intervals.
    """

    def __init__(
        self,
        parts: NodeComponents,
        epochs: EpochManager,
        status: NetworkStatus,
        config: Config,
        event_log: EventLog,
        gas: GasBalanceMonitor,
        clock: Clock = CLOCK,
    ) -> None:
        self._parts = parts
        self._epochs = epochs
        self._status = status
        self._native_markets = config.native_token_markets
        self._config, self._gas, self._unfunded = config, gas, 0
        self._consensus_log = StoreLog(parts.store)
        self._view_samples: deque[tuple[float, int]] = deque(maxlen=VIEW_SAMPLES)
        self._earnings = Earnings(
            event_log.income, TransactionLedger(parts.store), gas, self._native_price
        )
        self.accounts = NetworkAccounts(parts.network, lambda: epochs.snapshots, event_log)
        self._rpc_costs = RpcCosts(parts, config, event_log.income, clock)
        self._routing = RoutingHistory(ShipmentStore(parts.store), event_log)
        me = parts.keys.address
        self._events = NetworkEvents(me, parts.archive, self.accounts, event_log)
        parts.recorder.on_entry = self._events.on_record_entry

    def poll(self, now: float) -> None:
        """Sample the accounts, the new decisions and the current view."""
        self.accounts.poll(now)
        self._events.poll()
        self._rpc_costs.poll()
        self._routing.poll()
        self._earnings.poll()
        if (work := self._epochs.work) is not None:
            self._view_samples.append((now, work.state.view))
            if work.auction.unfunded > self._unfunded:
                self._gas.doubt()
            self._unfunded = work.auction.unfunded

    def _native_price(self, chain: ChainId) -> int:
        """Return the agreed price of a chain's native token in 10**-8 USD, or 0."""
        if (snapshots := self._epochs.snapshots) is None or snapshots.newest is None:
            return 0
        price = snapshots.newest.state.prices.get(self._native_markets.get(chain, b""))
        return 0 if price is None else price.price_e8

    # names

    @property
    def committee(self) -> Committee | None:
        """The committee of the active epoch."""
        return self._epochs.committee

    def name(self) -> str:
        """Return this keeper's name and mode."""
        return f"{keeper_name(self._parts.keys.address)}, {self._config.modes_text}"

    # dashboard sections

    def status_sentence(self) -> str:
        """Return the status sentence for when there is no alert."""
        committee, work = self.committee, self._epochs.work
        if committee is None or work is None:
            return "It is reading its chains."
        role = "It verifies the committee's views without voting."
        if isinstance(work, MemberWork):
            role = f"It is member {committee.index_of(self._parts.keys.address)} of the committee."
            if (share := work.session.observation_share.ppm) is not None:
                role += f" Its observation is in {rate_text(share)} of the newest blocks."
        quorum = _quorum_text(committee, self._member_rows(committee, work.state.view))
        # `waits` lists everything that this keeper or its committee is waiting for.
        return " ".join([role, quorum, *(sentence(wait.text) for wait in self._epochs.waits())])

    def sections(self, now: float) -> dict[str, dict[str, Any]]:
        """Return the dashboard sections of a network keeper."""
        earnings = self._earnings.section()
        earnings["say"] += self._rpc_costs.rpc_text()
        by_name: dict[str, dict[str, Any]] = {"network": self._network(now), "money": earnings}
        if isinstance(self._epochs.work, MemberWork):
            by_name["risk"] = self._risk(self._epochs.work.risk.report)
        return by_name

    def _member_rows(self, committee: Committee, view: int) -> list[Json[MemberRow]]:
        """Return one row per member, from the signers of the newest views and the peer links."""
        signers: set[int] = set()
        for number in range(max(1, view - RECENT_VIEWS + 1), view + 1):
            certificate = self._consensus_log.certificate(committee.epoch, Kind.FINALIZE, number)
            signers |= set(certificate.signers) if certificate else set()
        peers = {row.peer: row for row in self._parts.p2p.peers()}
        me, missing = self._parts.keys.address, self._status.missing_votes()
        # A member that cannot read a chain signs certificates, but does not vote for proposals.
        return [
            _member(
                seat,
                member,
                member.address == me,
                seat in signers,
                peers.get(member.peer_id),
                votes=seat not in missing,
            )
            for seat, member in enumerate(committee.members)
        ]

    def _network(self, now: float) -> Json[NetworkSection]:
        committee, work = self.committee, self._epochs.work
        rows: list[Json[MemberRow]] = []
        summary = "No committee is active yet."
        if committee is not None and work is not None:
            rows = self._member_rows(committee, work.state.view)
            summary = f"{_quorum_text(committee, rows)} The newest view is {work.state.view:,}"
            view_s = self._view_duration_s()
            summary += f"; a new one comes every {view_s:.1f} s." if view_s else "."
        return NetworkSection(
            title="Network",
            caption=summary,
            members=rows,
            chains=[self._chain(c) for c in self._parts.watchers],
            venues=self._status.services.venue_rows(),
            hedged=_hedged(work),
            has_live_page=True,
            pools=self._pools(),
        ).json()

    def _pools(self) -> list[Json[PoolRow]]:
        snapshots = self._epochs.snapshots
        if snapshots is None or snapshots.newest is None:
            return []
        return [
            PoolRow(
                id=str(pool.chain),
                name=title(chain_name(pool.chain)),
                utilization_ppm=pool.utilization_ppm,
                borrowing_rate_ppm=pool.borrowing_rate_ppm,
                yield_ppm=pool.yield_ppm,
                state=COVER_URGENCY[pool.level],
                label=pool.level or "not measured",
                cover_ppm=pool.cover_ppm,
            ).json()
            for pool in pool_statuses(snapshots.setting, snapshots.newest)
        ]

    def _view_duration_s(self) -> float | None:
        """Return the recent average duration of a view."""
        if len(self._view_samples) < 2:
            return None
        (before, old), (after, new) = self._view_samples[0], self._view_samples[-1]
        return (after - before) / (new - old) if new > old else None

    def _chain(self, chain: ChainId) -> Json[ChainStateRow]:
        watcher, last_error = self._parts.watchers[chain], self._status.last_error(chain)
        newest, behind = watcher.index.newest, watcher.behind
        return ChainStateRow(
            id=str(chain),
            name=title(chain_name(chain)),
            state=Urgency.ACT if last_error or behind else Urgency.FINE,
            label="silent" if last_error else "behind" if behind else "read",
            final=newest.number if newest else None,
            head=watcher.head.number if watcher.head else None,
            age_s=max(0, CLOCK.unix_s() - watcher.time) if watcher.time else None,
        ).json()

    def _risk(self, report: Report | None) -> Json[RiskSection]:
        trips = self._status.tripped_breakers()
        text = (
            f"{count(len(trips), 'breaker has', 'breakers have')} tripped."
            if trips
            else ("No breaker has tripped.")
        )
        points = (
            [] if report is None else [p for p in report.points if p.fall_ppm in PRICE_FALLS_PPM]
        )
        largest = max((p.liquidated for p in points), default=0) or 1
        fall = next((p for p in points if p.fall_ppm == 100_000), None)
        if fall is not None:
            text += (
                f" If prices fell by 10 % at once, {truncated_dollars(fall.liquidated)[:-3]}"
                f" would be liquidated, leaving {truncated_dollars(fall.bad_debt)[:-3]}"
                " of bad debt."
            )
        return RiskSection(
            caption=text,
            falls=[
                ShockRow(
                    id=p.fall_ppm,
                    fall_ppm=p.fall_ppm,
                    liquidated_uusd=p.liquidated,
                    bad_debt_uusd=p.bad_debt,
                    share=round(p.liquidated / largest, 3),
                ).json()
                for p in points
            ],
            breakers=[
                TripRow(
                    id=f"{trip.rule} {trip.scope.hex()}",
                    name=title(cause_text(trip)),
                    state=Urgency.SOON,
                    holds=", ".join(action.name.lower() for action, _ in LEVELS_BY_RULE[trip.rule])
                    if trip.grades
                    else "nothing",
                ).json()
                for trip in trips
            ],
        ).json()


def _hedged(work: object) -> list[Json[StateRow]]:
    """Return one row per asset that the hedger, a policy, trades for this keeper's accounts."""
    hedger = work.hedger if isinstance(work, MemberWork) else None
    coins = [] if hedger is None else hedger.status()["coins"]
    return [
        StateRow(id=coin["coin"], name=coin["coin"], explanation=coin["says"]).json()
        for coin in coins
    ]


def _quorum_text(committee: Committee, rows: Sequence[Mapping[str, Any]]) -> str:
    """Return how many members agree, with a warning if the quorum is at risk or lost."""
    agreeing = sum(row["state"] == Urgency.FINE for row in rows)
    text = (
        f"{agreeing} of {count(committee.size, 'member')} {'agrees' if agreeing == 1 else 'agree'}."
    )
    if agreeing < committee.quorum:
        return f"{text} Consensus needs {committee.quorum}."
    if agreeing == committee.quorum and committee.size > 1:
        return f"{text} If one more fails, consensus loses its quorum."
    return text


def _member(
    seat: int, member: Member, is_self: bool, agrees: bool, row: PeerView | None, *, votes: bool
) -> Json[MemberRow]:
    """Return one member's row; `agrees` is whether it signed one of the newest views.

    `row` describes the connection to the member.
    """
    state, standing = Urgency.FINE, "agrees"
    if not is_self and (row is None or not row.reachable):
        state, standing = Urgency.SOON, "silent"
    if row is not None and row.standing.value != "good":
        state, standing = Urgency.SOON, row.standing.value
    elif not votes and state is Urgency.FINE:
        state, standing = Urgency.SOON, "does not vote"
    elif not agrees and state is Urgency.FINE:
        state, standing = Urgency.UNKNOWN, "late"
    return MemberRow(
        id=seat,
        name=f"Member {seat} ({'yours' if is_self else short(member.address)})",
        state=state,
        label=standing,
        round_trip_ms=_ms(row.round_trip_s if row else None),
        late_ms=_ms(row.lateness_s if row else None),
    ).json()


def _ms(seconds: float | None) -> int | None:
    return None if seconds is None else round(seconds * 1000)
