"""Read accounts on Binance, Bybit and OKX, and build the guard's requests to them.

`client.py` sends requests, which the optional package ccxt signs. `base.py` defines what an
exchange offers, and each exchange has one module that knows its answers. Those modules read the raw
answers, because ccxt's unified positions leave out account modes, collateral and the deductions of
margin brackets.

The *deposit wallet* is the wallet that receives deposits: spot at Binance, and funding at the
others. A *price band* is the range around the mark price outside which an order is refused. In
*hedge mode* a market can have a long and a short at once.
"""

from collections.abc import Callable, Mapping

from keeper.common.timing.clock import CLOCK
from keeper.venues.exchanges.base import Exchange
from keeper.venues.exchanges.binance import Binance
from keeper.venues.exchanges.bybit import Bybit
from keeper.venues.exchanges.client import ExchangeClient
from keeper.venues.exchanges.okx import Okx
from keeper.web.transport import Transport

EXCHANGE_KINDS: dict[str, type[Exchange]] = {"binance": Binance, "bybit": Bybit, "okx": Okx}


def open_exchange(
    venue: str,
    kind: str,
    key: Mapping[str, str],
    url: str = "",
    *,
    clock: Callable[[], float] = CLOCK.unix,
    transport: Transport | None = None,
) -> Exchange:
    """Return the accounts of one API key. The arguments are those of `ExchangeClient`.

    Raises:
        ConfigError: ccxt is not installed.
    """
    exchange = EXCHANGE_KINDS[kind]
    return exchange(ExchangeClient(venue, exchange.api, key, url, clock, transport))
