"""Filter and bound a peer's gossip control messages before they reach the router.

    entry       meaning                  kept
    graft       join a topic's mesh      one per known topic
    prune       leave a topic's mesh     those of known topics, without their lists of peers
    ihave       offer messages by id     the first `MAX_IHAVE_IDS` ids
    iwant       request messages         each id once: 46 bytes can trigger a 64 KiB response
    idontwant   decline messages         only as many ids as py-libp2p stores

Upstream py-libp2p allocates an entry for every topic that a peer names, dials every peer that a
prune lists, and answers a repeated id every time.
"""

from libp2p.pubsub.pb import rpc_pb2

from p2p.port import Topic

TOPICS = frozenset(topic.value for topic in Topic)
ENTRIES_MAX = 64
"""Maximum entries per message. An honest peer sends one of each kind per topic."""
ID_MAX = 128
"""Length of a message id: 46 bytes, or twice as many hexadecimal digits."""
MAX_IHAVE_IDS = 256
"""Maximum ids in one IHAVE: more than a committee publishes in three heartbeats."""
MAX_IWANT_IDS = 16
"""Ids of all IWANTs of one message; the answer is at most 1 MiB."""
MAX_IDONTWANT_IDS = 10
"""Maximum ids in all IDONTWANTs of one message: as many as py-libp2p stores per peer."""
BACK_OFF_MAX_S = 60
"""Maximum graft backoff that a peer can request."""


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
            filtered.ihave.add(topicID=ihave.topicID, messageIDs=ids[:MAX_IHAVE_IDS])
    wanted = dict.fromkeys(message_id for iwant in control.iwant for message_id in iwant.messageIDs)
    if wanted:
        filtered.iwant.add(messageIDs=list(wanted)[:MAX_IWANT_IDS])
    unwanted = dict.fromkeys(
        message_id for entry in control.idontwant for message_id in entry.messageIDs
    )
    if unwanted:
        ids = [message_id for message_id in unwanted if len(message_id) <= ID_MAX]
        filtered.idontwant.add(messageIDs=ids[:MAX_IDONTWANT_IDS])
    return filtered
