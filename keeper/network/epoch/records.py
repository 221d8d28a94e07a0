"""Keep, serve and fetch the public records of key ceremonies.

A record restores every member's share together with that member's identity key, so a group key is
safe for as long as one copy of its record exists.

    the installed key, the agreed next key, a key that waits on a chain ─▶ is its record here?
        no ─▶ ask the linked peers ─▶ keys/recovery-EPOCH.copy-N.bin

Every keeper does this, with or without a seat. A record counts only if all members of the committee
that it names have signed it, so the peer that supplies it need not be trusted.
"""

import shlex
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

import structlog

from keeper.common.errors import KeyFileError
from keeper.common.schedule import Backoff, Schedule
from keeper.common.timing.aligned_sleep import aligned_sleep
from keeper.contracts.records import bonds
from keeper.contracts.records.committee import Epoch, registered_committee
from keeper.network.components import NodeComponents
from keeper.network.epoch.ceremony import ask_record, is_of_committee, requested_epoch
from keeper.network.epoch.key_files import KeyFiles
from keeper.network.epoch.pending_keys import NamedKey, PendingKey, pending_keys
from keeper.network.epoch.registry import CommitteeRegistry
from keeper.snapshot.committee.rotation import Rotation
from p2p.consensus.journal import Journal
from p2p.frost.transcript import Recovery
from p2p.port import StreamProtocol
from p2p.types import Committee, Member

log = structlog.get_logger(__name__)

POLL_S = 3.0
RETRY = Backoff(POLL_S, 60.0)
"""The pause between two searches for a record that no peer has supplied."""
MAX_ASKED = 40
"""The peers that one search asks.

Flood: anyone can be a follower. Members and bonded keepers are asked first.
"""
FIND_RECORD = (
    "Get that record from another operator, or from the folder `keys` of a later backup, which"
    " `keeper backup restore` unpacks. Its name can end in `.copy-1.bin`. Then, as a member of its"
    " committee, run:"
)


