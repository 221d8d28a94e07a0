"""Parse token amounts and chain names typed on the command line."""

from collections.abc import Collection
from decimal import Decimal
from difflib import get_close_matches

from keeper.bridges import known
from keeper.common.amounts import parse_units
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId
from keeper.venues import deployments

__all__ = ["chain_id", "chain_names", "chain_of", "exact_units", "known_chain", "parse_units"]


def exact_units(text: str, decimals: int) -> int | None:
    """Return a decimal number times 10**decimals, or None if that is not a 256-bit integer.

    Unlike `parse_units`, it accepts a sign and an exponent, and no thousands separators.
    """
    try:
        units = Decimal(text.replace("_", "")).scaleb(decimals)
        return int(units) if abs(units) < 2**255 and units == units.to_integral_value() else None
    except ArithmeticError:
        return None


def chain_id(text: str) -> ChainId | None:
    """Return the ID of a chain given by number or by a built-in name."""
    text = text.strip().lower()
    return ChainId(int(text)) if text.isascii() and text.isdigit() else chain_names().get(text)


def chain_names() -> dict[str, ChainId]:
    """Return the chains that can be given by name: those of the bridges and of the venues."""
    return known.chain_ids() | deployments.chain_ids()


def known_chain(text: str, where: str) -> ChainId:
    """Return the ID of a chain given by number or by name.

    Raises:
        ConfigError: the name is unknown.
    """
    chain = chain_id(text)
    if chain is None:
        similar = get_close_matches(text.strip().lower(), chain_names(), 1)
        hint = f"did you mean {similar[0]}? Otherwise " if similar else ""
        raise ConfigError(
            f"{text!r} is not a known chain",
            where=where,
            remedy=f"{hint}give a chain ID or one of {', '.join(chain_names())}",
        )
    return chain


def chain_of(text: str, configured: Collection[ChainId], where: str) -> ChainId:
    """Return the ID of a chain for which the keeper has an endpoint.

    Raises:
        ConfigError: it is another chain.
    """
    chain = chain_id(text)
    if chain is None or chain not in configured:
        raise ConfigError(
            f"this home has no endpoint for chain {text!r}",
            where=where,
            remedy=f"choose one of: {', '.join(map(known.chain_name, configured))}",
        )
    return chain
