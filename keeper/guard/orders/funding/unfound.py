"""Report the foreign transfers that the guard has given up, because it cannot deliver them."""

from collections.abc import Iterator

from keeper.bridges.known import chain_name
from keeper.common.condition import Condition, Remedy, bad, ok
from keeper.common.formatting import utc_time
from keeper.common.units import ChainId
from keeper.guard.formatting import approx_dollars
from keeper.guard.history import DAY_S
from keeper.guard.rescue import Rescue, RescueState

KIND = "unfound_transfer"
_REMEDY = Remedy(
    "If the funds have not reached the owner's wallet, start the other keeper, or complete the"
    " transfer at its bridge. A block explorer lists it among the owner's token transfers."
)


class UnfoundTransfers:
    """The newest such transfer from each chain. The history has the others."""

    def __init__(self) -> None:
        self._newest: dict[ChainId, Rescue] = {}

    def note(self, rescue: Rescue) -> None:
        """Keep an ended rescue if it is a foreign transfer that was never found."""
        is_unfound = rescue.foreign and rescue.state is RescueState.FAILED and not rescue.departure
        # One that was old when the guard noticed it is not `partial`, and has usually arrived.
        if is_unfound and rescue.crossing and rescue.partial:
            self._newest[rescue.chain] = rescue

    def conditions(self, now_s: int) -> Iterator[Condition]:
        """Yield each transfer for a day. The guard cannot see whether it arrives."""
        for chain, rescue in self._newest.items():
            cause = (
                f"another keeper sent {approx_dollars(rescue.amount)} from {chain_name(chain)} at"
                f" about {utc_time(rescue.began_s)}, which this one cannot deliver: {rescue.result}"
            )
            is_recent = now_s - rescue.ended_s < DAY_S
            yield bad(KIND, str(chain), cause, _REMEDY) if is_recent else ok(KIND, str(chain))
