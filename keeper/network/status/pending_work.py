"""List the pending work of a network node: its components' work, and the traders' requests."""

from collections.abc import Iterator, Sequence
from heapq import nlargest
from operator import itemgetter

from keeper.common.pending_work import PendingWork, Worker
from keeper.contracts.records.vault import WithdrawRequest, balance, listed_requests, vaults
from keeper.network.duties.decision_work import (
    lapsed_withdrawal,
    unanswered_withdrawal,
    withdrawal_id,
)
from keeper.network.epoch.follower import FollowerWork
from keeper.network.epoch.member import MemberWork
from keeper.settings.network import NetworkSpec
from keeper.snapshot.clearing import backoff
from keeper.snapshot.clearing.budget import Budget
from keeper.snapshot.clearing.release import blocked_until, release_refusal
from keeper.snapshot.queries.outcomes import Refusal, blocked_text
from keeper.snapshot.settlement.order_book import value_uusd
from keeper.snapshot.types import Snapshot

MAX_JUDGED = 256
"""The largest unanswered withdrawals whose reasons are computed. A view judges as many.

Flood: funded accounts can keep refused requests open. Smaller ones then raise no alert on a member,
but `account show` gives each its reason.
"""
_OWNERS_REASONS = Refusal.NOT_FREE, Refusal.NOT_HELD, Refusal.TOO_SMALL, Refusal.EXITING
_QUEUED = "it waits for a place in the queue of releases"


def pending_work(
    work: MemberWork | FollowerWork | None, *of_node: Worker
) -> Iterator[PendingWork] | None:
    """Return the work of an epoch and of the node's own workers; None before the first view."""
    if work is None or work.snapshots.newest is None:
        return None
    return _listed(work, work.snapshots.newest, of_node)


def _listed(
    work: MemberWork | FollowerWork, snapshot: Snapshot, of_node: Sequence[Worker]
) -> Iterator[PendingWork]:
    workers: list[Worker | None] = [*of_node, work.decision_relayer, work.routing]
    workers += [work.auction, work.award_runner.executions]
    if isinstance(work, MemberWork):
        workers += [work.due_calls, work.payer, work.bridge_relayers, work.risk.conservation]
        workers += [work.hedger, work.deleverage, work.quote_requests, work.quotes]
        yield from waiting_withdrawals(work.snapshots.setting.network, snapshot)
    for worker in workers:
        if worker is not None:
            yield from worker.pending()


def waiting_withdrawals(network: NetworkSpec, snapshot: Snapshot) -> Iterator[PendingWork]:
    """Yield the final withdrawals without a release, unless their owners are the cause."""
    if snapshot.cache is None:
        return
    context = snapshot.cache.context
    answered = backoff.backoffs_in(snapshot.state.rules)
    in_flight = {withdrawal_id(one) for one in snapshot.state.outstanding if one.kind == "Release"}
    unanswered = list[tuple[int, WithdrawRequest]]()
    for chain, table in snapshot.cache.sources.tables.items():
        for spec in vaults(network.chain(chain), table):
            tokens = {token.address: token for token in spec.tokens}
            for request in listed_requests(spec, table, snapshot.legs):
                if (work := lapsed_withdrawal(request)).id in in_flight:
                    continue
                if until := blocked_until(context, request.account):
                    yield unanswered_withdrawal(request, blocked_text(until), is_blocked=True)
                elif backoff.request_id(request) in answered:
                    yield work
                elif request.token in tokens and request.amount <= balance(
                    spec, table, request.account, request.token
                ):
                    value = value_uusd(tokens[request.token], request.amount, context.prices)
                    unanswered.append((value, request))
    budget = Budget(context, snapshot.state.outstanding if unanswered else ())
    for _, request in nlargest(MAX_JUDGED, unanswered, key=itemgetter(0)):
        if (reason := release_refusal(budget, request)) not in _OWNERS_REASONS:
            yield unanswered_withdrawal(
                request, reason.text if reason else _QUEUED, is_blocked=False
            )
