"""Parse token amounts and chain names typed on the command line."""

import re
from collections.abc import Collection

from keeper.bridges import known
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId

_AMOUNT = re.compile(r"([0-9]{1,30}|[1-9][0-9]{0,2}(?:,[0-9]{3}){1,9})?(?:\.([0-9]{0,80}))?")


def units_of(text: str, decimals: int, where: str) -> int:
    """Return a positive decimal amount in a token's smallest unit, without rounding.

    Raises:
        ConfigError: it is not such an amount.
    """
    match = _AMOUNT.fullmatch(text.strip().replace("_", ""))
    fraction = (match[2] or "").rstrip("0") if match else ""
    if match and len(fraction) <= decimals:
        units = int((match[1] or "0").replace(",", "") + fraction.ljust(decimals, "0"))
        if units:
            return units
    raise ConfigError(
        f"{text!r} is not an amount of this token",
        where=where,
        remedy=f"write a positive number such as 1250.5, with at most {decimals} decimals",
    )


def chain_id(text: str) -> ChainId | None:
    """Return the ID of a chain given by number or by a built-in name."""
    text = text.strip().lower()
    return ChainId(int(text)) if text.isascii() and text.isdigit() else known.chain_ids().get(text)


def chain_of(text: str, configured: Collection[ChainId], where: str) -> ChainId:
    """Return the ID of a chain for which the home has an endpoint.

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
