"""Choose the open awards that count as executed, and keep their positions from getting a task.

An award is open until its outcome is final. If it has not restored the margin, its position cannot
wait that long. From contract version 5 on, an award closes only down to a size that it names, so a
further award is safe although the first may still be executed.

A further award waits until every rank has had its turn. That limits how fast one position can use
up its chain's queue of awards, which bounds the state.
"""

from collections.abc import Iterable

from keeper.snapshot import clock
from keeper.snapshot.competition.state import OpenAward
from keeper.snapshot.competition.task import LiquidationTask, Position
from keeper.snapshot.decisions import Context
from keeper.snapshot.reports.answers import reported_size


def pending_tasks(context: Context, awards: Iterable[OpenAward]) -> dict[Position, LiquidationTask]:
    """Return the task of each position's last award in `awards`, unless that has failed."""
    newest = {award.task.target.position: award for award in awards}
    repeats = context.rules.repeats_failed_awards
    return {
        position: award.task
        for position, award in newest.items()
        if not (repeats and _has_failed(context, position, award))
    }


def _has_failed(context: Context, position: Position, award: OpenAward) -> bool:
    """Return whether an award is voided or may have closed too little, after its last turn."""
    task = award.task
    if task.pool or not task.seen_size:
        return False
    if not award.void_until and not _may_fall_short(context, position, task):
        return False
    return clock.now_on(context, task.target.chain) > award.open_at


def _may_fall_short(context: Context, position: Position, task: LiquidationTask) -> bool:
    """Return whether a reported position is above an award's aim, or final above what it saw.

    An award ignores an unfinalized addition, and can ignore that addition's loss.
    """
    size = reported_size(context, position)
    if size is None:
        return False
    chain, account, venue, market = position
    return bool(task.left_to_close(size)) or any(
        abs(leg.size) > abs(task.seen_size)
        for leg in context.legs.get(account, ())
        if (leg.chain, leg.venue, leg.market) == (chain, venue, market)
    )
