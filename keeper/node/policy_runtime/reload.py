"""Decide whether a running policy may take changed settings from keeper.toml."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import trio

from policies.sandbox.discovery import describe, fields_of
from policies.sandbox.process import PolicyFault, PolicySpec


def settings_stamp(home: Path) -> tuple[int, int]:
    """Return the file's modification time and size; zeros while it is being replaced."""
    try:
        stat = (home / "keeper.toml").stat()
    except FileNotFoundError:
        return 0, 0
    return stat.st_mtime_ns, stat.st_size


async def refusal_of(running: PolicySpec, updated: Mapping[str, Any]) -> str:
    """Return why a policy cannot take other settings while it runs, or an empty text."""
    try:
        description = await trio.to_thread.run_sync(describe, running.target, running.root)
    except PolicyFault as fault:
        return str(fault)
    if unknown := sorted(updated.keys() - fields_of(description["schema"]).keys()):
        return f"the policy has no setting {', '.join(unknown)}"
    fixed = non_updatable_changes(description["schema"], running.config, updated)
    return f"{', '.join(fixed)} cannot change while the node runs" if fixed else ""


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
