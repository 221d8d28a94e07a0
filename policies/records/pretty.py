"""Format a view for reading: symbols for padded ids, unpacked legs, and named fields."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args, get_origin

import msgspec

from keeper.common.units import symbol, symbol_text
from policies.api import Account, Leg, MarketView, Wide, decoder, encoder, legs_of, pack_legs
from policies.backtest.records.recorded import is_recorded
from policies.backtest.simulators.market import MarketSimulator
from policies.backtest.trial import load
from policies.records.format import views_of


def views_in(path: Path, label: str | None = None) -> Iterator[MarketView]:
    """Yield the views that a node recorded, or simulate them from a record of prices.

    `label` selects the recorded views of one venue or kind.

    Raises:
        RecordError: the record is damaged.
    """
    if is_recorded(path):
        yield from views_of(path, label)
        return
    start, market = load(path)
    simulator = MarketSimulator(start)
    for tick in market:
        yield simulator.tick(tick.at_ms, tick.prices)


def readable(value: Any) -> Any:
    """Return API structs as plain data, with market ids as symbols and other bytes in hex."""
    if isinstance(value, msgspec.Struct):
        row = {name: readable(getattr(value, name)) for name in value.__struct_fields__}
        if isinstance(value, Account):
            row["legs"] = [readable(leg) for leg in legs_of(value)]
        return row
    if isinstance(value, (tuple, list)):
        return [readable(element) for element in value]
    if isinstance(value, bytes):
        name = value.rstrip(b"\0")
        if len(value) == 32 and name and name.isascii() and name.decode().isprintable():
            return symbol_text(value)
        return f"0x{value.hex()}"
    return int(value) if isinstance(value, int) and not isinstance(value, bool) else value


def view_from(content: Any) -> MarketView:
    """Return the view that `readable` has turned into plain data.

    Raises:
        ValueError: the data does not describe a view.
    """
    try:
        view: MarketView = decoder(MarketView)(encoder().encode(_typed(MarketView, content)))
    except (TypeError, KeyError, AttributeError, OverflowError) as error:
        raise ValueError(f"this is not a view: {error}") from error
    return view


def _typed(kind: Any, value: Any) -> Any:
    arguments = get_args(kind)
    if value is None:
        return None
    if type(None) in arguments:
        return _typed(arguments[0], value)
    if get_origin(kind) is tuple:
        kinds = arguments[:1] * len(value) if arguments[-1] is ... else arguments
        return tuple(_typed(*pair) for pair in zip(kinds, value, strict=True))
    if kind is bytes:
        if isinstance(value, list):  # an account's legs
            return pack_legs([_typed(Leg, leg) for leg in value])
        return bytes.fromhex(value[2:]) if value.startswith("0x") else symbol(value)
    if kind is Wide or Wide in arguments:
        return Wide(value)
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        types = {field.name: field.type for field in msgspec.structs.fields(kind)}
        return kind(**{name: _typed(types[name], item) for name, item in value.items()})
    return value
