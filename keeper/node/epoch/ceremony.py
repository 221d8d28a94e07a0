"""A key ceremony over the links: the machine of one committee, and where its result is kept.

    members (bonded, with peers) ─▶ Terms ─▶ Ceremony ─ frames of channel CEREMONY ─▶ KeyShare
                                                                   └▶ recovery record, public

A member that is done goes on answering those that are not, beside the work of its epoch. One that
missed the end takes the record from any member: with its own identity key the record is its share.
"""

import math
import os
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import structlog
import trio

from keeper.common.errors import LocalError, RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import Instant
from keeper.contracts.records.committee import Epoch, registered_committee, rule_set_of
from keeper.node.epoch.committee_files import Files
from keeper.settings.keys import Keys
from keeper.settings.network import NetworkSpec
from p2p.frost.ceremony import Broadcast, Ceremony, Completed, Effect, Failed
from p2p.frost.keyfile import SAFE, Work, load_key_share
from p2p.frost.keys import KeyShare
from p2p.frost.secret import Secret
from p2p.frost.suite import TR
from p2p.frost.transcript import CeremonyMessage, CeremonyTerms, Recovery
from p2p.identity import peer_id_text
from p2p.port import Inbound, Network, StreamProtocol
from p2p.scoring import ACCEPT, Ignore, Reject, Verdict
from p2p.service import Channel
from p2p.types import Committee, Member

log = structlog.get_logger(__name__)

FRAMES = 256
"""Ceremony frames waiting: four rounds of 31 members, and repeats."""
RECORD_S = 5.0
"""How long one peer may take to hand over a ceremony's record."""

RETRY_S = 2.0
"""Pause between two ceremonies, and between two rounds of asking for a finished one's record."""

Made = tuple[KeyShare, Recovery]


class CeremonyFailed(LocalError):
    """A ceremony ended without a key; `culprits` are the peers to blame."""

    def __init__(self, faults: tuple[tuple[bytes, str], ...], epoch: int) -> None:
        blamed = ", ".join(f"{peer_id_text(peer)} ({fault})" for peer, fault in faults)
        super().__init__(
            f"the key ceremony failed: {blamed}",
            where=f"epoch {epoch}",
            remedy="start again once they are back, or without them",
        )
        self.culprits = tuple(peer for peer, _ in faults)


def terms_of(committee: Committee) -> CeremonyTerms:
    """Return what every member of a committee signs before a secret is made."""
    peers = tuple(member.peer_id for member in committee.members)
    return CeremonyTerms(
        TR, committee.quorum, peers, committee.network, committee.epoch, committee.config
    )


class KeyCeremony:
    """One member's part in the ceremony of one committee."""

    def __init__(
        self, committee: Committee, keys: Keys, network: Network, number: int | None = None
    ) -> None:
        self.committee, self._network = committee, network
        self._peers = [member.peer_id for member in committee.members]
        self._machine = Ceremony(
            terms_of(committee), Secret(keys.identity), random_bytes=os.urandom, hello_number=number
        )
        self._put, self._take = trio.open_memory_channel[tuple[int, CeremonyMessage]](FRAMES)
        self.made: Made | None = None
        self.done = trio.Event()

    def take(self, peer: bytes, frame: bytes) -> Verdict:
        """Take one frame of the ceremony's channel."""
        if peer not in self._peers:
            return Ignore(
                Reason.NOT_A_MEMBER
            )  # called to another, of which it has not heard the end
        try:
            message = CeremonyMessage.decode(frame)
            self._put.send_nowait((self._peers.index(peer), message))
        except (RemoteFault, ValueError):
            return Reject(Reason.MALFORMED)
        except trio.WouldBlock:
            return ACCEPT  # it is repeated every second
        return ACCEPT

    def missing(self) -> tuple[bytes, ...]:
        """Return the peers that are waited for."""
        if self.made is not None:
            return ()
        return tuple(self._peers[member] for member in self._machine.missing)

    async def run(self) -> None:
        """Take part until the key is there and everybody has it.

        Raises:
            CeremonyFailed: it ended without a key.
        """
        self._perform(self._machine.start(_now()))
        while self._machine.deadline is not None:
            with trio.move_on_at(self._machine.deadline or math.inf) as scope:
                member, message = await self._take.receive()
                self._perform(self._machine.receive(member, message))
            if scope.cancelled_caught:
                self._perform(self._machine.tick(_now()))

    def _perform(self, effects: tuple[Effect, ...]) -> None:
        for effect in effects:
            match effect:
                case Broadcast(message):
                    self._network.broadcast(bytes((Channel.CEREMONY,)) + message.encode())
                case Completed(share, recovery):
                    self.made = (share, recovery)
                    self.done.set()
                    log.info("key_generated", group=share.group.x_only.hex())
                case Failed(faults):
                    blamed = tuple((self._peers[member], str(fault)) for member, fault in faults)
                    raise CeremonyFailed(blamed, self.committee.epoch)


def _now() -> Instant:
    return Instant(trio.current_time())


def hello_number(spec: NetworkSpec, committee: Committee) -> int | None:
    """Return the number for a new hello, or None under rule set 1, whose members use none."""
    return time.time_ns() if rule_set_of(spec, committee) >= 2 else None


