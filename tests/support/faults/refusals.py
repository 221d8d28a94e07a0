"""Judge a case in which a service refuses one call site for good.

The keeper cannot recover from such a fault. It must do its job in another way, or show the cause.
"""

import json
import math
import re

from tests.support.faults.catalog import REFUSAL_CODE
from tests.support.faults.world import World

SHOW_S = 300.0
"""The time for showing the cause. Work is overdue only after some minutes."""
STEADY_S = 15.0
"""A node or a running command must show the cause for this long."""
STEADY_WHILE_READY_S = 300.0
"""A node that stays ready must show it for this long, because only that alert tells its operator.
An alert that ends between two attempts does not count."""
_CAUSE = re.compile(f"{REFUSAL_CODE}|HTTP (status )?400")
"""A service that is not a chain's endpoint refuses with that status."""


class CauseWatch:
    """Looks for the cause of a refusal wherever a user would.

    Attributes:
        places: those that showed it when they were last read.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._since = math.inf
        self._is_ready = False
        self.places: list[str] = []

    async def look(self) -> None:
        """Read the keeper's pages, its last notification and the output of commands.

        /status counts only beside an alert, because nobody searches it while all seems well.
        """
        world = self._world
        ready = await world.network.get("/readyz")
        verdict = (await world.network.get("/overview") or {}).get("verdict")
        has_alert = verdict is not None and verdict["state"] != "fine"
        shown = {
            "/readyz": ready,
            "/status": await world.network.get("/status") if has_alert else None,
            "the dashboard": verdict,
            "the last notification": world.messages[-1:],
            "the command": world.output,
            "the running command": world.notes.getvalue(),
        }
        self.places = [name for name, text in shown.items() if _CAUSE.search(json.dumps(text))]
        self._since = min(self._since, world.elapsed()) if self.places else math.inf
        self._is_ready = bool(ready and ready["ready"])

    @property
    def shown_s(self) -> float:
        """For how long the cause has been shown without a break. It is negative if it is not."""
        return self._world.elapsed() - self._since

    @property
    def is_shown(self) -> bool:
        """Whether a command has ended with the cause, or something has kept showing it."""
        steady_s = STEADY_WHILE_READY_S if self._is_ready else STEADY_S
        return "the command" in self.places or self.shown_s >= steady_s
