"""Parse numbers, percentages and chain names typed on the command line."""

from collections.abc import Collection
from decimal import MAX_PREC, Context, Decimal
from difflib import get_close_matches

from keeper.bridges import known
from keeper.common.amounts import parse_number
from keeper.common.amounts import parse_units as parse_units
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId
from keeper.venues.chain_names import chain_id, chain_names


def percent_number(text: str) -> Decimal | None:
    """Return the number in `-20%`, `-20 %` or `-20`, or None."""
    return parse_number(text.strip().removesuffix("%"))


def parse_percent(text: str, option: str, lowest: int, highest: int) -> Decimal:
    """Return `-20%` or `-20` as a fraction.

    Raises:
        ConfigError: it is not a number in the range.
    """
    number = percent_number(text)
    if number is None or not lowest <= number <= highest:
        remedy = f"give a percentage from {lowest}% to {highest}%"
        raise ConfigError(f"{text!r} is not a number in range", where=option, remedy=remedy)
    return number / 100


def exact_units(text: str, decimals: int) -> int | None:
    """Return a decimal number times 10**decimals, or None if that is not a 256-bit integer.

    Unlike `parse_units`, it accepts zero, a sign and an exponent.
    """
    number = parse_number(text)
    units = None if number is None else number.scaleb(decimals, Context(prec=MAX_PREC))
    if units is None or units.copy_abs() >= 2**255 or units != units.to_integral_value():
        return None
    return int(units)


def with_chain_ids(text: str) -> str:
    """Replace the chain names in a value such as `base:USDC` or `base:ethereum=500` by IDs."""
    chains, separator, rest = text.partition("=") if "=" in text else text.partition(":")
    return ":".join(str(chain_id(name) or name) for name in chains.split(":")) + separator + rest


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
