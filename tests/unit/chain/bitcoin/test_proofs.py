"""Headers and blocks: every trap is refused, and its control shows that it would have worked."""

import struct
from dataclasses import replace

import pytest

from keeper.chain.bitcoin.blocks import Inclusion, check_inclusion, prove, read_block, root_of
from keeper.chain.bitcoin.daemons import Daemons
from keeper.chain.bitcoin.encoding import compact
from keeper.chain.bitcoin.headers import PERIOD, BitcoinHeader, Branch, bits_of, target_of
from keeper.chain.bitcoin.networks import NETWORKS, sha256d
from keeper.chain.bitcoin.transactions import CoinOutput, Input, Outpoint, Transaction
from tests.support.frost import seeded

EASY = NETWORKS["bitcoin-regtest"]
NOW = 2_000_000_000


def mined(
    before: BitcoinHeader, time: int, root: bytes = bytes(32), bits: int = 0x207FFFFF
) -> bytes:
    """Return the next header, with work in it."""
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
        found = raw[:76] + struct.pack("<I", nonce)
        if int.from_bytes(EASY.work_hash(found), "little") > EASY.work_limit:
            return found
        nonce += 1


def test_headers_are_taken_for_their_work() -> None:
    first = BitcoinHeader.of(EASY.genesis)
    branch = Branch(EASY, 0, [first])
    raw = mined(first, first.time + 1)
    for bad, why in (
        (raw[:79], "79 bytes"),
        (without_work(raw), "no work"),
        (mined(BitcoinHeader.of(raw), first.time + 2), "does not follow"),
        (mined(first, first.time), "time is impossible"),
        (mined(first, NOW + 7201), "time is impossible"),
        (mined(first, first.time + 1, bits=0x207FFFFE), "another difficulty"),
    ):
        with pytest.raises(ValueError, match=why):
            branch.add(bad, NOW)
    assert branch.add(raw, NOW).parent == first.id
    assert branch.height == 1
    assert branch.work_since(0) == 2


def test_the_first_times_behind_a_pinned_block_may_go_back() -> None:
    """Miners go by the median of eleven blocks, of which a pin gives two."""
    before = BitcoinHeader.of(EASY.genesis)
    pinned = BitcoinHeader.of(mined(before, before.time + 900))
    branch = Branch(EASY, PERIOD - 1, [before, pinned])
    branch.add(mined(pinned, pinned.time - 60), NOW)
    for _ in range(10):
        branch.add(mined(branch.tip, branch.tip.time + 1), NOW)
    with pytest.raises(ValueError, match="time is impossible"):
        branch.add(mined(branch.tip, before.time), NOW)


def test_headers_that_are_forgotten_are_not_found_any_more() -> None:
    headers = [
        BitcoinHeader(bytes(80), at.to_bytes(32, "big"), at, 0x207FFFFF) for at in range(4 * PERIOD)
    ]
    daemons = Daemons(EASY, ["http://127.0.0.1:9"], (0, headers))
    for height in range(0, 4 * PERIOD, 100):
        daemons.forget(height)
    assert daemons.branch.first > 0
    assert [daemons.height_of(header.id) for header in headers] == [
        at if at >= daemons.branch.first else None for at in range(4 * PERIOD)
    ]


def test_the_branch_with_more_work_is_longer_here() -> None:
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


