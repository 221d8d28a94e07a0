"""Make a stopped guard noticeable: a periodic heartbeat, and a message at an orderly shutdown.

A keeper that crashes or loses power cannot send a message. Only the heartbeat covers that case.
The heartbeat also stops while /readyz fails, so that it never reports a keeper that cannot act.
"""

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
from keeper.web.client import request

log = structlog.get_logger(__name__)

INTERVAL_S, RETRY_S = 60.0, 5.0
SHUTDOWN_TIMEOUT_S = 4.0
"""How long a shutdown waits for its message."""


async def report_liveness(
    settings: Notify, guard: Guard, name: Callable[[], str], health: Callable[[], Health]
) -> None:
    """Request the heartbeat URL until cancelled, and then announce that the guard has stopped."""
    try:
        due_at = latest_at = trio.current_time()
        while settings.heartbeat:
            if not health().ready:  # a gap shows this, even if the keeper is ready at each minute
                due_at = min(due_at + RETRY_S, latest_at)
            elif trio.current_time() >= due_at and await _send_heartbeat(settings.heartbeat):
                due_at = trio.current_time() + INTERVAL_S
                latest_at = due_at + INTERVAL_S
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


async def _send_heartbeat(url: str) -> bool:
    """Request the URL; return False if it gave no answer, so that it is soon requested again."""
    try:
        status = (await request("GET", url)).status
    except RemoteFault as fault:
        log.warning("heartbeat_failed", error=fault.reason.value)  # the URL may contain a secret
        return False
    if status >= 400:
        log.warning("heartbeat_failed", error=f"HTTP {status}")
    return True
