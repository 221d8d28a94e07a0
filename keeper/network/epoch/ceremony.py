"""Run a committee's distributed key generation (DKG) over the network, and store its result.

    bonded members ─▶ CeremonyTerms ─▶ Ceremony ─ frames of channel CEREMONY ─▶ KeyShare
                                                                   └▶ public recovery record

The recovery record is the ceremony's public transcript. A member that has finished keeps answering
the others while its epoch runs. A member that missed the end fetches the record from any member,
and decrypts its share from it with its identity key.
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

from keeper.common.crypto.encrypted_file import PRODUCTION_KDF_COST, KdfCost
from keeper.common.errors import LocalError, RemoteFault
from keeper.common.reasons import Reason
from keeper.common.timing.clock import CLOCK
from keeper.contracts.records.committee import Epoch, registered_committee
from keeper.network.epoch.key_files import KeyFiles
from keeper.settings.keys import Keys
from keeper.settings.network import NetworkSpec
from p2p.frost.ceremony import Broadcast, Ceremony, Completed, Effect, Failed
from p2p.frost.keyfile import load_key_share
from p2p.frost.keys import KeyShare
from p2p.frost.secret import Secret
from p2p.frost.suite import TAPROOT_SUITE
from p2p.frost.transcript import CeremonyMessage, CeremonyTerms, Recovery, unpack_hello
from p2p.identity import peer_id_text
from p2p.port import Inbound, Network, StreamProtocol
from p2p.scoring import ACCEPT, Ignore, Reject, Verdict
from p2p.service import Channel
from p2p.types import Committee, Member

log = structlog.get_logger(__name__)

MAX_QUEUED_FRAMES = 256
"""Queued ceremony frames: four rounds of 31 members, plus retransmissions."""
RECORD_TIMEOUT_S = 5.0
"""The timeout for fetching a ceremony's record from one peer."""

RETRY_S = 2.0
"""The pause between two ceremonies, and between two rounds of requests for a record."""
HELLO_SPREAD_NS = 86_400 * 10**9
"""Operators start one resharing within a day of each other."""

GeneratedKey = tuple[KeyShare, Recovery]


class CeremonyFailed(LocalError):
    """A ceremony ended without a key. `culprits` are the peers at fault."""

    def __init__(self, faults: tuple[tuple[bytes, str], ...], epoch: int) -> None:
        blamed = ", ".join(f"{peer_id_text(peer)} ({fault})" for peer, fault in faults)
        super().__init__(
            f"the key ceremony failed: {blamed}",
            where=f"epoch {epoch}",
            remedy="start the ceremony again once these members are back, or without them",
        )
        self.culprits = tuple(peer for peer, _ in faults)


def terms_of(committee: Committee) -> CeremonyTerms:
    """Return the terms that every member signs before any secret is generated.

    `TAPROOT_SUITE` is the FROST ciphersuite for Taproot (BIP-340) signatures.
    """
    peers = tuple(member.peer_id for member in committee.members)
    return CeremonyTerms(
        TAPROOT_SUITE, committee.quorum, peers, committee.network, committee.epoch, committee.config
    )


