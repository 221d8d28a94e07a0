"""Let a command ask a running standalone keeper to read `keeper.toml` again.

The command creates a file in the home. The keeper starts its components again in the same process,
so it needs no password, and deletes the file once they run. If the settings are invalid, or the
components fail with them, the keeper continues with its earlier settings and writes the cause into
the file. A file works where a signal does not: across containers that share the home.
"""

from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar
from pathlib import Path

import structlog
import trio
from msgspec.structs import replace

from keeper.bridges.settings import bridges_of_home
from keeper.common.errors import ConfigError, LocalError, as_config_error, first_error
from keeper.node.policy_runtime.control import PolicyControl
from keeper.settings import config
from keeper.settings.sections import MODES
from keeper.venues.settings import venues_of
from policies.api import Kind

log = structlog.get_logger(__name__)

REQUEST_FILE = "reload.request"
POLL_S = 1.0
KEPT_SETTINGS = 8
"""Earlier settings to return to. Several may fail, since a wrong endpoint can answer late."""


class _Reloads:
    """The requests to one keeper process. Each is handled once."""

    def __init__(self, home: Path) -> None:
        self._file = home / REQUEST_FILE
        self._taken: tuple[int, int] | None = None
        self.is_stopping = self.has_started = False
        self.refusal = ""

    def _stamp(self) -> tuple[int, int] | None:
        try:
            stat = self._file.stat()
        except OSError:
            return None
        return stat.st_mtime_ns, stat.st_size

    async def next_settings(self, current: config.Config) -> config.Config:
        """Wait for a request that comes with valid settings."""
        while True:
            await trio.sleep(POLL_S)
            if (stamp := self._stamp()) in (None, self._taken):
                continue
            self._taken = stamp
            try:
                return _load_validated(current)
            except Exception as error:  # noqa: BLE001 no settings file may end the keeper
                self.refuse(error)

    def accept(self) -> None:
        """Answer the request that was taken last, unless a newer one has replaced it."""
        if self._taken is not None and self._taken == self._stamp():
            with suppress(OSError):
                self._file.unlink()

    def refuse(self, error: BaseException) -> None:
        """Report why the new settings are not used, also to the command that waits for them."""
        error = first_error(error)
        self.refusal = str(error) if isinstance(error, LocalError) else repr(error)
        log.warning("reload_refused", error=self.refusal)
        if self._taken is not None and self._taken == self._stamp():
            with suppress(OSError):
                self._file.write_text(self.refusal, encoding="utf-8", errors="replace")
            self._taken = self._stamp()


_reloads: ContextVar[_Reloads | None] = ContextVar("reloads", default=None)


def is_reloading() -> bool:
    """Return whether the calling component is being cancelled only to be started again."""
    reloads = _reloads.get()
    return reloads is not None and reloads.is_stopping


def refusal() -> str:
    """Return why the calling keeper has refused the last reload, or an empty text."""
    reloads = _reloads.get()
    return "" if reloads is None else reloads.refusal


def report_start() -> None:
    """Confirm that the calling node runs with its settings."""
    if (reloads := _reloads.get()) is not None:
        reloads.has_started = True
        if not reloads.refusal:
            reloads.accept()


async def run_reloading(
    settings: config.Config,
    run: Callable[[config.Config], Awaitable[None]],
    as_running: Callable[[config.Config], config.Config] = lambda settings: settings,
) -> None:
    """Call `run` with the settings, and again with the new ones after each request.

    The earlier settings return if `run` fails before `report_start`, or later with a `ConfigError`.
    `as_running` adds to settings what has changed without a reload, such as a swapped policy.
    """
    latest: config.Config | None = settings
    earlier, reloads = deque[config.Config](maxlen=KEPT_SETTINGS), _Reloads(settings.home)
    _reloads.set(reloads)

    async def watch(current: config.Config, scope: trio.CancelScope) -> None:
        nonlocal latest
        latest = await reloads.next_settings(current)
        log.info("settings_reloaded", mode=latest.node.mode)
        if reloads.has_started:
            earlier.append(as_running(current))
        reloads.is_stopping, reloads.refusal = True, ""
        scope.cancel()

    while latest is not None:
        settings, latest = latest, None
        reloads.is_stopping = reloads.has_started = False
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(watch, settings, nursery.cancel_scope)
                await run(settings)
                nursery.cancel_scope.cancel()
        except Exception as error:
            invalid = error.subgroup(ConfigError) if isinstance(error, ExceptionGroup) else None
            if not earlier or (reloads.has_started and invalid is None):
                raise
            reloads.refuse(invalid or error)
            latest = _with_lower_modes(earlier.pop(), settings)


def _with_lower_modes(earlier: config.Config, refused: config.Config) -> config.Config:
    """Return earlier settings that send nothing which the refused ones forbid."""
    mode = min(earlier.node.mode, refused.node.mode, key=MODES.index)
    modes = {
        kind: min(earlier.mode_of(kind), refused.mode_of(kind), key=MODES.index)
        for kind in earlier.modes | refused.modes
    }
    return replace(earlier, node=replace(earlier.node, mode=mode), modes=modes)


def _load_validated(current: config.Config) -> config.Config:
    settings, config_path = config.load(current.home), str(current.home / "keeper.toml")
    if not settings.standalone or settings.signer != current.signer:
        raise ConfigError("a new network or signer needs a restart", where=config_path)
    bridges_of_home(settings)
    venues = venues_of(settings.venues, config_path)
    if settings.mode_of(Kind.LIQUIDATION) != "off" and any(venue.liquidate for venue in venues):
        with as_config_error(LookupError, OSError, ValueError, where=config_path):
            PolicyControl().configured_spec(settings, Kind.LIQUIDATION)
    return settings


def request(home: Path) -> Path:
    """Ask for a reload, and return the file that the keeper deletes when it accepts."""
    path = home / REQUEST_FILE
    path.unlink(missing_ok=True)  # it may hold an earlier refusal
    path.touch()
    return path
