"""Simulate the use of a protection order or a bridge order."""

from keeper.bridges.known import chain_name
from keeper.chain.port import BlockRef, Call, Chain, Simulation
from keeper.chain.reads import head_since
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.guard.orders.errors import problem_of
from keeper.guard.orders.funding.watched import OrderView
from keeper.venues.reverts import explain_rescue_revert

REHEARSED_DIVISORS = (1, 3, 10)
"""A vault can pay out less than it reports, so a failed rehearsal is repeated with less."""


async def simulate(
    chain: Chain, call: Call, view: OrderView, at: BlockRef | None = None
) -> Simulation:
    """Simulate a call whose amount rests on a view of an order, by default at the newest block.

    Raises:
        RemoteFault: the chain cannot be read, or the call failed at a block before the view's,
            where the funds may not have arrived yet.
    """
    block = at or (await head_since(chain, view.block)).ref
    simulation = await chain.simulate(call, block)
    if not simulation.ok and block.number < view.block:
        cause = f"the endpoint is at block {block.number}, behind the order's last reading"
        raise RemoteFault(chain_name(chain.id), Reason.MISSING_BLOCK, cause)
    return simulation


def failure_text(revert: str) -> str:
    """Return why a rehearsal reverted, as a clause."""
    problem = problem_of(revert)
    return (
        problem.sentence if problem else f"its simulation failed: {explain_rescue_revert(revert)}"
    )
