"""Sign, exchange and store peers' address records. Any node can forward a signed record.

    joining keeper ── my record ──► bootstrap keeper
                   ◄── records of every member it knows ──

The record with the highest counter wins. Only records of bonded keepers are stored, so untrusted
peers cannot grow the address book.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

import msgpack

from p2p.identity import is_peer_id, is_signed_by, sign

DOMAIN = b"flowkeeper-addresses-1"
ADDRESSES_MAX = 8
ADDRESS_CHARS = 128
RECORDS_MAX = 128
"""Maximum records in one exchange: enough for the largest committee and its candidates."""


@dataclass(frozen=True, slots=True)
class AddressRecord:
    """A peer's signed listening addresses. `counter` is its clock in nanoseconds, and increases."""

    peer: bytes
    counter: int
    addresses: tuple[str, ...]
    signature: bytes

    @property
    def is_signed(self) -> bool:
        """Whether the signature is the peer's."""
        message = _message(self.peer, self.counter, self.addresses)
        return is_signed_by(self.peer, message, self.signature)

    def packed(self) -> list[object]:
        """Return the fields in wire order."""
        return [self.peer, self.counter, list(self.addresses), self.signature]


def _message(peer: bytes, counter: int, addresses: Iterable[str]) -> bytes:
    return DOMAIN + bytes(msgpack.packb([peer, counter, list(addresses)]))


def make_record(
    seed: bytes, peer: bytes, counter: int, addresses: tuple[str, ...]
) -> AddressRecord:
    """Return our own record, signed with the Ed25519 key of `seed`."""
    signature = sign(seed, _message(peer, counter, addresses))
    return AddressRecord(peer, counter, addresses, signature)


def pack_records(records: Iterable[AddressRecord]) -> bytes:
    """Encode records for an address exchange."""
    return bytes(msgpack.packb([record.packed() for record in records]))


def unpack_records(frame: bytes) -> tuple[AddressRecord, ...]:
    """Decode an address exchange. `AddressBook` checks the signatures.

    Raises:
        ValueError: the bytes are not an exchange.
    """
    try:
        rows = msgpack.unpackb(
            frame, raw=False, strict_map_key=True, max_array_len=RECORDS_MAX, max_map_len=0
        )
    except Exception as error:  # msgpack raises many exception types on malformed input
        raise ValueError("not an address exchange") from error
    if not isinstance(rows, list):
        raise ValueError("not a list of records")
    return tuple(_record(row) for row in rows)


def _record(row: object) -> AddressRecord:
    match row:
        case [bytes() as peer, int() as counter, list() as addresses, bytes() as signature]:
            texts = tuple(a for a in addresses if isinstance(a, str) and len(a) <= ADDRESS_CHARS)
            if (
                len(texts) == len(addresses) <= ADDRESSES_MAX
                and is_peer_id(peer)
                and 0 <= counter < 1 << 64
                and len(signature) == 64
            ):
                return AddressRecord(peer, counter, texts, signature)
        case _:
            pass
    raise ValueError("not an address record")


class AddressBook:
    """Addresses by peer, from the operator's configuration and from signed records.

    The `saved` records are those of earlier runs. They are kept whatever the peers' roles are,
    because a restored keeper needs them before it knows the present committee.
    """

    def __init__(
        self, known: Iterable[tuple[bytes, str]] = (), saved: Iterable[AddressRecord] = ()
    ) -> None:
        self._saved = {record.peer: record for record in saved}
        self._configured: dict[bytes, tuple[str, ...]] = {}
        self._records: dict[bytes, AddressRecord] = {}
        self._resolved: dict[str, tuple[str, ...]] = {}
        for peer, address in known:
            self._configured[peer] = (*self._configured.get(peer, ()), address)

    def learn(self, record: AddressRecord) -> bool:
        """Store a record if it is newer and correctly signed, and return whether it was stored.

        Raises:
            ValueError: the signature is not the peer's.
        """
        stored = self._records.get(record.peer)
        if stored is not None and stored.counter >= record.counter:
            return False
        if not record.is_signed:
            raise ValueError("an address record is not signed by its peer")
        self._records[record.peer] = record
        return True

    def counter(self, peer: bytes) -> int:
        """Return the counter of a peer's record, or 0 if none is held."""
        stored = self._records.get(peer)
        return 0 if stored is None else stored.counter

    def retain(self, peers: frozenset[bytes]) -> None:
        """Exchange the records of these peers only, including their saved ones."""
        records = self._saved | self._records
        self._records = {peer: record for peer, record in records.items() if peer in peers}

    def addresses(self, peer: bytes) -> tuple[str, ...]:
        """Return a peer's addresses, those from its signed record first."""
        record = self._records.get(peer) or self._saved.get(peer)
        own_addresses = record.addresses if record is not None else ()
        return own_addresses + tuple(
            a for a in self._configured.get(peer, ()) if a not in own_addresses
        )

    def set_resolved(self, address: str, numeric: tuple[str, ...]) -> None:
        """Remember the numeric multiaddrs of a DNS address. A failed lookup keeps the last ones."""
        if numeric and numeric != (address,):
            resolved = self._resolved | {address: numeric}
            self._resolved = {name: resolved[name] for name in self._all() if name in resolved}

    def is_known_host(self, host: str) -> bool:
        """Return whether a known peer has an address on this IP address, directly or by DNS."""
        host = host.removeprefix("::ffff:")  # an IPv4 peer of a socket that takes both families
        return any(
            numeric.split("/")[2:3] == [host]
            for address in self._all()
            for numeric in self._resolved.get(address, (address,))
        )

    def _all(self) -> Iterator[str]:
        for addresses in self._configured.values():
            yield from addresses
        for record in self._records.values():
            yield from record.addresses

    def bootstrap(self) -> tuple[bytes, ...]:
        """Return the bootstrap peers, which the operator configured, sorted."""
        return tuple(sorted(self._configured))

    def records(self) -> tuple[AddressRecord, ...]:
        """Return every record held, by peer."""
        return tuple(self._records[peer] for peer in sorted(self._records))

    def saved_peers(self) -> frozenset[bytes]:
        """Return the peers that earlier runs knew."""
        return frozenset(self._saved)

    def records_to_save(self, members: frozenset[bytes]) -> tuple[AddressRecord, ...]:
        """Return up to `RECORDS_MAX` records: of members, other keepers, then former keepers."""
        records = sorted(
            (self._saved | self._records).values(),
            key=lambda record: (record.peer not in members, record.peer not in self._records),
        )
        return tuple(records[:RECORDS_MAX])
