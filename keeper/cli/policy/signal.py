"""`keeper policy signal`: hand an outside value to a keeper's policies."""

import time
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from keeper.cli.common.output import JsonFlag, print_json, print_table
from keeper.cli.policy.control import HomeOption
from keeper.cli.policy.options import user_errors
from keeper.node.policy_runtime.signal_store import SignalStore
from keeper.settings.config import load
from policies.data.parsing import day_first, parse_time


def signal(
    values: Annotated[
        list[str] | None, typer.Argument(help="NAME=NUMBER sets a signal, and NAME= removes it.")
    ] = None,
    at: Annotated[
        str, typer.Option(help="The time of the values, in UTC or as unix time; default: now.")
    ] = "",
    home: HomeOption = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Hand outside values to a keeper's policies, and list all of them.

    From its next view on, and also after a restart, a policy reads one as `view.signal(NAME)`.
    """
    with user_errors():
        store = SignalStore(load(home).home)
        try:
            at_ms = parse_time(at, day_first([(1, at)])) if at else None
        except ValueError:
            raise ValueError(f"{at!r} is not a time; write 2024-08-05T01:30") from None
        for name, value in [_pair(text) for text in values or ()]:
            store.put(name, value, at_ms)
        now_ms = time.time_ns() // 10**6
        signals = [dated.as_signal(name, now_ms) for name, dated in sorted(store.read().items())]
    if as_json:
        print_json([msgspec.structs.asdict(one) for one in signals])
        return
    rows = [(one.name, str(one.value), f"{one.age_ms // 1000:,} s") for one in signals]
    print_table(("signal", "value", "age"), rows)


def _pair(text: str) -> tuple[str, float | None]:
    try:
        name, value = text.split("=")
        return name, float(value) if value else None
    except ValueError:
        raise ValueError(f"{text!r} is not NAME=NUMBER, such as funding=-0.0001") from None
