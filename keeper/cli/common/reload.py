"""Apply a change of `keeper.toml` to the keeper that runs in that directory (its home), if any."""

import time

from keeper.cli.common.keeper_api import is_running
from keeper.common.errors import ConfigError
from keeper.node import reload
from keeper.settings.config import Config

TIMEOUT_S = 20.0
"""The keeper answers after it has stopped its components and started them again."""
NOT_RUNNING = "No keeper is running in this home; the change applies when `keeper run` starts."
APPLIED = "The running keeper has read the change; no restart is needed."
RESTART = "Restart the running keeper to apply the change."


def apply(settings: Config) -> str:
    """Ask a running standalone keeper to reload, and return the outcome as a sentence.

    Raises:
        ConfigError: the keeper has refused the settings.
    """
    if not is_running(settings.home):
        return NOT_RUNNING
    if not settings.standalone:
        return RESTART
    request, deadline = reload.request(settings.home), time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        try:
            refusal = request.read_text(encoding="utf-8", errors="replace")
        except FileNotFoundError:
            return APPLIED
        if refusal:
            request.unlink(missing_ok=True)
            raise ConfigError(f"keeper.toml was changed, but the keeper has refused it: {refusal}")
        time.sleep(0.1)
    request.unlink(missing_ok=True)
    return RESTART
