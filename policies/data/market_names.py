"""Find the market of a price file in its columns, its name, or the titles above its header row.

    BTC/USDT, XBTUSD, WBTC ─▶ BTC-USD      in a column, a title or the file's name

Prices in another currency are refused, because they would be read as dollars.
"""

import re
from collections.abc import Sequence

DEFAULT_MARKET = "ETH-USD"
"""The default market of a series."""
USD_ASSETS = frozenset(
    ["USD", "USDC", "USDCE", "USDBC", "USDT", "DAI", "BUSD", "FDUSD", "TUSD", "USDS", "GHO", "USDE",
     "PYUSD", "FRAX", "LUSD", "CRVUSD"]
)  # fmt: skip
"""The assets that count as one dollar."""
_USUAL_QUOTES = ("USDT", "USDC", "BUSD", "USD")
"""The quote currencies that are tried, in order, after an unknown asset without a separator."""
_AMBIGUOUS_WITH_BUSD = frozenset(["SHIB", "TRB", "CKB", "DGB", "OKB"])
"""Assets besides `_COINS` whose pair with USD ends in BUSD: SHIBUSD is SHIB/USD."""
_ALIASES = {"WETH": "ETH", "WBTC": "BTC", "XBT": "BTC", "CBBTC": "BTC"}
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
        *_ALIASES,
    ]
)
_NON_DOLLAR_PAIR = re.compile(
    rf"(?<![A-Z0-9])(?:{'|'.join(sorted(_COINS))})"
    r"(?:[-_ ]?(?:EUR|GBP|CHF|JPY|AUD|CAD|KRW)|BTC|XBT|ETH)(?![A-Z0-9])"
)
"""Matches file names whose prices are not in dollars: ETHEUR_60, btc-gbp, ETHXBT."""


def words_of(text: str) -> list[str]:
    """Return the upper-case words of a name, without separators."""
    return re.findall(r"[^\W_]+", text.upper())


def base_of_pair(text: str) -> str:
    """Return the asset of a pair that is quoted in dollars, or an empty string.

    A separator decides where the asset ends. Without one, a known asset is preferred, so BNBUSD is
    BNB in USD and not BN in BUSD.
    """
    words = words_of(text)
    if len(words) > 1 and words[-1] in USD_ASSETS:
        return "".join(words[:-1])
    pair = "".join(words)
    bases = {
        quote: pair.removesuffix(quote) for quote in sorted(USD_ASSETS) if pair.endswith(quote)
    }
    known = [base for base in bases.values() if base in _COINS or base in _AMBIGUOUS_WITH_BUSD]
    usual = [bases[quote] for quote in _USUAL_QUOTES if quote in bases]
    return next(iter(known + usual), "")


def dollar_market(asset: str) -> str:
    """Return the market of an asset. A wrapped token has the market of its underlying asset."""
    return f"{_ALIASES.get(asset, asset)}-USD"


def normalize_market(text: str) -> str:
    """Return a market's canonical name: BTC/USDT, XBTUSD, WBTC and btc are BTC-USD.

    Raises:
        ValueError: it is quoted in a currency other than dollars.
    """
    name = "".join(words_of(text))
    base = name if name in _COINS or name in USD_ASSETS else base_of_pair(text)
    if not base and name.endswith("DAI"):  # not a usual quote, because sDAI is an asset
        base = name.removesuffix("DAI")
    if not base or not base.isascii():
        raise ValueError(f"{text!r} names no market in dollars, such as BTC-USD")
    return dollar_market(base)


def is_market(name: str) -> bool:
    """Return whether a column or file name is a market. Known assets may be in lower case.

    Other columns are in dollars too: `volume_usd` is not a market.
    """
    match = re.fullmatch(r"([A-Z0-9]{2,10})[-/_ ]?(USD|USDT|USDC)", name.upper())
    return match is not None and (name.isupper() or match[1] in _COINS)


def market_of_row(text: str, requested: str) -> str:
    """Return the market of a row. An unknown name is accepted if it is the requested market.

    If another market was requested, an unknown name is returned unchanged.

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
    base = "".join(words_of(text))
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
