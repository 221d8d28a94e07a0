"""Give the cause with which an award of this keeper has ended."""

from collections.abc import Iterator

from keeper.network.live.objects import AuctionStage
from keeper.snapshot.competition.duty_state import DutyOutcome, StandbyState
from policies.records.endings import AwardEnded, Ending
from policies.records.format import DUTIES

OwnDuties = dict[bytes, tuple[bytes, int, int]]
"""By id, (order, start, view of the award) of this keeper's duties that have not ended."""
_UNSEEN = Ending.UNKNOWN, "this keeper skipped the view in which it ended"
_NO_ATTEMPT = "this keeper was stopped, or the award's seal or its transaction came too late"
_DUTY_ENDINGS = {
    DutyOutcome.SERVED: (Ending.EXECUTED, "this keeper served the duty"),
    DutyOutcome.MISSED: (Ending.MISSED, "a request for a rescue was not met in time"),
    DutyOutcome.VOID: (
        Ending.VOIDED,
        "its order ended, the bond fell short, consensus stalled or an earlier duty was missed",
    ),
}


def ending_of(
    stage: AuctionStage, executor: bytes | None, me: bytes, failure: str
) -> tuple[Ending, str]:
    """Return how a liquidation or an order ended. `failure` is that of the last own attempt."""
    why = f"this keeper's attempt failed: {failure}" if failure else _NO_ATTEMPT
    match stage:
        case AuctionStage.EXECUTED if executor == me:
            return Ending.EXECUTED, "this keeper's transaction is final"
        case AuctionStage.EXECUTED:
            other = f"keeper {executor.hex()[:12]}" if executor else "an outsider"
            return Ending.TAKEN, f"{other} executed it; {why}"
        case AuctionStage.VOIDED:
            return Ending.VOIDED, "the account became healthy before an execution"
        case AuctionStage.MISSED:
            return Ending.MISSED, f"it expired; {why}"
        case _:
            return _UNSEEN


def end_duties(own: OwnDuties, standby: StandbyState, me: bytes) -> Iterator[AwardEnded]:
    """Remove the duties that have ended from `own`, and yield their endings."""
    results = {(one.order, one.start): one.outcome for one in standby.results if one.keeper == me}
    uncharged = {miss.duty.id for miss in standby.misses}
    for duty_id, (order, start, view) in list(own.items()):
        if duty_id in uncharged or any(duty.id == duty_id for duty in standby.roster.of(order)):
            continue
        del own[duty_id]
        outcome = results.get((order, start))
        yield AwardEnded(order, view, DUTIES, *(_DUTY_ENDINGS[outcome] if outcome else _UNSEEN))
