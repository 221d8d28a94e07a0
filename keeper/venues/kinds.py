"""The kinds of venues: `aave_v3`, `morpho_blue`, `perp_v2`, and those of installed packages.

A package adds a kind with an entry point in the group `keeper.venues`. It runs inside the node and
is fully trusted. A policy's decisions on it are checked like all others.

`perp_v2` is Perpetual Protocol v2. A `Kind` parses a venue's section of keeper.toml (a `Row`) and
opens the venue.
"""

from importlib.metadata import entry_points

from keeper.venues.aave_v3.section import KIND as AAVE_V3
from keeper.venues.kind import Kind, Row, address_of
from keeper.venues.morpho_blue.section import KIND as MORPHO_BLUE
from keeper.venues.perpetual_v2.section import KIND as PERP_V2

__all__ = ["GROUP", "Kind", "Row", "address_of", "built_in", "kind_of", "names"]

GROUP = "keeper.venues"


def built_in() -> dict[str, Kind]:
    """Return the kinds that need no package, by name."""
    return {"aave_v3": AAVE_V3, "morpho_blue": MORPHO_BLUE, "perp_v2": PERP_V2}


def names() -> list[str]:
    """Return the names of all kinds, sorted; no package's code is run."""
    return sorted({*built_in(), *(entry.name for entry in entry_points(group=GROUP))})


def kind_of(name: str) -> Kind:
    """Return a kind; a package cannot replace a built-in one, and is loaded only when asked for.

    Raises:
        ValueError: no kind has that name, or its package is broken.
    """
    built_in_kind = built_in().get(name)
    if built_in_kind is not None:
        return built_in_kind
    for entry in entry_points(group=GROUP, name=name):
        try:
            loaded = entry.load()
        except Exception as error:
            raise ValueError(f"the package of kind {name!r} cannot be used: {error}") from error
        if isinstance(loaded, Kind):
            return loaded
        raise ValueError(f"{entry.value}, of kind {name!r}, is not a Kind")
    raise ValueError(f"kind {name!r} is not one of {', '.join(names())}")
