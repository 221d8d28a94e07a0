"""`[bridges.NAME]` of `keeper.toml`: which bridges this keeper knows, by kind.

    kind = "hyperlane"   a warp route that keepers validate and deliver   settings_hyperlane.py
    kind = "ccip"        a token's pools, messages signed by keepers      settings_ccip.py
    kind = "across"      relayers pay at once                             settings_relayed.py
    kind = "cctp"        the issuer of USDC attests burns                 settings_relayed.py

A lane may appear in only one section, or its capacity would be counted twice.
"""

from collections.abc import Mapping
from typing import Any

from keeper.bridges.hyperlane.lane import Hyperlane
from keeper.bridges.port import Bridge
from keeper.bridges.settings_ccip import token_of
from keeper.bridges.settings_hyperlane import fits, route_of
from keeper.bridges.settings_relayed import across_of, cctp_of
from keeper.common.errors import ConfigError
from keeper.settings.config import Config


def bridges_of(
    sections: Mapping[str, Mapping[str, Any]], verifier: bytes, where: str
) -> tuple[Bridge, ...]:
    """Return every configured bridge, in the order of the sections' names.

    Args:
        sections: by name.
        verifier: identifies the keepers' committee as a verifier, 32 bytes.
        where: the file, for an error.

    Raises:
        ConfigError: a key is unknown or missing, a value is impossible, or sections do not fit.
    """
    found: list[Bridge] = []
    for name, row in sorted(sections.items()):
        try:
            bridge = _bridge(row, verifier)
            _apart(found, bridge)
        except (KeyError, TypeError, ValueError, AttributeError) as error:
            said = f"{error.args[0]} is missing" if isinstance(error, KeyError) else str(error)
            raise ConfigError(
                f"[bridges.{name}]: {said}",
                where=where,
                remedy="docs/how-to/configure-bridges.md shows a section",
            ) from error
        found.append(bridge)
    return tuple(found)


def bridges_of_home(config: Config) -> tuple[Bridge, ...]:
    """Return the bridges of a home for moving the keeper's own funds, without a committee.

    Raises:
        ConfigError: see `bridges_of`.
    """
    return bridges_of(config.bridges, bytes(32), str(config.home / "keeper.toml"))


def _bridge(row: Mapping[str, Any], verifier: bytes) -> Bridge:
    if row["kind"] == "hyperlane":
        return route_of(row, verifier)
    if row["kind"] == "ccip":
        return token_of(row, verifier)
    if row["kind"] == "across":
        return across_of(row)
    if row["kind"] == "cctp":
        return cctp_of(row)
    raise ValueError(f"kind {row['kind']!r} is not hyperlane, ccip, across or cctp")


def _apart(before: list[Bridge], bridge: Bridge) -> None:
    """Reject a bridge that conflicts with an earlier section.

    Raises:
        ValueError: one relayer cannot serve both, or a lane would be counted twice.
    """
    for other in before:
        if (
            isinstance(bridge, Hyperlane)
            and isinstance(other, Hyperlane)
            and not fits(other, bridge)
        ):
            raise ValueError("it has other validators or contracts than the routes before")
        taken = {(other.address(crossing), crossing) for crossing in other.crossings()}
        if taken & {(bridge.address(crossing), crossing) for crossing in bridge.crossings()}:
            raise ValueError("a section before has the same lane")
