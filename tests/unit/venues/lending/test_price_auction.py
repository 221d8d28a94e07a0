"""Price auctions follow their documentation: events, bundles, signatures and invalid input."""

import json
from types import SimpleNamespace

import pytest
import trio
from eth_utils.address import to_checksum_address

from keeper.chain.rpc import RpcError
from keeper.chain.sse import MAX_EVENT, EventReader, EventStream
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.sections import section_of
from keeper.common.storage.store import Store
from keeper.common.units import ChainId, symbol
from keeper.liquidator.oracle_auction import bidding_signer
from keeper.transactions.bundles import BidStore, BundleBid, bundle, relay_of
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import Mode, SenderRole
from keeper.transactions.signing.signer import Signer
from keeper.venues.lending.price_auction import MAX_CALL, AuctionSection, decode_price_update, parse
from tests.support.liquidator.mev_share import MevShare, mev_share, update

FEED = "0x" + "5a" * 20
FEEDS = {bytes.fromhex(FEED[2:])}
ROW = {"stream": "http://127.0.0.1:1", "relay": "http://127.0.0.1:2", "feeds": {"WETH": FEED}}
BID = BundleBid(b"\x22" * 32, b"\x02\xaa", 101, 10**20)


def raw(event: object) -> bytes:
    return json.dumps(event).encode()


def test_an_update_is_the_median_of_its_report() -> None:
    price_update = decode_price_update(raw(update(FEED, [7, 1, 9, 5])), FEEDS)
    assert price_update is not None
    assert price_update.tx_hash == b"\x11" * 32
    assert dict(price_update.answers) == {next(iter(FEEDS)): 7}


def changed(**sent: object) -> dict[str, object]:
    event = update(FEED, [5])
    return {**event, "txs": [{**event["txs"][0], **sent}]}


CALL = update(FEED, [5])["txs"][0]["callData"]


@pytest.mark.parametrize(
    "event",
    [
        b"",
        b"{",
        b"[" * 100_000,
        b"null",
        raw({"hash": 5}),
        raw({"hash": "0x11", "txs": update(FEED, [5])["txs"]}),
        raw({"hash": "0x" + "1z" * 32, "txs": []}),
        raw({"hash": "0x" + "11" * 32, "logs": None, "txs": None}),
        raw(update("0x" + "5b" * 20, [5])),
        raw(update(FEED, [])),
        raw(update(FEED, [-5])),
        raw(changed(callData=None)),
        raw(changed(callData=CALL[:-200])),
        raw(changed(callData=CALL[:200] + "zz" + CALL[202:])),
        raw(changed(callData=CALL.replace("ba0cb29e", "ba0cb29f"))),
        raw(changed(callData=CALL + "00" * MAX_CALL)),
    ],
)
def test_other_events_of_the_stream_are_ignored(event: bytes) -> None:
    assert decode_price_update(event, FEEDS) is None


