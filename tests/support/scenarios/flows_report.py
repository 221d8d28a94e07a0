"""Check the devnet scenario `flows` against the chains and the keepers' databases.

escrows' logs, block times, receipts ─┐
keepers' archives ────────────────────┼─▶ outcomes, routes, sums, times ─▶ assertions ─▶ ok
token balances ───────────────────────┘

In the scenario (`flows.py`), an owner avoids liquidation by moving collateral between chains, while
its twin, an identical account that moves nothing, is liquidated. A maker pays on one chain and is
paid on another. Its lane is one such direction, and the lane's `bridge` is the maker's address.
The makers `near` and `far` offer the direct lane; `over` and `on` offer the two hops of a detour.
A payer first pledges a deposit, and then locks its amount in the escrow (`prepare`).
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from keeper.common.legs import Leg
from keeper.common.units import ChainId
from keeper.contracts import topic
from keeper.contracts.records.escrow import PAID_TOPIC, PREPARED_TOPIC, SETTLED_TOPIC, Flow
from keeper.contracts.records.events import address_at, unsigned
from keeper.contracts.records.intents import CLOSED_TOPIC, FILLED_TOPIC, REBATED_TOPIC
from keeper.devnet.results import (
    ChainFacts,
    ChainLog,
    StoreFacts,
    executions,
    mean_gas,
    percentiles,
)
from keeper.devnet.scenarios.report import conserved
from keeper.route.graph import Lane
from keeper.route.quote import Quote
from keeper.snapshot.settlement.flow import COMMIT
from tests.support.scenarios.flow_actors import FlowActors
from tests.support.scenarios.hedged_pair_flow import PlannedReduction

COMPENSATED_TOPIC = topic("Escrow", "Compensated")


@dataclass(frozen=True, slots=True)
class ScenarioFlow:
    """A flow of the scenario.

    Args:
        outcome: the expected result, commit or abort.
        late: one bit for each leg that is expected to miss its time to lock.
        route: the quoted route that it executes, or None.
        health_ppm: the account's health before the flow.
    """

    description: str
    flow: Flow
    outcome: int
    late: int
    route: Quote | None
    health_ppm: int

    @property
    def makers(self) -> tuple[bytes, ...]:
        """The makers on the route, in order."""
        hops = self.route.hops if self.route is not None else ()
        return tuple(hop.edge.way.bridge for hop in hops if isinstance(hop.edge.way, Lane))


@dataclass(frozen=True, slots=True)
class ScenarioOrder:
    """The scenario's order: its input, and the accounts that may fill it."""

    id: bytes
    input_amount: int
    fillers: frozenset[bytes]


@dataclass(frozen=True, slots=True)
class FlowScenarioRecord:
    """The scenario's actions, which the report compares with the chains.

    Args:
        committed: the flows that moved the owner's collateral, in order.
        grief: the flow whose first payer did not lock.
        order: the cross-chain order (ERC-7683) that a keeper fills.
        pair: the flow that reduces two positions at two venues.
        reduced: the sizes that this flow was planned to close.
        left: the two positions at the end. A `Leg` is a position here, not a flow's payment.
        names: address → the party's name.
        owner, twin: margin accounts of the two equal positions.
        minted: (chain, address) → a party's initial balance.
        held: (chain, address) → its final balance.
    """

    committed: tuple[ScenarioFlow, ...]
    grief: ScenarioFlow
    order: ScenarioOrder
    pair: ScenarioFlow
    reduced: PlannedReduction
    left: Sequence[Leg]
    names: Mapping[bytes, str]
    owner: bytes
    twin: bytes
    minted: Mapping[tuple[ChainId, bytes], int]
    held: Mapping[tuple[ChainId, bytes], int]


Facts = Mapping[ChainId, ChainFacts]


