"""Validation of Bitcoin headers and blocks."""

import struct
from dataclasses import replace

import pytest

from keeper.chain.bitcoin.blocks import merkle_root_of, read_block
from keeper.chain.bitcoin.daemons import Daemons
from keeper.chain.bitcoin.encoding import compact_size
from keeper.chain.bitcoin.headers import (
    RETARGET_BLOCKS,
    BitcoinHeader,
    Branch,
    bits_of,
    retarget,
    target_of,
)
from keeper.chain.bitcoin.networks import NETWORKS, sha256d
from keeper.chain.bitcoin.transactions import BitcoinOutput, Input, Outpoint, Transaction
from tests.support.signing.keys import seeded

EASY = NETWORKS["bitcoin-regtest"]
NOW = 2_000_000_000


def mined(
    before: BitcoinHeader, time: int, root: bytes = bytes(32), bits: int = 0x207FFFFF
) -> bytes:
    """Return the next header, with a valid proof of work."""
    nonce = 0
    while True:
        raw = struct.pack("<i", 4) + before.id + root + struct.pack("<III", time, bits, nonce)
        if int.from_bytes(EASY.work_hash(raw), "little") <= target_of(bits):
            return raw
        nonce += 1


def without_work(raw: bytes) -> bytes:
    """Return the same header with a nonce that meets no target."""
    nonce = 0
    while True:
        candidate = raw[:76] + struct.pack("<I", nonce)
        if int.from_bytes(EASY.work_hash(candidate), "little") > EASY.pow_limit:
            return candidate
        nonce += 1


def test_headers_are_validated_before_they_are_added() -> None:
    first = BitcoinHeader.of(EASY.genesis)
    branch = Branch(EASY, 0, [first])
    raw = mined(first, first.time + 1)
    for bad, why in (
        (raw[:79], "79 bytes"),
        (without_work(raw), "proof of work"),
        (mined(BitcoinHeader.of(raw), first.time + 2), "not the tip"),
        (mined(first, first.time), "timestamp"),
        (mined(first, NOW + 7201), "timestamp"),
        (mined(first, first.time + 1, bits=0x207FFFFE), "wrong difficulty"),
    ):
        with pytest.raises(ValueError, match=why):
            branch.add(bad, NOW)
    assert branch.add(raw, NOW).parent == first.id
    assert branch.height == 1
    assert branch.work_since(0) == 2


def test_timestamps_may_decrease_right_after_a_pinned_block() -> None:
    """Miners use the median of eleven blocks, but a pin provides only two."""
    before = BitcoinHeader.of(EASY.genesis)
    pinned = BitcoinHeader.of(mined(before, before.time + 900))
    branch = Branch(EASY, RETARGET_BLOCKS - 1, [before, pinned])
    branch.add(mined(pinned, pinned.time - 60), NOW)
    for _ in range(10):
        branch.add(mined(branch.tip, branch.tip.time + 1), NOW)
    with pytest.raises(ValueError, match="timestamp"):
        branch.add(mined(branch.tip, before.time), NOW)


def test_pruned_headers_are_removed_from_the_height_index() -> None:
    headers = [
        BitcoinHeader(bytes(80), at.to_bytes(32, "big"), at, 0x207FFFFF)
        for at in range(4 * RETARGET_BLOCKS)
    ]
    daemons = Daemons(EASY, ["http://127.0.0.1:9"], (0, headers))
    for height in range(0, 4 * RETARGET_BLOCKS, 100):
        daemons.prune(height)
    assert daemons.branch.first > 0
    assert [daemons.height_of(header.id) for header in headers] == [
        at if at >= daemons.branch.first else None for at in range(4 * RETARGET_BLOCKS)
    ]


def test_a_longer_fork_at_equal_difficulty_has_more_work() -> None:
    first = BitcoinHeader.of(EASY.genesis)
    branch = Branch(EASY, 0, [first])
    for at in range(1, 5):
        branch.add(mined(branch.tip, first.time + at), NOW)
    other = branch.fork(2)
    assert other.tip == branch.at(2)
    for at in range(3, 6):
        other.add(mined(other.tip, first.time + 10 + at), NOW)
    assert other.work_since(2) > branch.work_since(2)
    assert branch.height == 4


