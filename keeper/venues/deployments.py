"""Known deployments: the `keeper.toml` section of each `KIND@PLACE`, such as `aave_v3@base`.

The table is `deployments.toml`, with its date and sources. A venue checks the contracts when it
opens.

KIND is a protocol. PLACE is a chain's name, or the name of a further market, such as `spark`.
"""

import tomllib
from collections.abc import Mapping
from difflib import get_close_matches
from functools import cache
from importlib.resources import files
from typing import Any

from keeper.common.errors import ConfigError
from keeper.common.units import ChainId


@cache
def table() -> dict[str, Any]:
    """Return the whole table."""
    return tomllib.loads((files("keeper.venues") / "deployments.toml").read_text(encoding="utf-8"))


def known_deployments() -> dict[str, Mapping[str, Any]]:
    """Return KIND@PLACE → its section without the kind, in the table's order."""
    return {
        f"{kind}@{place}": row
        for kind, places in table().items()
        if isinstance(places, dict)
        for place, row in places.items()
    }


def chain_ids() -> dict[str, ChainId]:
    """Return the chains of the deployments by name. A chain's first place has the chain's name."""
    names: dict[int, str] = {}
    for name, row in known_deployments().items():
        names.setdefault(row["chain"], name.partition("@")[2])
    return {name: ChainId(chain) for chain, name in names.items()}


def section_name(name: str, sections: Mapping[str, Mapping[str, Any]]) -> str:
    """Return the section that `keeper venue add` wrote for KIND@PLACE, or the name as it is."""
    kind, _, place = name.partition("@")
    for candidate in (place, qualified_section_name(name)):
        if name not in sections and sections.get(candidate, {}).get("kind") == kind:
            return candidate
    return name


def qualified_section_name(name: str) -> str:
    """Return the section name that is used if a venue of another kind is already called PLACE."""
    kind, _, place = name.partition("@")
    return f"{place}-{kind}"


def section_of(name: str, where: str = "--venue") -> dict[str, Any]:
    """Return the section of a known deployment. `where` is the option that named it.

    Raises:
        ConfigError: no deployment has that name.
    """
    places = known_deployments()
    if name not in places:
        # In spark@ethereum, the user has written the place where the kind belongs.
        matches = [known for known in places if known.endswith("@" + name.partition("@")[0])]
        matches = matches or get_close_matches(name, places, 1)
        hint = f"did you mean {matches[0]}? " if matches else ""
        raise ConfigError(
            f"{name!r} is not a known deployment",
            where=where,
            remedy=f"{hint}`keeper venue list` shows them all; any other is written by hand into"
            " keeper.toml (docs/how-to/add-a-venue.md)",
        )
    return {"kind": name.partition("@")[0], **places[name]}
