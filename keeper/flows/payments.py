"""Build the permissionless calls that pay out a settled flow, from the certified tables.

leg locked, its chain settled        ─▶ pay: to the receiver, or back to the payer
committed and paid, with a deposit   ─▶ pay again: refunds the deposit
late leg                             ─▶ compensate: a share of its deposit to each leg that locked
"""

from collections.abc import Iterator

from keeper.contracts import encode_call
from keeper.contracts.port import Call, Records, Tables
from keeper.contracts.records.escrow import (
    COMPENSATED,
    LOCKED,
    REFUNDED,
    EscrowedLeg,
    outcome,
    prepared,
)
from keeper.settings.network import NetworkSpec
from keeper.snapshot.settlement.flow import COMMIT


def payments(spec: NetworkSpec, tables: Tables, flow: bytes) -> list[Call]:
    """Return the remaining payout calls of one flow, in order."""
    legs = {
        lock.index: lock
        for chain in spec.chains
        if chain.id in tables
        for lock in prepared(chain, tables[chain.id])
        if lock.flow == flow
    }
    calls: list[Call] = []
    for _, one in sorted(legs.items()):
        records = tables[one.leg.chain]
        came, late = outcome(spec.chain(one.leg.chain), records, flow)
        if came == 0:
            continue
        if late >> one.index & 1 and one.stage != LOCKED:
            calls += _shares(records, one, legs, late)
        elif not one.left:
            calls += [_pay(one)] * (2 if came == COMMIT and one.leg.deposit else 1)
        elif came == COMMIT and one.leg.deposit and not _refunded(records, one):
            calls.append(_pay(one))
    return calls


def _pay(one: EscrowedLeg) -> Call:
    data = encode_call("Escrow", "pay", one.flow, one.leg.struct)
    return Call(one.leg.chain, one.leg.escrow, data)


def _refunded(records: Records, one: EscrowedLeg) -> bool:
    place = one.index.to_bytes(32, "big")
    return records.get(one.leg.escrow, REFUNDED, one.flow, place) is not None


def _shares(
    records: Records, one: EscrowedLeg, legs: dict[int, EscrowedLeg], late: int
) -> Iterator[Call]:
    """Yield the unpaid shares of a forfeited deposit."""
    terms, ordered = one.terms.struct, [legs[at].leg.struct for at in sorted(legs)]
    for beneficiary, other in sorted(legs.items()):
        mine = other.leg.payer == one.leg.payer or late >> beneficiary & 1
        key = (one.flow, one.index.to_bytes(32, "big"), beneficiary.to_bytes(32, "big"))
        if mine or records.get(one.leg.escrow, COMPENSATED, *key) is not None:
            continue
        data = encode_call("Escrow", "compensate", terms, ordered, one.index, beneficiary)
        yield Call(one.leg.chain, one.leg.escrow, data)
