"""Attest to an order's origin chain whether the order was filled on its destination.

An attestation is a sealed statement of a fact that a contract on another chain cannot observe. A
settler is the contract that opens and fills cross-chain orders (ERC-7683), here `Intents`.

    Open on the origin, not Closed
        ├─ Filled(id, data hash) on the destination                  ─▶ Filled   ─▶ claim
        └─ its clock at the cut is past the deadline, no such fill   ─▶ Unfilled ─▶ refund

A fill is identified by the order id and the hash of the whole origin data, at the settler that the
order names. A different recipient, token, chain, amount or deadline therefore does not count. Both
attestations rest on final blocks, and a settler rejects fills after the deadline, so they are
mutually exclusive and this rule needs no state.

Orders with a chain, settler or input token that network.json does not list are left to the
settler's own fallback. Members pay the gas of every attestation, and an unknown token could make
that arbitrarily high. Nothing is attested from a chain that broke finality until governance lifts
its halt. See docs/explanation/flows.md.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from keeper.common.abi import word
from keeper.common.units import ChainId
from keeper.contracts.leaves import ATTESTATION_LEAF
from keeper.contracts.order import filled_event, unfilled_event
from keeper.contracts.records.events import address
from keeper.contracts.records.intents import OpenOrder, fills, orders
from keeper.snapshot import clock
from keeper.snapshot.bounds import free_slots, shuffled
from keeper.snapshot.breaker_levels import finality_broken
from keeper.snapshot.decisions import Context, Decision, DecisionRule

MAX_PER_VIEW = 32
"""Maximum attestations per view: a small part of a proposal's capacity."""
DELIVERY_BLOCKS = 600
"""Lifetime on contracts that count blocks. An undelivered attestation is then sealed again."""

Fills = dict[tuple[bytes, bytes], bytes]
"""(order id, hash of the order's data) → the address to repay on the origin chain (the payee)."""


@dataclass(frozen=True, slots=True)
class AttestationRule(DecisionRule):
    """Attests to the outcomes of orders; it keeps no state of its own."""

    name: str = "intent"

    def derive(self, context: Context, state: bytes) -> tuple[bytes, tuple[Decision, ...]]:
        """Return the attestations of this view."""
        # Outstanding decisions are neither executed nor expired, and each takes a limited slot.
        in_flight = {decision.leaf for decision in context.outstanding}
        slots = {kind: free_slots(context, kind, MAX_PER_VIEW) for kind in ("Filled", "Unfilled")}
        decisions: list[Decision] = []
        for decision in _due(context):
            if len(decisions) >= MAX_PER_VIEW:
                break
            if decision.leaf not in in_flight and slots[decision.kind]:
                slots[decision.kind] -= 1
                decisions.append(decision)
        # `decision.order` is a sort key, not a cross-chain order.
        return b"", tuple(sorted(decisions, key=lambda decision: decision.order))


def _due(context: Context) -> Iterator[Decision]:
    """Yield the attestation of every open order that has an outcome, in shuffled order."""
    delivered: dict[ChainId, Fills] = {}
    for spec in context.network.chains:
        halted = finality_broken(context, spec.id)
        if spec.id in context.tables and spec.id in context.cut and not halted:
            # A chain's table holds its contract events at the cut.
            delivered[spec.id] = fills(spec, context.tables[spec.id])
    waiting = [
        order
        for spec in context.network.chains
        if spec.id in delivered
        for order in orders(spec, context.tables[spec.id])
        if order.destination in delivered
        and any(token.address == order.input_token for token in spec.tokens)
    ]
    for order in shuffled(context, waiting, lambda order: order.id):
        decision = _attestation(context, order, delivered[order.destination])
        if decision is not None:
            yield decision


def _attestation(context: Context, order: OpenOrder, delivered: Fills) -> Decision | None:
    """Return an order's attestation, or None while its outcome is open."""
    settler = context.network.chain(order.destination).contract("Intents")
    if settler is None or order.settler != word(settler):
        return None
    payee = delivered.get((order.id, order.data_hash))
    if payee is not None:
        to = address(payee)
        if payee != word(to):  # the payee is not a valid address, but the output has arrived
            return None
        event = filled_event(order.id, order.data_hash, payee)
        return _decision(context, order, settler, "Filled", event, (order.id, to))
    if context.cut[order.destination].timestamp <= order.fill_deadline:
        return None
    event = unfilled_event(order.id, order.data_hash)
    return _decision(context, order, settler, "Unfilled", event, (order.id,))


def _decision(
    context: Context,
    order: OpenOrder,
    settler: bytes,
    kind: str,
    event: bytes,
    fields: tuple[bytes, ...],
) -> Decision:
    """Return the attestation. Its leaf names the destination, and it executes on the origin."""
    contract = context.network.chain(order.origin).contract("Intents")
    assert contract is not None, f"chain {order.origin} has no settler"
    return Decision(
        kind=kind,
        chain=order.origin,
        contract=contract,
        key=order.origin.to_bytes(8, "big") + order.id,
        leaf=ATTESTATION_LEAF.leaf(
            context.network.id, context.epoch, order.destination, settler, event
        ),
        fields=fields,
        expiry=clock.default_expiry(context, order.origin, DELIVERY_BLOCKS),
    )
