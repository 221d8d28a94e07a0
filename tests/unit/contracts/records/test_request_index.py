"""The unanswered credit requests follow the records, whichever version was read before."""

import random
import weakref
from itertools import pairwise

from keeper.contracts.records import perps
from keeper.contracts.records.request_index import CACHED_VERSIONS, per_piece
from tests.support.models.clearing import NETWORK, B, ModelChain, trader

REQUESTED = "CreditRequested(bytes32,uint256,uint64)"
GRANTED = "CreditSet(bytes32,uint256,uint64,uint64)"


def test_every_version_gives_the_requests_whose_nonce_is_above_the_last_credit():
    draw, chain, versions = random.Random(3), ModelChain(B), []
    accounts, requested, granted = sorted(map(trader, range(400))), {}, {}
    for turn in range(30):
        for account in draw.sample(accounts, 300 if turn in (1, 9) else 3):
            nonce = draw.randrange(1, 4)
            if turn < 3 or draw.random() < 0.3:
                requested[account] = nonce
                chain.log("Perps", REQUESTED, [account], ["uint256"] * 2, 5, nonce)
            else:
                granted[account] = nonce
                chain.log("Perps", GRANTED, [account], ["uint256"] * 3, 5, nonce, 9)
        waiting = {at: nonce for at, nonce in requested.items() if nonce > granted.get(at, 0)}
        versions.append((chain.table, sorted(waiting.items())))
    for table, expected in [*versions, *draw.sample(versions, len(versions))]:
        found = perps.unanswered_credit_requests(NETWORK.chain(B), table)
        assert [(account, request.nonce) for account, request in found.items()] == expected


def test_recent_versions_are_decoded_once_and_older_ones_leave_memory():
    class Decoded:
        pass

    alive, decoded = weakref.WeakSet(), []

    def decode(piece):
        decoded.append(piece[0])
        alive.add(result := Decoded())
        return result

    results, unchanged = per_piece(decode), ["unchanged"]
    versions = [(unchanged, [number]) for number in range(100)]
    for older, newer in pairwise(versions):
        for version in (older, newer, older):
            results(version)
    assert decoded == ["unchanged", *range(100)]
    assert len(alive) == 1 + CACHED_VERSIONS
