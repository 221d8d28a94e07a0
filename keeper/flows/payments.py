"""Build the permissionless calls that pay out a settled flow, from the finalized contract state.

leg locked, its chain settled        ─▶ pay: to the receiver, or back to the payer
committed and paid, with a deposit   ─▶ pay again: refunds the deposit
late leg                             ─▶ compensate: a share of its deposit to each leg that locked

A leg is late if its payer placed a security deposit but did not lock the amount in time, while
another payer did. It forfeits the deposit, and has its bit set in `late_mask`.
"""

from collections.abc import Iterator, Mapping

from keeper.contracts import encode_call
from keeper.contracts.port import Call, Records, Tables
from keeper.contracts.records.escrow import (
    COMPENSATED_TOPIC,
    REFUNDED_TOPIC,
    STAGE_LOCKED,
    EscrowedLeg,
    escrowed_legs,
    outcome,
)
from keeper.settings.network import NetworkSpec
from keeper.snapshot.settlement.flow import COMMIT

ALREADY_PAID = ("escrow: nothing locked", "escrow: paid already")
"""The reasons for which one of these calls reverts after a member has sent it."""


def payments(spec: NetworkSpec, tables: Tables, flow: bytes) -> list[Call]:
    """Return the remaining payout calls of one flow, in order."""
    legs = {
        lock.index: lock
        for chain in spec.chains
        if chain.id in tables
        for lock in escrowed_legs(chain, tables[chain.id])
        if lock.flow == flow
    }
    calls: list[Call] = []
    for _, escrowed in sorted(legs.items()):
        records = tables[escrowed.leg.chain]
        result, late_mask = outcome(spec.chain(escrowed.leg.chain), records, flow)
        if result == 0:  # neither committed nor aborted yet
            continue
        if late_mask >> escrowed.index & 1 and escrowed.stage != STAGE_LOCKED:
            calls += _compensation_calls(records, escrowed, legs, late_mask)
        elif not escrowed.paid_out:
            calls += [_pay_call(escrowed)] * (2 if result == COMMIT and escrowed.leg.deposit else 1)
        elif result == COMMIT and escrowed.leg.deposit and not _is_refunded(records, escrowed):
            calls.append(_pay_call(escrowed))
    return calls


def compensated_legs(
    late: EscrowedLeg, legs: Mapping[int, EscrowedLeg], late_mask: int
) -> list[int]:
    """Return the indices of the legs that share a late leg's deposit."""
    return [
        index
        for index, other in sorted(legs.items())
        if other.leg.payer != late.leg.payer and not late_mask >> index & 1
    ]


def _pay_call(escrowed: EscrowedLeg) -> Call:
    data = encode_call("Escrow", "pay", escrowed.flow, escrowed.leg.struct)
    return Call(escrowed.leg.chain, escrowed.leg.escrow, data)


def _is_refunded(records: Records, escrowed: EscrowedLeg) -> bool:
    index = escrowed.index.to_bytes(32, "big")
    return records.get(escrowed.leg.escrow, REFUNDED_TOPIC, escrowed.flow, index) is not None


def _compensation_calls(
    records: Records, escrowed: EscrowedLeg, legs: dict[int, EscrowedLeg], late_mask: int
) -> Iterator[Call]:
    """Yield the unpaid shares of a forfeited deposit."""
    # The terms (epoch, number and deadlines) and the legs together determine the flow's id.
    terms, ordered = escrowed.terms.struct, [legs[at].leg.struct for at in sorted(legs)]
    for beneficiary in compensated_legs(escrowed, legs, late_mask):
        key = (escrowed.flow, escrowed.index.to_bytes(32, "big"), beneficiary.to_bytes(32, "big"))
        if records.get(escrowed.leg.escrow, COMPENSATED_TOPIC, *key) is not None:
            continue
        data = encode_call("Escrow", "compensate", terms, ordered, escrowed.index, beneficiary)
        yield Call(escrowed.leg.chain, escrowed.leg.escrow, data)
