"""List the finished records that no terminal event ends, and that a compaction removes.

    logged ─▶ Compaction: finished, so marked ─▶ Compaction: not logged since, so removed

From contract version 4 on, `Snapshots` logs `Compaction` with a header, at most once in 40 days.
A removed record was therefore logged at least 40 days ago. That is longer than an order can be open
and claimed (37 days), and than a credit or an exit lasts. A request for credit or to a liquidity
pool that keepers have not served by then lapses. A standby order's fills are marked only after its
end, so they outlast its lock's escape.

Every reader must treat these records like absent ones. The table's root depends on this module, so
a change needs a new contract version with another event.
"""

from collections.abc import Container, Mapping

from keeper.common.hashing import type_hash
from keeper.contracts import standby
from keeper.contracts.port import Records
from keeper.contracts.records import intents, perps, pool, vault
from keeper.contracts.records.events import WORD_BYTES

COMPACTION_TOPIC = type_hash("Compaction(uint64)")
_OWED_TOPIC = type_hash("Owed(address,address,uint256)")
_FLAGGED_TOPIC = type_hash("Flagged(bytes32,uint64)")

_ZERO_WORDS: Mapping[bytes, int] = {
    vault.BALANCE_TOPIC: 1,
    vault.WITHDRAW_REQUESTED_TOPIC: 1,
    perps.PROMISED_TOPIC: 1,
    perps.TRIGGER_SET_TOPIC: 1,
    perps.POSITION_TOPIC: 2,
    # These end with time.
    vault.EXIT_TOPIC: 0,
    perps.CREDIT_REQUESTED_TOPIC: 0,
    perps.CREDIT_SET_TOPIC: 0,
    intents.FILLED_TOPIC: 0,
    pool.WISHED_TOPIC: 0,
    # No reader takes these from a table.
    vault.ACCOUNT_OWNER_TOPIC: 0,
    _OWED_TOPIC: 0,
    _FLAGGED_TOPIC: 0,
}
"""Event → how many of its first data words are zero in a finished record."""
_DATED = frozenset({standby.UPDATED_TOPIC, standby.FILLED_TOPIC})
"""Events of a standby order's loan's chain. Their last data word is the order's end, `until`."""
COMPACTED_TOPICS = _ZERO_WORDS.keys() | _DATED


def is_finished(topic: bytes, data: bytes, now: int) -> bool:
    """Return whether a compaction at a time marks a record of one of the `COMPACTED_TOPICS`."""
    if topic in _DATED:
        return int.from_bytes(data[-WORD_BYTES:], "big") < now
    return not any(data[: _ZERO_WORDS[topic] * WORD_BYTES])


def is_needed(
    records: Records,
    contract: bytes,
    topic: bytes,
    indexed: tuple[bytes, ...],
    marked: Container[tuple[bytes, tuple[bytes, ...]]],
) -> bool:
    """Return whether a marked record must stay because of other records.

    Args:
        records: the chain's records.
        contract: the address that logged the record.
        topic: its event.
        indexed: its indexed arguments.
        marked: (contract address ‖ topic, indexed arguments) of all marked records.
    """
    if topic == perps.POSITION_TOPIC:  # without a funding index, only positions name the market
        return records.get(contract, perps.FUNDING_TOPIC, *indexed[1:]) is None
    if topic == perps.CREDIT_SET_TOPIC:
        # Alone, an answered request would look open. The pool makes no request and so keeps its
        # credit, from whose nonce keepers count on.
        return (contract + perps.CREDIT_REQUESTED_TOPIC, indexed) not in marked
    if topic == perps.CREDIT_REQUESTED_TOPIC:
        has_credit = records.get(contract, perps.CREDIT_SET_TOPIC, *indexed) is not None
        return has_credit and (contract + perps.CREDIT_SET_TOPIC, indexed) not in marked
    return False
