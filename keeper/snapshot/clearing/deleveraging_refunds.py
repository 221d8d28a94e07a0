"""Refund the bonus that the venue takes from an account for a deleveraging.

The pool that needed the close pays it, by an entry in the ledger.
"""

from collections.abc import Iterator

from keeper.common.units import ChainId
from keeper.contracts.records.awards import executions
from keeper.contracts.records.ledger import Key
from keeper.contracts.records.positions import pool_account
from keeper.snapshot.competition.state import auctions_in
from keeper.snapshot.decisions import Context


def refund_entries(context: Context) -> Iterator[tuple[Key, int]]:
    """Yield the ledger entries for the closes that this view's cut is the first to show."""
    executed = {decision.key for decision in context.executed if decision.kind == "Award"}
    if not executed:
        return
    awards = auctions_in(context.previous_states).awards
    tasks = {at.task.id: at.task for at in awards if at.task.pool and at.task.id in executed}
    for spec, records in context.chains_at_cut() if tasks else ():
        for execution in executions(spec, records):
            # A forged award can repeat a task's id on another chain.
            if (task := tasks.get(execution.task)) and task.target.chain == spec.id:
                chain = ChainId(task.pool)
                venue = context.network.chain(chain).contract("Perps") or b""
                yield (chain, venue, execution.account), -execution.bonus
                yield (chain, venue, pool_account(context.network, chain)), execution.bonus
