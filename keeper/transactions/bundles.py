"""Store and bundle backrun bids, which are mined directly after a target transaction or not at all.

The liquidator uses them to bid for the position in a block after an oracle's price update.

    call ─▶ signed with the account's next nonce ─▶ on disk ─▶ relay: [target's hash, our bid]
    mined: won        its last block has passed: lost, and the nonce is still free

Bids use a dedicated account that no other sender uses. Each bid takes the current on-chain nonce,
so at most one open bid is mined, and a lost bid needs no cancellation. The relay implements
`mev_sendBundle`: github.com/flashbots/mev-share, specs/bundles/v0.1.md. The outcome of a bid is
read from the chain, never from the relay's response.
"""

from dataclasses import dataclass
from typing import Any

from eth_utils.address import to_checksum_address

from keeper.chain.http import HttpRpc
from keeper.common.hashing import keccak
from keeper.common.storage.store import Store
from keeper.transactions.signing.signer import Signer

BID_VALID_BLOCKS = 2
"""A bid is valid for the next two blocks, because the price update may miss the first."""


@dataclass(frozen=True, slots=True)
class BundleBid:
    """One signed transaction of a bundle.

    Args:
        transaction: its hash.
        raw: its bytes.
        last: the last block that may include it.
        tip: wei paid to the block builder, in addition to gas.
    """

    transaction: bytes
    raw: bytes
    last: int
    tip: int


class BidStore:
    """The bids on one venue whose outcome is not known yet."""

    def __init__(self, store: Store, venue: str) -> None:
        store.table(
            "price_bids",
            1,
            "CREATE TABLE price_bids (hash BLOB PRIMARY KEY, venue TEXT, raw BLOB, last INTEGER,"
            " tip TEXT)",
        )
        self._store, self._venue = store, venue

    def add(self, bid: BundleBid) -> None:
        """Store a bid before it is sent."""
        row = (bid.transaction, self._venue, bid.raw, bid.last, str(bid.tip))
        with self._store.durable() as rows:
            rows.execute("INSERT OR IGNORE INTO price_bids VALUES (?, ?, ?, ?, ?)", row)

    def open(self) -> list[BundleBid]:
        """Return all open bids."""
        query = "SELECT hash, raw, last, tip FROM price_bids WHERE venue = ?"
        rows = self._store.read(query, (self._venue,))
        return [BundleBid(tx_hash, raw, last, int(tip)) for tx_hash, raw, last, tip in rows]

    def remove(self, bid: BundleBid) -> None:
        """Delete a bid whose outcome is known."""
        with self._store.durable() as rows:
            rows.execute("DELETE FROM price_bids WHERE hash = ?", (bid.transaction,))


def relay_of(url: str, signer: Signer) -> HttpRpc:
    """Return a relay client that signs each request, as Flashbots relays require.

    Raises:
        ConfigError: the URL is not http(s).
    """

    def signature_header(body: bytes) -> tuple[str, str]:
        """Return the HTTP header that authenticates a request."""
        signature = signer.sign_text("0x" + keccak(body).hex())
        address = to_checksum_address(signer.address)
        return "X-Flashbots-Signature", f"{address}:0x{signature.hex()}"

    relay = HttpRpc(url)
    relay.sign_request = signature_header
    return relay


def bundle(target_hash: bytes, bid: BundleBid) -> dict[str, Any]:
    """Return the bundle that places a bid directly after the transaction with the given hash."""
    return {
        "version": "v0.1",
        "inclusion": {"block": hex(bid.last - BID_VALID_BLOCKS + 1), "maxBlock": hex(bid.last)},
        "body": [
            {"hash": "0x" + target_hash.hex()},
            {"tx": "0x" + bid.raw.hex(), "canRevert": False},
        ],
    }
