"""Describe each thing that a keeper waits for while a network starts or its committee changes.

A `Rotation` is the agreed state of the committee change: the `selected` members, the tick at which
their ceremony `begins`, and the resulting `group_key`. Its `since` is the first tick of the current
epoch. The seat price is the bond that a newcomer needs: half of the members' median bond.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

from eth_utils.address import to_checksum_address

from keeper.chain.index.table import Table
from keeper.common.units import ChainId
from keeper.contracts.records.bonds import BondStatus
from keeper.contracts.records.bonds import bonds as bond_records
from keeper.contracts.records.committee import (
    bonded,
    departing,
    group_key_of,
    pending,
    unique_by_peer_id,
)
from keeper.settings.network import NetworkSpec
from keeper.snapshot.bitcoin import has_unmoved_coins
from keeper.snapshot.committee.approvals import approvals_in
from keeper.snapshot.committee.rotation import COIN_WAIT_S, Rotation, rotation_in
from keeper.snapshot.types import EpochSetting, Snapshot
from p2p.consensus.quorum import faults, quorum
from p2p.identity import peer_id_text
from p2p.port import PeerView

Links = Mapping[bytes, PeerView]


@dataclass(frozen=True, slots=True)
class Wait:
    """One wait. `until` is its end in Unix seconds, or None if it depends on a person."""

    code: str
    description: str
    until: int | None = None
    unlinked: bool = False
    """Whether a ceremony waits for a member to which there is no link."""

    @property
    def text(self) -> str:
        """The wait as a clause, with its end."""
        if self.until is None:
            return self.description
        return f"{self.description} until {date_text(self.until)}"


def date_text(at: int) -> str:
    """Return Unix seconds as a date and time."""
    return f"{datetime.fromtimestamp(at, UTC):%Y-%m-%d %H:%M:%S} UTC"


def unbonding(until: int | None, now: int) -> Wait:
    """Return the wait of a leaving keeper; `until` is None while unread, `now` the hub's time."""
    if until is None:
        return Wait("unbonding", "this keeper's bond is unbonding; the end date is not known yet")
    if until <= now:
        return Wait(
            "unbonding", "this keeper's bond has finished unbonding: keeper network bond withdraw"
        )
    return Wait("unbonding", "this keeper's bond is unbonding", until)


def epoch_start(epoch: int | None) -> Wait:
    """Return the wait for an epoch's first final view; `epoch` is None until it is loaded."""
    if epoch is None:
        return Wait("registration", "the key is registered, and this keeper is loading the epoch")
    return Wait("first_view", f"this keeper is starting epoch {epoch} and waits for a final view")


def _ceremony(text: str, missing: Sequence[bytes], links: Links, until: int | None = None) -> Wait:
    names = "; ".join(_link_text(peer, links) for peer in missing) or "its members"
    unlinked = any(peer not in links or not links[peer].reachable for peer in missing)
    return Wait("ceremony", f"{text} {names}", until, unlinked)


def _link_text(peer: bytes, links: Links) -> str:
    """Return a peer's id and the state of the link to it."""
    row, name = links.get(peer), peer_id_text(peer)
    if row is not None and row.reachable:
        return f"{name} (linked)"
    if row is None or not row.addresses:
        alone = not any(link.reachable for link in links.values())
        advice = "every keeper but the first needs" if alone else "its operator should check for"
        return (
            f"{name} (no address is known: it has not connected yet, and may still be reading"
            f" the chains; {advice} a running keeper in p2p.bootstrap)"
        )
    return f"{name} (no link: {', '.join(row.addresses)} does not answer, and no member relays)"


