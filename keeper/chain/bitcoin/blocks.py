"""Verify a whole Bitcoin-family block against its header, whose proof of work is validated.

Every transaction is hashed, so a daemon (a full node) can neither omit nor insert one. A Merkle row
of odd length repeats its last entry, so a repeated transaction is rejected (CVE-2012-2459). The
first transaction must be a coinbase, which rules out presenting inner tree nodes as 64-byte
transactions (CVE-2017-12842). Witnesses are checked against the coinbase's commitment (BIP141),
because they count toward the block's size, and the size enters the fee rate that keepers agree on.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from keeper.chain.bitcoin.encoding import Reader, compact_size
from keeper.chain.bitcoin.headers import BitcoinHeader
from keeper.chain.bitcoin.networks import BitcoinNetwork, sha256d
from keeper.chain.bitcoin.transactions import Transaction, read_transaction

MAX_TRANSACTIONS = 1 << 17
"""More than the number of minimal transactions that fit into a block."""
WITNESS_COMMITMENT = bytes.fromhex("6a24aa21a9ed")
"""The prefix of the coinbase output that commits to the witnesses."""
_HOGEX_OUTPUT, _HOGEX_FLAG_BYTES = bytes.fromhex("5820"), 3
"""Litecoin's extension-block transaction pays to witness version 8 and has three more bytes."""


@dataclass(frozen=True, slots=True)
class BitcoinBlock:
    """A header, its transactions with their ids (the coinbase first), and its virtual size."""

    header: BitcoinHeader
    transactions: tuple[tuple[bytes, Transaction], ...]
    vsize: int


def read_block(
    network: BitcoinNetwork, height: int, header: BitcoinHeader, raw: bytes
) -> BitcoinBlock:
    """Parse and verify the block of a proven header.

    Raises:
        ValueError: the bytes are not this block.
    """
    if raw[:80] != header.raw:
        raise ValueError("the block has another header than the requested one")
    reader = Reader(raw, 80)
    count = reader.read_compact_size()
    if not 0 < count <= MAX_TRANSACTIONS:
        raise ValueError(f"a block cannot have {count} transactions")
    transactions, ids, size_without_witnesses = [], [], 0
    for _ in range(count):
        transaction, txid, size = read_transaction(reader)
        transactions.append(transaction)
        ids.append(txid)
        size_without_witnesses += size
    if not is_coinbase(transactions[0]):
        raise ValueError("the first transaction is not a coinbase")
    if merkle_root_of(ids) != header.root:
        raise ValueError("the transactions do not match the header's Merkle root")
    encoded = [transaction.encode() for transaction in transactions]
    _validate_witnesses(transactions, encoded, segwit=height >= network.segwit_height)
    # The size is that of the canonical encoding, because no hash covers the daemon's framing.
    total = 80 + len(compact_size(count)) + sum(map(len, encoded))
    last = transactions[-1].outputs  # MWEB is Litecoin's extension block
    if network.mweb and count > 1 and last and last[0].locking.startswith(_HOGEX_OUTPUT):
        total += _HOGEX_FLAG_BYTES
    return BitcoinBlock(
        header,
        tuple(zip(ids, transactions, strict=True)),
        (3 * size_without_witnesses + total) // 4,
    )


def _validate_witnesses(
    transactions: Sequence[Transaction], encoded: Sequence[bytes], *, segwit: bool
) -> None:
    coinbase = transactions[0]
    commitments = [
        output.locking[6:38]
        for output in coinbase.outputs
        if len(output.locking) >= 38 and output.locking.startswith(WITNESS_COMMITMENT)
    ]
    if not (segwit and commitments):
        if any(transaction.witnesses for transaction in transactions):
            raise ValueError("the block has witnesses but no witness commitment")
        return
    stack = coinbase.witnesses[0] if coinbase.witnesses else ()
    if [len(item) for item in stack] != [32]:
        raise ValueError("the block has a witness commitment, but its witnesses are missing")
    root = merkle_root_of([bytes(32), *map(sha256d, encoded[1:])])
    if sha256d(root + stack[0]) != commitments[-1]:
        raise ValueError("the witnesses do not match the block's witness commitment")


def is_coinbase(transaction: Transaction) -> bool:
    """Return whether a transaction's only input is the null outpoint."""
    if len(transaction.inputs) != 1:
        return False
    spent = transaction.inputs[0].outpoint
    return spent.txid == bytes(32) and spent.index == 0xFFFFFFFF


def merkle_root_of(leaves: Sequence[bytes]) -> bytes:
    """Return the Merkle root of transaction ids.

    Raises:
        ValueError: trailing ids are repeated, which gives the same root as without them.
    """
    row = list(leaves)
    while len(row) > 1:
        if any(row[at] == row[at + 1] for at in range(0, len(row) - 1, 2)):
            raise ValueError("the block contains repeated transactions")
        row += row[-1:] if len(row) % 2 else []
        row = [sha256d(row[at] + row[at + 1]) for at in range(0, len(row), 2)]
    return row[0]
