"""One option type for each kind of value, so that all commands accept the same syntax.

    CHAIN      8453 or base
    DURATION   90, 90s, 10m or 1h30m
    HEALTH     1.15
    PERCENT    2% or 0.5%
    AMOUNT     1250.5, 1,250.5 or 1_250.5, with an optional $

Use them as `timeout: Annotated[int, duration_option("Time to wait.")] = 600`. A bare number has the
unit of the option's value. An option of the type `str` names the kind as its `metavar`, and calls
the parser in `amounts.py` itself.
"""

from collections.abc import Callable
from decimal import Decimal
from functools import wraps
from inspect import Signature, signature
from typing import Annotated, Any

import typer

from keeper.cli.common.amounts import known_chain, percent_number
from keeper.common.amounts import may_have_decimal_comma, may_have_thousands_point, parse_number
from keeper.common.durations import parse_duration
from keeper.common.errors import ConfigError
from keeper.common.units import PPM

CHAIN, DURATION, HEALTH, PERCENT, AMOUNT = "CHAIN", "DURATION", "HEALTH", "PERCENT", "AMOUNT"
Api = Annotated[
    list[str] | None,
    typer.Option(
        help="URL of a keeper to ask instead of those in network.json. Repeat it for a second one."
    ),
]

Command = Callable[..., Any]


def with_options(**groups: Callable[..., object]) -> Callable[[Command], Command]:
    """Replace each named parameter of a command by those of the function or class that makes it."""

    def decorate(command: Command) -> Command:
        members = {name: signature(group).parameters for name, group in groups.items()}

        @wraps(command)
        def run(**values: Any) -> Any:
            for name, group in groups.items():
                values[name] = group(**{key: values.pop(key) for key in members[name]})
            return command(**values)

        own = [one for one in signature(command).parameters.values() if one.name not in groups]
        shared = [one for parameters in members.values() for one in parameters.values()]
        named = [one.replace(kind=one.KEYWORD_ONLY) for one in (*own, *shared)]
        vars(run)["__signature__"] = Signature(named)
        return run

    return decorate


def was_given(context: typer.Context, name: str) -> bool:
    """Return whether the command line has a parameter. The environment does not count."""
    return getattr(context.get_parameter_source(name), "name", "") == "COMMANDLINE"


def chain_option(help_text: str, *names: str) -> Any:
    """Return an option whose value is a chain's ID."""

    def parse(value: object) -> int:
        try:
            return known_chain(str(value), "")
        except ConfigError as error:
            raise typer.BadParameter(f"{error.what}; {error.remedy}") from None

    return _option(names, help_text, CHAIN, parse)


def duration_option(
    help_text: str,
    *names: str,
    minimum: float = 0,
    maximum: float | None = None,
    unit_s: int = 1,
    whole: bool = True,
) -> Any:
    """Return an option whose value is a time in units of `unit_s`: an int, or else a float."""

    def read(text: str) -> Decimal | None:
        try:
            return parse_number(text) or Decimal(parse_duration(text)) / unit_s
        except ValueError:
            return parse_number(text)  # zero, or None

    example = "a duration such as " + ("90s, 10m or 2h" if unit_s == 1 else "30d, in whole days")
    return _option(names, help_text, DURATION, _number(read, example, minimum, maximum, whole))


def health_option(help_text: str, *names: str, minimum: float = 1) -> Any:
    """Return an option whose value is a health factor as a float."""

    def read(text: str) -> Decimal | None:
        return None if may_have_decimal_comma(text) else parse_number(text)

    parse = _number(read, "a health factor such as 1.15", minimum, None, whole=False)
    return _option(names, help_text, HEALTH, parse)


def health_ppm_option(help_text: str, *names: str, minimum: int = PPM) -> Any:
    """Return an option whose value is a health factor in ppm. An integer is in ppm already."""

    def read(text: str) -> Decimal | None:
        number = parse_number(text)
        # A ratio is below 1000, so `1150000.0` is in ppm.
        return number * PPM if number is not None and "." in text and number < 1_000 else number

    example = "a health factor with a decimal point, such as 1.15, or in whole ppm"
    return _option(names, help_text, HEALTH, _number(read, example, minimum, None, whole=True))


def percent_option(
    help_text: str,
    *names: str,
    minimum: int = 0,
    maximum: int | None = None,
    scale: int = PPM,
    needs_sign: bool = False,
    show_default: bool = True,
) -> Any:
    """Return an option whose value is a whole number of parts, of which `scale` are 100 %.

    With `needs_sign`, a bare number from 1 to 100 is refused, because it may mean a percentage.
    """

    def read(text: str) -> Decimal | None:
        number = percent_number(text)
        if number is not None and text.endswith("%"):
            return number * scale / 100
        if needs_sign and number and 0 < number <= 100:
            raise typer.BadParameter(f"{text!r} is ambiguous; for a percentage, write {text}%")
        return number

    example = f"a percentage such as 0.5%, or a whole number of parts in {scale:,}"
    parse = _number(read, example, minimum, maximum, whole=True)
    return _option(names, help_text, PERCENT, parse, show_default=show_default)


def amount_option(
    help_text: str,
    *names: str,
    minimum: float = 0,
    maximum: float | None = None,
    whole: bool = True,
    dollars: bool = True,
    show_default: bool = True,
) -> Any:
    """Return an option whose value is an amount: an int, or else a float."""

    def read(text: str) -> Decimal | None:
        if whole and may_have_thousands_point(text):
            return None
        return parse_number(text.removeprefix("$") if dollars else text)

    example = "a whole amount such as 250,000" if whole else "an amount such as 1,250.5"
    parse = _number(read, example, minimum, maximum, whole)
    return _option(names, help_text, AMOUNT, parse, show_default=show_default)


def _option(
    names: tuple[str, ...],
    help_text: str,
    kind: str,
    parse: Callable[[Any], Any],
    *,
    show_default: bool = True,
) -> Any:
    return typer.Option(
        *names, help=help_text, metavar=kind, parser=parse, show_default=show_default
    )


def _number(
    read: Callable[[str], Decimal | None],
    example: str,
    minimum: float,
    maximum: float | None,
    whole: bool,
) -> Callable[[object], float]:
    """Return a parser that checks the range. Typer also passes the default value to it."""

    def parse(value: object) -> float:
        text = str(value).strip()
        number = read(text)
        if number is None or (whole and number != number.to_integral_value()):
            raise typer.BadParameter(f"{text!r} is not {example}")
        result = int(number) if whole else float(number)
        if result < minimum or (maximum is not None and result > maximum):
            limit = f"{minimum} or more" if maximum is None else f"{minimum} to {maximum}"
            raise typer.BadParameter(f"{text!r} is not in the range {limit}; write {example}")
        return result

    return parse
