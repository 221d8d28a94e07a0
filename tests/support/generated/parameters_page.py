"""The page docs/reference/parameters.md, made from the records of `Parameters`."""

import inspect
import re
from collections.abc import Iterator, Sequence
from dataclasses import fields, is_dataclass
from decimal import Decimal
from typing import Any

from keeper.common.units import ChainId, symbol_text
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.margin_terms import with_margin_terms
from keeper.network.deploy.plan_parameters import main_set
from keeper.settings.parameters import Parameters
from keeper.settings.parameters.json_format import RETIRED

_CHAIN = ChainId(1)
_MONEY = {
    *("depth", "transfer_minimum", "transaction_cost", "leg_cost", "full_value", "dust_value"),
    *("window_value", "lane_capacity", "lane_rate", "outflow_begin", "bad_debt_begin"),
    *("lock_minimum", "no_reveal_penalty", "gas_allowance", "allowance"),
}
_INTRODUCTION = """\
# Governance parameters

This page is generated from the record `Parameters`. `keeper network parameters show` prints a
network's own values, and a quorum can
[change them](../how-to/govern-a-network.md#change-parameters).

Values are those of the set `devnet`. Where the set `main` differs at 16 minutes to finality, its
value follows in brackets. A [plan](../how-to/deploy-a-network.md) also derives
`bond_per_unit`, `reward_ticks` and each chain's costs, and a devnet's scenario can change others.
A market's `gap_ppm` (50 % by default) is [fixed in its venue](perps.md).

| Shown as | Stored as |
|---|---|
| 1 % | 10,000 parts per million (ppm) |
| $1 | 1,000,000 µUSD |
| 1 s | 1; a name that ends in `_blocks` counts blocks only on contract version 1 |
| 1 tick | 1 of the network's time steps, `tick_ms` |"""


def parameters() -> str:
    """Return the page: each parameter's value and meaning."""
    devnet = Parameters.devnet([_CHAIN])
    main = main_set(devnet, {_CHAIN: BlockTiming(block_ms=2_000, final_s=960)})
    main = with_margin_terms(main, [_CHAIN])
    lines = [_INTRODUCTION]
    for name in (section.name for section in fields(Parameters)):
        lines += _section(name, [getattr(devnet, name)], [getattr(main, name)])
    return "\n".join(lines) + "\n"


def _section(path: str, devnet: Sequence[Any], main: Sequence[Any]) -> Iterator[str]:
    """Yield a table with a column for each record, and then the tables of the records in it."""
    titles = [symbol_text(getattr(record, "symbol", b"Value")) for record in devnet]
    yield from ("", f"## {path}", "", f"| Name | {' | '.join(titles)} | Meaning |")
    yield "|---" * (len(titles) + 2) + "|"
    left = [field.name for field in fields(devnet[0]) if field.init]
    for names, meaning in _meanings(type(devnet[0])):
        cells = ["<br>".join(f"`{name}`" for name in names)]
        pairs = zip(devnet, main, strict=True)
        cells += ("<br>".join(_both(name, *pair) for name in names) for pair in pairs)
        yield f"| {' | '.join(cells)} | {meaning} |"
        left = [name for name in left if name not in names]
    for name in (name for name in left if name not in ("symbol", "chain", *RETIRED.values())):
        inner = [getattr(records[0], name) for records in (devnet, main)]
        inner = [value if isinstance(value, tuple) else (value,) for value in inner]
        assert is_dataclass(inner[0][0]), f"the docstring's Args do not explain {path}.{name}"
        yield from _section(f"{path}.{name}", *inner)


def _meanings(record: type) -> Iterator[tuple[list[str], str]]:
    _, _, arguments = (inspect.getdoc(record) or "").partition("Args:")
    for entry in re.split(r"\n {4}(?=\S)", arguments)[1:]:
        names, _, text = " ".join(entry.split()).partition(": ")
        yield names.split(", "), text


def _both(name: str, devnet: object, main: object) -> str:
    first, second = (_text(name, getattr(record, name)) for record in (devnet, main))
    return first if first == second else f"{first} [{second}]"


def _text(name: str, value: Any) -> str:
    if isinstance(value, tuple):
        separator = "; " if value and isinstance(value[0], tuple) else ", "
        return separator.join(_text(name, part) for part in value) or "none"
    if isinstance(value, bytes):
        return symbol_text(value)
    if name in _MONEY:
        return f"${Decimal(value) / 10**6:,.2f}".removesuffix(".00")
    if name.endswith("_ppm") or name == "scenarios":
        return f"{Decimal(value) / 10**4:,f} %"
    units = {"s": " s", "blocks": " s", "ticks": " ticks"}
    return f"{value:,}{units.get(name.rpartition('_')[2], '')}"
