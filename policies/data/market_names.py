"""Find the market of a price file in its columns, titles or name.

    BTC/USDT, XBTUSD, WBTC ─▶ BTC-USD      in a column, a title or the file's name

Prices in another currency are refused, because they would be read as dollars.
"""

import re
from collections.abc import Sequence

DEFAULT_MARKET = "ETH-USD"
"""The default market of a series."""
_DOLLARS = ["USDT", "USDC", "BUSD", "USD", "DAI"]
_WRAPPED = {"WETH": "ETH", "WBTC": "BTC"}
_COINS = frozenset(
    [
        "BTC",
        "ETH",
        "SOL",
        "BNB",
        "XRP",
        "ADA",
        "AVAX",
        "DOGE",
        "DOT",
        "LINK",
        "MATIC",
        "POL",
        "ARB",
        "OP",
        "LTC",
        "ATOM",
        "UNI",
        "AAVE",
        *_WRAPPED,
    ]
)
_NON_DOLLAR_PAIR = re.compile(
    rf"(?<![A-Z0-9])(?:XBT|{'|'.join(sorted(_COINS))})"
    r"(?:[-_ ]?(?:EUR|GBP|CHF|JPY|AUD|CAD|KRW)|BTC|XBT|ETH)(?![A-Z0-9])"
)
"""Matches file names whose prices are not in dollars: ETHEUR_60, btc-gbp, ETHXBT."""


def normalize_market(text: str) -> str:
    """Return a market's name as views have it: BTC/USDT, XBTUSD, WBTC and btc are BTC-USD.

    Raises:
        ValueError: it is quoted in something else than dollars.
    """
    normalized = re.sub(r"[^A-Z0-9]", "", text.upper()).replace("XBT", "BTC")
    base = next(
        (normalized.removesuffix(dollar) for dollar in _DOLLARS if normalized.endswith(dollar)), ""
    )
    if normalized in _COINS or normalized in _DOLLARS:
        base = normalized
    if not base:
        raise ValueError(f"{text!r} names no market in dollars, such as BTC-USD")
    return f"{_WRAPPED.get(base, base)}-USD"


def is_market(name: str) -> bool:
    """Return whether a column or file name is a market. Known assets may be in lower case.

    Other columns are in dollars too: `volume_usd` is not a market.
    """
    match = re.fullmatch(r"([A-Z0-9]{2,10})[-/_ ]?(USD|USDT|USDC)", name.upper())
    return match is not None and (name.isupper() or match[1] in _COINS)


def market_in(text: str, requested: str) -> str:
    """Return the market of a row. An unknown name is accepted if it is the requested market.

    Raises:
        ValueError: the name is not a market, and no market was requested.
    """
    if not text:
        raise ValueError("names no market")
    try:
        return normalize_market(text)
    except ValueError as error:
        if not requested:
            raise ValueError(f"{error}; name it with --market") from None
    base = re.sub(r"[^A-Z0-9]", "", text.upper())
    return normalize_market(requested) if f"{base}-USD" == normalize_market(requested) else text


def guess_market(name: str, titles: Sequence[str] = ()) -> str:
    """Return the market in a file's titles or name, otherwise the default.

    Raises:
        ValueError: they name prices in a currency other than dollars.
    """
    if other := _NON_DOLLAR_PAIR.search("\n".join((*titles, name)).upper()):
        raise ValueError(
            f"named after {other[0]}, which is not in dollars; if it is, pass --market"
        )
    for word in " ".join(titles).split():
        if is_market(word.strip(",;:()\"'")):
            return normalize_market(word)
    words = re.split(r"[^A-Z0-9]+", name.upper())
    for word in words:
        if word in _COINS or is_market(word):
            return normalize_market(word)
    return DEFAULT_MARKET
