"""Parse and format decimal amounts exactly."""

import re
from decimal import Decimal

from keeper.common.errors import ConfigError
from keeper.common.units import PRICE_DECIMALS, USD, ceil_div

_AMOUNT = re.compile(r"([0-9]{1,30}|[1-9][0-9]{0,2}(?:,[0-9]{3}){1,9})?(?:\.([0-9]{0,80}))?")
DOLLAR_TOKENS = frozenset({"USDC", "USDT", "DAI"})

_CENT = USD // 100


def without_dollar_sign(text: str, asset: str = "USDC") -> str:
    """Remove a leading `$` from an amount of a dollar token. Other amounts are left unchanged."""
    return text.strip().removeprefix("$") if asset in DOLLAR_TOKENS else text


def may_have_decimal_comma(text: str) -> bool:
    """Return whether a number such as `1,500` may mean 1.5.

    Callers refuse it where three decimals are usual, as for ether, bitcoin or a ratio.
    """
    return text.count(",") == 1 and "." not in text


def may_have_thousands_point(text: str) -> bool:
    """Return whether a number such as `5.000` or `$5.000` may mean 5000."""
    return bool(re.fullmatch(r"\$?[1-9]\d{0,2}\.\d{3}", text.strip()))


def parse_units(text: str, decimals: int, where: str) -> int:
    """Return a positive decimal amount in a token's smallest unit, without rounding.

    `where` is the option or setting that the error names.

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


def format_units(units: int, decimals: int) -> str:
    """Return an amount in its smallest unit as a decimal number, such as `1,250.5`."""
    whole, fraction = divmod(abs(units), 10**decimals)
    digits = f"{whole:,}.{fraction:0{decimals}}".rstrip("0").removesuffix(".")
    return f"-{digits}" if units < 0 else digits


_WITH_THOUSANDS = re.compile(r"[+-]?[1-9]\d{0,2}(,\d{3})+(\.\d*)?")
"""A number with thousands separators. Any other comma may be a decimal comma, and is refused."""


def parse_number(text: str) -> Decimal | None:
    """Return a number such as `-1,250.5`, `1_000` or `1e6`, or None if it is none below 2**256."""
    digits = text.strip().replace("_", "").replace("−", "-")
    try:
        number = Decimal(digits.replace(",", "") if _WITH_THOUSANDS.fullmatch(digits) else digits)
        return number if number.copy_abs() < 2**256 else None
    except ArithmeticError:
        return None


def _cents_text(cents: int, *, is_negative: bool) -> str:
    return f"{'-' if is_negative else ''}${cents // 100:,}.{cents % 100:02}"


def dollars(uusd: int) -> str:
    """Return a cost or a debt as dollars and cents, rounded away from zero: $1,234.57."""
    return _cents_text(ceil_div(abs(uusd), _CENT), is_negative=uusd < 0)


def dollars_down(uusd: int) -> str:
    """Return what an account has or is offered as dollars and cents, rounded down."""
    return dollars(uusd - uusd % _CENT)


def truncated_dollars(uusd: int) -> str:
    """Return a keeper's result as dollars and cents, rounded toward zero: -$0.92."""
    return _cents_text(abs(uusd) // _CENT, is_negative=uusd < 0)


def approx_dollars(uusd: float, *, plus: str = "") -> str:
    """Return an estimate, with cents only below $100. `plus` is the sign of a positive one."""
    usd = abs(uusd) / USD
    return f"{'-' if uusd < 0 else plus}${usd:,.{2 if usd < 100 else 0}f}"


def price_dollars(price_e8: int) -> str:
    """Return a price with seven significant digits: $2,125.931, $0.9998."""
    return f"${price_e8 / 10**PRICE_DECIMALS:,.7g}"