async def make_report(
    actors: FlowActors, facts: Facts, stores: Sequence[StoreFacts], record: FlowScenarioRecord
) -> dict[str, Any]:
    """Return the report; `ok` holds only if every assertion does."""
    best = max(stores, key=lambda store: len(store.views))
    flows = (*record.committed, record.grief, record.pair)
    venues = [chain for chain in facts.values() if chain.spec.contract("Awards")]
    liquidated = {log.topics[2] for chain in venues for log, *_ in executions(chain).values()}
    escrowed = {
        str(chain): await actors.token_balance(chain, actors.contract(chain, "Escrow"))
        for chain in facts
    }
    report: dict[str, Any] = {
        "ok": False,
        "chains": len(facts),
        "keepers": len(stores),
        "routes": [_route(run, record) for run in record.committed],
        "outcomes": {flow.description: _outcomes(facts, flow) for flow in flows},
        "conflicting_outcomes": _conflicts(stores, flows),
        "delivered": {
            "planned": sum(run.route.delivered for run in record.committed if run.route),
            "paid": _paid_to(facts, record.owner),
        },
        "deposit_paid_to_who_had_locked": _compensated(facts, record.grief),
        "order": _order(facts, record.order),
        "reduced": _reduced(facts, record),
        "off_by": _balance_differences(actors, facts, record),
        "left_in_escrows": escrowed,
        "conserved": conserved(actors.cluster, facts, best),
        "liquidated": sorted(
            name
            for name, account in (
                *(("owner", record.owner), ("twin", record.twin)),
                ("hedger", record.reduced.account),
            )
            if account in liquidated
        ),
        **{
            name: percentiles(values)
            for name, values in times(
                actors, facts, best, [run.flow for run in (*record.committed, record.pair)]
            ).items()
        },
        "gas": _gas(facts),
    }
    report["failed"] = _failed(report, record, facts)
    report["ok"] = not report["failed"]
    return report


def _failed(report: Mapping[str, Any], record: FlowScenarioRecord, facts: Facts) -> list[str]:
    """Return the assertions that do not hold."""
    routes = [route["makers"] for route in report["routes"]]
    flows = (*record.committed, record.grief, record.pair)
    expected = {flow.description: flow.outcome for flow in flows}
    checks = {
        "the cheapest lane is taken": routes[0] == ["near"],
        "a lane without capacity is replaced by another": routes[1] == ["over", "on"],
        "a faulty lane is replaced by another": routes[2] == ["far"],
        "a flow ran over three chains": len(report["outcomes"][record.committed[1].description])
        == 3,
        "every chain with a leg knows the one outcome": all(
            by_chain and set(by_chain.values()) == {expected[description]}
            for description, by_chain in report["outcomes"].items()
        ),
        "every leg's chain has settled": all(
            report["outcomes"][flow.description].keys()
            == {str(leg.chain) for leg in flow.flow.legs}
            for flow in flows
        ),
        "no keeper holds two outcomes of a flow": report["conflicting_outcomes"] == 0,
        "the planned amounts arrived": report["delivered"]["planned"]
        == report["delivered"]["paid"],
        "the late payer's deposit went to the payer that locked": report[
            "deposit_paid_to_who_had_locked"
        ]
        == record.grief.flow.legs[0].deposit,
        "the order was delivered once, by a keeper, who was paid": report["order"]
        == {
            "delivered": 1,
            "paid": record.order.input_amount - _rebate(facts, record.order),
            "to_a_keeper": True,
        },
        "both sides of the pair were reduced as planned, and it stays hedged": report["reduced"]
        == {
            "venues": 2,
            "closed": [size for _, size in record.reduced.plan.closes],
            "left": [leg.size - _signed(leg, size) for leg, size in record.reduced.plan.closes],
            "net": 0,
        },
        "all balances match the flows": not report["off_by"],
        "nothing is left in escrows": not any(report["left_in_escrows"].values()),
        "conserved": report["conserved"] is True,
        "only the position without flows was liquidated": report["liquidated"] == ["twin"],
        "three chains": len(facts) >= 3,
    }
    return [name for name, holds in checks.items() if not holds]


