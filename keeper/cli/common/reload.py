"""Apply a change of `keeper.toml` to the keeper that runs in that directory (its home), if any."""

import fcntl
import time
from pathlib import Path

from keeper.node import reload
from keeper.node.supervisor import LOCK_FILE
from keeper.settings.config import Config

TIMEOUT_S = 10.0
NOT_RUNNING = "No keeper is running in this home; the change applies when `keeper run` starts."
APPLIED = "The running keeper has read the change; no restart is needed."
RESTART = "Restart the running keeper to apply the change."


def is_running(home: Path) -> bool:
    """Return whether a keeper holds the home's lock."""
    try:
        with (home / LOCK_FILE).open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except FileNotFoundError:
        return False
    return False


def apply(settings: Config) -> str:
    """Ask a running standalone keeper to reload, and return the outcome as a sentence."""
    if not is_running(settings.home):
        return NOT_RUNNING
    if not settings.standalone:
        return RESTART
    request, deadline = reload.request(settings.home), time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        if not request.exists():
            return APPLIED
        time.sleep(0.1)
    request.unlink(missing_ok=True)
    return RESTART
