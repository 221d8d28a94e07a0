"""Address records: signed by their peer, newest wins, junk refused."""

from contextlib import closing
from dataclasses import replace

import msgpack
import pytest

from keeper.common.errors import LocalError
from keeper.common.storage.store import Store
from p2p.address_store import StoredAddresses
from p2p.addresses import (
    RECORDS_MAX,
    AddressBook,
    AddressRecord,
    make_record,
    pack_records,
    unpack_records,
)
from p2p.identity import peer_id_of, peer_id_text
from p2p.transport.host import Libp2pNetwork
from p2p.transport.multiaddrs import read_address, resolve

SEED = bytes([1]) * 32
PEER, OTHER = peer_id_of(SEED), peer_id_of(bytes([2]) * 32)
HOME = ("/ip4/10.0.0.1/tcp/4001",)


def test_the_newest_record_precedes_configured_addresses() -> None:
    book = AddressBook([(PEER, "/ip4/10.0.0.9/tcp/1")])
    assert book.addresses(PEER) == ("/ip4/10.0.0.9/tcp/1",)
    assert book.learn(make_record(SEED, PEER, 5, HOME))
    assert not book.learn(make_record(SEED, PEER, 4, ("/ip4/10.0.0.2/tcp/1",)))
    assert book.addresses(PEER) == (*HOME, "/ip4/10.0.0.9/tcp/1")
    assert book.bootstrap() == (PEER,)


def test_a_host_is_known_if_a_peer_has_an_address_there() -> None:
    book = AddressBook([(OTHER, "/ip4/10.0.0.9/tcp/1")])
    assert book.learn(make_record(SEED, PEER, 5, (*HOME, "junk")))
    assert [book.is_known_host(host) for host in ("10.0.0.9", "10.0.0.1", "10.0.0.2", "")] == [
        True, True, False, False,
    ]  # fmt: skip


def test_record_round_trip() -> None:
    record = make_record(SEED, PEER, 5, HOME)
    assert unpack_records(pack_records([record])) == (record,)


def test_a_record_signed_by_another_peer_is_rejected() -> None:
    forged = make_record(bytes([2]) * 32, PEER, 9, HOME)
    with pytest.raises(ValueError, match="not signed by its peer"):
        AddressBook().learn(forged)


def test_records_of_other_peers_are_dropped() -> None:
    book = AddressBook()
    book.learn(make_record(SEED, PEER, 5, HOME))
    book.retain(frozenset())
    assert book.records() == ()


def row(**changes: object) -> bytes:
    fields: dict[str, object] = {"peer": PEER, "counter": 1, "addresses": ["/a"], "sig": bytes(64)}
    return bytes(msgpack.packb([list((fields | changes).values())]))


@pytest.mark.parametrize(
    "frame",
    [
        b"",
        b"\xff\xff",
        msgpack.packb({"a": 1}),
        msgpack.packb(7),
        msgpack.packb([[1, 2, 3]]),
        row(peer=b"short"),
        row(counter=-1),
        row(counter=2**64 - 1, sig=b"short"),
        row(addresses=["/a"] * 9),
        row(addresses=["/" * 129]),
        row(addresses=[1]),
        msgpack.packb([[]] * 200),
    ],
)
def test_junk_is_refused(frame: bytes) -> None:
    with pytest.raises(ValueError):
        unpack_records(frame)


def test_fields_of_a_record_are_exact() -> None:
    assert unpack_records(row()) == (AddressRecord(PEER, 1, ("/a",), bytes(64)),)


def test_our_record_supersedes_that_of_an_earlier_run() -> None:
    now, before = ("/ip4/127.0.0.1/tcp/1",), ("/ip4/127.0.0.1/tcp/2",)
    network = Libp2pNetwork(SEED, now[0])
    network.announce(now)
    network._learn_addresses(OTHER, pack_records([make_record(SEED, PEER, 1 << 63, before)]))
    (stored,) = network.address_book.records()
    assert (stored.addresses, stored.counter) == (now, (1 << 63) + 1)
    network._learn_addresses(OTHER, pack_records([make_record(SEED, PEER, 1, before)]))
    assert network.address_book.records() == (stored,)