def _route(flow_run: ScenarioFlow, record: FlowScenarioRecord) -> dict[str, Any]:
    assert flow_run.route is not None
    hops = flow_run.route.hops
    return {
        "why": flow_run.description,
        "makers": [record.names[maker] for maker in flow_run.makers],
        "chains": [hops[0].edge.origin.chain, *(hop.edge.destination.chain for hop in hops)],
        "sent": flow_run.route.sent,
        "delivered": flow_run.route.delivered,
        # a proven upper bound on the output of any route
        "bound": flow_run.route.certificate.bound,
        "left_out": [f"{name}: {reason}" for name, reason in flow_run.route.left_out],
        "health_ppm_before": flow_run.health_ppm,
    }


def _events(facts: ChainFacts, event_topic: bytes, flow: bytes) -> list[ChainLog]:
    return [log for log in facts.events("Escrow", event_topic) if log.topics[1] == flow]


def _all_events(facts: Facts, contract: str, event_topic: bytes, subject: bytes) -> list[ChainLog]:
    """Return the events about one flow or order, over all chains."""
    logs = (log for chain in facts.values() for log in chain.events(contract, event_topic))
    return [log for log in logs if log.topics[1] == subject]


def _outcomes(facts: Facts, flow_run: ScenarioFlow) -> dict[str, int]:
    """Return chain → its settled outcome, or -1 if it settled more than once."""
    by_chain = {}
    for chain, chain_facts in facts.items():
        logs = _events(chain_facts, SETTLED_TOPIC, flow_run.flow.id)
        if logs:
            by_chain[str(chain)] = unsigned(logs[0].data, 0) if len(logs) == 1 else -1
    return by_chain


def _conflicts(stores: Sequence[StoreFacts], flows: Sequence[ScenarioFlow]) -> int:
    """Return how many flows have more than one outcome over all keepers' archives."""
    decided: dict[object, set[object]] = defaultdict(set)
    for store in stores:
        for view in store.views:
            for decision in view.decisions:
                if decision.kind == "FlowOutcome":
                    decided[decision.fields[0]].add(decision.fields[1:])
    wrong = {flow for flow, outcomes in decided.items() if len(outcomes) > 1}
    wrong |= {
        flow.flow.id for flow in flows if decided[flow.flow.id] != {(flow.outcome, flow.late)}
    }
    return len(wrong)


def _paid_to(facts: Facts, account: bytes) -> int:
    """Return the amount that escrows paid into a margin account."""
    return sum(
        unsigned(log.data, 2)  # the words are the receiver, the token and the amount
        for chain in facts.values()
        for log in chain.events("Escrow", PAID_TOPIC)
        if log.data[:32] == account
    )


def _compensated(facts: Facts, grief: ScenarioFlow) -> int:
    """Return the forfeited deposit that the escrows paid to the payer that had locked."""
    logs = _all_events(facts, "Escrow", COMPENSATED_TOPIC, grief.flow.id)
    return sum(unsigned(log.data, 2) for log in logs)


def _order(facts: Facts, order: ScenarioOrder) -> dict[str, Any]:
    """Return how often an order was delivered, and its filler's payment."""
    fills = _all_events(facts, "Intents", FILLED_TOPIC, order.id)
    closed = _all_events(facts, "Intents", CLOSED_TOPIC, order.id)
    paid = {address_at(log.data, 0) for log in closed}
    return {
        "delivered": len(fills),
        "paid": sum(unsigned(log.data, 1) for log in closed),
        "to_a_keeper": paid == {log.topics[3][12:] for log in fills} and paid <= order.fillers,
    }


def _rebate(facts: Facts, order: ScenarioOrder) -> int:
    """Return the part of an order's input that went back to its user."""
    logs = _all_events(facts, "Intents", REBATED_TOPIC, order.id)
    return sum(unsigned(log.data, 1) for log in logs)


def _signed(leg: Leg, size: int) -> int:
    return size if leg.size > 0 else -size


