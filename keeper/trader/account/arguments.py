"""Convert the client's arguments. An invalid one raises `ConfigError`."""

from decimal import Decimal
from pathlib import Path
from typing import Any

from keeper.common.amounts import parse_units, without_dollar_sign
from keeper.common.durations import parse_duration
from keeper.common.errors import ConfigError
from keeper.common.hex_input import read_address, read_bytes
from keeper.common.units import PPM, PRICE_DECIMALS, symbol_text
from keeper.settings import keys
from keeper.settings.network import Token
from keeper.trader.account.triggers import TriggerPrices

Amount = int | float | str | Decimal
"""Whole tokens, contracts or dollars, such as `1000` or `"0.5"`."""
Chain = int | str
"""A chain id."""
Duration = int | str
"""Seconds, or a text such as `"10m"`."""


def address(text: str) -> bytes:
    """Return the 20 bytes of an address."""
    try:
        return read_address(text)
    except ValueError as error:
        raise ConfigError(str(error), remedy="copy the address again from the wallet") from None


def decimal_text(amount: Amount) -> str:
    """Return an amount without an exponent."""
    return amount if isinstance(amount, str) else format(Decimal(str(amount)), "f")


def usd(amount: Amount) -> str:
    """Return dollars as a text without their sign."""
    return without_dollar_sign(decimal_text(amount))


def token_units(amount: Amount, token: Token, option: str = "AMOUNT") -> int:
    """Return an amount in a token's smallest unit."""
    text = without_dollar_sign(decimal_text(amount), symbol_text(token.asset))
    return parse_units(text, token.decimals, option)


def units(amount: Amount, decimals: int, option: str, *, allow_zero: bool = False) -> int:
    """Return an amount in 10**-decimals. An error names the command-line `option`."""
    text = decimal_text(amount).strip()
    is_zero = text and not text.strip("0.")
    return 0 if allow_zero and is_zero else parse_units(text, decimals, option)


def percent_ppm(text: str, option: str) -> int:
    """Return a percentage of at most 100, with or without its sign."""
    part = parse_units(text.strip().removesuffix("%"), 4, option)
    if part > PPM:
        raise ConfigError(f"{text.strip()} is above 100%", where=option)
    return part


def trigger_prices(stop: Amount | None, take: Amount | None) -> TriggerPrices:
    """Return the prices of a stop loss and a take profit. "none" removes one."""

    def price_e8(price: Amount | None, option: str) -> int | None:
        if price is None:
            return None
        if decimal_text(price).strip().lower() == "none":
            return 0
        try:
            return parse_units(usd(price), PRICE_DECIMALS, option)
        except ConfigError as error:
            error.what = f"{decimal_text(price)!r:.40} is neither a price in dollars nor none"
            raise

    return TriggerPrices(price_e8(stop, "--stop"), price_e8(take, "--take"))


def seconds(duration: Duration) -> int:
    """Return the seconds of a duration."""
    try:
        return parse_duration(str(duration))
    except ValueError as error:
        raise ConfigError(str(error)) from None


def secret(key: Any, password: str) -> bytes:
    """Return the 32 bytes of a key, a key file, a keystore or an `eth_account` account."""
    if isinstance(key, str) and len(key.removeprefix("0x")) == 64 and "/" not in key:
        key = read_bytes(key, 32)
    if isinstance(key, str | Path):
        return keys.read_secret(Path(key).expanduser(), lambda: password)
    raw = getattr(key, "key", key)
    if not isinstance(raw, bytes) or len(raw) != 32:
        raise ConfigError("a key is 32 bytes, the path of a key file, or an eth_account account")
    return bytes(raw)
