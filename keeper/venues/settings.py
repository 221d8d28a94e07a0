"""The `[venues.NAME]` sections of `keeper.toml`.

Every kind of venue has the keys of `CommonSettings`; the kind defines the others.
docs/how-to/add-a-venue.md shows a complete section of each kind.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Annotated, Any

import msgspec

from keeper.chain.port import Chain
from keeper.common.errors import ConfigError
from keeper.common.sections import Section, about, readable_error
from keeper.common.units import ChainId
from keeper.venues.kinds import Kind, kind_of
from keeper.venues.port import Venue


class CommonSettings(Section, frozen=True):
    """The keys of every kind of venue. docs/how-to/add-a-venue.md has complete examples."""

    kind: Annotated[str, about("aave_v3, morpho_blue, perp_v2, or a plug-in's name.")]
    chain: Annotated[int, about("The chain id. It needs a [chains.CHAIN] section.")]
    first_block: Annotated[int, about("The scan for borrowers starts at this block.", ge=0)] = 0
    liquidate: Annotated[
        bool, about("False only guards loans at the venue: no liquidator runs.")
    ] = True
    poll_s: Annotated[
        float,
        msgspec.Meta(
            ge=0.1,
            le=600,
            description="Minimum seconds between two polled blocks. With a WebSocket endpoint, "
            "pushed prices are examined at once.",
        ),
    ] = 2.0
    events_s: Annotated[
        float | None,
        about(
            "Seconds between two reads of the borrowers' events, from 0.1 to 3600. By "
            "default 12, or six times `poll_s` if that is longer."
        ),
    ] = None
    tip_ppm: Annotated[
        int,
        about(
            "The share of a liquidation's expected profit that is paid as its priority fee, if "
            "that is more than twice the median fee.",
            ge=0,
            le=250_000,
        ),
    ] = 0
    lost_gas_usd: Annotated[
        int,
        about(
            "Above 0, the first attempt at a position is sent without a simulation, while such "
            "transactions cannot lose more than this many dollars of gas in 24 hours.",
            ge=0,
        ),
    ] = 0


AUDIT_S = 12.0
"""The time between two audits of the position book, and by default between reads of events."""


@dataclass(frozen=True, slots=True)
class Speed:
    """The settings that trade cost for speed; see `CommonSettings`."""

    poll_s: float = 2.0
    events_s: float = AUDIT_S
    audit_s: float = AUDIT_S
    tip_ppm: int = 0
    lost_gas_usd: int = 0


COMMON = frozenset(CommonSettings.__struct_fields__)


@dataclass(frozen=True, slots=True)
class VenueSpec:
    """One parsed section; `parsed` is the result of its kind's `parse`."""

    name: str
    chain: ChainId
    first_block: int
    kind: Kind
    parsed: Any
    liquidate: bool = True
    speed: Speed = field(default_factory=Speed)

    @property
    def missing_choice(self) -> str:
        """Why the liquidator may send nothing, with the setting that permits it; or empty."""
        cause = self.kind.missing_choice(self.parsed) if self.liquidate else ""
        return cause and f"{cause} in [venues.{self.name}] of keeper.toml"


def venues_of(sections: Mapping[str, Mapping[str, Any]], config_path: str) -> tuple[VenueSpec, ...]:
    """Return the configured venues by name.

    Raises:
        ConfigError: a key is unknown or missing, or a value is impossible.
    """
    specs = []
    for name, row in sorted(sections.items()):
        try:
            specs.append(_venue(name, row))
        except (KeyError, TypeError, ValueError, AttributeError) as error:
            raise ConfigError(
                f"[venues.{name}]: {_describe(error)}",
                where=config_path,
                remedy="docs/how-to/add-a-venue.md shows a whole section of each kind",
            ) from error
    return tuple(specs)


def venues_on(
    chains: Collection[ChainId], sections: Mapping[str, Mapping[str, Any]], config_path: str
) -> tuple[VenueSpec, ...]:
    """Return the result of `venues_of`, and also refuse a venue outside a node's chains."""
    specs = venues_of(sections, config_path)
    for spec in specs:
        if spec.chain not in chains:
            raise ConfigError(
                f"[venues.{spec.name}]: this node has no chain {spec.chain}",
                where=config_path,
                remedy=f"one of {', '.join(map(str, chains))}",
            )
    return specs


def _describe(error: Exception) -> str:
    if isinstance(error, msgspec.ValidationError):
        return readable_error(str(error))
    return f"{error.args[0]} is missing" if isinstance(error, KeyError) else str(error)


def _venue(name: str, row: Mapping[str, Any]) -> VenueSpec:
    kind = kind_of(str(row["kind"]))
    unknown = set(row) - COMMON - kind.needed - kind.optional
    if unknown:
        raise ValueError(f"unknown key {min(unknown)!r}")
    missing = (kind.needed | {"chain"}) - set(row)
    if missing:
        raise KeyError(min(missing))
    common = msgspec.convert(
        {key: row[key] for key in COMMON & set(row)}, CommonSettings, strict=False
    )
    if common.liquidate and kind.open is None:
        raise ValueError(f"kind {common.kind} only guards loans; set liquidate = false")
    chain = ChainId(common.chain)
    parsed = kind.parse(chain, row)
    events_s = max(AUDIT_S, 6 * common.poll_s) if common.events_s is None else common.events_s
    if not 0.1 <= events_s <= 3600:
        raise ValueError(f"events_s = {events_s} must be from 0.1 to 3600")
    speed = Speed(common.poll_s, events_s, AUDIT_S, common.tip_ppm, common.lost_gas_usd)
    return VenueSpec(name, chain, common.first_block, kind, parsed, common.liquidate, speed)


async def open_venue(spec: VenueSpec, chain: Chain, keeper: bytes) -> Venue:
    """Return the venue, with its fixed parameters read from its contracts.

    Raises:
        RemoteFault: the chain cannot be read.
        ValueError: a contract's response does not match its ABI.
    """
    if spec.kind.open is None:
        raise ValueError(f"the kind of {spec.name} has no liquidator")
    return await spec.kind.open(spec.parsed, chain, keeper)
