"""The description of a venue kind, which built-in venues and plug-ins provide."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any

from keeper.chain.port import Chain
from keeper.common.hex_input import read_any_address
from keeper.common.units import ChainId
from keeper.venues.port import Venue

Row = Mapping[str, Any]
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
        open: (that, chain, keeper's address) → the venue; raises `ValueError` if a contract does
            not match the section.
    """

    about: str
    needed: frozenset[str]
    optional: frozenset[str]
    parse: Callable[[ChainId, Row], Any]
    open: Callable[[Any, Chain, bytes], Awaitable[Venue]]
