"""Track which decisions the committee has signed (sealed) and no contract has executed yet.

    sealed ──▶ outstanding ──▶ used (its contract's events show it)
                           ├─▶ expired (its chain's clock is past it at the cut)
                           └─▶ dropped (its request is cancelled or replaced at the cut, or
                               no coins can pay it: settlement/stranded.py)

An outstanding decision counts against its account, so nothing can be spent twice between sealing
and execution.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import islice

from keeper.chain.index.table import Table
from keeper.common.abi import word
from keeper.common.units import ChainId
from keeper.contracts.leaves import (
    AWARD_WITH_PRICE_LEAF,
    BREAKER_CHANGE,
    COMMITTEE_CHANGE,
    CREDIT_LEAF,
    FLOW_OUTCOME,
    HEARTBEAT_LEAF,
    PENALTY_LEAF,
    REVOCATION_LEAF,
    STANDBY_CLAIM,
    STANDBY_WITHDRAWAL,
)
from keeper.contracts.records.awards import alive_until
from keeper.contracts.records.events import LEAF_USED_TOPIC, unsigned
from keeper.contracts.records.perps import CREDIT_REQUESTED_TOPIC, CREDIT_SET_TOPIC, credit_limit
from keeper.contracts.records.positions import pool_account
from keeper.contracts.records.vault import EXIT_TOPIC, WITHDRAW_REQUESTED_TOPIC
from keeper.margin.breaker import BreakerLevel
from keeper.settings.network import NetworkSpec
from keeper.snapshot.decision_fields import (
    AwardFields,
    BreakerChangeFields,
    CreditFields,
    ReleaseFields,
    fields_of,
)
from keeper.snapshot.decisions import Context, Decision
from keeper.snapshot.reports.facts import NO_FACT, FactKind

KINDS_NEEDING_VOTES = {
    kind.name: kind
    for kind in (COMMITTEE_CHANGE, PENALTY_LEAF, REVOCATION_LEAF, STANDBY_CLAIM, STANDBY_WITHDRAWAL)
}
"""The kinds for which a seal is not enough: contracts need the members' votes that finalized a view
which contains them. A revocation invalidates a stolen threshold key."""
REPEAT_VIEWS = 16
"""Views between repeats of those. It is short, because a revocation stops a thief."""
AWARD_REPEAT_VIEWS, MAX_REPEATED_AWARDS = 5, 48
"""The same for awards that name their price, which end within 90 s, and one view's most awards."""
_NUMEROUS_KINDS = frozenset({"Award", "Credit", "Release", "Transfer"})
"""The kinds that come in thousands. Only a new block of its chain ends such a decision."""


def is_used(decision: Decision, tables: Mapping[ChainId, Table]) -> bool:
    """Return whether the contract of the decision has recorded its leaf as used.

    The challenge of an exit (a withdrawal without keepers) leaves no such record, so it counts as
    used once that exit has ended. A credit also counts as used once the venue has a newer one.
    """
    table = tables.get(decision.chain)
    if table is None:
        return False
    if decision.kind == "Stay":  # the challenge of an exit
        _, _, account, _, ready, _ = decision.fields  # `ready` is when that exit can complete
        assert isinstance(account, bytes)
        data = table.get(decision.contract, EXIT_TOPIC, account)
        return data is None or unsigned(data, 0) != ready
    if decision.kind == HEARTBEAT_LEAF.name:
        return alive_until(table, decision.contract) >= decision.expiry
    if decision.kind == "Credit":
        credit = fields_of(decision, CreditFields)
        data = table.get(decision.contract, CREDIT_SET_TOPIC, credit.account)
        return data is not None and unsigned(data, 1) >= credit.nonce
    return table.get(decision.contract, LEAF_USED_TOPIC, decision.leaf) is not None


def is_expired(decision: Decision, clocks: Mapping[ChainId, int]) -> bool:
    """Return whether a decision had expired at its chain's agreed block."""
    return 0 < decision.expiry < clocks.get(decision.chain, 0)


def has_lost_request(
    network: NetworkSpec, decision: Decision, tables: Mapping[ChainId, Table]
) -> bool:
    """Return whether the request of a release or a credit has ended at the cut.

    Nonces only rise, so its contract then refuses the decision for ever. A credit of 0 needs no
    request, and a signed Bitcoin payment can be mined without one.
    """
    table = tables.get(decision.chain)
    if table is None:
        return False
    if decision.kind == "Release" and not network.chain(decision.chain).ledger:
        release = fields_of(decision, ReleaseFields)
        topics = WITHDRAW_REQUESTED_TOPIC, release.account, word(release.token)
        data = table.get(decision.contract, *topics)  # the amount, the receiver and the nonce
        return data is not None and (not unsigned(data, 0) or unsigned(data, 2) > release.nonce)
    if decision.kind == "Credit" and (credit := fields_of(decision, CreditFields)).limit:
        data = table.get(decision.contract, CREDIT_REQUESTED_TOPIC, credit.account)
        return data is not None and unsigned(data, 1) > credit.nonce
    return False


