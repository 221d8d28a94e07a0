"""List the pending work of a network node: its components' work, and the traders' requests."""

from collections.abc import Iterator, Sequence

from keeper.common.pending_work import PendingWork, Worker
from keeper.contracts.records.vault import listed_requests, vaults
from keeper.network.duties.decision_work import lapsed_withdrawal, withdrawal_id
from keeper.network.epoch.follower import FollowerWork
from keeper.network.epoch.member import MemberWork
from keeper.settings.network import NetworkSpec
from keeper.snapshot.clearing import backoff
from keeper.snapshot.derive import Snapshot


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
        workers += [work.hedger, work.deleverage]
        yield from lapsed_withdrawals(work.snapshots.setting.network, snapshot)
    for worker in workers:
        if worker is not None:
            yield from worker.pending()


def lapsed_withdrawals(network: NetworkSpec, snapshot: Snapshot) -> Iterator[PendingWork]:
    """Yield the open withdrawals whose release has expired, while they wait for another one."""
    answered = backoff.decode(snapshot.state.rules.get("release", b""))
    if not answered or snapshot.cache is None:
        return
    in_flight = {withdrawal_id(one) for one in snapshot.state.outstanding if one.kind == "Release"}
    for chain, table in snapshot.cache.sources.tables.items():
        for spec in vaults(network.chain(chain), table):
            for request in listed_requests(spec, table, snapshot.legs):
                if backoff.request_id(request) in answered:
                    work = lapsed_withdrawal(request)
                    if work.id not in in_flight:
                        yield work
