"""Tell a venue that the keepers are running while they cannot renew its pool's credit.

A venue opens public liquidation some time after both the pool's credit and the last heartbeat have
expired. A heartbeat depends on nothing but consensus: it needs no price, no final block and none of
the slots for credits. It is sent only when the credit at the cut is about to expire, so a network
without faults pays for none. Contracts take heartbeats from version 4 on.
"""

from keeper.contracts.leaves import HEARTBEAT_LEAF
from keeper.contracts.records import perps
from keeper.contracts.records.awards import alive_until
from keeper.contracts.records.positions import pool_account
from keeper.snapshot import clock
from keeper.snapshot.bounds import Queues
from keeper.snapshot.decision_fields import HeartbeatFields, fields_of
from keeper.snapshot.decisions import Context, Decision

MAX_PER_VIEW = 32
LIFETIME_S = 3_600
LEAD_S = 300
"""A heartbeat is made this long before the last sign of life expires."""


def heartbeats(context: Context) -> list[Decision]:
    """Return a heartbeat for each venue that has or can get positions, and needs one."""
    decisions, kind = list[Decision](), HEARTBEAT_LEAF.name
    for spec, records in context.chains_at_cut():
        awards = spec.contract("Awards")
        takes_heartbeats = context.network.contracts_on(spec.id).takes_heartbeats
        if not takes_heartbeats or awards is None or spec.contract("Perps") is None:
            continue
        credit = perps.credit_limit(spec, records, pool_account(context.network, spec.id))
        in_flight = (
            fields_of(decision, HeartbeatFields).until
            for decision in context.outstanding
            if (decision.kind, decision.chain) == (kind, spec.id)
        )
        now = clock.now_on(context, spec.id)
        if max(credit.expiry, alive_until(records, awards), *in_flight) > now + LEAD_S:
            continue
        if credit.limit or perps.at_risk(spec, records):
            until, key = now + LIFETIME_S, spec.id.to_bytes(8, "big")
            decisions.append(context.decide(HEARTBEAT_LEAF, spec.id, awards, key, (until,), until))
    return Queues(context, kind, MAX_PER_VIEW).fitting(decisions)
