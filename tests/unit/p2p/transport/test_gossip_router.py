"""The router decides who is sent each message, and follows other implementations' control."""

from itertools import count, permutations

import pytest
from libp2p.pubsub.pb import rpc_pb2

from p2p.port import Limits, Topic
from p2p.transport.gossip import read_varint
from p2p.transport.gossip_control import BACK_OFF_MAX_S, MAX_IDS, TOPICS
from p2p.transport.gossip_router import (
    MAX_ASKED,
    MAX_REPLAYED,
    MIN_IDONTWANT_BYTES,
    RECENT_HEARTBEATS,
    Router,
    Send,
)

ORIGIN, PEER = b"origin", b"peer"
SUBSCRIBE = rpc_pb2.RPC.SubOpts(subscribe=True, topicid=Topic.BIDS)
UNSUBSCRIBE = rpc_pb2.RPC.SubOpts(subscribe=False, topicid=Topic.BIDS)
_numbers = count()


@pytest.fixture
def router() -> Router:
    router = Router()
    for peer in ORIGIN, PEER:
        router.add_peer(peer)
        router.on_stream(peer)
        router.on_subscriptions(peer, [SUBSCRIBE])
    return router


def message(size: int = 1) -> rpc_pb2.Message:
    number = next(_numbers).to_bytes(8, "big")
    return rpc_pb2.Message(from_id=ORIGIN, seqno=number, topicIDs=[Topic.BIDS], data=bytes(size))


def id_of(message: rpc_pb2.Message) -> bytes:
    return message.from_id + message.seqno


def rpcs(sends: list[Send]) -> list[rpc_pb2.RPC]:
    assert {peer for peer, _ in sends} <= {PEER}
    return [rpc_pb2.RPC.FromString(raw[read_varint(bytearray(raw), 0)[1] :]) for _, raw in sends]


def published(sends: list[Send]) -> list[rpc_pb2.Message]:
    return [message for rpc in rpcs(sends) for message in rpc.publish]


def grafts(sends: list[Send]) -> list[str]:
    return [graft.topicID for rpc in rpcs(sends) for graft in rpc.control.graft]


def forward(router: Router, message: rpc_pb2.Message, is_needed: bool = True) -> list[Send]:
    return router.route(message, ORIGIN, lambda _peer: is_needed)


def control(router: Router, kind: str, **fields: object) -> list[Send]:
    return router.on_control(PEER, rpc_pb2.ControlMessage(**{kind: [fields]}))


def test_a_message_goes_to_the_subscribers_that_need_it(router: Router) -> None:
    first = message()
    assert published(forward(router, first)) == [first]
    assert not forward(router, message(), is_needed=False)
    router.on_subscriptions(PEER, [UNSUBSCRIBE])
    assert not forward(router, message())


@pytest.mark.parametrize("order", list(permutations(range(2))))
def test_a_new_peer_is_grafted_once(order: tuple[int, ...]) -> None:
    router = Router()
    router.add_peer(PEER)
    events = router.on_stream, lambda peer: router.on_subscriptions(peer, [SUBSCRIBE])
    assert grafts([send for at in order for send in events[at](PEER)]) == [Topic.BIDS]


def test_a_keeper_whose_path_from_the_origin_is_silent_can_ask_for_a_bid(router: Router) -> None:
    bid = message()
    assert not forward(router, bid, is_needed=False)
    (offer,) = rpcs(router.heartbeat())
    assert offer.control.ihave[0].messageIDs == [id_of(bid)]
    assert published(control(router, "iwant", messageIDs=[id_of(bid)])) == [bid]


def test_a_new_stream_carries_subscriptions_grafts_and_recent_messages(router: Router) -> None:
    forward(router, message())
    router.heartbeat()
    recent = message()
    forward(router, recent)
    for _ in range(RECENT_HEARTBEATS):
        router.heartbeat()
    sends = router.on_stream(PEER)
    assert {option.topicid for option in rpcs(sends)[0].subscriptions} == TOPICS
    assert grafts(sends) == [Topic.BIDS]
    assert published(sends) == [recent]


def test_the_recent_messages_fit_into_a_followers_burst(router: Router) -> None:
    messages = [message() for _ in range(MAX_REPLAYED + 1)]
    for each in messages:
        forward(router, each)
    sends = router.on_stream(PEER)
    assert published(sends) == messages[1:]
    assert len(sends) < Limits().frames_burst * Limits().follower_share


