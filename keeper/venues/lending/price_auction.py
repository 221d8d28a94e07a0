"""Decode the Chainlink SVR price updates that MEV-Share announces on Ethereum.

SVR (Smart Value Recapture) feeds auction the right to liquidate directly after a price update.

An announced transaction calls `forward(feed, transmitSecondary(…, report, …))`, and the new price
is the median of the report's observations. The highest bidder is placed directly after it. Events
are untrusted: anything that is not an update of the venue's feeds is ignored, and a false one can
only cause a bid that is never mined.

Sources: docs.chain.link/data-feeds/svr-feeds/searcher-onboarding-ethereum,
docs.flashbots.net/flashbots-mev-share/searchers/event-stream.
"""

from collections.abc import Container, Mapping
from dataclasses import dataclass
from typing import Annotated, Any

import msgspec

from keeper.common import endpoint_url
from keeper.common.abi import address, decode_output
from keeper.common.hashing import keccak
from keeper.common.sections import Section, about
from keeper.common.units import PPM, symbol
from keeper.venues.kind import address_of

FORWARD = keccak(b"forward(address,bytes)")[:4]
_TRANSMIT_TYPES = ("bytes32[3]", "bytes", "bytes32[]", "bytes32[]", "bytes32")
TRANSMIT = keccak(f"transmitSecondary({','.join(_TRANSMIT_TYPES)})".encode())[:4]
_REPORT = ("uint32", "bytes32", "int192[]", "int192")
MAX_CALL = 16_384
"""Bytes of a call that is decoded: four times what the 31 answers of the largest feed need."""
MAX_CALLS = 16
"""Transactions of one event that are decoded."""
SHARE_PPM = 900_000


@dataclass(frozen=True, slots=True)
class Auction:
    """Where a venue's prices are auctioned.

    Args:
        stream: the URL that announces updates before they are mined.
        relay: the URL that accepts bundles.
        feeds: reserve → a feed whose answer is its price, besides the SVR feeds that are found.
        share_ppm: the share of the expected profit that is paid to the block builder.
        key: file of the key that bids; needed in live mode only.
    """

    stream: str
    relay: str
    feeds: Mapping[bytes, bytes]
    share_ppm: int = SHARE_PPM
    key: str = ""


@dataclass(frozen=True, slots=True)
class PriceUpdate:
    """One event: the transaction's hash in the stream, and feed → new price."""

    tx_hash: bytes
    answers: Mapping[bytes, int]


class AuctionSection(Section, frozen=True):
    """Bids for the right to liquidate right after a price update (Chainlink SVR); needs `sales`."""

    stream: Annotated[str, about("The URL that announces updates before they are mined.")]
    relay: Annotated[str, about("The URL that takes bundles.")]
    feeds: Annotated[
        dict[str, str],
        about("Further feeds, by the symbol of their reserve. The keeper finds SVR feeds itself."),
    ] = msgspec.field(default_factory=dict)
    share_ppm: Annotated[
        int, about("The share of the expected profit that the block builder gets.", ge=1, le=PPM)
    ] = SHARE_PPM
    key: Annotated[str, about("The file of the key that bids; needed in live mode only.")] = ""


def parse(section: AuctionSection) -> Auction:
    """Return `auction` of a venue's section.

    Raises:
        ValueError: a value is impossible.
        ConfigError: a URL is not http(s).
    """
    for url in (section.stream, section.relay):
        endpoint_url.parse(url, ("http", "https"))
    feeds = {symbol(name): address_of(text) for name, text in section.feeds.items()}
    return Auction(section.stream, section.relay, feeds, section.share_ppm, section.key)


class _PendingTransaction(msgspec.Struct, rename={"data": "callData"}):
    data: str | None = None


class _Event(msgspec.Struct):
    hash: str
    txs: list[_PendingTransaction] | None = None


def decode_price_update(event: bytes, feeds: Container[bytes]) -> PriceUpdate | None:
    """Return the new answers of these feeds in an event, or None if it has none."""
    try:
        decoded = msgspec.json.decode(event, type=_Event)
        tx_hash = bytes.fromhex(decoded.hash.removeprefix("0x"))
    except ValueError, RecursionError:
        return None
    prices = dict[bytes, int]()
    for transaction in (decoded.txs or [])[:MAX_CALLS]:
        try:
            prices.update(_prices_of(transaction.data or "", feeds))
        except ValueError:
            continue  # a forwarded call of another kind
    return PriceUpdate(tx_hash, prices) if prices and len(tx_hash) == 32 else None


def _prices_of(text: str, feeds: Container[bytes]) -> dict[bytes, int]:
    """Return feed → new answer of one call; ValueError where it is something else."""
    if len(text) > 2 * MAX_CALL or not text.startswith("0x" + FORWARD.hex()):
        return {}
    to, inner = decode_output(("address", "bytes"), bytes.fromhex(text[10:]))
    feed = address(to)
    if feed not in feeds or inner[:4] != TRANSMIT:
        return {}
    report: Any = decode_output(_TRANSMIT_TYPES, inner[4:])[1]
    observed = decode_output(_REPORT, report)[2]
    median = observed[len(observed) // 2] if observed else 0
    return {feed: int(median)} if median > 0 else {}