def still_outstanding(
    decisions: Sequence[Decision],
    tables: Mapping[ChainId, Table],
    clocks: Mapping[ChainId, int],
    checked: Mapping[ChainId, int],
    is_dropped: Callable[[Decision], bool] = lambda _: False,
) -> tuple[Decision, ...]:
    """Return the decisions that are not used, expired or dropped, in their order.

    A chain's newest heartbeat replaces its older ones, which a stalled cut never shows as used.
    `checked` says how many of the first decisions were outstanding at the same block of a chain.
    """
    newest = {d.chain: d for d in decisions if d.kind == HEARTBEAT_LEAF.name}
    return tuple(
        decision
        for at, decision in enumerate(decisions)
        if (at < checked.get(decision.chain, 0) and decision.kind in _NUMEROUS_KINDS)
        or (
            not is_used(decision, tables)
            and not is_expired(decision, clocks)
            and not is_dropped(decision)
            and (decision.kind != HEARTBEAT_LEAF.name or decision is newest[decision.chain])
        )
    )


def _seal_suffices(context: Context, decision: Decision) -> bool:
    """Return whether this is a breaker's change but no curse, or a credit that raises no pool's."""
    if decision.kind != CREDIT_LEAF.name:
        return (
            decision.kind == BREAKER_CHANGE.name
            and fields_of(decision, BreakerChangeFields).level != BreakerLevel.CURSED
        )
    credit = fields_of(decision, CreditFields)
    pool, table = pool_account(context.network, decision.chain), context.tables.get(decision.chain)
    if credit.account != pool or table is None:
        return True
    granted = credit_limit(context.network.chain(decision.chain), table, pool)
    return granted.nonce == 0 or credit.limit <= granted.limit  # the first credit needs no votes


def _is_overdue_award(context: Context, decision: Decision) -> bool:
    """Return whether an award needs votes, and no reported trade shows that it has got them."""
    now, network = context.now_ms // 1000, context.network
    if decision.expiry <= now or decision.kind != "Award":
        return False
    award = fields_of(decision, AwardFields)
    is_late = now > award.start + award.exclusive // 2
    if not is_late or not network.contracts_on(decision.chain).award_names_price:
        return False
    trades = FactKind.TRADES, decision.chain, award.account, b"", b""
    *_, seen_size, _ = decision.fields
    for market, size, _, _ in context.unfinalized.facts.get(trades, NO_FACT).positions:
        if market == award.market and size != seen_size:
            return False
    place = network.id, context.epoch, decision.chain, decision.contract
    return decision.leaf == AWARD_WITH_PRICE_LEAF.leaf(*place, *decision.fields)


def is_new_award(network: NetworkSpec, tick: int, decision: Decision) -> bool:
    """Return whether a decision of the view at a tick is an award, and no repetition of one."""
    if decision.kind != "Award":
        return False
    now = (network.genesis_time_ms + tick * network.tick_ms) // 1000
    may_repeat = network.contracts_on(decision.chain).award_names_price
    return not may_repeat or now <= fields_of(decision, AwardFields).start


def decisions_to_repeat(context: Context) -> list[Decision]:
    """Return the outstanding decisions of this epoch that this view contains again.

    A view that is finalized only by a descendant has no finality votes. Without repetition, its
    decisions of the kinds in `KINDS_NEEDING_VOTES` could not be relayed until they expired. Flows'
    outcomes, curses, pools' credits and awards are repeated if they can need votes.
    """
    candidates = () if context.view % AWARD_REPEAT_VIEWS else context.outstanding
    awards = list(
        islice(filter(partial(_is_overdue_award, context), candidates), MAX_REPEATED_AWARDS)
    )
    if context.view % REPEAT_VIEWS:
        return awards
    network, epoch = context.network.id, context.epoch
    kinds = KINDS_NEEDING_VOTES | {
        kind.name: kind for kind in (FLOW_OUTCOME, BREAKER_CHANGE, CREDIT_LEAF)
    }
    repeats = (
        decision
        for decision in context.outstanding
        if decision.kind in kinds
        and not _seal_suffices(context, decision)
        and decision.leaf
        == kinds[decision.kind].leaf(
            network, epoch, decision.chain, decision.contract, *decision.fields
        )
    )
    # A full view cuts off the last ones, and anyone can cause the decisions of these kinds.
    last = (STANDBY_CLAIM.name, STANDBY_WITHDRAWAL.name, FLOW_OUTCOME.name)
    return sorted([*repeats, *awards], key=lambda d: d.kind in last)
