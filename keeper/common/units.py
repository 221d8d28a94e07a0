"""Unit types, and integer arithmetic with explicit rounding.

Money, ratios and digests are Python integers everywhere:

    dollar amounts (quote, equity)   µUSD, 10**-6 dollars
    price                            10**-8 dollars
    size                             10**-decimals of its market or token
    rate                             ppm, 10**-6
    funding index of a perpetual     10**-12

Assets are rounded down (towards minus infinity) and liabilities up, so rounding never favours the
account.
"""

from typing import NewType

from keeper.common.text import printable

ChainId = NewType("ChainId", int)
"""EVM chain id, the `eip155:` reference of CAIP-2."""
BlockNumber = NewType("BlockNumber", int)
Timestamp = NewType("Timestamp", int)
"""A block timestamp in Unix seconds."""
Instant = NewType("Instant", float)
"""This node's monotonic clock in seconds; never on the wire."""
Wei = NewType("Wei", int)

PPM = 1_000_000
USD = 1_000_000
"""One dollar in µUSD."""
NO_DEBT = 1 << 62
"""The health factor of a loan without debt."""
PRICE_DECIMALS = 8
QUOTE_DECIMALS = 6
WEI_PRICE_PER_MICRO_USD = 10**20
"""µUSD = wei · price in 10**-8 USD / this constant, which is 10**18 · 10**8 / 10**6."""


def ceil_div(numerator: int, denominator: int) -> int:
    """Return numerator / denominator rounded towards plus infinity (denominator > 0)."""
    return -(-numerator // denominator)


def ppm_ceil(amount: int, rate_ppm: int) -> int:
    """Return amount · rate rounded towards plus infinity. Use it for an account's liabilities."""
    return -(-amount * rate_ppm // PPM)


def symbol(text: str) -> bytes:
    """Return the 32-byte id of a market or an asset: its ASCII symbol padded with zeros.

    Surrounding whitespace is ignored.

    Raises:
        ValueError: the symbol is empty, not printable ASCII, or longer than 32 bytes.
    """
    stripped = text.strip()
    if not (stripped.isascii() and stripped.isprintable()) or not 0 < len(stripped) <= 32:
        raise ValueError(f"{text[:80]!r} is not a symbol: expected 1 to 32 ASCII characters")
    return stripped.encode("ascii").ljust(32, b"\0")


def feed_price_e8(answer: int, decimals: int) -> int:
    """Return a price feed's answer, which has `decimals` decimals, in 10**-8 USD, rounded down."""
    price: int = answer * 10**PRICE_DECIMALS // 10**decimals
    return price


def symbol_text(raw: bytes) -> str:
    """Return the text of a 32-byte symbol, with control characters escaped."""
    return printable(raw.rstrip(b"\0").decode("ascii"))