async def make_key(
    spec: NetworkSpec,
    committee: Committee,
    keys: Keys,
    network: Network,
    nursery: trio.Nursery,
    began: Callable[[KeyCeremony], None],
    failed: Callable[[CeremonyFailed], None] = lambda _: None,
) -> Made:
    """Run ceremonies until one ends well, or somebody hands over the record of one that did.

    Args:
        spec: the network's descriptor.
        committee: whose key it is.
        keys: this member's.
        network: links the members.
        nursery: where a ceremony that is done goes on answering those who are not.
        began: told of every ceremony, to hand it frames.
        failed: told who kept a ceremony from its end.
    """
    made: list[Made] = []

    async def attempt(ceremony: KeyCeremony) -> None:
        try:
            await ceremony.run()
        except CeremonyFailed as failure:
            failed(failure)
            log.warning("ceremony_failed", error=str(failure))
            ceremony.done.set()

    async def ask(scope: trio.CancelScope) -> None:
        while True:
            await trio.sleep(RETRY_S)
            found = await recovered(committee, keys, network)
            if found is not None:
                made.append(found)
                scope.cancel()

    async with trio.open_nursery() as racing:
        racing.start_soon(ask, racing.cancel_scope)
        while True:
            ceremony = KeyCeremony(committee, keys, network, hello_number(spec, committee))
            began(ceremony)
            nursery.start_soon(attempt, ceremony)
            await ceremony.done.wait()
            if ceremony.made is not None:
                made.append(ceremony.made)
                racing.cancel_scope.cancel()
            await trio.sleep(RETRY_S)
    return made[0]


def ceremony_frame(item: Inbound) -> bytes | None:
    """Return the ceremony's frame inside an inbound one, or None when it is for somebody else."""
    if item.protocol != StreamProtocol.CONSENSUS or item.frame[:1] != bytes((Channel.CEREMONY,)):
        return None
    return item.frame[1:]


# what is kept, and what others may ask for


def held_share(folder: Path, committee: Committee, password: str) -> KeyShare | None:
    """Return the share of a committee's key kept in a folder, or None.

    Raises:
        KeyFileError: the file is damaged or the password is wrong.
    """
    files = Files(folder, committee.epoch)
    if not files.share.exists() or not _is_of(files, committee):
        return None
    return load_key_share(files.share, password.encode())


def _is_of(files: Files, committee: Committee) -> bool:
    """Return whether a kept share is of this committee; one without a record is believed."""
    if not files.record.exists():
        return True
    return Recovery.decode(files.record.read_bytes()).terms.config == committee.config


def keep_share(folder: Path, epoch: int, made: Made, password: str, work: Work = SAFE) -> None:
    """Write the share sealed, and the public record that restores it with the identity key.

    A share of a committee that was called for this epoch and never installed is retired, and so is
    what is left where a share was lost.

    Raises:
        KeyFileError: a file cannot be written.
    """
    files, (share, recovery) = Files(folder, epoch), made
    if not any(path.exists() for path in files.paths):
        files.save(share, recovery, password.encode(), work)
        return
    retired = files.replace(share, recovery, password.encode(), work)
    log.warning(
        "key_files_retired",
        files=[path.name for path in retired],
        cause=f"they are incomplete, or of other members than the bonds select for epoch {epoch}",
    )


def record_of(folder: Path, question: bytes) -> bytes:
    """Return the recovery record a peer asks for by epoch (4 bytes), or nothing.

    Raises:
        RemoteFault: the question is not an epoch.
    """
    if len(question) != 4:
        raise RemoteFault("peer", Reason.MALFORMED, "not an epoch")
    record = Files(folder, int.from_bytes(question, "big")).record
    return record.read_bytes() if record.exists() else b""


async def recovered(committee: Committee, keys: Keys, network: Network) -> Made | None:
    """Ask the other members for the record of their ceremony; return this keeper's share of it.

    It is of the newest one: the key may have been dealt anew since it was made.
    """
    for member in committee.members:
        if member.peer_id == keys.peer_id:
            continue
        record = await _ask_record(member.peer_id, committee.epoch, network)
        if record is None or replace(record.terms, old=None, dealers=()) != terms_of(committee):
            continue
        with suppress(ValueError):  # what is not signed by all members does not open
            return record.open(Secret(keys.identity)), record
    return None


async def told(
    spec: NetworkSpec, epoch: Epoch, peers: Iterable[bytes], network: Network
) -> Committee | None:
    """Ask peers who sits in a registered committee, or return None.

    A member may have registered another peer id since. The record of their ceremony has those of
    that day, and the registered config proves them, whoever tells it.
    """
    for peer in peers:
        record = await _ask_record(peer, epoch.number, network)
        hosts = () if record is None else record.terms.hosts
        if len(hosts) == len(epoch.members):
            members = tuple(map(Member, epoch.members, hosts))
            committee = registered_committee(spec, epoch, members)
            if committee is not None:
                return committee
    return None


async def _ask_record(peer: bytes, epoch: int, network: Network) -> Recovery | None:
    try:
        with trio.fail_after(RECORD_S):
            raw = await network.request(peer, StreamProtocol.RECOVERY, epoch.to_bytes(4, "big"))
        return Recovery.decode(raw)
    except (trio.TooSlowError, RemoteFault, ValueError):
        return None  # the next may have it
