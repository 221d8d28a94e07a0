"""A sealed view of many traders whose keys are known, without any keeper."""

import random

from coincurve import PrivateKey

from keeper.common.crypto.merkle import MerkleTree, merkle_proof, merkle_root
from keeper.common.hashing import keccak
from keeper.contracts.leaves import HEADER_LEAF_TYPE, seal_message
from keeper.flows.standing.margin_table import (
    AccountOwner,
    MarginRow,
    MarginTable,
    address_of,
)
from keeper.margin.audit.proof import SealedFact, Struct
from keeper.margin.tree import WATCH_TYPE
from keeper.settings.network import account_id
from keeper.snapshot.header import HEADER_TYPE

NETWORK, EPOCH, VIEW = keccak(b"standing"), 3, 5_000
COMMITTEE = PrivateKey(keccak(b"the group's key"))
GROUP_KEY = int.from_bytes(COMMITTEE.public_key.format()[1:], "big")
DOLLAR = 10**6


def trader(number: int) -> PrivateKey:
    """Return a trader's key."""
    return PrivateKey(keccak(b"trader %d" % number))


def sheet(count: int, *, rich: int = 20, seed: int = 1) -> MarginTable:
    """Return the margins of `count` traders; the first `rich` have at least $250,000."""
    draw, owners, rows = random.Random(seed), dict[bytes, AccountOwner](), []
    for number in range(count):
        key = trader(number).public_key.format()
        account = account_id(NETWORK, address_of(key), number % 3)
        owners[account] = AccountOwner(key, number % 3)
        dollars = draw.randrange(250_000, 900_000) if number < rich else draw.randrange(500, 90_000)
        rows.append(
            MarginRow(account, dollars * DOLLAR, 9, 7, draw.randrange(1_300_000, 9_000_000))
        )
    rows.sort(key=lambda row: row.account)
    leaves = tuple(row.leaf(EPOCH) for row in rows)
    return MarginTable(_sealed(rows[0], leaves), tuple(rows), owners, leaves)


def _sealed(row: MarginRow, leaves: tuple[bytes, ...]) -> SealedFact:
    zero, counts = bytes(32), (0, 0, 0, len(leaves))
    values = (1, EPOCH, VIEW, VIEW, *(zero,) * 5, merkle_root(leaves), zero, *counts)
    header = Struct(HEADER_TYPE, values)
    top = Struct(HEADER_LEAF_TYPE, (NETWORK, EPOCH, VIEW, header.hash()))
    decided = [top.leaf(), keccak(b"a decision")]
    root = merkle_root(decided)
    seal = COMMITTEE.sign_schnorr(seal_message(NETWORK, EPOCH, VIEW, root))
    fact = (row.account, row.equity, row.imr, row.mmr, row.health_ppm, EPOCH)
    return SealedFact(
        tree="watch",
        fact=Struct(WATCH_TYPE, fact),
        proof=MerkleTree(leaves).proof(0),
        header=header,
        header_leaf=top,
        header_proof=merkle_proof(decided, 0),
        network=NETWORK,
        epoch=EPOCH,
        view=VIEW,
        root=root,
        rx=int.from_bytes(seal[:32], "big"),
        s=int.from_bytes(seal[32:], "big"),
        group_key=GROUP_KEY,
    )
