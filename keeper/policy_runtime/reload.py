"""Reload a policy's settings when keeper.toml changes, by starting a new policy process.

    [policy.KIND] of keeper.toml ─▶ only updatable fields differ? ─▶ PolicyHost.reload ─▶ swapped

KIND is the policy's kind, as in [policy.liquidation]. The `PolicyHost` replays recent market data
on both processes, and swaps only if the new one responds. Otherwise the old one keeps running, and
the reason is logged.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import structlog
import trio

from keeper.common.aligned_sleep import aligned_sleep
from keeper.common.errors import ConfigError
from keeper.settings import config
from policies.sandbox.discovery import describe, fields_of
from policies.sandbox.host import PolicyHost
from policies.sandbox.process import PolicyFault

log = structlog.get_logger(__name__)

POLL_S = 2.0


async def follow_settings(host: PolicyHost, home: Path, kind: str) -> None:
    """Reload a host whenever its section of `keeper.toml` changes, until cancelled."""
    seen = _stamp(home)
    while True:
        await aligned_sleep(POLL_S)
        stamp = _stamp(home)
        if stamp != seen:
            seen = stamp
            await apply_settings(host, home, kind)


def _stamp(home: Path) -> tuple[int, int]:
    """Return the file's modification time and size; zeros while it is being replaced."""
    try:
        stat = (home / "keeper.toml").stat()
    except FileNotFoundError:
        return 0, 0
    return stat.st_mtime_ns, stat.st_size


async def apply_settings(host: PolicyHost, home: Path, kind: str) -> str:
    """Apply the current settings in `keeper.toml`; return the error, or an empty text."""
    error = await _apply(host, home, kind)
    if error:
        log.warning("settings_not_taken", policy=host.spec.name, kind=kind, error=error)
    return error


async def _apply(host: PolicyHost, home: Path, kind: str) -> str:
    try:
        loaded = await trio.to_thread.run_sync(config.load, home)
        updated, current = loaded.settings_of(kind), dict(host.spec.config)
        if updated == current:
            return ""
        import_path = host.spec.target
        description = await trio.to_thread.run_sync(describe, import_path)
    except (ConfigError, PolicyFault) as fault:
        return str(fault)
    forbidden_changes = non_updatable_changes(description["schema"], current, updated)
    if forbidden_changes:
        return f"{', '.join(forbidden_changes)} cannot change while the node runs"
    result = await host.reload(updated)
    if not result.swapped:
        return result.fault
    # `compared` counts the replayed views, and `differ` those with different decisions.
    log.info(
        "settings_taken", policy=host.spec.name, compared=result.compared, differ=result.differ
    )
    return ""


def non_updatable_changes(
    schema: Mapping[str, Any], current: Mapping[str, Any], updated: Mapping[str, Any]
) -> list[str]:
    """Return the fields that differ and are not marked updatable."""
    fields = fields_of(schema)
    return sorted(
        name
        for name in {*current, *updated}
        if current.get(name) != updated.get(name) and not fields.get(name, {}).get("updatable")
    )