class CeremonyRecords:
    """The records in one keeper's folder of keys.

    Args:
        parts: the node's components.
        folder: holds the records.
        registry: the registered committees.
        rotation: returns the agreed state of the committee change, if there is one.
    """

    def __init__(
        self,
        parts: NodeComponents,
        folder: Path,
        registry: CommitteeRegistry,
        rotation: Callable[[], Rotation | None],
    ) -> None:
        self._parts, self._folder = parts, folder
        self._registry, self._rotation = registry, rotation
        self._found: set[NamedKey] = set()
        self._searches: dict[NamedKey, Schedule] = {}
        self.lacking: list[PendingKey] = []
        """The pending keys whose record is not here, although the peers were asked."""
        parts.p2p.serve(StreamProtocol.RECOVERY, self._serve)

    def recover_command(self, epoch: int) -> str:
        """Return the command that takes a record from a file. Its `--home` has no default."""
        home = shlex.quote(str(self._folder.parent.absolute()))
        return f"keeper network committee recover recovery-{epoch}.bin --home {home}"

    def held(self, epoch: int, group_key: int, config: bytes = b"") -> Recovery | None:
        """Return a record of this key from the folder. That of this keeper's share comes first.

        With a `config`, the record must be that committee's. Releases up to 0.6.0 could reshare a
        key among other members.
        """
        for path in KeyFiles(self._folder, epoch).records():
            with suppress(OSError, ValueError):  # another file may have it
                record, key = _verified(path.read_bytes())
                if key == group_key and config in (b"", record.terms.config):
                    return record
        return None

    def _held(self, key: NamedKey) -> Recovery | None:
        return self.held(key.epoch, key.group_key, key.config)

    async def find(self, key: NamedKey) -> Recovery | None:
        """Return a key's record from the folder, or else store and return a peer's."""
        if record := self._held(key):
            return record
        bonded = self._registry.bonded_peers()
        peers = [row.peer for row in self._parts.p2p.peers() if row.connected]
        for peer in sorted(peers, key=lambda peer: peer not in bonded)[:MAX_ASKED]:
            record = await ask_record(peer, key.epoch, self._parts.p2p)
            if record is not None and self._is_record_of(record, key):
                if not self._held(key):  # its ceremony may have ended meanwhile
                    KeyFiles(self._folder, key.epoch).add_copy(record)
                return record
        return None

    def pending_keys(self) -> list[PendingKey]:
        """Return the keys that final blocks hold for the next epoch, earliest first."""
        newest, tables = self._registry.newest(), self._registry.tables()
        return pending_keys(self._parts.network, tables, newest.number + 1) if newest else []

    def installed_key(self, epoch: int) -> int:
        """Return the key that any chain has installed for an epoch in a final block, or 0."""
        keys = pending_keys(self._parts.network, self._registry.tables(), epoch)
        return next((key.group_key for key in keys if key.installed_on is not None), 0)

    async def run(self) -> None:
        """Fetch the records that the folder lacks, until cancelled."""
        while True:
            await aligned_sleep(POLL_S)
            waiting = self.pending_keys()
            wanted = [key for key in (*self._settled_keys(), *waiting) if key not in self._found]
            self._searches = {key: self._searches.get(key) or Schedule(RETRY) for key in wanted}
            for key, searches in self._searches.items():
                if self._held(key):
                    self._found.add(key)
                elif searches.is_due():
                    await self._search(key, searches)
            self.lacking = [key for key in waiting if key not in self._found]

    async def _search(self, key: NamedKey, searches: Schedule) -> None:
        try:
            if await self.find(key):
                self._found.add(key)
                return
        except KeyFileError as error:
            log.warning("record_not_stored", epoch=key.epoch, error=str(error))
        searches.fail("no peer has supplied it")

    def _settled_keys(self) -> Iterator[NamedKey]:
        """Yield the key of the newest epoch, and the next one once consensus has agreed on it."""
        if newest := self._registry.newest():
            yield NamedKey(newest.number, newest.group_key, newest.config)
        if (state := self._rotation()) and state.group_key:
            config = state.next_committee(self._parts.network).config
            yield NamedKey(state.epoch + 1, state.group_key, config)

    def _serve(self, _peer: bytes, request: bytes) -> bytes:
        """Return the record of an epoch's installed key, or else of its agreed or generated one."""
        epoch = requested_epoch(request)
        keys = [self.installed_key(epoch)]
        keys += [one.group_key for one in self._settled_keys() if one.epoch == epoch]
        if record := next(filter(None, (self.held(epoch, key) for key in keys)), None):
            return record.encode()
        paths = KeyFiles(self._folder, epoch).records()
        return paths[0].read_bytes() if paths else b""

    def _is_record_of(self, record: Recovery, key: NamedKey) -> bool:
        committee = Journal(self._parts.store).committee(key.config) or self._bonded(record, key)
        with suppress(ValueError):
            if committee is not None and is_of_committee(record, committee):
                return _verified(record.encode())[1] == key.group_key
        return False

    def _bonded(self, record: Recovery, key: NamedKey) -> Committee | None:
        """Return the committee of a record's participants, if it has the key's hash."""
        network = self._parts.network
        peers = bonds.peers(network.chain(network.hub), self._registry.tables()[network.hub])
        owners = {peer: address for address, peer in peers.items()}
        members = tuple(Member(owners.get(host, bytes(20)), host) for host in record.terms.hosts)
        with suppress(ValueError):
            return registered_committee(network, Epoch(key.epoch, 0, key.config, ()), members)
        return None


@lru_cache(maxsize=8)  # anyone can request a record, and the check takes milliseconds
def _verified(raw: bytes) -> tuple[Recovery, int]:
    """Return a signed record and the x coordinate of its key. Raises ValueError."""
    record = Recovery.decode(raw)
    return record, int.from_bytes(record.public_key().raw[1:])
