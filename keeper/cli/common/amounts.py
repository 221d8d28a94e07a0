"""Parse token amounts and chain names typed on the command line."""

from collections.abc import Collection
from decimal import Decimal

from keeper.bridges import known
from keeper.common.amounts import parse_units
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId

__all__ = ["chain_id", "chain_of", "exact_units", "parse_units"]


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
    return ChainId(int(text)) if text.isascii() and text.isdigit() else known.chain_ids().get(text)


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
