"""Make a stopped guard noticeable: a periodic heartbeat, and a message at an orderly shutdown.

A keeper that crashes or loses power cannot send a message. Only the heartbeat covers that case.

The guard is the component that protects the owner's positions from liquidation.
"""

from collections.abc import Callable
from contextlib import suppress

import structlog
import trio

from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.formatting import count
from keeper.guard.protection import ProtectionState
from keeper.guard.service import Guard
from keeper.node.monitoring.notifier import send
from keeper.node.reload import is_reloading
from keeper.settings.sections import Notify
from keeper.web.client import request

log = structlog.get_logger(__name__)

INTERVAL_S, RETRY_S = 60.0, 5.0
SHUTDOWN_TIMEOUT_S = 4.0
"""How long a shutdown waits for its message."""


async def report_liveness(settings: Notify, guard: Guard, name: Callable[[], str]) -> None:
    """Request the heartbeat URL until cancelled, and then announce that the guard has stopped."""
    try:
        while settings.heartbeat:
            requested = await _send_heartbeat(settings.heartbeat, guard)
            await trio.sleep(INTERVAL_S if requested else RETRY_S)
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


async def _send_heartbeat(url: str, guard: Guard) -> bool:
    """Request the URL if all accounts can be read; return whether it was requested."""
    if any(account.protection.state is ProtectionState.UNKNOWN for account in guard.statuses()):
        return False
    try:
        status = (await request("GET", url)).status
        error = f"HTTP {status}" if status >= 400 else ""
    except RemoteFault as fault:
        error = fault.reason.value  # the URL may contain a secret
    if error:
        log.warning("heartbeat_failed", error=error)
    return True
