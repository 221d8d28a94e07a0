"""Derive a network node's alerts from its running components."""

import re
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from keeper.common.endpoint_url import shown
from keeper.common.units import ChainId
from keeper.contracts.records.bonds import BondStatus, bonds
from keeper.margin.breaker import ABOUT, Board, scope_text
from keeper.node.api.network_status import NetworkStatus
from keeper.node.api.status import STALE_VIEWS_S
from keeper.node.components import NodeComponents
from keeper.node.dashboard.formatting import chain_name, count
from keeper.node.doctor.machine import LOW_FREE, MIN_FREE
from keeper.node.epoch.manager import EpochManager
from keeper.node.epoch.member import MemberWork
from keeper.node.epoch.rule_versions import ending, outdated
from keeper.node.monitoring.alerts import Alert, Remedy
from keeper.node.monitoring.reachability import Reach
from keeper.snapshot.clearing import breakers
from keeper.snapshot.rotation import rotation_of
from keeper.snapshot.state import SnapshotState

PHASES = {
    "starting": "it is catching up with the chains",
    "outdated": "its release lacks the network's rule version",
    "waiting": "it waits until the network has enough keepers with a bond",
    "ceremony": "it is generating the first group key with the other members",
    "registering": "the group key is generated; it must still be registered on every chain",
}
CATCH_UP_S = 20.0
"""Grace period for catching up after a start, or after too few peers were reachable."""
SEAL_GAP = 20
"""Views between the newest final and the newest sealed one; a healthy committee has one or two."""
MISSED_BIDS = 5
"""Uncertified commitments among the last ten. Single ones happen on any busy machine."""
FAULT_S = 60.0
"""How long a policy counts as failing after its last fault."""


