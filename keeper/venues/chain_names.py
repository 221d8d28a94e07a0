"""Look up a chain by its number, or by the name that a bridge or a venue gives it."""

from keeper.bridges import known
from keeper.common.amounts import parse_units as parse_units
from keeper.common.units import ChainId
from keeper.venues import deployments


def chain_id(text: str) -> ChainId | None:
    """Return the ID of a chain given by number or by a built-in name."""
    text = text.strip().lower()
    return ChainId(int(text)) if text.isascii() and text.isdigit() else chain_names().get(text)


def chain_names() -> dict[str, ChainId]:
    """Return the chains that can be given by name: those of the bridges and of the venues."""
    return known.chain_ids() | deployments.chain_ids()


def unread_text(chain: ChainId, cause: str) -> str:
    """Return why a chain was not read, and the remedy."""
    return (
        f"{known.chain_name(chain)} was not read: {cause};"
        f" check rpc under [chains.{chain}] in keeper.toml, or run `keeper doctor`"
    )