def test_the_difficulty_moves_with_the_blocks_times() -> None:
    moving = replace(EASY, retargets=True)
    first = BitcoinHeader.of(EASY.genesis)
    branch = Branch(moving, 0, [first])
    while branch.height < PERIOD - 1:
        branch.add(mined(branch.tip, branch.tip.time + 1), NOW)
    bits = branch.next_bits()
    assert bits == bits_of(EASY.work_limit // 4)  # a period of half an hour: four times as hard
    with pytest.raises(ValueError, match="another difficulty"):
        branch.add(mined(branch.tip, branch.tip.time + 1), NOW)
    branch.add(mined(branch.tip, branch.tip.time + 1, bits=bits), NOW)
    with pytest.raises(ValueError, match="begin with the last block of a period"):
        Branch(moving, 5, [branch.at(5), branch.at(6)])


# ---- blocks


def payment(seed: int, size: int = 34) -> Transaction:
    draw = seeded(("payment", seed))
    spends = (Input(Outpoint(draw(32), 0)),)
    return Transaction(spends, (CoinOutput(1000 + seed, b"\x51\x20" + draw(size - 2)),))


COINBASE = Transaction(
    (Input(Outpoint(bytes(32), 0xFFFFFFFF), 0xFFFFFFFF, b"\x03abc"),), (CoinOutput(50, b"\x51"),)
)


def block_of(transactions: list[Transaction]) -> tuple[BitcoinHeader, bytes]:
    root = root_of([one.txid for one in transactions])
    header = BitcoinHeader.of(bytes(36) + root + bytes(12))
    raws = b"".join(one.encode() for one in transactions)
    return header, header.raw + compact(len(transactions)) + raws


def test_a_block_is_read_whole_or_not_at_all() -> None:
    transactions = [COINBASE, *map(payment, range(6))]
    header, raw = block_of(transactions)
    block = read_block(header, raw)
    assert [one for _, one in block.transactions] == transactions
    for place, one in enumerate(transactions):
        assert check_inclusion(header, prove(block, place)) == one
    fewer = header.raw + compact(6) + b"".join(one.encode() for one in transactions[:-1])
    with pytest.raises(ValueError, match="not those of the header"):
        read_block(header, fewer)
    swapped = [transactions[1], COINBASE, *transactions[2:]]
    with pytest.raises(ValueError, match="no coinbase"):
        read_block(header, header.raw + compact(7) + b"".join(one.encode() for one in swapped))
    with pytest.raises(ValueError, match="too early"):
        read_block(header, raw[:-1])


def test_the_last_transaction_counts_once() -> None:
    transactions = [COINBASE, payment(1), payment(2)]
    header, _ = block_of(transactions)
    ids = [one.txid for one in transactions]
    row = [sha256d(ids[0] + ids[1]), sha256d(ids[2] + ids[2])]
    assert sha256d(row[0] + row[1]) == header.root  # the control: the same root with it twice
    twice = [*transactions, transactions[2]]
    raw = header.raw + compact(4) + b"".join(one.encode() for one in twice)
    with pytest.raises(ValueError, match="repeated"):
        read_block(header, raw)
    right = prove(read_block(*block_of(transactions)), 2)
    with pytest.raises(ValueError, match="repeated"):
        check_inclusion(header, replace(right, place=3))
    with pytest.raises(ValueError, match="beyond the tree"):
        check_inclusion(header, replace(right, place=6))


def climbed(node: bytes, place: int, branch: tuple[bytes, ...]) -> bytes:
    """The control: a check of the branch alone, as many clients have it."""
    for sibling in branch:
        node = sha256d(sibling + node if place & 1 else node + sibling)
        place >>= 1
    return node


def test_a_payment_inside_a_64_byte_transaction_is_refused() -> None:
    fake = payment(9)  # never mined
    # a transaction of 64 bytes whose second half is the id of the fake one: ground out by its maker
    dwarf = seeded("dwarf")(32) + fake.txid
    leaves = [COINBASE.txid, sha256d(dwarf)]
    header = BitcoinHeader.of(bytes(36) + root_of(leaves) + bytes(12))
    deeper = (dwarf[:32], leaves[0])
    assert climbed(fake.txid, 0b11, deeper) == header.root
    proof = Inclusion(
        fake.encode(witness=False), 0b11, deeper, COINBASE.encode(witness=False), (leaves[1],)
    )
    with pytest.raises(ValueError, match="another depth"):
        check_inclusion(header, proof)
    with pytest.raises(ValueError, match="not in this block"):
        check_inclusion(header, replace(proof, coinbase_branch=(leaves[1], bytes(32))))


def test_a_node_of_the_tree_is_no_transaction() -> None:
    transactions = [COINBASE, *map(payment, range(3))]
    header, _ = block_of(transactions)
    ids = [one.txid for one in transactions]
    node = ids[2] + ids[3]
    above = sha256d(ids[0] + ids[1])
    assert climbed(sha256d(node), 1, (above,)) == header.root
    coinbase = COINBASE.encode(witness=False)
    proof = Inclusion(node, 1, (above,), coinbase, (sha256d(node),))
    with pytest.raises(ValueError, match="64 bytes"):
        check_inclusion(header, proof)
