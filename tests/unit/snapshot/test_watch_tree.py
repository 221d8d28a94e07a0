"""A tree of margins that uses its parent's leaves equals one of the reference engine's margins."""

import random
from dataclasses import replace

import pytest

from keeper.common.crypto.merkle import merkle_root, verify_proof
from keeper.common.hashing import keccak
from keeper.margin.book import Book
from keeper.margin.marks import Marks
from keeper.margin.tree import watch_leaf
from keeper.settings.parameters.margin import SEAL_ALL
from keeper.snapshot.watch_tree import watch_tree
from tests.support.models import margin_books as support


@pytest.mark.parametrize("limit", [SEAL_ALL, 1_100_000])
def test_the_tree_has_the_defined_leaves_after_every_kind_of_change(limit):
    draw, names = (
        random.Random(2),
        [keccak(b"%d" % number)[:31] + bytes([number % 2]) for number in range(120)],
    )
    parameters = replace(support.parameters(), watch_health_ppm=limit)
    prices, legs, book, watched = dict(support.PRICES), {}, None, None
    for turn in range(40):
        changed = draw.sample(names, 100 if turn == 1 else draw.randrange(3))
        legs = legs | {name: tuple(support.account_legs(draw, 3, 0.05)) for name in changed}
        legs = {name: held for name, held in sorted(legs.items()) if held}
        if turn % 5 == 0:
            prices = prices | {draw.choice(sorted(prices)): draw.randrange(1, 10**12)}
        book, epoch = (
            Book(Marks(prices, {}, parameters, support.AGES), legs, book, changed),
            turn // 17,
        )
        watched = watch_tree(book, epoch, watched)
        leaves = [
            watch_leaf(account, m.equity, m.imr, m.mmr, m.health_ppm, epoch)
            for account, m in book.margins.items()
            if limit == SEAL_ALL or (m.requirement and m.health_ppm < parameters.near_ppm)
        ]
        assert watched.tree.root == merkle_root(leaves)
        for index, leaf in list(enumerate(leaves))[::7]:
            assert verify_proof(watched.tree.root, leaf, watched.tree.proof(index))
    assert len(leaves) > 10
    assert [at for name in sorted(names) if (at := watched.index(name)) is not None] == list(
        range(len(leaves))
    )
