"""The description of a venue kind, which built-in venues and plug-ins provide.

A venue's kind is the protocol that it runs, and its section is its table in keeper.toml.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Annotated, Any, Self, TypeVar

import msgspec

from keeper.chain.port import Chain
from keeper.common.hex_input import read_any_address
from keeper.common.sections import Section, about, section_of
from keeper.common.units import ChainId
from keeper.venues.port import Venue

S = TypeVar("S", bound=Section)
Row = Mapping[str, Any]
SaleRoutes = Annotated[
    dict[str, Any],
    about(
        "More ways to sell collateral. `{ zerox = {} }` adds the 0x API and takes `url` and "
        "`key_env`, the environment variable with its API key."
    ),
]
address_of = read_any_address
"""Read an address from a venue's configuration section."""


@dataclass(frozen=True, slots=True)
class Kind:
    """One kind of venue.

    Args:
        about: one line for `keeper venue list`.
        needed: keys of its section, besides `kind`, `chain` and `first_block`.
        optional: keys it may have.
        parse: (chain, section) → the argument of `open`; raises `ValueError` for a wrong value.
        open: (result of `parse`, chain, keeper's address) → the venue; raises `ValueError` if a
            contract does not match the section. None if the kind has no liquidator.
        section: the declaration of its keys, if it was made by `declared`.
        lending: a plug-in's `LendingProtocol` (loans/market.py), if its loans can be guarded.
        missing_choice: (result of `parse`) → the risk that the section does not accept, with the
            key that would, or an empty text. Until then the liquidator sends nothing.
    """

    about: str
    needed: frozenset[str]
    optional: frozenset[str]
    parse: Callable[[ChainId, Row], Any]
    open: Callable[[Any, Chain, bytes], Awaitable[Venue]] | None
    section: type[Section] | None = None
    lending: object = None
    missing_choice: Callable[[Any], str] = lambda _: ""

    @classmethod
    def declared(
        cls,
        section: type[S],
        parse: Callable[[ChainId, S], Any],
        open_venue: Callable[[Any, Chain, bytes], Awaitable[Venue]] | None,
        about: str,
        lending: object = None,
        missing_choice: Callable[[Any], str] = lambda _: "",
    ) -> Self:
        """Return a kind whose keys a `Section` declares. `parse` receives the validated section."""
        fields = msgspec.structs.fields(section)
        keys = frozenset(field.name for field in fields)
        needed = frozenset(field.name for field in fields if field.required)

        def parse_row(chain: ChainId, row: Row) -> Any:
            return parse(chain, section_of({key: row[key] for key in keys & set(row)}, section))

        return cls(
            about, needed, keys - needed, parse_row, open_venue, section, lending, missing_choice
        )
