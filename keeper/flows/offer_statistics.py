"""Measure the fee and the delivery time of makers' offers (see offers.py) from on-chain data.

Each payer first places a security deposit, and then locks its amount in escrow. The escrow logs
`Prepared` for both stages (`STAGE_PLEDGED`, `STAGE_LOCKED`).

    certified tables ─▶ complete, committed and paid flows ─▶ received on A, paid on B ─▶ fee
    logs, block times ─▶ the time of each step ─────────────────────────────────────────▶ time

Amounts come only from the contract records that consensus certified. Logs supply only times, so a
dishonest endpoint can distort nothing else.

A delivery's **time** counts only the delays that its maker caused. The steps are the deposits and
locks, ordered by block time, and each gap is charged to the party whose step ends it. The delivery
time is the sum of the maker's gaps, plus the time from the last step until the destination has the
outcome; after that, any account can trigger the payment with one call. A counterparty that acts at
the last second, or never collects, therefore cannot make an offer look slow. One second is added,
because block timestamps are whole seconds.

A delivery's **fee** is the lowest rate that, rounded up to whole units, gives the amount that the
maker kept. Otherwise a few tiny flows could make an offer look expensive. The kept amount is what
the maker received of an asset in the whole flow, less its payments and its fixed fee. Several legs
thus form one delivery, a maker that serves two offers in a flow has the same rate on both, and a
route through its own account on a third chain counts as one offer. Only payments to and from the
maker's address, in tokens of `network.json`, count. Flows that also reduce positions are left out,
because they may wait for governance's limit on traded value instead of the maker.

A third party cannot change a maker's statistics, because a maker pays only in flows that it locked.
A maker can improve its own for the cost of gas, so the fee is never set below the offered one.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise

from keeper.common.abi import word
from keeper.common.units import PPM, ChainId
from keeper.contracts.port import Records, Tables
from keeper.contracts.records.escrow import (
    PAID_TOPIC,
    PREPARED_TOPIC,
    SETTLED_TOPIC,
    STAGE_LOCKED,
    STAGE_PLEDGED,
    ZERO_ADDRESS,
    FlowLeg,
    decoded,
    escrowed_legs,
    outcomes,
)
from keeper.contracts.records.events import WORD_BYTES, unsigned
from keeper.flows.offers import MakerOffer
from keeper.route.congestion import MIN_DELIVERIES, RETAINED_DELIVERIES, ObservedDelivery
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.snapshot.settlement.flow import COMMIT, FlowRecords

MAX_FLOWS = 1_024
"""Flows whose block times are fetched, shared equally among the offers so that one maker cannot
crowd out the others. Each offer always gets enough for a quantile.
"""


@dataclass(frozen=True, slots=True)
class LoggedEvent:
    """An event of a chain, with the number of its block."""

    address: bytes
    topics: tuple[bytes, ...]
    data: bytes
    block: int


Block = tuple[ChainId, int]
Logs = Mapping[ChainId, Sequence[LoggedEvent]]


@dataclass(frozen=True, slots=True)
class OfferFlow:
    """A flow that used an offer, before its block times are known.

    Args:
        fee_ppm: the lowest rate that gives the amount that the maker kept.
        own, others: the blocks in which the maker, or another payer, deposited or locked.
        settled: the block in which the destination recorded the outcome.
    """

    fee_ppm: int
    own: tuple[Block, ...]
    others: tuple[Block, ...]
    settled: Block

    @property
    def blocks(self) -> frozenset[Block]:
        """Return every block whose time matters."""
        return frozenset((*self.own, *self.others, self.settled))


def flows_by_offer(
    network: NetworkSpec, tables: Tables, logs: Logs, offers: Iterable[MakerOffer]
) -> dict[MakerOffer, tuple[OfferFlow, ...]]:
    """Return the newest flows that went over each offer, oldest first.

    Args:
        network: the contents of `network.json`.
        tables: certified records of its chains.
        logs: of the escrows; a flow whose steps are not all there is left out.
        offers: the offers that matter.
    """
    unique = tuple(dict.fromkeys(offers))
    limit = min(RETAINED_DELIVERIES, max(MIN_DELIVERIES, MAX_FLOWS // max(len(unique), 1)))
    steps = {chain: _step_blocks(network.chain(chain), rows) for chain, rows in logs.items()}
    by_offer: dict[MakerOffer, list[tuple[int, bytes, OfferFlow]]] = {offer: [] for offer in unique}
    for flow, legs in _committed_flows(network, tables, frozenset(offer.maker for offer in unique)):
        payers = {leg.payer for leg in legs}
        for offer in unique:
            if offer.maker not in payers:
                continue
            fee = _observed_fee_ppm(network, tables, flow, legs, offer)
            offer_flow = None if fee is None else _offer_flow(steps, flow, legs, offer, fee)
            if offer_flow is not None:
                by_offer[offer].append((offer_flow.settled[1], flow, offer_flow))
    return {
        offer: tuple(
            offer_flow for *_, offer_flow in sorted(rows, key=lambda row: row[:2])[-limit:]
        )
        for offer, rows in by_offer.items()
    }


def deliveries(
    by_offer: Mapping[MakerOffer, Sequence[OfferFlow]], times: Mapping[Block, int]
) -> dict[MakerOffer, tuple[ObservedDelivery, ...]]:
    """Return each offer's deliveries, oldest first, without flows that lack a block time."""
    return {
        offer: tuple(
            ObservedDelivery(row.fee_ppm, _delivery_ms(row, times))
            for row in rows
            if row.blocks <= times.keys()
        )
        for offer, rows in by_offer.items()
    }


