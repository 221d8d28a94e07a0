"""Choose the open awards that count as executed, and keep their positions from getting a task.

An award is open until its outcome is final. If it has not restored the margin, its position cannot
wait that long. From contract version 5 on, an award closes only down to a size that it names, so a
further award is safe although the first may still be executed.

A further award waits until every rank has had its turn. That limits how fast one position can use
up its chain's queue of awards, which bounds the state.
"""

from collections.abc import Iterable

from keeper.margin.book import Book
from keeper.margin.engine import Engine
from keeper.snapshot import clock
from keeper.snapshot.competition.state import OpenAward
from keeper.snapshot.competition.tasks.close_plan import after_close
from keeper.snapshot.competition.tasks.task import AwardedTasks, LiquidationTask, Position
from keeper.snapshot.decisions import Context
from keeper.snapshot.reports.answers import reported_size


def pending_tasks(
    context: Context, judged: Book, awards: Iterable[OpenAward]
) -> dict[Position, LiquidationTask]:
    """Return the task of each position's last award in `awards`, unless that has failed.

    A void may have followed an execution that nobody reports. An account without a report, or
    whose venue members cannot read, therefore waits while it would be healthy after its awards.
    `judged` includes the reports.
    """
    newest = {award.task.target.position: award for award in awards}
    tasks = {position: award.task for position, award in newest.items()}
    reported = {account for _, _, account, _, _ in context.unfinalized.facts}

    def is_known(position: Position) -> bool:
        chain, account, _, _ = position
        return account in reported and chain in context.unfinalized.current

    return {
        position: award.task
        for position, award in newest.items()
        if not _has_failed(context, position, award)
        or (
            not is_known(position)
            and _is_healthy_after(context.engine, judged, award.task.target.account, tasks)
        )
    }


def _is_healthy_after(engine: Engine, book: Book, account: bytes, tasks: AwardedTasks) -> bool:
    """Return whether an account is healthy now, or once its awards are executed."""
    if not book.is_unhealthy(account):
        return True
    legs = [
        after_close(engine, leg, min(abs(leg.size), task.left_to_close(leg.size)))
        if (task := tasks.get((leg.chain, account, leg.venue, leg.market)))
        else leg
        for leg in book.legs[account]
    ]
    return engine.margin(engine.rows(legs)).healthy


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
