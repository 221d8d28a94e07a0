"""Settle each executed deleveraging at its award's price, and without its bonus.

The venue closes a position at its own feed's price, which can lag, and takes the bonus from the
account. Ledger entries undo both, so a close changes no account's equity at the agreed price:

    the pool that needed the close ── the bonus ──▶ account
    the venue's pool ◀── the difference between the two prices ──▶ account
"""

from collections.abc import Iterator

from keeper.common.units import PPM, ChainId, ceil_div
from keeper.contracts.records.awards import Execution, executions
from keeper.contracts.records.ledger import Key
from keeper.contracts.records.positions import pool_account
from keeper.settings.parameters import Parameters
from keeper.snapshot.competition.state import decode
from keeper.snapshot.competition.task import LiquidationTask
from keeper.snapshot.decisions import Context


def refund_entries(context: Context) -> Iterator[tuple[Key, int]]:
    """Yield the ledger entries for the closes that this view's cut is the first to show."""
    executed = {decision.key for decision in context.executed if decision.kind == "Award"}
    if not executed or not context.rules.deleverages:
        return
    awards = decode(context.previous_states["award"]).awards
    tasks = {at.task.id: at.task for at in awards if at.task.pool and at.task.id in executed}
    for spec, records in context.chains_at_cut() if tasks else ():
        for execution in executions(spec, records):
            if task := tasks.get(execution.task):
                yield from _payment(context, ChainId(task.pool), execution.account, execution.bonus)
                lost = _lost_at_venue(context, task, execution)
                yield from _payment(context, spec.id, execution.account, lost)


def _payment(
    context: Context, chain: ChainId, account: bytes, amount: int
) -> Iterator[tuple[Key, int]]:
    """Yield the entries by which a chain's pool owes an amount to an account."""
    venue = context.network.chain(chain).contract("Perps") or b""
    yield (chain, venue, account), -amount
    yield (chain, venue, pool_account(context.network, chain)), amount


def _lost_at_venue(context: Context, task: LiquidationTask, execution: Execution) -> int:
    """Return the µUSD by which the venue's price was worse for the account than the award's.

    The event has no price, but its bonus is a known share of the closed value, rounded down. The
    venue caps that share at the founding parameters' highest bonus.
    """
    founding = context.network.parameters
    parameters = Parameters.decode(founding) if founding else context.parameters
    share = min(task.bonus_ppm, parameters.liquidation.bonus_max_ppm)
    if not share:
        return 0
    if task.is_short:
        return execution.bonus * PPM // share - ceil_div(task.value * execution.size, task.size)
    return task.value * execution.size // task.size - ceil_div((execution.bonus + 1) * PPM, share)
