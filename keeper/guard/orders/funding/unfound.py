"""List and report the foreign transfers whose transaction the guard has not found in time."""

from collections.abc import Iterator

from keeper.bridges.known import chain_name
from keeper.common.amounts import approx_dollars
from keeper.common.condition import Condition, Remedy, bad, ok
from keeper.common.formatting import utc_time
from keeper.common.units import ChainId
from keeper.guard.history import DAY_S
from keeper.guard.rescue import Rescue

KIND = "unfound_transfer"
_REMEDY = Remedy(
    "This keeper delivers it once an endpoint shows it. If that takes too long, start the other"
    " keeper, or complete the transfer at its bridge. A block explorer lists it among the owner's"
    " token transfers."
)
SEARCHED_S = 7 * DAY_S
"""The search ends after this time, because it costs up to 2,000 calls a day."""


class UnfoundTransfers:
    """The transfers that have ended without their transaction, oldest first."""

    def __init__(self) -> None:
        self.by_id: dict[bytes, Rescue] = {}
        self._reported: set[ChainId] = set()

    def note(self, rescue: Rescue) -> None:
        """Keep an ended rescue if it is a foreign transfer that was never found."""
        if rescue.is_unfound:
            self.by_id[rescue.id] = rescue

    def conditions(self, now_s: int) -> Iterator[Condition]:
        """Yield the newest transfer from each chain, until it is found or a day has passed."""
        # One that was old when the guard noticed it is not `partial`, and has usually arrived.
        recent = (one for one in self.by_id.values() if now_s - one.ended_s < DAY_S)
        newest = {rescue.chain: rescue for rescue in recent if rescue.partial}
        yield from (ok(KIND, str(chain)) for chain in self._reported - newest.keys())
        self._reported |= newest.keys()
        for chain, rescue in newest.items():
            cause = (
                f"another keeper sent {approx_dollars(rescue.amount)} from {chain_name(chain)} at"
                f" about {utc_time(rescue.began_s)}, which this one cannot deliver: {rescue.result}"
            )
            yield bad(KIND, str(chain), cause, _REMEDY)
