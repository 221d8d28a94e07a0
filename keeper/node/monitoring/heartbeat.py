"""Make a stopped keeper noticeable by a periodic heartbeat.

A keeper that crashes or loses power cannot send a message. Only the heartbeat covers that case.
The heartbeat also stops while /readyz fails, so that it never reports a keeper that cannot act.
"""

import math
from collections.abc import Callable

import structlog
import trio

from keeper.common.condition import Condition, Remedy, bad, ok, unknown
from keeper.common.errors import RemoteFault
from keeper.common.schedule import Schedule
from keeper.common.timing.clock import CLOCK
from keeper.node.api.status import Health
from keeper.web.remote import Remote

log = structlog.get_logger(__name__)

INTERVAL_S = 60.0
CHECK_S = 5.0
"""The time between two checks of the readiness."""
START_S = 20.0
"""A keeper that is not ready this long after its start leaves a gap, as after a failure."""
REPORT_AFTER_S = 2 * INTERVAL_S
"""The heartbeat is reported as failing once its requests have failed for this long."""


class HeartbeatSender:
    """Requests the heartbeat URL while `health` says that the keeper is ready."""

    def __init__(self, url: str, health: Callable[[], Health]) -> None:
        self._url, self._health, self._requests = url, health, Schedule()

    async def run(self) -> None:
        """Send until cancelled."""
        started_at = due_at = float(CLOCK.now())
        latest_at = started_at + INTERVAL_S + CHECK_S
        while self._url:
            if not self._health().ready:  # a gap shows this, even if it is ready at each minute
                due_at = min(due_at + CHECK_S, latest_at)
                if CLOCK.now() >= started_at + START_S:
                    due_at = max(due_at, started_at + INTERVAL_S + CHECK_S)
            elif CLOCK.now() >= due_at and await self._send():
                due_at, latest_at = CLOCK.now() + INTERVAL_S, CLOCK.now() + 2 * INTERVAL_S
            await trio.sleep(CHECK_S)
        await trio.sleep_forever()

    async def _send(self) -> bool:
        """Return whether the URL has answered. If not, it is soon requested again."""
        answered, error = await _send_heartbeat(self._url)
        if error:
            log.warning("heartbeat_failed", error=error)
            self._requests.fail(error)
        else:
            self._requests.succeed()
        return answered

    def conditions(self) -> list[Condition]:
        """Report a heartbeat URL that keeps failing."""
        if self._requests.failure and self._requests.failing_s >= REPORT_AFTER_S:
            cause = f"requests to the heartbeat URL keep failing ({self._requests.failure})"
            step = Remedy("Check heartbeat under [notify] in keeper.toml.")
            return [bad("notify", "", cause, step)]
        is_untried = self._url and self._requests.age_s == math.inf
        return [unknown("notify") if is_untried else ok("notify")]


async def _send_heartbeat(url: str) -> tuple[bool, str]:
    """Request the URL; return whether it answered, and why the request failed if it did."""
    try:
        status = (await Remote(url).request("GET")).status
    except RemoteFault as fault:
        return False, fault.reason.value  # the URL may contain a secret
    return True, f"HTTP {status}" if status >= 400 else ""
