"""`[venues.NAME]` of `keeper.toml`: which of other people's venues this node works on.

    kind = "aave_v3"      what it is: its other keys are those of the kind
    chain = 42161
    first_block = 0       people are found by their events from here on

Contracts are named, never searched for; `keeper venue add` fills a section in.
docs/how-to/add-a-venue.md shows a whole one of each kind.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from keeper.chain.port import Chain
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId
from keeper.venues.kinds import Kind, kind_of
from keeper.venues.port import Venue

COMMON = frozenset({"kind", "chain", "first_block"})


@dataclass(frozen=True, slots=True)
class VenueSpec:
    """One section: its name, its chain, where its history begins, and what its kind made of it."""

    name: str
    chain: ChainId
    first_block: int
    kind: Kind
    what: Any


def venues_of(sections: Mapping[str, Mapping[str, Any]], where: str) -> tuple[VenueSpec, ...]:
    """Return the configured venues by name.

    Raises:
        ConfigError: a key is unknown or missing, or a value is impossible.
    """
    found = []
    for name, row in sorted(sections.items()):
        try:
            found.append(_venue(name, row))
        except (KeyError, TypeError, ValueError, AttributeError) as error:
            raise ConfigError(
                f"[venues.{name}]: {_said(error)}",
                where=where,
                remedy="docs/how-to/add-a-venue.md shows a whole section of each kind",
            ) from error
    return tuple(found)


def _said(error: Exception) -> str:
    return f"{error.args[0]} is missing" if isinstance(error, KeyError) else str(error)


def _venue(name: str, row: Mapping[str, Any]) -> VenueSpec:
    kind = kind_of(str(row["kind"]))
    unknown = set(row) - COMMON - kind.needed - kind.optional
    if unknown:
        raise ValueError(f"unknown key {min(unknown)!r}")
    missing = (kind.needed | {"chain"}) - set(row)
    if missing:
        raise KeyError(min(missing))
    chain = ChainId(int(row["chain"]))
    return VenueSpec(name, chain, int(row.get("first_block", 0)), kind, kind.parse(chain, row))


async def open_venue(spec: VenueSpec, chain: Chain, keeper: bytes) -> Venue:
    """Return the venue, its fixed terms read from its contracts.

    Raises:
        RemoteFault: the chain cannot be asked.
        ValueError: a contract answers something else than its ABI says.
    """
    return await spec.kind.open(spec.what, chain, keeper)
