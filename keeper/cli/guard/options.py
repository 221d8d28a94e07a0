"""What `keeper guard add` and `backtest` both ask: floor, target, and how much may be spent."""

import re
from decimal import Decimal, InvalidOperation
from typing import Annotated

import typer

from keeper.common.errors import ConfigError
from keeper.common.units import PPM
from keeper.guard.decision import USD, GuardSettings, ratio

Floor = Annotated[
    str, typer.Option(help="Health below which the guard acts; 1: as late as is safe.")
]
Target = Annotated[str, typer.Option(help="Health that it restores.")]
Most = Annotated[
    str, typer.Option("--max", help="Most dollars of this keeper's to spend on it in a day.")
]
FLOOR, TARGET, MOST = "1", "1.5", "10000"
_GROUPED = re.compile(r"[1-9]\d{0,2}(,\d{3})+(\.\d*)?")
"""A number whose commas part thousands; another comma is somebody's decimal point."""


def number_of(text: str, where: str, least: str, most: str) -> int:
    """Return a decimal number in millionths.

    Raises:
        ConfigError: it is none, or out of range.
    """
    plain = text.strip().replace("_", "").removeprefix("$")
    try:
        value = Decimal(plain.replace(",", "") if _GROUPED.fullmatch(plain) else plain)
    except InvalidOperation:
        value = Decimal("NaN")
    if not value.is_finite() or not Decimal(least) <= value <= Decimal(most):
        raise ConfigError(
            f"{text!r} is not possible",
            where=where,
            remedy=f"a number from {least} to {most}, with a point before its fraction",
        )
    return int(value * PPM)


def wish_of(floor: str, target: str, most: str) -> GuardSettings:
    """Return what is asked of the guard.

    Raises:
        ConfigError: a number is none or out of range, or the target is not above the floor.
    """
    wish = GuardSettings(
        number_of(floor, "--floor", "1", "10"),
        number_of(target, "--target", "1.01", "20"),
        number_of(most, "--max", "1", "1000000000") * USD // PPM,
    )
    if wish.target_ppm <= wish.floor_ppm:
        raise ConfigError(
            f"the target {ratio(wish.target_ppm)} is not above the floor {ratio(wish.floor_ppm)}",
            where="--target",
            remedy="a rescue must lead out of danger: choose a higher target",
        )
    return wish
