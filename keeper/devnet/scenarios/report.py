"""The report of a liquidation scenario: every figure is read from chains and stores.

chains' logs, receipts, block times ─┐
keepers' archives and newest state ──┴─▶ figures ─▶ assertions ─▶ ok

A claim is the transfer that pays a liquidated account's loss out of its collateral. `ChainFacts` is
all that was read from one chain, and `StoreFacts` is one keeper's final views and newest agreed
state.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from keeper.common.units import ChainId
from keeper.contracts import selector, topic
from keeper.contracts.quotes import LoggedDue
from keeper.contracts.records.awards import VOIDED_TOPIC
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.perps import DUE_TOPIC, FILLED_TOPIC, ORDERED_TOPIC
from keeper.contracts.records.positions import (
    accounts,
    funding,
    ledger_in,
    system_accounts,
    unsettled,
)
from keeper.devnet.cluster import Cluster
from keeper.devnet.results import (
    EXECUTED_TOPIC,
    LEAF_USED_TOPIC,
    ChainFacts,
    StoreFacts,
    executions,
    mean_gas,
    percentiles,
    verdict,
)
from keeper.devnet.services.book_server import books_section
from keeper.devnet.sizing import usual_age_s
from keeper.margin.engine import Engine
from keeper.margin.marks import Marks, Unpriced
from keeper.settings.network import NetworkSpec
from keeper.snapshot.archive import ArchivedView
from keeper.snapshot.clearing.conservation import clearing_sums
from p2p.consensus.quorum import quorum

HEADED_TOPIC = topic("Snapshots", "Headed")  # a view's header was recorded with its seal
_VOID_SELECTOR = selector("Awards", "void")  # cancels the award of an account that recovered

UNEXPLAINED = "the chain shows no cause"


@dataclass(frozen=True, slots=True)
class RunRecord:
    """The scenario's actions and expectations, which the report compares with the chains.

    Args:
        shock_s: unix seconds of the block with the shocked price; 0 without a shock.
        liquidatable: accounts the scenario itself found unhealthy after the shock.
        restarts: keepers killed and started again.
        withdrawn: (requested, received) µUSD of the traders that withdrew.
    """

    shock_s: int
    liquidatable: frozenset[bytes]
    restarts: int
    withdrawn: tuple[int, int]


def unhealthy(
    cluster: Cluster, facts: Mapping[ChainId, ChainFacts], prices: Mapping[bytes, int]
) -> frozenset[bytes]:
    """Return the traders' accounts that are unhealthy by the chains' own records."""
    # A table holds a chain's latest contract events. `Marks` are the prices, funding indices and
    # state ages at which the margin engine values accounts.
    tables = {chain: chain_facts.table for chain, chain_facts in facts.items()}
    marks = Marks(
        prices,
        funding(cluster.spec, tables),
        cluster.parameters.margin,
        {chain: usual_age_s(cluster.parameters.margin.chain_of[chain]) for chain in tables},
    )
    engine = Engine(marks)
    # System accounts, such as the liquidity pools, belong to no trader and are never liquidated.
    system = system_accounts(cluster.spec)
    liquidatable = set()
    for account, legs in accounts(cluster.spec, tables).items():
        if account in system:
            continue
        try:
            if not engine.margin(engine.rows(legs)).healthy:
                liquidatable.add(account)
        except Unpriced:
            continue
    return frozenset(liquidatable)


def make_report(
    cluster: Cluster,
    facts: Mapping[ChainId, ChainFacts],
    stores: Sequence[StoreFacts],
    record: RunRecord,
) -> dict[str, Any]:
    """Return the report; `ok` holds only if every assertion does."""
    best = max(stores, key=lambda store: len(store.views))
    venue = next(chain for chain in facts.values() if chain.spec.contract("Perps") is not None)
    by_task = executions(venue)
    executed = {logs[0].topics[2] for logs in by_task.values()}  # the liquidated accounts
    report: dict[str, Any] = {
        "chains": len(facts),
        "keepers": len(stores),
        "views_final": len(best.views),
        "seals_verified": {
            str(chain): len(_with_seal(chain_facts)) for chain, chain_facts in sorted(facts.items())
        },
        "liquidatable": len(record.liquidatable),
        "liquidated": len(executed & record.liquidatable),
        "healthy_touched": len(executed - record.liquidatable),
        "claims_paid": _claims_paid(cluster, facts, best, record.liquidatable & executed),
        "conserved": conserved(cluster, facts, best),
        "tasks_executed": len(by_task),
        "double_executions": sum(len(logs) > 1 for logs in by_task.values()),
        "keeper_restarts": record.restarts,
        "tick_to_final_ms": percentiles(tick_to_final(cluster.spec, stores)),
        "order_to_fill_s": percentiles(order_to_fill(venue)),
        "orders_ended": orders_ended(venue),
        "shock_to_award_s": percentiles(shock_to_award(stores, record)),
        "shock_to_claim_s": percentiles(shock_to_claim(facts, best.views, record)),
        "gas": _gas(facts, venue),
        "transactions_per_task": _per_task(venue, len(by_task)),
        "extra_transactions": extra_transactions(venue),
        "withdrawn_uusd": {"asked": record.withdrawn[0], "got": record.withdrawn[1]},
    }
    takes_quotes = cluster.spec.contracts_on(venue.spec.id).quotes_orders
    is_quoting = takes_quotes and bool(books_section(cluster.folder))
    checks = {
        "no healthy account was liquidated": report["healthy_touched"] == 0,
        "no liquidation was executed twice": report["double_executions"] == 0,
        "funds add up on all chains": report["conserved"] is True,
        "every account below maintenance was liquidated": report["liquidated"]
        == report["liquidatable"],
        "every loss was paid from collateral": report["claims_paid"] == report["liquidatable"],
        "a liquidation took at most two transactions": report["transactions_per_task"] <= 2,
        "seals verified on every chain": all(report["seals_verified"].values()),
        "withdrawals were paid": report["withdrawn_uusd"]["got"]
        == report["withdrawn_uusd"]["asked"],
    }
    if is_quoting:  # some orders of a crowd can wait for the feed
        checks["orders were filled at the members' quote"] = report["orders_ended"]["quoted"] > 0
    if record.shock_s:
        checks["the shock made an account liquidatable"] = report["liquidatable"] > 0
    else:
        checks["nothing was liquidated"] = report["tasks_executed"] == 0
    return verdict(checks) | report


def _with_seal(facts: ChainFacts) -> set[str]:
    """Return the transactions in which this chain verified a seal."""
    return {
        log.transaction for log in facts.logs if log.topics[0] in (LEAF_USED_TOPIC, HEADED_TOPIC)
    }


def _claims_paid(
    cluster: Cluster,
    facts: Mapping[ChainId, ChainFacts],
    store: StoreFacts,
    accounts_: frozenset[bytes],
) -> int:
    """Return how many liquidated accounts have nothing unsettled left at the venue."""
    if store.state is None:
        return 0
    # The ledger records how much of each account's realised result has been paid.
    ledger = ledger_in(store.state.rules)
    ledger = ledger.advance({chain: one.table for chain, one in facts.items()}, {})
    minimum = cluster.parameters.clearing.transfer_minimum
    open_: set[bytes] = set()
    for chain_facts in facts.values():
        for account, amount in unsettled(chain_facts.spec, chain_facts.table, ledger).items():
            if abs(amount) >= minimum:
                open_.add(account)
    settled = {account for (_, _, account) in ledger.settled}
    return len((accounts_ & settled) - open_)


def conserved(cluster: Cluster, facts: Mapping[ChainId, ChainFacts], store: StoreFacts) -> bool:
    """Return whether vault balances match their records, and profits and losses sum to zero."""
    tables = {chain: chain_facts.table for chain, chain_facts in facts.items()}
    rules = store.state.rules if store.state is not None else {}
    sums = clearing_sums(cluster.spec, tables, rules)
    tokens = all(
        sums.held.get((chain, token), 0) == amount
        for chain, chain_facts in facts.items()
        for token, amount in chain_facts.vault_balances.items()
    )
    zero = not any(sums.realised.values()) and not any(sums.settled.values())
    return tokens and zero and sums.unsettled == 0


def tick_to_final(spec: NetworkSpec, stores: Sequence[StoreFacts]) -> list[float]:
    """Return the milliseconds from each view's tick until it was final at a quorum of members.

    A member that was down stores the views that it missed only after its restart.
    """
    delays: dict[int, list[float]] = {}
    for view in (view for store in stores for view in store.views):
        tick_ms = spec.genesis_time_ms + view.header.tick * spec.tick_ms
        delays.setdefault(view.header.view, []).append(float(view.final_ms - tick_ms))
    needed = quorum(len(stores))
    return [sorted(times)[needed - 1] for times in delays.values() if len(times) >= needed]


def order_to_fill(venue: ChainFacts) -> list[float]:
    """Return the seconds from each order's block to that of its fill."""

    def times(first_topic: bytes) -> dict[tuple[bytes, int], int]:
        logs = venue.events("Perps", first_topic)
        return {(log.topics[1], unsigned(log.data, 0)): venue.times[log.block] for log in logs}

    ordered_s = times(ORDERED_TOPIC)
    return [float(at - ordered_s[order]) for order, at in times(FILLED_TOPIC).items()]