async def test_a_name_is_looked_up_when_it_is_dialled() -> None:
    assert read_address(f"/dns4/localhost/tcp/4001/p2p/{peer_id_text(PEER)}") == (
        PEER,
        "/dns4/localhost/tcp/4001",
    )
    assert "/ip4/127.0.0.1/tcp/4001" in await resolve("/dns4/localhost/tcp/4001")
    assert await resolve(HOME[0]) == HOME


@pytest.mark.parametrize(
    "place",
    [
        "junk",
        "/dns4/localhost/udp/1",
        "/ip4/keeper.example/tcp/4001",
        "/ip4/10.0.0.256/tcp/4001",
        "/ip6/10.0.0.1/tcp/4001",
        "/ip6/fe80::1%eth0/tcp/4001",
        "/ip4/10.0.0.1/tcp/65536",
        "/ip4/10.0.0.1/tcp/\N{SUPERSCRIPT TWO}",
        "/dns4/\0/tcp/4001",
        "/dns4/\N{SNOWMAN}/tcp/4001",
    ],
)
async def test_an_invalid_peer_address_resolves_to_nothing(place: str) -> None:
    assert await resolve(place) == ()


@pytest.mark.parametrize("place", ["example.org:4001", "/ip4/example.org/tcp/4001"])
def test_an_announced_address_must_be_valid(place: str) -> None:
    with pytest.raises(LocalError, match="not a TCP multiaddr"):
        Libp2pNetwork(SEED, "/ip4/127.0.0.1/tcp/0", announce=(place,))


def test_allowing_the_same_peers_again_has_no_effect() -> None:
    network = Libp2pNetwork(SEED, "/ip4/127.0.0.1/tcp/0")
    network.set_roles(frozenset({OTHER}), frozenset())
    waited = network._exchange_due
    network.set_roles(frozenset({OTHER}), frozenset())
    assert network._exchange_due is waited, "links would ask for addresses at every look"
    network.set_roles(frozenset({OTHER}), frozenset({OTHER}))
    assert waited.is_set()


def test_the_host_behind_a_dns_name_is_known_once_it_was_resolved() -> None:
    name = "/dns4/keeper.example/tcp/1"
    book = AddressBook([(PEER, name)])
    book.set_resolved(name, ("/ip4/10.0.0.1/tcp/1",))
    book.set_resolved(name, ("/ip4/10.0.0.2/tcp/1",))
    book.set_resolved(name, ())
    assert not book.is_known_host("10.0.0.1")
    assert book.is_known_host("10.0.0.2")
    assert book.is_known_host("::ffff:10.0.0.2")


def test_a_saved_record_outlasts_an_old_committee_and_yields_only_to_a_newer_one():
    saved = make_record(SEED, PEER, 5, HOME)
    book = AddressBook(saved=[saved])
    book.retain(frozenset({OTHER}))
    assert (book.records(), book.records_to_save(frozenset())) == ((), (saved,))
    book.retain(frozenset({PEER}))
    assert not book.learn(make_record(SEED, PEER, 4, ()))
    assert book.learn(moved := make_record(SEED, PEER, 6, ("/ip4/10.0.0.2/tcp/1",)))
    assert book.records_to_save(frozenset()) == (moved,)


def test_other_keepers_do_not_displace_a_members_saved_record():
    seeds = [number.to_bytes(32) for number in range(RECORDS_MAX)] + [SEED]
    book = AddressBook(saved=[make_record(seed, peer_id_of(seed), 1, HOME) for seed in seeds])
    kept = book.records_to_save(frozenset({PEER}))
    assert (len(kept), kept[0].peer) == (RECORDS_MAX, PEER)


def test_a_stored_record_with_a_wrong_signature_is_not_loaded(tmp_path):
    record = make_record(SEED, PEER, 1, HOME)
    with closing(Store(tmp_path / "keeper.db")) as store:
        StoredAddresses(store).save([replace(record, peer=OTHER), record])
        assert StoredAddresses(store).load() == [record]