def _reduced(facts: Facts, record: FlowScenarioRecord) -> dict[str, Any]:
    """Return the sizes that the pair's flow closed according to the escrows, and those left."""
    logs = _all_events(facts, "Escrow", PAID_TOPIC, record.pair.flow.id)
    return {
        "venues": len({leg.chain for leg in record.left}),
        "closed": [unsigned(log.data, 2) for log in sorted(logs, key=lambda log: log.topics[2])],
        "left": [leg.size for leg in record.left],
        "net": sum(leg.size for leg in record.left),
    }


def _balance_differences(
    actors: FlowActors, facts: Facts, record: FlowScenarioRecord
) -> dict[str, int]:
    """Return each balance that differs from the one that the flows imply, with the difference."""
    due: dict[tuple[ChainId, bytes], int] = defaultdict(int, record.minted)
    for run in record.committed:
        for leg in run.flow.legs:
            due[leg.chain, leg.payer] -= leg.amount
            due[leg.chain, leg.receiver[12:]] += leg.amount
    hub = actors.cluster.spec.hub
    owner = record.committed[0].flow.legs[0].payer
    due[hub, owner] -= record.order.input_amount - _rebate(facts, record.order)
    late, waited = record.grief.flow.legs
    due[late.chain, late.payer] -= late.deposit
    due[late.chain, waited.payer] += late.deposit
    return {
        f"{record.names[address]} on {chain}": balance - due[chain, address]
        for (chain, address), balance in record.held.items()
        if balance != due[chain, address]
    }


def times(
    actors: FlowActors, facts: Facts, store: StoreFacts, flows: Sequence[Flow]
) -> dict[str, list[float]]:
    """Return the durations of the committed flows, by the name of the measured interval.

    Block times are whole seconds, so a figure of seconds may be off by one. A tick is the network's
    time step.
    """
    spec = actors.cluster.spec
    sealed = {
        decision.fields[0]: view
        for view in reversed(store.views)
        if view.sealed_ms is not None
        for decision in view.decisions
        if decision.kind == "FlowOutcome" and decision.fields[1] == COMMIT
    }
    durations: dict[str, list[float]] = defaultdict(list)
    for flow in flows:
        entered = _block_times(facts, PREPARED_TOPIC, flow.id)
        settled = _block_times(facts, SETTLED_TOPIC, flow.id)
        view = sealed.get(flow.id)
        if not entered or not settled or view is None or view.sealed_ms is None:
            continue
        depth = max(spec.chain(leg.chain).finality_depth for leg in flow.legs)
        final_ms = (max(entered) + depth) * 1000
        elapsed_s = max(settled) - min(entered)
        durations["open_to_committed_s"].append(float(elapsed_s))
        durations["open_to_committed_ticks"].append(elapsed_s * 1000 / spec.tick_ms)
        durations["locked_to_committed_s"].append(float(max(settled) - max(entered)))
        durations["locked_to_sealed_ticks"].append(
            (view.sealed_ms - max(entered) * 1000) / spec.tick_ms
        )
        durations["final_to_sealed_ticks"].append((view.sealed_ms - final_ms) / spec.tick_ms)
    return durations


def _block_times(facts: Facts, event_topic: bytes, flow: bytes) -> list[int]:
    """Return the block times of a flow's events of one kind, over all chains."""
    return [
        chain.times[log.block]
        for chain in facts.values()
        for log in _events(chain, event_topic, flow)
    ]


def _gas(facts: Facts) -> dict[str, int]:
    hub = min(facts.values(), key=lambda chain_facts: chain_facts.spec.id)
    stages: dict[int, list[ChainLog]] = defaultdict(list)
    for log in hub.events("Escrow", PREPARED_TOPIC):
        stages[unsigned(log.data, 11)].append(log)  # the stage is 1 for a pledge, 2 for a lock
    return {
        "pledge": mean_gas(hub, stages[1]),
        "prepare": mean_gas(hub, stages[2]),
        "settle": mean_gas(hub, hub.events("Escrow", SETTLED_TOPIC)),
        "pay": mean_gas(hub, hub.events("Escrow", PAID_TOPIC)),
    }
