"""Parse token amounts and chain names typed on the command line."""

from collections.abc import Collection

from keeper.bridges import known
from keeper.common.amounts import parse_units
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId

__all__ = ["chain_id", "chain_of", "parse_units"]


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