def first_key_wait(
    network: NetworkSpec,
    phase: str,
    bonds: int,
    missing: Sequence[bytes],
    links: Links,
    record: Path,
) -> Wait:
    """Return the one thing that a network without a registered key waits for."""
    if phase == "registering":
        step = "keeper network found PLAN --key KEY --record FILE"
        return Wait(
            "registration", f"the key is generated: send {record} to the founder for `{step}`"
        )
    if phase == "ceremony":
        return _ceremony("the first key ceremony waits for", missing, links)
    if bonds < network.committee_size:
        return Wait("bonds", f"{bonds} of the first {network.committee_size} bonds are final")
    return Wait(
        "registration",
        "no first key is registered in the blocks read so far; larger bondholders generate it",
    )


def admission(me: bytes) -> Wait:
    """Return the wait of a keeper that the network's list of members leaves out."""
    return Wait(
        "admission",
        "this keeper may bid, but gets no seat in a new committee: the network admits members by a"
        f" list, so a quorum must run `keeper network approve member {to_checksum_address(me)}`",
    )


class SeatWaits:
    """Reads the waits of a committee change from a final snapshot and the chains' tables."""

    def __init__(
        self, setting: EpochSetting, snapshot: Snapshot, tables: Mapping[ChainId, Table], me: bytes
    ) -> None:
        self._setting, self._tables, self._me = setting, tables, me
        self._network, self._tick = setting.network, snapshot.header.tick
        self._rules = snapshot.parameters(setting).rotation
        self._rotation = rotation_in(snapshot.state.rules)
        self._listed = approvals_in(snapshot.state.rules).members or setting.members

    def all(self, missing: Sequence[bytes], links: Links) -> list[Wait]:
        """Return the waits; `missing` are the peers that a running ceremony waits for."""
        state = self._rotation
        if state is None:
            return []
        exclusions = [
            Wait(
                "barred" if address == self._me else "barred_keeper",
                f"{self._name(address)} missed a key ceremony and is barred from the next one",
                self._time(until),
            )
            for address, until in state.excluded
            if until > self._tick
        ]
        change = self._change(state, missing, links) if state.selected else None
        return [*exclusions, *filter(None, (change, self._seat(state), self._successor(state)))]

    def _name(self, address: bytes) -> str:
        return "this keeper" if address == self._me else to_checksum_address(address)

    def _time(self, tick: int) -> int:
        return (self._network.genesis_time_ms + tick * self._network.tick_ms) // 1000

    def _change(self, state: Rotation, missing: Sequence[bytes], links: Links) -> Wait:
        seated = any(member.address == self._me for member in state.selected)
        subject = f"the next committee, {'with' if seated else 'without'} this keeper,"
        if not state.in_ceremony(self._tick) and not state.group_key:
            return Wait(
                "settling",
                f"{subject} waits for the start of its key ceremony",
                self._time(state.begins),
            )
        if not state.group_key:
            ends = self._time(state.begins + self._rules.ceremony_ticks)
            return _ceremony(f"{subject} waits in its key ceremony for", missing, links, ends)
        ready = []
        for spec in [spec for spec in self._network.chains if not spec.ledger]:  # with contracts
            change = pending(spec, self._tables[spec.id], state.epoch + 1)
            if change is None or change.group_key != state.group_key:
                return Wait(
                    "proposal", f"{subject} waits for its key to be final on chain {spec.id}"
                )
            ready.append(change.ready_at)
        if not self._network.contracts.counts_seconds:
            return Wait("timelock", f"{subject} waits for its timelock, to block {max(ready):,}")
        return Wait("timelock", f"{subject} waits for its timelock", max(ready))

    def _seat(self, state: Rotation) -> Wait | None:
        """Return why this keeper gets no seat, or None if it has one that it can keep."""
        members = self._setting.members
        if self._me in members or any(member.address == self._me for member in state.selected):
            return None if self._me in self._listed else admission(self._me)
        bonds = bonded(self._network, self._tables)  # address → (stake, peer id)
        if self._me not in bonds:
            hub = self._network.chain(self._network.hub)
            own = bond_records(hub, self._tables[hub.id]).get(self._me)
            if own is not None and own.status is BondStatus.LEAVING:
                return None  # unbonding is a wait of its own
            return Wait("bond", "this keeper has no final, active bond, so it does not bid")
        if self._me not in self._listed:
            return admission(self._me)
        barred = {address for address, until in state.excluded if until > self._tick}
        if self._me in barred:
            return None  # the exclusion is reported as a separate wait
        member_bonds = [bonds[one][0] for one in members if one in bonds and one in self._listed]
        is_full = len(member_bonds) >= max(self._rules.seats, self._network.committee_size)
        if is_full and bonds[self._me][0] < (needed := min(member_bonds) + 1):
            required, posted = (Decimal(wei) / 10**18 for wei in (needed, bonds[self._me][0]))
            return Wait(
                "seat_price", f"a seat needs a bond of {required:f}; this keeper has {posted:f}"
            )
        bonds |= departing(self._network, self._tables, members)
        eligible = {
            keeper: bond
            for keeper, bond in bonds.items()
            if keeper not in barred and (keeper in self._listed or keeper in members)
        }
        return self._obstacle(unique_by_peer_id(eligible, members)) or self._delay(state)

    def _successor(self, state: Rotation) -> Wait | None:
        """Return a present or next member's wait for keepers to replace those without a bond."""
        members, bonds = self._setting.members, bonded(self._network, self._tables)
        gone = [member for member in members if member not in bonds]
        if self._me not in members:
            if self._me in bonds or all(one.address != self._me for one in state.selected):
                return None
            text = "this keeper has no active bond, but gets a seat in the next committee"
            return Wait("successor", f"{text}; keep it running until a successor has that seat")
        if not gone:
            return None
        text = f"no active bond backs the seat of {', '.join(map(self._name, gone))}"
        if state.selected:
            text += "; the next committee is selected"
        else:
            text += "; a successor needs a bond and a quorum's approval"
        if self._me in gone:
            text += "; keep this keeper running while it is a member"
        return Wait("successor", text)

    def _obstacle(self, eligible: Collection[bytes]) -> Wait | None:
        """Return why no committee with this keeper can be formed from the eligible keepers."""
        if self._me not in eligible:
            return Wait(
                "peer_id",
                "this keeper gets no seat while a member or a larger bond has the same peer id",
            )
        size = len(self._setting.members)
        staying = sum(member in eligible for member in self._setting.members)
        if staying < quorum(size):
            return Wait(
                "committee",
                f"the committee cannot change: {quorum(size)} of its {size} members must stay,"
                f" and only {staying} are bonded and not barred",
            )
        if not faults(staying + 1):
            return Wait(
                "committee",
                f"this keeper gets no seat: a committee of {staying} can never grow, because it"
                " would not tolerate one faulty newcomer; a network needs at least 3 members to"
                " admit another",
            )
        if len(eligible) < self._network.committee_size:
            needed = self._network.committee_size
            return Wait(
                "bonds", f"the next committee needs {needed} keepers; {len(eligible)} are eligible"
            )
        return None

    def _delay(self, state: Rotation) -> Wait:
        """Return the wait of a keeper that qualifies for a seat."""
        start = "this keeper waits for a seat"
        if state.selected:
            return Wait("selection", f"{start} in a later committee than the next one")
        if self._tick < (earliest := state.since + self._rules.epoch_ticks):
            return Wait("epoch", f"{start}: the current epoch lasts at least", self._time(earliest))
        began = self._time(state.since)
        chains = [
            (spec, self._tables[spec.id])
            for spec in self._network.chains
            if spec.id in self._tables
        ]
        key = group_key_of(self._network, self._tables, state.epoch - 1)
        if (
            self._network.has_bitcoin_chain
            and self._time(self._tick) < began + COIN_WAIT_S
            and has_unmoved_coins(chains, began, key)
        ):
            text = f"{start}: the vaults' UTXOs must first move to the current key, at most"
            return Wait("coins", text, began + COIN_WAIT_S)
        return Wait("selection", f"{start}: the block with its bond is not in an agreed cut yet")
