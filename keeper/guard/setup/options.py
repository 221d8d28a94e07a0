"""Read the options of `keeper guard add` that become an account's settings and sources."""

from decimal import Decimal

from keeper.common.amounts import may_have_thousands_point, parse_number
from keeper.common.errors import ConfigError
from keeper.common.formatting import ratio
from keeper.common.units import PPM, ChainId, symbol
from keeper.guard.rescue import AUTO, GuardSettings
from keeper.guard.setup.intent import FOLLOWS_LOAN
from keeper.venues.chain_names import chain_id

DEFAULT_FLOOR, DEFAULT_TARGET, DEFAULT_DAILY_LIMIT = "1", "1.5", "auto"
DEFAULT_TARGET_PPM = int(Decimal(DEFAULT_TARGET) * PPM)


def parse_millionths(text: str, where: str, minimum: str, maximum: str) -> int:
    """Return a decimal number in millionths.

    Raises:
        ConfigError: it is not a number, or out of range.
    """
    value = parse_number(text.strip().removeprefix("$"))
    if value is None or not Decimal(minimum) <= value <= Decimal(maximum):
        raise ConfigError(
            f"{text!r} is not a number in range",
            where=where,
            remedy=f"write {minimum} to {maximum} in digits, with a point before any decimals",
        )
    return int(value * PPM)


def settings_of(
    floor: str | None, target: str | None, limit: str | None, stored: GuardSettings | None = None
) -> GuardSettings:
    """Return the settings; an option that is None keeps its stored value or gets its default.

    The default limit depends on the account, so it is `FOLLOWS_LOAN` here.

    Raises:
        ConfigError: a number is invalid, or the target is not above the floor.
    """
    stored = stored or GuardSettings(PPM, DEFAULT_TARGET_PPM, FOLLOWS_LOAN)
    floor_ppm = stored.floor_ppm if floor is None else parse_millionths(floor, "--floor", "1", "10")
    target_ppm = stored.target_ppm
    if target is not None:
        automatic = target.strip().lower() == "auto"
        target_ppm = AUTO if automatic else parse_millionths(target, "--target", "1.01", "20")
    if target_ppm != AUTO and target_ppm <= floor_ppm:
        raise ConfigError(
            f"the target {ratio(target_ppm)} is not above the floor {ratio(floor_ppm)}",
            where="--target",
            remedy="choose a higher target, or auto",
        )
    if limit is not None and limit.strip().lower() == DEFAULT_DAILY_LIMIT:
        return GuardSettings(floor_ppm, target_ppm, FOLLOWS_LOAN)
    if limit is not None and may_have_thousands_point(limit):
        raise ConfigError(
            f"{limit!r} is ambiguous: its point may separate thousands",
            where="--max",
            remedy=f"write {limit.replace('.', '')}, or at most two decimals",
        )
    limit_uusd = (
        stored.daily_limit if limit is None else parse_millionths(limit, "--max", "1", "1000000000")
    )
    return GuardSettings(floor_ppm, target_ppm, limit_uusd)


def parse_source(text: str) -> tuple[ChainId, bytes]:
    """Return (chain, asset) of `42161:USDC` or `arbitrum:USDC`.

    Raises:
        ConfigError: it has another form.
    """
    name, colon, asset = text.partition(":")
    chain = chain_id(name)
    if not colon or chain is None or not asset.isascii() or not 0 < len(asset) <= 32:
        raise ConfigError(
            f"{text!r} is not CHAIN:ASSET", where="--from", remedy="for example 42161:USDC"
        )
    return chain, symbol(asset)
