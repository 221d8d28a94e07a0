"""Attest to an order's origin chain whether the order was filled on its destination.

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
its halt.

Overdue fills come first and then the largest orders. Dust is left to the settler's fallback too, so
worthless orders delay no other and cost members no gas. The attestation of an auctioned order also
names its rebate, if the settler can pay it (competition/orders.py). See docs/explanation/flows.md.
The rule also attests to the amounts that standby orders owe (standby_claims.py).
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import islice

from keeper.contracts.leaves import ATTESTATION_LEAF
from keeper.contracts.order import filled_event, unfilled_event
from keeper.contracts.records.events import address
from keeper.contracts.records.intents import OpenOrder
from keeper.snapshot import clock
from keeper.snapshot.bounds import Queues
from keeper.snapshot.breaker_levels import usable_chains
from keeper.snapshot.competition.state import auctions_in
from keeper.snapshot.decisions import Context, Decision, DecisionRule
from keeper.snapshot.settlement import standby_claims
from keeper.snapshot.settlement.order_book import DUST_UUSD, OrderStage, fill_payee, order_book
from keeper.snapshot.settlement.standby_book import has_standby

MAX_PER_VIEW = 32
"""Maximum attestations per view: a small part of a proposal's capacity.

Flood: anyone can open orders, whose input is locked meanwhile. The smallest are attested last.
"""
DELIVERY_BLOCKS = 600
"""Lifetime on contracts that count blocks. An undelivered attestation is then sealed again."""
_KINDS = {"Filled": OrderStage.FILLED, "Unfilled": OrderStage.EXPIRED}


@dataclass(frozen=True, slots=True)
class AttestationRule(DecisionRule):
    """Attests to the outcomes of orders; it keeps no state of its own."""

    name: str = "intent"

    def derive(self, context: Context, state: bytes) -> tuple[bytes, tuple[Decision, ...]]:
        """Return the attestations of this view."""
        kinds = (*_KINDS, *standby_claims.KINDS)
        in_flight = {decision.leaf for decision in context.outstanding if decision.kind in kinds}
        queues = {kind: Queues(context, kind, MAX_PER_VIEW) for kind in kinds}
        decisions: list[Decision] = []
        for decision in _due(context, queues):
            if len(decisions) >= MAX_PER_VIEW:
                break
            if decision.leaf not in in_flight and queues[decision.kind].take(decision.chain):
                decisions.append(decision)
        # `decision.order` is a sort key, not a cross-chain order.
        return b"", tuple(sorted(decisions, key=lambda decision: decision.order))


def _due(context: Context, queues: Mapping[str, Queues]) -> Iterator[Decision]:
    """Yield the attestations of open orders that have an outcome, the most urgent first."""
    book = order_book(context.network, context.tables, context.cut)
    unusable = {spec.id for spec in context.network.chains} - usable_chains(context)
    attested = {decision.key for decision in context.outstanding if decision.kind in _KINDS}
    for kind, status in _KINDS.items():
        full = set(filter(queues[kind].is_full, context.cut))
        largest = book.largest(status, context.prices, DUST_UUSD, unusable, full)
        waiting = (order for order in largest if _key(order) not in attested)
        yield from (_attestation(context, order) for order in islice(waiting, queues[kind].left))
    if has_standby(context):
        roster = auctions_in(context.previous_states).standby.roster
        yield from standby_claims.standby_decisions(context, roster)


def _key(order: OpenOrder) -> bytes:
    return order.origin.to_bytes(8, "big") + order.id


def _attestation(context: Context, order: OpenOrder) -> Decision:
    """Return the attestation of an order that is filled or expired."""
    destination, settler = context.network.chain(order.destination), address(order.settler)
    payee = fill_payee(destination, context.tables[destination.id], order)
    if payee is None:
        event = unfilled_event(order.id, order.data_hash)
        return _decision(context, order, settler, "Unfilled", event, (order.id,))
    rebate = 0
    if pays_rebates(context, order):
        auctions = auctions_in(context.previous_states).orders
        rebate = auctions.rebate_from_input(order.id, order.input_amount)
    event = filled_event(order.id, order.data_hash, payee, rebate)
    fields = (order.id, address(payee), rebate) if rebate else (order.id, address(payee))
    return _decision(context, order, settler, "Filled", event, fields)


def pays_rebates(context: Context, order: OpenOrder) -> bool:
    """Return whether the order's rebate is taken from its input, and not from the winner."""
    contracts = context.network.contracts_on(order.origin)
    return contracts.pays_rebates_from_input


def _decision(
    context: Context,
    order: OpenOrder,
    settler: bytes,
    kind: str,
    event: bytes,
    fields: tuple[bytes | int, ...],
) -> Decision:
    """Return the attestation. Its leaf names the destination, and it executes on the origin."""
    contract = context.network.chain(order.origin).contract("Intents")
    assert contract is not None, f"chain {order.origin} has no settler"
    return Decision(
        kind=kind,
        chain=order.origin,
        contract=contract,
        key=_key(order),
        leaf=ATTESTATION_LEAF.leaf(
            context.network.id, context.epoch, order.destination, settler, event
        ),
        fields=fields,
        expiry=clock.default_expiry(context, order.origin, DELIVERY_BLOCKS),
    )