class KeyCeremony:
    """One member's part in the ceremony of one committee."""

    def __init__(self, committee: Committee, keys: Keys, network: Network) -> None:
        self.committee, self._network = committee, network
        self._peers = [member.peer_id for member in committee.members]
        self._machine = Ceremony(
            terms_of(committee),
            Secret(keys.identity),
            random_bytes=os.urandom,
            hello_number=time.time_ns(),
        )
        self._sender, self._receiver = trio.open_memory_channel[tuple[int, CeremonyMessage]](
            MAX_QUEUED_FRAMES
        )
        self.result: GeneratedKey | None = None
        self.done = trio.Event()

    def on_frame(self, peer: bytes, frame: bytes) -> Verdict:
        """Queue one message of the ceremony's channel."""
        if peer not in self._peers:
            return Ignore(Reason.NOT_A_MEMBER)  # the peer may still be in an earlier ceremony
        try:
            message = CeremonyMessage.decode(frame)
            self._sender.send_nowait((self._peers.index(peer), message))
        except RemoteFault, ValueError:
            return Reject(Reason.MALFORMED)
        except trio.WouldBlock:
            return ACCEPT  # frames are retransmitted every second
        return ACCEPT

    def missing(self) -> tuple[bytes, ...]:
        """Return the peers that the ceremony is waiting for."""
        if self.result is not None:
            return ()
        return tuple(self._peers[member] for member in self._machine.missing)

    async def run(self) -> None:
        """Take part until the key is generated and every member has its share.

        Raises:
            CeremonyFailed: it ended without a key.
        """
        self._perform(self._machine.start(CLOCK.now()))
        while self._machine.deadline is not None:
            with trio.move_on_at(self._machine.deadline or math.inf) as scope:
                member, message = await self._receiver.receive()
                self._perform(self._machine.receive(member, message))
            if scope.cancelled_caught:
                self._perform(self._machine.tick(CLOCK.now()))

    def _perform(self, effects: tuple[Effect, ...]) -> None:
        for effect in effects:
            match effect:
                case Broadcast(message):
                    self._network.broadcast(bytes((Channel.CEREMONY,)) + message.encode())
                case Completed(share, recovery):
                    self.result = (share, recovery)
                    self.done.set()
                    log.info("key_generated", group=share.group.x_only.hex())
                case Failed(faults):
                    blamed = tuple((self._peers[member], str(fault)) for member, fault in faults)
                    raise CeremonyFailed(blamed, self.committee.epoch)


async def generate_key(
    committee: Committee,
    keys: Keys,
    network: Network,
    nursery: trio.Nursery,
    on_start: Callable[[KeyCeremony], None],
    on_failure: Callable[[CeremonyFailed], None] = lambda _: None,
) -> GeneratedKey:
    """Run ceremonies until one succeeds, or until a peer supplies the record of one that did.

    Args:
        spec: the contents of network.json.
        committee: the committee that needs a key.
        keys: this member's keys.
        network: connects the members.
        nursery: runs a finished ceremony while it still answers other members.
        on_start: receives each new ceremony, to route frames to it.
        on_failure: receives each failure with the members at fault.
    """
    generated: list[GeneratedKey] = []

    async def attempt(ceremony: KeyCeremony) -> None:
        try:
            await ceremony.run()
        except CeremonyFailed as failure:
            on_failure(failure)
            log.warning("ceremony_failed", error=str(failure))
            ceremony.done.set()

    async def ask(scope: trio.CancelScope) -> None:
        while True:
            await trio.sleep(RETRY_S)
            recovered = await recover_share(committee, keys, network)
            if recovered is not None:
                generated.append(recovered)
                scope.cancel()

    async with trio.open_nursery() as racing:
        racing.start_soon(ask, racing.cancel_scope)
        while not generated:
            ceremony = KeyCeremony(committee, keys, network)
            on_start(ceremony)
            nursery.start_soon(attempt, ceremony)
            await ceremony.done.wait()
            if ceremony.result is not None:
                generated.append(ceremony.result)
                racing.cancel_scope.cancel()
            await trio.sleep(RETRY_S)
    return generated[0]


def ceremony_frame(item: Inbound) -> bytes | None:
    """Return the ceremony frame in an inbound message, or None if it is for another channel."""
    if item.protocol != StreamProtocol.CONSENSUS or item.frame[:1] != bytes((Channel.CEREMONY,)):
        return None
    return item.frame[1:]


# storing shares and reading records


def load_share(folder: Path, committee: Committee, password: str) -> KeyShare | None:
    """Return the share of a committee's key kept in a folder, or None.

    Raises:
        KeyFileError: the file is damaged or the password is wrong.
    """
    files = KeyFiles(folder, committee.epoch)
    if not files.share.exists() or not _belongs_to(files, committee):
        return None
    return load_key_share(files.share, password.encode())


def _belongs_to(files: KeyFiles, committee: Committee) -> bool:
    """Return whether a stored share belongs to this committee. So does one without a record."""
    record = files.read_record()
    return record is None or record.terms.config == committee.config


def key_of(share: KeyShare) -> int:
    """Return the group key of a share as the contracts store it."""
    return int.from_bytes(share.group.x_only, "big")