def orders_ended(venue: ChainFacts) -> dict[str, int]:
    """Count the orders that traded at a quote, and all others that have ended.

    The feed's price fills an order only after the last second in which a quote is valid.
    """
    expiry = {}
    for log in venue.events("Perps", DUE_TOPIC):
        due = LoggedDue.logged(log.data)
        expiry[log.topics[1], due.number] = due.terms.expiry
    ended = venue.events("Perps", FILLED_TOPIC)
    quoted = sum(
        venue.times[log.block] <= expiry.get((log.topics[1], unsigned(log.data, 0)), 0)
        for log in ended
        if unsigned(log.data, 2)  # a cancellation has no size
    )
    return {"quoted": quoted, "other": len(ended) - quoted}


def shock_to_award(stores: Sequence[StoreFacts], record: RunRecord) -> list[float]:
    """Return seconds from the shock to each award's first seal. A killed keeper can lack it."""
    if not record.shock_s:
        return []
    sealed_ms: dict[bytes, int] = {}
    for view in (view for store in stores for view in store.views):
        for decision in view.decisions:
            if decision.kind == "Award" and view.sealed_ms is not None:
                earlier_ms = sealed_ms.get(decision.leaf, view.sealed_ms)
                sealed_ms[decision.leaf] = min(earlier_ms, view.sealed_ms)
    return [ms / 1000 - record.shock_s for ms in sealed_ms.values() if ms > 1000 * record.shock_s]


