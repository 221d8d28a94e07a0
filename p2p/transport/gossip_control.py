"""Filter and bound a peer's gossip control messages before they reach the router.

entry       meaning                  kept
graft       join a topic's mesh      one per known topic
prune       leave a topic's mesh     those of known topics, without their lists of peers
ihave       offer messages by id     the first `MAX_IDS` ids, for a known topic
iwant       request messages         the first `MAX_IDS` ids, each once
idontwant   decline messages         the first `MAX_IDONTWANT_IDS` ids
"""

from libp2p.pubsub.pb import rpc_pb2

from p2p.port import Topic

TOPICS = frozenset(topic.value for topic in Topic)
ENTRIES_MAX = 64
"""Maximum entries per message. An honest peer sends one of each kind per topic."""
ID_MAX = 128
"""Maximum length of a message id; ours have 46 bytes."""
MAX_IDS = 256
"""Maximum ids offered or requested at once: more than a committee publishes in three heartbeats."""
MAX_IDONTWANT_IDS = 10
"""Maximum ids in all IDONTWANTs of one message: as many as go-libp2p accepts."""
BACK_OFF_MAX_S = 60
"""Maximum graft backoff that a peer can request, and the backoff of a prune that names none."""


def filter_control(control: rpc_pb2.ControlMessage) -> rpc_pb2.ControlMessage:
    """Return the part of a control message that the router may see.

    Raises:
        ValueError: it has more entries than an honest peer sends.
    """
    entries = len(control.ihave) + len(control.iwant) + len(control.idontwant)
    if entries + len(control.graft) + len(control.prune) > ENTRIES_MAX:
        raise ValueError("too many control entries")
    filtered = rpc_pb2.ControlMessage()
    for topic in sorted(TOPICS & {graft.topicID for graft in control.graft}):
        filtered.graft.add(topicID=topic)
    for prune in control.prune:
        if prune.topicID in TOPICS:
            filtered.prune.add(topicID=prune.topicID, backoff=min(prune.backoff, BACK_OFF_MAX_S))
    for ihave in control.ihave:
        if ihave.topicID in TOPICS:
            ids = [message_id for message_id in ihave.messageIDs if len(message_id) <= ID_MAX]
            filtered.ihave.add(topicID=ihave.topicID, messageIDs=ids[:MAX_IDS])
    wanted = dict.fromkeys(message_id for iwant in control.iwant for message_id in iwant.messageIDs)
    if wanted:
        filtered.iwant.add(messageIDs=list(wanted)[:MAX_IDS])
    unwanted = dict.fromkeys(
        message_id for entry in control.idontwant for message_id in entry.messageIDs
    )
    if unwanted:
        ids = [message_id for message_id in unwanted if len(message_id) <= ID_MAX]
        filtered.idontwant.add(messageIDs=ids[:MAX_IDONTWANT_IDS])
    return filtered