def save_share(
    folder: Path,
    epoch: int,
    generated: GeneratedKey,
    password: str,
    cost: KdfCost = PRODUCTION_KDF_COST,
) -> None:
    """Write the encrypted share, and the public record that restores it with the identity key.

    Existing files of this epoch are retired. They are of a key that was never installed, are from
    before a resharing, or remain after a share was lost. `cost` is the Argon2id cost of deriving a
    key from the password.

    Raises:
        KeyFileError: a file cannot be written.
    """
    files, (share, recovery) = KeyFiles(folder, epoch), generated
    if not any(path.exists() for path in files.paths):
        files.save(share, recovery, password.encode(), cost)
        return
    retired = files.replace(share, recovery, password.encode(), cost)
    log.warning(
        "key_files_retired",
        files=[path.name for path in retired],
        cause=f"they are incomplete, or not of the current ceremony of epoch {epoch}",
    )


def requested_epoch(request: bytes) -> int:
    """Return the epoch of a request for a record, which is 4 bytes long.

    Raises:
        RemoteFault: the request is malformed.
    """
    if len(request) != 4:
        raise RemoteFault("peer", Reason.MALFORMED, "not an epoch")
    return int.from_bytes(request, "big")


def is_of_committee(record: Recovery, committee: Committee) -> bool:
    """Return whether a record claims to be of a committee's key generation or of a resharing."""
    return replace(record.terms, old=None, dealers=()) == terms_of(committee)


def open_record(record: Recovery, committee: Committee, keys: Keys) -> GeneratedKey | None:
    """Return this keeper's share, if all members of the committee have signed the record."""
    with suppress(ValueError):
        if is_of_committee(record, committee):
            return record.recover_share(Secret(keys.identity)), record
    return None


def supersedes(other: GeneratedKey, share: KeyShare, record: Recovery | None) -> bool:
    """Return whether a ceremony came after that of a share of the same key, and of its record.

    A resharing names the shares that it replaces. Two that are further apart are ordered by the
    median of the times with which the members' hellos begin, so no faulty clock decides. Hellos
    that 0.1.0 wrote have no time, and give no order.
    """
    other_share, other_record = other
    if other_record.terms.old is None or other_share.group == share.group:
        return False
    if record is None or record.terms.old is None or other_record.terms.old == share.group:
        return True
    began, other_began = _began_ns(record), _began_ns(other_record)
    return record.terms.old != other_share.group and 0 < began < other_began


def _began_ns(record: Recovery) -> int:
    """Return the median time of the hellos, or 0 if most are far from it, as random bytes are."""
    times = sorted(int.from_bytes(unpack_hello(hello.body)[1][:8]) for hello in record.hellos)
    median = times[len(times) // 2]
    near = sum(abs(one - median) <= HELLO_SPREAD_NS for one in times)
    return median if 2 * near > len(times) else 0


async def recover_share(committee: Committee, keys: Keys, network: Network) -> GeneratedKey | None:
    """Fetch the ceremony's record from the other members, and return this keeper's share of it."""
    for member in committee.members:
        if member.peer_id != keys.peer_id:
            record = await ask_record(member.peer_id, committee.epoch, network)
            if record is not None and (generated := open_record(record, committee, keys)):
                return generated
    return None


async def fetch_committee(
    spec: NetworkSpec, epoch: Epoch, peers: Iterable[bytes], network: Network
) -> Committee | None:
    """Ask peers for the members of a registered committee; None if no peer knows them.

    A member may have registered another peer id since. The ceremony's record has the original ids,
    and the registered config hash verifies them, so the responding peer need not be trusted.
    """
    for peer in peers:
        record = await ask_record(peer, epoch.number, network)
        # `hosts` are the peer ids of the ceremony's participants.
        peer_ids = () if record is None else record.terms.hosts
        if len(peer_ids) == len(epoch.members):
            members = tuple(map(Member, epoch.members, peer_ids, strict=False))
            committee = registered_committee(spec, epoch, members)
            if committee is not None:
                return committee
    return None


async def ask_record(peer: bytes, epoch: int, network: Network) -> Recovery | None:
    """Return a peer's unverified record of an epoch's key, or None if it supplies none."""
    try:
        with trio.fail_after(RECORD_TIMEOUT_S):
            raw = await network.request(peer, StreamProtocol.RECOVERY, epoch.to_bytes(4, "big"))
        return Recovery.decode(raw)
    except trio.TooSlowError, RemoteFault, ValueError:
        return None  # another peer may have it