def shock_to_claim(
    facts: Mapping[ChainId, ChainFacts], views: Sequence[ArchivedView], record: RunRecord
) -> list[float]:
    """Return seconds from the shock to the block in which a liquidated account has paid."""
    if not record.shock_s:
        return []
    liquidated_s: dict[object, int] = {}
    for chain in facts.values():
        for log in chain.events("Awards", EXECUTED_TOPIC):
            liquidated_s.setdefault(log.topics[2], chain.times[log.block])
    # A transfer that was decided before the liquidation pays something else, such as a fee.
    claims = {
        decision.leaf
        for view in views
        for decision in view.decisions
        if decision.kind == "Transfer"
        and decision.fields[0] in record.liquidatable
        and view.final_ms >= 1000 * liquidated_s.get(decision.fields[0], math.inf)
    }
    return [
        float(chain.times[log.block] - record.shock_s)
        for chain in facts.values()
        for log in chain.events("Vault", LEAF_USED_TOPIC)
        if log.topics[1] in claims
    ]


def _gas(facts: Mapping[ChainId, ChainFacts], venue: ChainFacts) -> dict[str, int]:
    hub = min(facts.values(), key=lambda chain_facts: chain_facts.spec.id)
    return {
        "seal": mean_gas(hub, hub.events("Snapshots", HEADED_TOPIC)),
        "execute": mean_gas(venue, venue.events("Awards", EXECUTED_TOPIC)),
        "claim": mean_gas(hub, hub.events("Vault", LEAF_USED_TOPIC), per_event=True),
    }


def extra_transactions(venue: ChainFacts) -> list[str]:
    """Return the cause of each transaction to Awards that did not execute a task."""
    voided = venue.events("Awards", VOIDED_TOPIC)
    executed = venue.events("Awards", EXECUTED_TOPIC)
    causes = [f"{log.transaction}: voided the award of an account that recovered" for log in voided]
    for transaction, block, data in venue.reverted:
        cause = UNEXPLAINED
        for ended, logs in (("voided", voided), ("executed", executed)):
            for log in logs:
                if log.topics[1] in data:
                    order = "had been" if log.block <= block else "was later"
                    cause = f"its task {order} {ended} by {log.transaction} in block {log.block}"
        call = "a void " if data[:4] == _VOID_SELECTOR else ""
        causes.append(f"{transaction}: {call}reverted in block {block}; {cause}")
    return causes


def _per_task(venue: ChainFacts, tasks: int) -> float:
    """Return transactions sent to Awards, reverted ones too, per executed task."""
    awards = venue.spec.contract("Awards")
    sent = sum(count for (to, _), count in venue.calls.items() if to == awards)
    return round(sent / tasks, 3) if tasks else 0
