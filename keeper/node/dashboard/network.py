"""A keeper in a network, as its owner sees it: what is wrong, who agrees, what is at risk.

Everything is read from the parts of the running node; nothing here decides anything.
"""

import time
from collections import deque
from collections.abc import Iterator
from typing import Any

from keeper.common.units import ChainId
from keeper.margin.breaker import ABOUT, GRADES, TripRule, scope_text
from keeper.margin.marks import Marks
from keeper.margin.report import Report
from keeper.node.api.network_status import NetworkStatus
from keeper.node.components import NodeComponents
from keeper.node.dashboard.accounts import NetworkAccounts
from keeper.node.dashboard.earnings import Earnings
from keeper.node.dashboard.event_log import EventLog
from keeper.node.dashboard.formatting import chain_name, count, dollars, sentence, short, title
from keeper.node.dashboard.network_events import NetworkEvents
from keeper.node.dashboard.network_income import NetworkIncome
from keeper.node.dashboard.venues import venue_rows
from keeper.node.epoch.manager import EpochManager
from keeper.node.epoch.member import MemberWork
from keeper.node.monitoring.alerts import Alert, Urgency
from keeper.node.monitoring.gas_balance import GasBalanceMonitor
from keeper.node.monitoring.network_checks import NetworkFaults
from keeper.settings.config import Config
from keeper.transactions.accounts import account_of
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import SenderRole
from p2p.consensus.wal import StoreLog
from p2p.port import PeerView
from p2p.types import Committee, Kind

PACE = 20
"""Looks over which the pace of views is taken: a minute."""
GAS_S = 60.0
"""Time between two reads of the gas balances: 1,440 calls a day on each chain."""
FALLS_PPM = (50_000, 100_000, 200_000, 300_000, 500_000)


