"""What the competition of one epoch takes over from the one before.

rounds    end with the committee that heard them: nobody is fined for what the next cannot hear
tasks     stay, and are bid for again
awards    live as long as the key that sealed them; a winner whose window it does not outlive
          is not blamed
orders    stay awarded, and their winners are not blamed: keepers restart their work
voids     are attested again
missed    turns stay counted: they wear off by themselves
charges   stay; a penalty whose seal has ended is due again
"""

from dataclasses import replace

from keeper.contracts.records.events import leaf_used
from keeper.snapshot.competition.state import AwardState, OpenAward
from keeper.snapshot.decisions import Context


def inherited(context: Context, before: AwardState) -> AwardState:
    """Return the state that this view begins with: another one only when the epoch has changed."""
    if before.epoch == context.epoch:
        return before
    ends = {decision.leaf: decision.expiry for decision in context.outstanding}
    awards = []
    for award in before.awards:
        if _is_used(context, award):
            awards.append(award)
            continue
        last = min(award.last, ends.get(award.leaf, 0))  # not outstanding: its key has ended
        served = award.ill and last + 1 >= award.start + award.exclusive
        awards.append(replace(award, last=last, ill=served, voiding=min(award.voiding, 1)))
    excused = tuple(replace(award, liable=False) for award in before.orders.awards)
    orders = replace(before.orders, awards=excused)
    return replace(before, collecting=0, late=(), revealing=(), awards=tuple(awards), orders=orders)


def _is_used(context: Context, award: OpenAward) -> bool:
    """Return whether the chain of an award shows that it was executed."""
    chain = award.task.target.chain
    records, at = context.tables.get(chain), context.network.chain(chain).contract("Awards")
    return records is not None and at is not None and leaf_used(records, at, award.leaf)
