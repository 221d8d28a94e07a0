"""Turn the planner's actions into drafts, which a venue completes. No I/O."""

import secrets
from collections.abc import Iterator, Sequence

from keeper.common.formatting import ratio
from keeper.guard.account_record import AccountRecord
from keeper.guard.planner import Action, describe
from keeper.guard.rescue import Rescue, RescueMethod
from keeper.guard.status import AccountStatus
from keeper.venues.loans.position import Position, adds_collateral


def in_batches(records: Sequence[AccountRecord]) -> Iterator[list[tuple[AccountRecord, Action]]]:
    """Yield the accounts' actions in the batches that are prepared together.

    A transfer waits for its route's quote, which no other action may do, so transfers come last.
    Each batch is taken from the plans as they are when it is needed.
    """
    for transfers in (False, True):
        yield [
            (record, action)
            for record in records
            for action in (record.decision.actions if record.decision else ())
            if (action.source.method is RescueMethod.TRANSFER) is transfers
        ]


def draft_of(status: AccountStatus, action: Action, now_s: int) -> Rescue:
    """Return the record of an action, without the steps that its venue adds."""
    assert status.planned is not None
    assert status.decision is not None
    state, source = status.planned.state, action.source
    trigger = status.decision.trigger_ppm
    level = (
        f"below {ratio(trigger)}"
        if state.health_ppm < trigger
        else f"and its rescue continues to {ratio(status.decision.target_ppm)}"
    )
    reason = action.why or (
        f"the health factor is {ratio(state.health_ppm)}, {level}: {describe(state, action)}"
    )
    rescue_id, usage = secrets.token_bytes(32), status.planned.usage
    # If the limit does not cover a second attempt, a retry needs an approval that it can share.
    is_tight = status.planned.budget.left < 2 * action.amount
    approval, _ = usage.retries.get(source.id, (rescue_id if is_tight else b"", 0))
    return Rescue(
        rescue_id, status.account.key, source.method, action.amount,
        state.health_ppm, reason, now_s, source.seconds, source=source.id,
        cost=source.cost(action.amount), below_ppm=max(trigger, action.below_ppm),
        partial=action.partial, order=source.order, adds_collateral=adds_collateral(source),
        approval=approval if source.reserve and not source.order else b"",
        price=action.price, limit=action.limit, fair=action.fair,
        debt=state.debt if isinstance(state, Position) else 0,
    )  # fmt: skip
