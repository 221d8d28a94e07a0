"""Price updates that are auctioned: Chainlink's SVR feeds on Ethereum, told by MEV-Share's stream.

    event ─▶ forward(feed, transmitSecondary(…, report, …)) ─▶ the median of the report's answers

The oracle's transaction is not public yet. Whoever pays the block's maker most stands right behind
it. An event is a stranger's text: what is no update of a feed that is asked for is passed over, and
one that lies can at most make a bid that nobody can use.

Sources: docs.chain.link/data-feeds/svr-feeds/searcher-onboarding-ethereum,
docs.flashbots.net/flashbots-mev-share/searchers/event-stream.
"""

from collections.abc import Container, Mapping
from dataclasses import dataclass
from typing import Any

import msgspec

from keeper.common import endpoint_url
from keeper.common.abi import address as plain
from keeper.common.abi import answers
from keeper.common.hashing import keccak
from keeper.common.units import PPM, symbol
from keeper.venues.kind import Row, address_of

FORWARD = keccak(b"forward(address,bytes)")[:4]
_TRANSMIT_TYPES = ("bytes32[3]", "bytes", "bytes32[]", "bytes32[]", "bytes32")
TRANSMIT = keccak(f"transmitSecondary({','.join(_TRANSMIT_TYPES)})".encode())[:4]
_REPORT = ("uint32", "bytes32", "int192[]", "int192")
MAX_CALL = 16_384
"""Bytes of a call that is decoded: four times what the 31 answers of the largest feed need."""
MAX_CALLS = 16
"""Transactions of one event that are looked at."""
SHARE_PPM = 900_000
KEYS = frozenset({"stream", "relay", "feeds", "share_ppm", "key"})


@dataclass(frozen=True, slots=True)
class Auction:
    """Where a venue's prices are auctioned.

    Args:
        stream: tells updates before they are mined.
        relay: takes bundles.
        feeds: reserve → the SVR feed whose answer is its price.
        share_ppm: of the expected profit, goes to the block's maker.
        key: file of the key that bids; needed in live mode only.
    """

    stream: str
    relay: str
    feeds: Mapping[bytes, bytes]
    share_ppm: int = SHARE_PPM
    key: str = ""


@dataclass(frozen=True, slots=True)
class PriceUpdate:
    """What one event tells: the transaction's hash as the stream has it, and feed → new answer."""

    behind: bytes
    answers: Mapping[bytes, int]


def parse(row: Row) -> Auction:
    """Return `auction` of a venue's section.

    Raises:
        ValueError: a value is impossible.
        KeyError: one is missing.
        ConfigError: an address is no http(s) one.
    """
    unknown = set(row) - KEYS
    if unknown:
        raise ValueError(f"auction has an unknown key {min(unknown)!r}")
    for name in ("stream", "relay"):
        endpoint_url.parse(row[name], ("http", "https"))
    feeds = {symbol(name): address_of(text) for name, text in row["feeds"].items()}
    share = row.get("share_ppm", SHARE_PPM)
    if not feeds:
        raise ValueError("auction names no feeds")
    if not isinstance(share, int) or not 0 < share <= PPM:
        raise ValueError(f"auction: a share of {share!r} is not between 1 and {PPM} ppm")
    return Auction(row["stream"], row["relay"], feeds, share, str(row.get("key", "")))


class _Sent(msgspec.Struct, rename={"data": "callData"}):
    data: str | None = None


class _Event(msgspec.Struct):
    hash: str
    txs: list[_Sent] | None = None


def update_of(event: bytes, feeds: Container[bytes]) -> PriceUpdate | None:
    """Return the new answers of these feeds that an event tells, or None if it tells none."""
    try:
        told = msgspec.json.decode(event, type=_Event)
        behind = bytes.fromhex(told.hash.removeprefix("0x"))
    except (ValueError, RecursionError):
        return None
    found = dict[bytes, int]()
    for sent in (told.txs or [])[:MAX_CALLS]:
        try:
            found.update(_answer(sent.data or "", feeds))
        except ValueError:
            continue  # others forward calls, too
    return PriceUpdate(behind, found) if found and len(behind) == 32 else None


def _answer(text: str, feeds: Container[bytes]) -> dict[bytes, int]:
    """Return feed → new answer of one call; ValueError where it is something else."""
    if len(text) > 2 * MAX_CALL or not text.startswith("0x" + FORWARD.hex()):
        return {}
    to, inner = answers(("address", "bytes"), bytes.fromhex(text[10:]))
    feed = plain(to)
    if feed not in feeds or inner[:4] != TRANSMIT:
        return {}
    report: Any = answers(_TRANSMIT_TYPES, inner[4:])[1]
    observed = answers(_REPORT, report)[2]
    median = observed[len(observed) // 2] if observed else 0
    return {feed: int(median)} if median > 0 else {}
