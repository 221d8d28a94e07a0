"""Create the optional sources of swap routes, such as 0x, that `routes` in keeper.toml names."""

from collections.abc import Mapping
from importlib.metadata import entry_points
from typing import Any

from keeper.venues.routes.port import ENTRY_POINT_GROUP, RouteSource, SourceFactory
from keeper.venues.routes.zerox import ZeroExSource
from keeper.venues.swaps.uniswap_v3 import Dex

BUILT_IN: Mapping[str, SourceFactory] = {"zerox": ZeroExSource}


def sources_of(dex: Dex, table: Any) -> dict[str, RouteSource]:
    """Return the sources by name.

    Raises:
        ValueError: a name is unknown, its package is broken, or its settings are wrong.
    """
    if not isinstance(table, Mapping) or not all(isinstance(v, Mapping) for v in table.values()):
        raise ValueError("routes must be a table of tables, such as routes = { zerox = {} }")
    return {name: _factory(name)(dex, row) for name, row in table.items()}


def _factory(name: str) -> SourceFactory:
    if name in BUILT_IN:
        return BUILT_IN[name]
    for entry in entry_points(group=ENTRY_POINT_GROUP, name=name):
        try:
            factory: SourceFactory = entry.load()
        except Exception as error:
            raise ValueError(f"the package of route {name!r} cannot be loaded: {error}") from error
        return factory
    known = sorted({*BUILT_IN, *(entry.name for entry in entry_points(group=ENTRY_POINT_GROUP))})
    raise ValueError(f"route {name!r} is unknown; choose from {', '.join(known)}")
