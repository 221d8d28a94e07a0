"""The filter that protects the router from a peer's gossip control messages."""

import pytest
from libp2p.pubsub.pb import rpc_pb2

from p2p.transport.gossip_control import (
    BACK_OFF_MAX_S,
    ENTRIES_MAX,
    ID_MAX,
    MAX_IDONTWANT_IDS,
    MAX_IDS,
    TOPICS,
    filter_control,
)

TOPIC = min(TOPICS)
ID = b"\xab" * 46


def test_honest_control_messages_pass() -> None:
    control = rpc_pb2.ControlMessage()
    for topic in sorted(TOPICS):
        control.graft.add(topicID=topic)
        control.prune.add(topicID=topic, backoff=1)
        control.ihave.add(topicID=topic, messageIDs=[ID])
    control.iwant.add(messageIDs=[ID])
    control.idontwant.add(messageIDs=[ID])
    assert filter_control(control) == control
    assert not filter_control(rpc_pb2.ControlMessage()).ByteSize()


def test_unknown_topics_are_dropped() -> None:
    control = rpc_pb2.ControlMessage()
    control.graft.add(topicID="invented")
    control.prune.add(topicID="invented", backoff=1 << 60)
    control.ihave.add(topicID="invented", messageIDs=[ID])
    assert not filter_control(control).ByteSize()


def test_a_prune_loses_its_peer_list_and_its_backoff_is_capped() -> None:
    control = rpc_pb2.ControlMessage()
    prune = control.prune.add(topicID=TOPIC, backoff=1 << 60)
    prune.peers.add(peerID=b"whom to dial", signedPeerRecord=b"where")
    (kept,) = filter_control(control).prune
    assert not kept.peers
    assert kept.backoff == BACK_OFF_MAX_S


def test_iwant_ids_are_deduplicated_and_bounded() -> None:
    control = rpc_pb2.ControlMessage()
    control.iwant.add(messageIDs=[ID] * 5000)
    control.iwant.add(messageIDs=[ID, *(b"%046d" % number for number in range(5000))])
    (iwant,) = filter_control(control).iwant
    assert len(iwant.messageIDs) == len(set(iwant.messageIDs)) == MAX_IDS


def test_ids_are_bounded_in_number_and_length() -> None:
    control = rpc_pb2.ControlMessage()
    control.ihave.add(topicID=TOPIC, messageIDs=[b"a" * (ID_MAX + 1), *[ID] * 5000])
    control.idontwant.add(messageIDs=[b"a" * (ID_MAX + 1)])
    control.idontwant.add(messageIDs=[b"%046d" % number for number in range(5000)])
    filtered = filter_control(control)
    assert list(filtered.ihave[0].messageIDs) == [ID] * MAX_IDS
    assert len(filtered.idontwant[0].messageIDs) == MAX_IDONTWANT_IDS
    assert all(len(message_id) <= ID_MAX for message_id in filtered.idontwant[0].messageIDs)


@pytest.mark.parametrize("kind", ["ihave", "iwant", "graft", "prune", "idontwant"])
def test_too_many_entries_are_a_fault(kind: str) -> None:
    control = rpc_pb2.ControlMessage()
    for _ in range(ENTRIES_MAX):
        getattr(control, kind).add()
    filter_control(control)
    getattr(control, kind).add()
    with pytest.raises(ValueError, match="too many"):
        filter_control(control)
