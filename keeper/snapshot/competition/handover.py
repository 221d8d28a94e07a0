"""Carry the auction state over from one epoch to the next.

An award gives a keeper a liquidation (a task), and a void cancels it. A liable winner is penalized
if it does not execute.

bid rounds    end with their committee; no bidder is fined for a reveal that the next one missed
tasks         stay open for new bids
awards        expire with their key; a winner whose window is cut short is not liable, nor
              one whose turn the change may have interrupted
orders        stay awarded, but their winners are not liable, because keepers restart their work
duties        continue, because a rescue does not depend on the committee
voids         are sealed again
missed turns  still count until they expire
charges       (slashing penalties) stay; one whose seal has expired is due again

`Context` holds the agreed inputs of one view. Its `tables` are each chain's contract records at the
cut, and `outstanding` the decisions that are neither executed nor expired.
"""

from dataclasses import replace

from keeper.contracts.records.events import leaf_used
from keeper.snapshot import clock
from keeper.snapshot.competition.state import AwardState, OpenAward
from keeper.snapshot.decisions import Context

HANDOVER_S = 120
"""A turn that ended at most this long before an epoch's first view is excused. Keepers restart
their work meanwhile, and those outside the committee do not receive the last views' seals."""


def carried_over(context: Context, before: AwardState) -> AwardState:
    """Return the state that this view starts from. It changes only when the epoch does."""
    if before.epoch == context.epoch:
        return before
    expiries = {decision.leaf: decision.expiry for decision in context.outstanding}
    awards = []
    for award in before.awards:
        if _is_interrupted(context, award):
            award = replace(award, liable=False)
        if _is_used(context, award):
            awards.append(award)
            continue
        last = min(award.last, expiries.get(award.leaf, 0))  # not outstanding: its key has ended
        # `last` is the award's expiry, and `exclusive` the length of the winner's turn.
        had_full_turn = award.liable and last + 1 >= award.start + award.exclusive
        # An expiry of 1 has passed, so a pending void is sealed again. 0 means that there is none.
        awards.append(
            replace(award, last=last, liable=had_full_turn, void_until=min(award.void_until, 1))
        )
    excused = tuple(replace(award, liable=False) for award in before.orders.awards)
    orders = replace(before.orders, awards=excused)
    # `collecting`, `late` and `revealing` are the bid rounds in progress.
    return replace(before, collecting=0, late=(), revealing=(), awards=tuple(awards), orders=orders)


def _is_interrupted(context: Context, award: OpenAward) -> bool:
    chain = award.task.target.chain
    since_turn = clock.now_on(context, chain) - award.start - award.exclusive
    return since_turn <= clock.duration(context, chain, HANDOVER_S)


def _is_used(context: Context, award: OpenAward) -> bool:
    """Return whether the chain of an award shows that it was executed."""
    chain = award.task.target.chain
    records, contract = context.tables.get(chain), context.network.chain(chain).contract("Awards")
    return records is not None and contract is not None and leaf_used(records, contract, award.leaf)
