"""A leader fetches the reveals that a bidder has withheld from it."""

from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import msgpack
import pytest
import trio

from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.network.epoch.reveals import MAX_FETCHED, PAUSE_S, TIMEOUT_S, RevealExchange
from p2p.consensus.application import Proposed, Valid
from p2p.identity import peer_id_of
from tests.support.models.snapshots import EchoRule, application, body, signed
from tests.support.peers.simulated import SimulatedNetwork, SimulatedWire
from tests.unit.snapshot.sample_candidates import candidate_of, env

BIDS = [b"bid %d" % number for number in range(4)]
SEEDS = [bytes([number]) * 32 for number in range(4)]
PEERS = [peer_id_of(seed) for seed in SEEDS]


async def test_leaders_propose_although_each_lacks_one_reported_reveal(nursery, autojump_clock):
    tables, wire, leaders = env(), SimulatedWire(1), []
    pools = [{keccak(bid): bid for bid in BIDS if bid != withheld} for withheld in BIDS]
    reports = (replace(body(1, [tables.head(3)]), reveals=tuple(sorted(pool))) for pool in pools)
    candidate = candidate_of(*(signed(*report) for report in enumerate(reports)))
    await nursery.start(wire.run)
    for seed, pool in zip(SEEDS, pools, strict=True):
        network, leader = SimulatedNetwork(wire, seed), application(tables, (EchoRule(),))
        network.set_roles(frozenset(PEERS), frozenset())
        await nursery.start(network.run)
        others, retry = [peer for peer in PEERS if peer != network.me], AsyncMock()
        exchange = RevealExchange(network, others, pool.copy, retry)
        leader.bodies, leader.on_missing_bodies = exchange.bodies, exchange.want
        nursery.start_soon(exchange.run)
        leaders.append((leader, retry))
    assert [leader.propose(candidate) for leader, _ in leaders] == [None] * 4
    await trio.sleep(TIMEOUT_S)
    for leader, retry in leaders:
        retry.assert_awaited_once()
        proposed = leader.propose(candidate)
        assert isinstance(proposed, Proposed)
        block = replace(candidate, payload=proposed.payload)
        assert application(tables, (EchoRule(),)).validate(block) == Valid(proposed.root)


@pytest.mark.slow
async def test_faulty_members_delay_no_fetch_and_the_fetched_are_bounded(nursery, autojump_clock):
    async def request(peer, *_):
        if peer == b"silent":
            await trio.sleep_forever()
        if peer == b"older":
            raise RemoteFault("peer", Reason.UNREACHABLE)
        await trio.sleep(0.01 * (peer == b"honest"))
        return b"\xc1" if peer == b"garbage" else msgpack.packb([bid if peer == b"honest" else b""])

    peers, retry = [b"silent", b"older", b"garbage", b"false", b"honest"], AsyncMock()
    exchange = RevealExchange(Mock(request=request), peers, dict, retry)
    nursery.start_soon(exchange.run)
    bids = [b"%d" % number for number in range(MAX_FETCHED + 1)]
    for bid in bids:
        exchange.want(frozenset({keccak(bid)}))
        await trio.sleep(2 * PAUSE_S)
    assert (retry.await_count, list(exchange.bodies().values())) == (len(bids), bids[1:])


def test_only_members_get_reveals_and_only_for_a_bounded_request():
    network, digest = Mock(), keccak(BIDS[0])
    RevealExchange(network, PEERS, {digest: BIDS[0]}.copy, AsyncMock())
    _, serve = network.serve.call_args.args
    assert msgpack.unpackb(serve(PEERS[0], bytes(32) + digest)) == BIDS[:1]
    assert msgpack.unpackb(serve(b"outsider", digest)) == []
    for frame in (digest[1:], digest * 33):
        with pytest.raises(RemoteFault):
            serve(PEERS[0], frame)


async def test_an_answer_that_takes_several_views_is_still_used(nursery, autojump_clock):
    async def request(*_):
        await trio.sleep(4)
        return msgpack.packb(BIDS)

    exchange = RevealExchange(Mock(request=request), PEERS, dict, AsyncMock())
    nursery.start_soon(exchange.run)
    exchange.want(frozenset(map(keccak, BIDS)))
    await trio.sleep(5)
    assert list(exchange.bodies().values()) == BIDS
