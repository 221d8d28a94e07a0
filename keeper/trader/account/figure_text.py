"""Format an account's figures, rounded against the account as on the trader's page."""

from keeper.common.amounts import format_units, may_have_thousands_point


def offer_text(units: int, decimals: int) -> str:
    """Return an amount that a trader can type again, exactly.

    The page refuses `6.247` and `6,247`, whose meaning depends on the country. They get zeros.
    """
    text = format_units(units, decimals)
    if not may_have_thousands_point(text.replace(",", ".")):
        return text
    return f"{text}0" if "." in text else f"{text}.00"


def health_text(ppm: int) -> str:
    """Return a health with two places, rounded down, so that 0.999 does not read as 1.00."""
    return f"{ppm // 10_000 / 100:.2f}"