def _delivery_ms(flow: OfferFlow, times: Mapping[Block, int]) -> int:
    own = {times[block] for block in flow.own}
    steps = sorted(own | {times[block] for block in flow.others})
    waited = sum(after - before for before, after in pairwise(steps) if after in own)
    return (waited + max(0, times[flow.settled] - steps[-1]) + 1) * 1_000


def _committed_flows(
    network: NetworkSpec, tables: Tables, makers: frozenset[bytes]
) -> Iterator[tuple[bytes, tuple[FlowLeg, ...]]]:
    """Yield the payments of flows in which a maker pays, and which all their chains committed."""
    flows: dict[bytes, FlowRecords] = {}
    for spec in network.chains:
        if spec.id not in tables:
            continue
        flow_outcomes = outcomes(spec, tables[spec.id])
        for lock in escrowed_legs(spec, tables[spec.id]):
            outcome, _late_legs = flow_outcomes.get(lock.flow, (0, 0))
            if outcome == COMMIT:
                flows.setdefault(lock.flow, FlowRecords()).legs[lock.index] = lock
    for flow, locked in sorted(flows.items()):
        legs = locked.known_legs
        if any(leg.trades for leg in legs) or makers.isdisjoint(leg.payer for leg in legs):
            continue
        if locked.has_all_legs(network.id, flow):
            yield flow, legs


def _observed_fee_ppm(
    network: NetworkSpec, tables: Tables, flow: bytes, legs: Sequence[FlowLeg], offer: MakerOffer
) -> int | None:
    """Return the fee in ppm that a maker took, or None where the flow was not over its offer."""
    tokens = {
        (spec.id, token.address)
        for spec in network.chains
        for token in spec.tokens
        if token.asset == offer.asset
    }
    net_by_chain: dict[ChainId, int] = {}
    for leg in legs:
        pays = leg.payer == offer.maker
        # A leg that names a vault pays into a margin account, and not to an address.
        receives = leg.vault == ZERO_ADDRESS and leg.receiver == word(offer.maker)
        if pays == receives or (leg.chain, leg.token) not in tokens:
            continue
        if not _is_paid(tables[leg.chain], flow, leg):
            return None
        net_by_chain[leg.chain] = net_by_chain.get(leg.chain, 0) + (
            leg.amount if receives else -leg.amount
        )
    if net_by_chain.get(offer.origin, 0) <= 0 or net_by_chain.get(offer.destination, 0) >= 0:
        return None
    received = sum(amount for amount in net_by_chain.values() if amount > 0)
    variable_fee = sum(net_by_chain.values()) - offer.fee_fixed
    # The lowest rate with ceil(received · rate / PPM) ≥ variable_fee.
    return (variable_fee - 1) * PPM // received + 1 if variable_fee > 0 else 0


def _is_paid(records: Records, flow: bytes, leg: FlowLeg) -> bool:
    """Return whether a leg was paid to its receiver, and not refunded to its payer."""
    data = records.get(leg.escrow, PAID_TOPIC, flow, leg.index.to_bytes(WORD_BYTES, "big"))
    # Words 0 and 2 of the `Paid` event are the receiver and the amount.
    return data is not None and (data[:WORD_BYTES], unsigned(data, 2)) == (leg.receiver, leg.amount)


@dataclass(frozen=True, slots=True)
class _StepBlocks:
    """The blocks of one chain in which legs reached each stage, and in which flows settled."""

    entered: Mapping[tuple[bytes, FlowLeg, int], int]
    settled: Mapping[bytes, int]


_NO_STEPS = _StepBlocks({}, {})


def _step_blocks(spec: ChainSpec, logs: Iterable[LoggedEvent]) -> _StepBlocks:
    entered: dict[tuple[bytes, FlowLeg, int], int] = {}
    settled: dict[bytes, int] = {}
    escrow = spec.contract("Escrow")
    for log in logs:
        if escrow is None or log.address != escrow:
            continue
        match log.topics:
            case (topic, flow, index) if (
                topic == PREPARED_TOPIC and len(log.data) >= 12 * WORD_BYTES
            ):
                escrowed = decoded(spec.id, escrow, flow, index, log.data)
                entered[flow, escrowed.leg, escrowed.stage] = log.block
            case (topic, flow) if topic == SETTLED_TOPIC:
                settled[flow] = log.block
            case _:
                pass
    return _StepBlocks(entered, settled)


def _offer_flow(
    steps: Mapping[ChainId, _StepBlocks],
    flow: bytes,
    legs: Sequence[FlowLeg],
    offer: MakerOffer,
    fee_ppm: int,
) -> OfferFlow | None:
    """Return the blocks of a flow's steps, or None where one is not in the logs."""
    own: list[Block] = []
    others: list[Block] = []
    for leg in legs:
        entered = steps.get(leg.chain, _NO_STEPS).entered
        blocks = {stage: entered.get((flow, leg, stage)) for stage in (STAGE_PLEDGED, STAGE_LOCKED)}
        if blocks[STAGE_LOCKED] is None:
            return None
        party = own if leg.payer == offer.maker else others
        party += [(leg.chain, block) for block in blocks.values() if block is not None]
    settled = steps.get(offer.destination, _NO_STEPS).settled.get(flow)
    if settled is None:
        return None
    return OfferFlow(fee_ppm, tuple(own), tuple(others), (offer.destination, settled))
