"""Format an account's figures, rounded against the account as on the trader's page."""

from keeper.common.amounts import dollars


def dollars_down(uusd: int) -> str:
    """Return equity or free collateral as dollars and cents, rounded down."""
    return dollars(uusd - uusd % 10_000)


def health_text(ppm: int) -> str:
    """Return a health with two places, rounded down, so that 0.999 does not read as 1.00."""
    return f"{ppm // 10_000 / 100:.2f}"