class NetworkFaults:
    """Produces the alerts of a network node.

    Args:
        parts: the node's components.
        epochs: provides the active epoch.
        status: provides the chains' status.
        member: returns a keeper's name for its address.
    """

    def __init__(
        self,
        parts: NodeComponents,
        epochs: EpochManager,
        status: NetworkStatus,
        member: Callable[[bytes], str],
    ) -> None:
        self._parts, self._epochs, self._status, self._member = parts, epochs, status, member
        self._faults = (0, -FAULT_S)
        self._began = (0, 0.0)
        self._no_quorum_at = -CATCH_UP_S
        """The last time at which too few members were reachable."""

    def active_alerts(self, now: float) -> Iterator[Alert]:
        """Yield the current alerts."""
        yield from machine(self._parts.home)
        for chain in self._parts.watchers:
            last_error = self._status.last_error(chain)
            if last_error:
                yield unread(chain, last_error)
        yield from unworked(self._status.venue_statuses())
        yield from self._bond()
        network = self._parts.network
        lacking = outdated(network, self._epochs) or ending(network, self._epochs)
        if lacking:
            yield Alert("outdated", "", lacking)
        yield from self._stolen()
        yield from self._consensus(now)
        yield from self._failed_rules()
        yield from self._seat()
        yield from self._tripped()
        yield from self._policy(now)

    def _policy(self, now: float) -> Iterator[Alert]:
        work = self._epochs.work
        if work is None:
            return
        missed = work.trader.recent.count(False)
        if missed >= MISSED_BIDS:
            why = f"{missed} of its last {len(work.trader.recent)} commitments were not certified"
            step = Remedy("Check the machine's load and the round trips:", "keeper peers")
            yield Alert("uncertified", "", why, (step,))
        faults = sum(work.trader.seat.host.faults.values())
        known, last = self._faults
        self._faults = faults, now if faults > known else last  # each epoch counts from zero
        if now - self._faults[1] < FAULT_S:
            step = Remedy("Test the policy:", "keeper policy check")
            why = f"it failed {count(faults, 'time')} in this epoch"
            why += f"; the last: {work.trader.seat.host.last_fault}"
            yield Alert("policy", "", why[:400], (step,))

    def _failed_rules(self) -> Iterator[Alert]:
        shown = self._epochs.shown
        if shown is not None and shown.newest is not None and shown.newest.failures:
            step = Remedy("Report this as a bug, with the output of:", "keeper status --json")
            yield Alert("rule", "", "; ".join(shown.newest.failures)[:400], (step,))

    def _seat(self) -> Iterator[Alert]:
        for wait in self._epochs.waits():
            if wait.code == "barred" or (wait.code == "ceremony" and wait.unlinked):
                step = Remedy("See which links are missing:", "keeper peers")
                yield Alert(wait.code, "", wait.text[:400], (step,))
        reach = self._status.reachability()
        if reach.state is Reach.MOVED:
            step = Remedy("Set p2p.announce in keeper.toml to the new address, or to a DNS name.")
            yield Alert("address", "", reach.text, (step,))

    def _bond(self) -> Iterator[Alert]:
        network = self._parts.network
        newest = self._parts.watchers[network.hub].index.newest
        held = None
        if newest is not None:
            held = bonds(network.chain(network.hub), newest.table).get(self._parts.keys.address)
        match held.status if held else None:
            case BondStatus.TOMBSTONED:
                why = "it signed two conflicting votes and is permanently banned"
                yield Alert(
                    "tombstoned",
                    "",
                    why,
                    (Remedy("Check the remaining bond:", "keeper bond status"),),
                )
            case BondStatus.LEAVING:
                step = Remedy("Check when the bond can be withdrawn:", "keeper bond status")
                yield Alert("leaving", "", "its bond is unbonding", (step,))
            case _:
                pass
        if (rest := self._status.rest()) is not None:
            step = Remedy("See what it did:", "keeper bond status")
            yield Alert("behind", "", rest.text, (step,))

    def _consensus(self, now: float) -> Iterator[Alert]:
        phase, work, committee = self._epochs.phase, self._epochs.work, self._epochs.committee
        if work is None or committee is None:
            waits = "; ".join(wait.text for wait in self._epochs.waits())
            yield Alert("starting", "", waits or PHASES.get(phase, f"it is in phase {phase}"))
            return
        peers = {row.peer: row for row in self._parts.p2p.peers()}
        others = [m for m in committee.members if m.address != self._parts.keys.address]
        linked = [m for m in others if (row := peers.get(m.peer_id)) and row.reachable]
        needed = committee.quorum - 1
        who = Remedy("See which peers are missing:", "keeper peers")
        if isinstance(work, MemberWork) and len(linked) < needed:
            why = f"{count(len(linked), 'other keeper')} can be reached, {needed} are needed"
            yield Alert("quorum", "", why, (who,))
            self._no_quorum_at = now
        elif now - max(self._no_quorum_at, self._since(committee.epoch, now)) < CATCH_UP_S:
            if work.state.final_at is None:
                yield Alert("starting", "", "it waits for the first view of its committee")
        elif work.state.final_at is None or now - work.state.final_at > STALE_VIEWS_S:
            why = "no view became final here " + _ago(now, work.state.final_at)
            yield Alert("stuck", "", why, (Remedy("Why:", "keeper explain"), who))
        elif now - (work.state.sealed_at or self._since(committee.epoch, now)) > STALE_VIEWS_S:
            why = "no view was sealed " + _ago(now, work.state.sealed_at)
            yield Alert("unsealed", "", f"{why}, so no decision reaches the chains", (who,))
        elif work.state.sealed_at and work.state.view - work.state.sealed_view > SEAL_GAP:
            why = (
                f"view {work.state.view:,} is final but the newest sealed view is"
                f" {work.state.sealed_view:,}, so decisions reach the chains late"
            )
            yield Alert("seal_gap", "", why, (who,))
        for member in others:
            if member not in linked:
                name = self._member(member.address)
                yield Alert("member", name, f"{name} cannot be reached", (who,))

    def _since(self, epoch: int, now: float) -> float:
        """Return the time at which this node first saw the epoch active."""
        if self._began[0] != epoch:
            self._began = (epoch, now)
        return self._began[1]

    def _book(self) -> SnapshotState | None:
        shown = self._epochs.shown
        return None if shown is None or shown.newest is None else shown.newest.book

    def board(self) -> Board:
        """Return the tripped breakers in the consensus state."""
        book = self._book()
        state = None if book is None else book.rules.get("breakers")
        return () if state is None else breakers.decode(state).board

    def _stolen(self) -> Iterator[Alert]:
        book = self._book()
        rotation = None if book is None else rotation_of(book)
        if rotation is not None and rotation.stolen:
            why = (
                "the key sealed a decision that no keeper made. The members' votes revoke it,"
                " and a new key is generated; find out whether your home was copied"
            )
            yield Alert("stolen", "", why, (Remedy("Follow the key generation:", "keeper status"),))

    def _tripped(self) -> Iterator[Alert]:
        for trip in self.board():
            step = Remedy(
                "See what it restricts, and for how long:", f"keeper breaker explain {trip.rule}"
            )
            about = f"{trip.rule.value} {scope_text(trip.scope)}"
            yield Alert("breaker", about, f"{scope_text(trip.scope)}: {ABOUT[trip.rule]}", (step,))


def _ago(now: float, at: float | None) -> str:
    return "yet" if at is None else f"for {now - at:.0f} s"


def machine(home: Path) -> Iterator[Alert]:
    """Yield alerts about the disk of the keeper's home."""
    try:
        free = shutil.disk_usage(home).free
    except OSError as error:
        yield Alert("unwritten", "", str(error))
        return
    if free < LOW_FREE:
        why = f"{free // 2**20:,} MiB are free on the disk of the keeper's home"
        step = Remedy("Free some space on the disk of", str(home))
        yield Alert("disk" if free < MIN_FREE else "little_disk", "", why, (step,))


def unworked(venue_statuses: Iterable[Mapping[str, Any]]) -> Iterator[Alert]:
    """Yield an alert for each venue with an error."""
    for venue_status in venue_statuses:
        if last_error := venue_status["trouble"]:
            step = Remedy("See the venue's status:", "keeper status")
            why = f"{venue_status['venue']}: {last_error}"[:200]
            yield Alert("venue", str(venue_status["venue"]), why, (step,))


def unread(chain: ChainId, last_error: str) -> Alert:
    """Return the alert for an unreadable chain, with API keys removed from its URLs."""
    last_error = re.sub(r"\w+://\S+", lambda found: shown(found[0]), last_error)
    step = Remedy("Check its endpoints:", "keeper doctor")
    return Alert("chain", str(chain), f"{chain_name(chain)}: {last_error}"[:200], (step,))