def test_the_difficulty_retargets_by_block_timestamps() -> None:
    moving = replace(EASY, retargets=True)
    first = BitcoinHeader.of(EASY.genesis)
    branch = Branch(moving, 0, [first])
    while branch.height < RETARGET_BLOCKS - 1:
        branch.add(mined(branch.tip, branch.tip.time + 1), NOW)
    bits = branch.next_bits(branch.tip.time + 1)
    assert bits == bits_of(EASY.pow_limit // 4)  # a period of half an hour: four times as hard
    with pytest.raises(ValueError, match="wrong difficulty"):
        branch.add(mined(branch.tip, branch.tip.time + 1), NOW)
    branch.add(mined(branch.tip, branch.tip.time + 1, bits=bits), NOW)
    with pytest.raises(ValueError, match="begin with the last block of a period"):
        Branch(moving, 5, [branch.at(5), branch.at(6)])


# ---- blocks


def payment(seed: int, size: int = 34) -> Transaction:
    draw = seeded(("payment", seed))
    spends = (Input(Outpoint(draw(32), 0)),)
    return Transaction(spends, (BitcoinOutput(1000 + seed, b"\x51\x20" + draw(size - 2)),))


COINBASE = Transaction(
    (Input(Outpoint(bytes(32), 0xFFFFFFFF), 0xFFFFFFFF, b"\x03abc"),), (BitcoinOutput(50, b"\x51"),)
)


def block_of(transactions: list[Transaction]) -> tuple[BitcoinHeader, bytes]:
    root = merkle_root_of([transaction.txid for transaction in transactions])
    header = BitcoinHeader.of(bytes(36) + root + bytes(12))
    raws = b"".join(transaction.encode() for transaction in transactions)
    return header, header.raw + compact_size(len(transactions)) + raws


def test_an_incomplete_or_reordered_block_is_rejected() -> None:
    transactions = [COINBASE, *map(payment, range(6))]
    header, raw = block_of(transactions)
    block = read_block(EASY, 1, header, raw)
    assert [entry for _, entry in block.transactions] == transactions
    fewer = header.raw + compact_size(6) + b"".join(entry.encode() for entry in transactions[:-1])
    with pytest.raises(ValueError, match="Merkle root"):
        read_block(EASY, 1, header, fewer)
    swapped = [transactions[1], COINBASE, *transactions[2:]]
    with pytest.raises(ValueError, match="not a coinbase"):
        read_block(
            EASY,
            1,
            header,
            header.raw + compact_size(7) + b"".join(entry.encode() for entry in swapped),
        )
    with pytest.raises(ValueError, match="truncated"):
        read_block(EASY, 1, header, raw[:-1])


def test_a_duplicated_last_transaction_is_rejected() -> None:
    transactions = [COINBASE, payment(1), payment(2)]
    header, _ = block_of(transactions)
    ids = [transaction.txid for transaction in transactions]
    row = [sha256d(ids[0] + ids[1]), sha256d(ids[2] + ids[2])]
    assert sha256d(row[0] + row[1]) == header.root  # the control: the same root with it twice
    twice = [*transactions, transactions[2]]
    raw = header.raw + compact_size(4) + b"".join(transaction.encode() for transaction in twice)
    with pytest.raises(ValueError, match="repeated"):
        read_block(EASY, 1, header, raw)


def test_a_witness_without_a_commitment_is_rejected() -> None:
    header, raw = block_of([COINBASE, payment(1).signed([(bytes(500),)])])
    with pytest.raises(ValueError, match="no witness commitment"):
        read_block(EASY, 1, header, raw)


def test_padding_in_the_daemons_encoding_does_not_change_the_size() -> None:
    header, raw = block_of([COINBASE, payment(1)])
    padded = raw[:80] + b"\xff" + (2).to_bytes(8, "little") + raw[81:]
    assert read_block(EASY, 1, header, padded).vsize == read_block(EASY, 1, header, raw).vsize


def test_the_size_includes_the_flag_of_litecoins_extension_transaction() -> None:
    hogex = replace(payment(1), outputs=(BitcoinOutput(5, b"\x58\x20" + bytes(32)),))
    header, raw = block_of([COINBASE, hogex])
    plain = hogex.encode()
    flagged = raw[: -len(plain)] + plain[:4] + b"\0\x08" + plain[4:-4] + b"\0" + plain[-4:]
    expected = (3 * (len(raw) - 81) + len(flagged)) // 4
    for served in (flagged, raw):
        assert read_block(NETWORKS["litecoin-regtest"], 1, header, served).vsize == expected


def test_testnet4_follows_bip94() -> None:
    real, minimum = 0x203FFFFF, 0x207FFFFF
    rules = replace(EASY, retargets=True, bip94=True)
    before = BitcoinHeader.of(EASY.genesis)
    pinned = BitcoinHeader.of(mined(before, before.time + 600, bits=real))
    branch = Branch(rules, RETARGET_BLOCKS - 1, [before, pinned])
    assert branch.next_bits(pinned.time + 1_200) == real
    assert branch.next_bits(pinned.time + 1_201) == minimum
    while branch.height < 2 * RETARGET_BLOCKS - 2:
        branch.add(mined(branch.tip, branch.tip.time + 300, bits=real), NOW)
    branch.add(mined(branch.tip, branch.tip.time + 1_201, bits=minimum), NOW)
    last = branch.tip
    expected = retarget(rules, real, last.time - pinned.time)
    assert branch.next_bits(last.time + 5_000) == expected, "not based on the minimum difficulty"
    with pytest.raises(ValueError, match="timestamp"):
        branch.add(mined(last, last.time - 601, bits=expected), NOW)
    branch.add(mined(last, last.time - 600, bits=expected), NOW)