def test_events_are_reassembled_from_any_chunks() -> None:
    text = b':ping\r\n\r\nevent: x\ndata: {"a":\ndata:1}\n\n:\ndata: b\r\n\r\n'
    reader = EventReader()
    events = [event for at in range(len(text)) for event in reader.feed(text[at : at + 1])]
    assert events == [b'{"a":\n1}', b"b"] == EventReader().feed(text)
    for flood in (b"data: " + b"x" * MAX_EVENT, b"data: 12345678\n" * (MAX_EVENT // 8 + 1)):
        with pytest.raises(ValueError, match="larger than"):
            EventReader().feed(flood)


@pytest.mark.parametrize(
    ("said", "why"),
    [
        (b"HTTP/1.1 429 Too Many Requests\r\nContent-Length: 0\r\n\r\n", "HTTP status 429"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", "the stream ended"),
        (b"HTTP/1.1 200 OK\r\n\r\n" + b"x" * (MAX_EVENT + 9), "larger than"),
        (b"HTTP/1.1 200 OK\r\n\r\n:ping\n\n", "silent for 0.2 s"),
        (b"nonsense\r\n\r\n", "endpoint_down"),
    ],
)
async def test_an_invalid_stream_is_a_fault_with_its_cause(said: bytes, why: str) -> None:
    class Odd(MevShare):
        async def serve(self, stream: trio.abc.Stream) -> None:
            await stream.receive_some()
            await stream.send_all(said)
            await stream.receive_some()

    async with mev_share() as node:
        node.serve = Odd().serve  # type: ignore[method-assign]
        with trio.fail_after(10), pytest.raises(RemoteFault, match=why):
            await EventStream(node.url, idle_timeout_s=0.2).follow(lambda: None, lambda _: None)


async def test_a_relay_request_is_authenticated_and_a_refusal_is_reported() -> None:
    signer = Signer(b"\x07" * 32)
    async with mev_share() as node:
        relay = relay_of(node.url, signer)
        await relay.call("mev_sendBundle", [bundle(b"\x11" * 32, BID)])
        assert node.signers == [to_checksum_address(signer.address)]
        assert node.bundles == [
            {
                "version": "v0.1",
                "inclusion": {"block": "0x64", "maxBlock": "0x65"},
                "body": [{"hash": "0x" + "11" * 32}, {"tx": "0x02aa", "canRevert": False}],
            }
        ]
        node.refusal = "block in the past"
        with pytest.raises(RpcError, match="block in the past"):
            await relay.call("mev_sendBundle", [bundle(b"\x11" * 32, BID)])
        await relay.aclose()


def test_a_bid_is_stored_until_its_outcome_is_known() -> None:
    store = Store(":memory:")
    BidStore(store, "one").add(BID)
    BidStore(store, "one").add(BID)
    assert BidStore(store, "two").open() == []
    assert BidStore(store, "one").open() == [BID]
    BidStore(store, "one").remove(BID)
    assert BidStore(store, "one").open() == []


def test_the_section_is_read_and_an_invalid_one_names_the_cause() -> None:
    read = parse(section_of(ROW, AuctionSection))
    assert (read.feeds, read.share_ppm) == ({symbol("WETH"): bytes.fromhex(FEED[2:])}, 900_000)
    for changes, message in (
        ({"feeds": {"WETH": "0x12"}}, "is not an address"),
        ({"share_ppm": 0}, "share_ppm: at least 1"),
        ({"share_ppm": "90%"}, "share_ppm: expected `int`"),
        ({"feed": 1}, "unknown key 'feed'"),
    ):
        with pytest.raises(ValueError, match=message):
            parse(section_of({**ROW, **changes}, AuctionSection))
    with pytest.raises(ConfigError, match="http"):
        parse(section_of({**ROW, "stream": "ws://127.0.0.1"}, AuctionSection))
    with pytest.raises(ValueError, match="relay is missing"):
        section_of({"stream": ROW["stream"], "feeds": ROW["feeds"]}, AuctionSection)


def test_the_bidder_is_a_dedicated_account_with_a_key_only_in_live_mode() -> None:
    place, key = (ChainId(1), SenderRole.URGENT), b"\x07" * 32

    def executor(mode: Mode) -> Executor:
        chains = {ChainId(1): SimpleNamespace(id=1)}
        return Executor(TransactionLedger(Store(":memory:")), chains, mode, {place: lambda: key})

    assert bidding_signer(executor(Mode.SHADOW), place, lambda: b"no key") is None
    assert bidding_signer(executor(Mode.DRY), place, lambda: b"no key") is None
    bidder = bidding_signer(executor(Mode.LIVE), place, lambda: b"\x08" * 32)
    assert bidder is not None
    assert bidder.address == Signer(b"\x08" * 32).address
    with pytest.raises(ConfigError, match="sending keys"):
        bidding_signer(executor(Mode.LIVE), place, lambda: key)
