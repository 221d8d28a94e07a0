"""Look up the actions that an exchange never confirmed, so that limits count only what moved."""

from contextlib import suppress

import trio

from keeper.common.errors import RemoteFault
from keeper.common.schedule import Backoff, Schedule
from keeper.guard.history import DAY_S
from keeper.guard.journal import RescueJournal
from keeper.guard.margin.venue import UNREPORTED, MarginVenue
from keeper.guard.rescue import RescueState

CHECK_S = 5
LOOK_UPS = Backoff(CHECK_S, 600, share=0.1)
"""An action is looked up again after a tenth of the time for which it has been unknown."""


async def resolve_outcomes(venue: MarginVenue, journal: RescueJournal) -> None:
    """Store the outcome of each such action of the last day once it is known, until cancelled."""
    look_ups: dict[bytes, Schedule] = {}
    while True:
        await trio.sleep(CHECK_S)
        unknown = [
            rescue
            for rescue in journal.rescues.values()
            if rescue.venue == venue.name
            and (
                rescue.missing
                if rescue.state is RescueState.FAILED
                else rescue.result == UNREPORTED
            )
            and venue.clock() - rescue.began_s < DAY_S
        ]
        look_ups = {one.id: look_ups.get(one.id) or Schedule(LOOK_UPS) for one in unknown}
        for rescue in (one for one in unknown if look_ups[one.id].is_due()):
            look_ups[rescue.id].fail("its outcome is unknown")
            with suppress(RemoteFault):
                if resolved := await venue.resolve(rescue):
                    await journal.save([resolved], int(venue.clock()))