class NetworkDashboard:
    """What one node of a network has to tell its owner.

    Args:
        parts: what the node has.
        epochs: which epoch is at work.
        status: what its chains say.
        config: what it may do with its keys, and whose price is each chain's coin's.
        diary: where its history is kept.
    """

    def __init__(
        self,
        parts: NodeComponents,
        epochs: EpochManager,
        status: NetworkStatus,
        config: Config,
        diary: EventLog,
    ) -> None:
        self._parts, self._epochs, self._status, self._coins = parts, epochs, status, config.coins
        self._config = config
        self._log = StoreLog(parts.store)
        self._pace: deque[tuple[float, int]] = deque(maxlen=PACE)
        self._faults = NetworkFaults(parts, epochs, status, self.member)
        chains = {chain: watcher.chain for chain, watcher in parts.watchers.items()}
        lanes = SenderRole if config.node.mode == "live" else ()
        senders = {lane.value: account_of(parts.keys, lane) for lane in lanes}
        self._purse = GasBalanceMonitor(chains, senders, time.time, parts.executor.unsigned, GAS_S)
        self._money = Earnings(diary, TransactionLedger(parts.store), self._purse, self._coin)
        self.accounts = NetworkAccounts(
            parts.network, parts.parameters, lambda: epochs.shown, self._marks, diary
        )
        self._income = NetworkIncome(parts, config, diary, lambda: epochs.shown)
        me = parts.keys.address
        self._tale = NetworkEvents(
            me, parts.archive, self.accounts, diary, self._coin, self.member, self._income.decided
        )
        parts.recorder.heard = self._tale.hear

    async def run(self) -> None:
        """Read balances and clocks until cancelled."""
        await self._purse.run()

    def look(self, now: float) -> None:
        """Note how accounts, decisions and views went on."""
        self.accounts.look(now)
        self._tale.look()
        self._income.look(now)
        if self._epochs.work is not None:
            self._pace.append((now, self._epochs.work.state.view))

    def troubles(self, now: float) -> Iterator[Alert]:
        """Yield everything that is wrong now."""
        yield from self._faults.troubles(now)
        yield from self._purse.troubles()

    def _marks(self) -> Marks | None:
        work = self._epochs.work
        tick = work.risk.tick if isinstance(work, MemberWork) else None
        return None if tick is None else tick.marks

    def _coin(self, chain: ChainId) -> int:
        """Return the agreed price of a chain's coin in 10**-8 USD, or 0."""
        shown = self._epochs.shown
        newest = None if shown is None else shown.newest
        price = None if newest is None else newest.book.prices.get(self._coins.get(chain, b""))
        return 0 if price is None else price.price_e8

    # who is who

    @property
    def committee(self) -> Committee | None:
        """The committee of the epoch at work."""
        return self._epochs.committee

    def member(self, address: bytes) -> str:
        """Return the name of a keeper: its seat, or its address where it has none."""
        committee = self.committee
        seat = None if committee is None else committee.index_of(address)
        return f"Keeper {short(address)}" if seat is None else f"Keeper {seat}"

    def name(self) -> str:
        """Return this keeper's name, and what it may do."""
        return f"{self.member(self._parts.keys.address)}, {self._config.modes_text}"

    # what is so

    def say(self) -> str:
        """Return the sentence for when nothing is wrong."""
        committee = self.committee
        if committee is None:
            return "It follows its chains."
        others = committee.size - 1
        does = f"It agrees with {count(others, 'other')}." if others else "It decides alone."
        if not isinstance(self._epochs.work, MemberWork):
            does = f"It follows what {count(committee.size, 'keeper')} agree on, and checks it."
        return " ".join([does, *(sentence(wait.text) for wait in self._epochs.waits())])

    def parts(self, now: float) -> dict[str, dict[str, Any]]:
        """Return the parts of the page that only a network has."""
        money = self._money.part()
        money["say"] += self._income.rpc_text()
        found = {"network": self._network(now), "money": money}
        if isinstance(self._epochs.work, MemberWork):
            found["risk"] = self._risk(self._epochs.work.risk.report)
        return found

    def _network(self, now: float) -> dict[str, Any]:
        committee, work = self.committee, self._epochs.work
        rows: list[dict[str, Any]] = []
        say = "No committee is at work yet."
        if committee is not None and work is not None:
            view = work.state.view
            signers: set[int] = set()
            for number in range(max(1, view - 4), view + 1):
                held = self._log.certificate(committee.epoch, Kind.FINALIZE, number)
                signers |= set(held.signers) if held else set()
            peers = {row.peer: row for row in self._parts.p2p.peers()}
            for seat, member in enumerate(committee.members):
                mine = member.address == self._parts.keys.address
                rows.append(_member(seat, mine, seat in signers, peers.get(member.peer_id)))
            agree = sum(row["state"] == Urgency.FINE for row in rows)
            say = f"{agree} of {count(committee.size, 'keeper')} agree on view {view:,}"
            say += f"; a new one comes every {pace:.1f} s." if (pace := self._seconds()) else "."
            spare = agree - committee.quorum
            if spare == 0 and committee.size > 1:
                say += " If one more is lost, nothing is decided."
        return {
            "title": "Network",
            "say": say,
            "members": rows,
            "chains": [self._chain(c) for c in self._parts.watchers],
            "venues": venue_rows(self._status.desks()),
            "hedged": _hedged(work),
        }

    def _seconds(self) -> float | None:
        """Return how long a view takes lately."""
        if len(self._pace) < 2:
            return None
        (before, old), (after, new) = self._pace[0], self._pace[-1]
        return (after - before) / (new - old) if new > old else None

    def _chain(self, chain: ChainId) -> dict[str, Any]:
        newest, trouble = self._parts.watchers[chain].index.newest, self._status.trouble(chain)
        return {
            "id": str(chain),
            "name": title(chain_name(chain)),
            "state": Urgency.ACT if trouble else Urgency.FINE,
            "standing": "silent" if trouble else "read",
            "final": newest.number if newest else None,
            "age_s": max(0, int(time.time()) - newest.timestamp) if newest else None,
        }

    def _risk(self, report: Report | None) -> dict[str, Any]:
        board = self._faults.board()
        said = (
            f"{count(len(board), 'breaker has', 'breakers have')} tripped."
            if board
            else ("No breaker has tripped.")
        )
        points = [] if report is None else [p for p in report.points if p.fall_ppm in FALLS_PPM]
        most = max((p.liquidated for p in points), default=0) or 1
        tenth = next((p for p in points if p.fall_ppm == 100_000), None)
        if tenth is not None:
            said += (
                f" If prices fell by 10 % at once, {dollars(tenth.liquidated)[:-3]} would be "
                f"liquidated and {dollars(tenth.bad_debt)[:-3]} stay unpaid."
            )
        return {
            "say": said,
            "falls": [
                {
                    "id": p.fall_ppm,
                    "fall_ppm": p.fall_ppm,
                    "liquidated_uusd": p.liquidated,
                    "bad_debt_uusd": p.bad_debt,
                    "share": round(p.liquidated / most, 3),
                }
                for p in points
            ],
            "breakers": [
                {
                    "id": f"{trip.rule} {trip.scope.hex()}",
                    "name": f"{scope_text(trip.scope)}: {ABOUT[trip.rule]}",
                    "state": Urgency.SOON,
                    "holds": _holds(trip.rule),
                }
                for trip in board
            ],
        }


def _hedged(work: object) -> list[dict[str, Any]]:
    """Return a line per coin that a keeper hedges."""
    hedger = work.hedger if isinstance(work, MemberWork) else None
    coins = [] if hedger is None else hedger.status()["coins"]
    return [{"id": coin["coin"], "name": coin["coin"], "says": coin["says"]} for coin in coins]


def _member(seat: int, mine: bool, agrees: bool, row: PeerView | None) -> dict[str, Any]:
    """Return one keeper's line."""
    state, standing = Urgency.FINE, "agrees"
    if not mine and (row is None or not row.reachable):
        state, standing = Urgency.SOON, "silent"
    if row is not None and row.standing.value != "good":
        state, standing = Urgency.SOON, row.standing.value
    elif not agrees and state is Urgency.FINE:
        state, standing = Urgency.UNKNOWN, "late"
    return {
        "id": seat,
        "name": f"Keeper {seat}, yours" if mine else f"Keeper {seat}",
        "state": state,
        "standing": standing,
        "round_trip_ms": _ms(row.round_trip_s if row else None),
        "late_ms": _ms(row.lateness_s if row else None),
    }


def _ms(seconds: float | None) -> int | None:
    return None if seconds is None else round(seconds * 1000)


def _holds(rule: TripRule) -> str:
    """Return which actions a breaker holds back."""
    return ", ".join(action.name.lower() for action, _ in GRADES[rule])
