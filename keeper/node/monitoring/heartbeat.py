"""Make a stopped guard noticeable: a periodic heartbeat, and a message at an orderly shutdown.

A keeper that crashes or loses power cannot send a message. Only the heartbeat covers that case.
The heartbeat also stops while /readyz fails, so that it never reports a keeper that cannot act.
"""

import math
from collections.abc import Callable
from contextlib import suppress

import structlog
import trio

from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.formatting import count
from keeper.guard.service import Guard
from keeper.node.api.status import Health
from keeper.node.monitoring.notifier import send
from keeper.node.reload import is_reloading
from keeper.settings.sections import Notify
from keeper.web.remote import Remote

log = structlog.get_logger(__name__)

INTERVAL_S, RETRY_S = 60.0, 5.0
REPORT_AFTER_S = 2 * INTERVAL_S
"""The heartbeat is reported as failing once its requests have failed for this long."""
SHUTDOWN_TIMEOUT_S = 4.0
"""How long a shutdown waits for its message."""


async def report_liveness(
    settings: Notify,
    guard: Guard,
    name: Callable[[], str],
    health: Callable[[], Health],
    on_result: Callable[[str], None],
) -> None:
    """Request the heartbeat URL until cancelled, and then announce that the guard has stopped.

    `on_result` gets the cause of a lasting failure, and an empty string after each success.
    """
    try:
        due_at = latest_at = trio.current_time()
        failing_since = math.inf
        while settings.heartbeat:
            if not health().ready:  # a gap shows this, even if the keeper is ready at each minute
                due_at = min(due_at + RETRY_S, latest_at)
            elif trio.current_time() >= due_at:
                answered, error = await _send_heartbeat(settings.heartbeat)
                now = trio.current_time()
                failing_since = min(failing_since, now) if error else math.inf
                on_result(error if now - failing_since >= REPORT_AFTER_S else "")
                if error:
                    log.warning("heartbeat_failed", error=error)
                if answered:  # otherwise it is soon requested again
                    due_at, latest_at = now + INTERVAL_S, now + 2 * INTERVAL_S
            await trio.sleep(RETRY_S)
        await trio.sleep_forever()
    finally:
        if settings.urls and guard.live and guard.accounts and not is_reloading():
            title = f"{name()}: The guard has stopped"
            accounts = count(len(guard.accounts), "account is", "accounts are")
            body = f"{accounts} unprotected until the keeper runs again."
            with trio.move_on_after(SHUTDOWN_TIMEOUT_S) as scope, suppress(ConfigError):
                scope.shield = True
                await trio.to_thread.run_sync(  # type: ignore[call-arg]  # older stubs
                    send, settings.urls, title, body, "failure", abandon_on_cancel=True
                )


async def _send_heartbeat(url: str) -> tuple[bool, str]:
    """Request the URL; return whether it answered, and why the request failed if it did."""
    try:
        status = (await Remote(url).request("GET")).status
    except RemoteFault as fault:
        return False, fault.reason.value  # the URL may contain a secret
    return True, f"HTTP {status}" if status >= 400 else ""
