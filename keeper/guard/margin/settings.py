"""Parse the `[exchanges.NAME]` sections of `keeper.toml`. NAME is the kind unless `kind` is set."""

from collections.abc import Mapping
from decimal import Decimal
from typing import Annotated, Any

import msgspec

from keeper.common.hex_input import read_address
from keeper.settings.config import readable_error


class StrictSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A table that refuses unknown keys."""


class MoveProfit(StrictSection, frozen=True):
    """Withdrawals from the winning side (leg) of a hedged pair, to fund the losing side.

    Args:
        daily_limit: dollars within 24 hours.
        destinations: by the venue of the losing leg, the address that receives them.
        key_file: on Hyperliquid, the key of the account itself.
    """

    daily_limit: Annotated[int, msgspec.Meta(gt=0)]
    destinations: dict[str, str]
    key_file: str = ""

    def __post_init__(self) -> None:
        for address in self.destinations.values():
            read_address(address)


class TradingSection(StrictSection, frozen=True):
    """The keys of every venue that takes orders. `max_slippage_bps` limits an order's price."""

    kind: str = ""
    url: str = ""
    max_slippage_bps: Annotated[int, msgspec.Meta(ge=1, le=1_000)] = 500
    move_profit: MoveProfit | None = None

    def limit(self, mark: Decimal, *, buy: bool) -> Decimal:
        """Return the worst price that an order accepts."""
        return mark * (10_000 + (self.max_slippage_bps if buy else -self.max_slippage_bps)) / 10_000


def section_of[T](kind: type[T], name: str, row: Mapping[str, Any]) -> T:
    """Parse a section.

    Raises:
        ValueError: a key is unknown or missing, or a value is impossible.
    """
    try:
        return msgspec.convert(row, kind, str_keys=True)
    except msgspec.ValidationError as error:
        text = readable_error(str(error)).replace("unknown section", "unknown key")
        raise ValueError(f"[exchanges.{name}]: {text}") from error