def test_a_subscriber_gets_the_recent_messages_once(router: Router) -> None:
    router.remove_peer(PEER)
    recent = message()
    assert not forward(router, recent)
    router.add_peer(PEER)
    router.on_stream(PEER)
    assert published(router.on_subscriptions(PEER, [SUBSCRIBE])) == [recent]
    router.on_subscriptions(PEER, [UNSUBSCRIBE])
    again = router.on_subscriptions(PEER, [SUBSCRIBE])
    assert (grafts(again), published(again)) == ([Topic.BIDS], [])


def test_unknown_topics_are_not_joined(router: Router) -> None:
    invented = rpc_pb2.RPC.SubOpts(subscribe=True, topicid="invented")
    assert not router.on_subscriptions(PEER, [invented])
    assert grafts(router.on_stream(PEER)) == [Topic.BIDS]


def test_a_peer_that_pruned_us_gets_every_offered_message_once(router: Router) -> None:
    control(router, "prune", topicID=Topic.BIDS, backoff=10)
    messages = [message() for _ in range(MAX_IDS)]
    assert not any(forward(router, each) for each in messages)
    (rpc,) = rpcs(router.heartbeat())
    (offer,) = rpc.control.ihave
    assert published(control(router, "iwant", messageIDs=offer.messageIDs)) == messages
    assert not control(router, "iwant", messageIDs=[*offer.messageIDs, b"unknown"])
    assert not router.heartbeat()


def test_a_peer_that_pruned_us_still_gets_our_own_messages(router: Router) -> None:
    control(router, "prune", topicID=Topic.BIDS, backoff=10)
    own = message()
    assert published(router.route(own, None, lambda _peer: True)) == [own]


@pytest.mark.parametrize(("backoff", "seconds"), [(10, 10), (0, BACK_OFF_MAX_S)])
def test_no_graft_comes_before_the_backoff_ends(router: Router, backoff: int, seconds: int) -> None:
    control(router, "prune", topicID=Topic.BIDS, backoff=backoff)
    assert not grafts(router.on_stream(PEER) + router.on_subscriptions(PEER, [SUBSCRIBE]))
    assert not any(router.heartbeat() for _ in range(seconds + 1))  # the first may follow at once
    assert grafts(router.heartbeat()) == [Topic.BIDS]
    assert published(forward(router, message()))


def test_a_graft_ends_the_backoff(router: Router) -> None:
    control(router, "prune", topicID=Topic.BIDS, backoff=10)
    control(router, "graft", topicID=Topic.BIDS)
    assert published(forward(router, message()))


def test_each_unseen_offer_is_requested_in_an_rpc_of_its_own(router: Router) -> None:
    seen, *unseen = (id_of(message()) for _ in range(MAX_ASKED + 2))
    router.seen.add(seen)

    def requested(offered: list[bytes]) -> list[list[bytes]]:
        sends = control(router, "ihave", topicID=Topic.BIDS, messageIDs=offered)
        return [[i for ask in rpc.control.iwant for i in ask.messageIDs] for rpc in rpcs(sends)]

    assert requested([seen, *unseen]) == [[each] for each in unseen[:MAX_ASKED]]
    assert not requested(unseen[-1:])
    router.heartbeat()
    assert requested(unseen[-1:]) == [unseen[-1:]]


def test_only_large_messages_are_declined(router: Router) -> None:
    assert not forward(router, message(MIN_IDONTWANT_BYTES - 1), is_needed=False)
    large = message(MIN_IDONTWANT_BYTES)
    (rpc,) = rpcs(forward(router, large, is_needed=False))
    assert rpc.control.idontwant[0].messageIDs == [id_of(large)]


def test_a_declined_message_is_not_sent(router: Router) -> None:
    declined = message()
    control(router, "idontwant", messageIDs=[id_of(declined)])
    assert not forward(router, declined)


def test_only_a_peers_later_stream_is_answered_with_our_subscriptions(router: Router) -> None:
    router.add_peer(b"new")
    assert router.on_peers_stream(b"new") == []
    ((peer, raw),) = router.on_peers_stream(PEER)
    rpc = rpc_pb2.RPC.FromString(raw[read_varint(raw, 0)[1] :])
    assert peer == PEER
    assert {one.topicid for one in rpc.subscriptions if one.subscribe} == set(TOPICS)
