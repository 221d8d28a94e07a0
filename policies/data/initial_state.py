"""The starting state of a backtest: accounts, the venues' terms and the keeper's funds.

Half of the accounts hold perpetuals, and half borrow dollars against an asset. Their leverage is
drawn from a seed, and is high enough for a price move to liquidate them. Position sizes and market
depth have the same dollar value in every market.

The state is a `MarketView`, the type that a policy receives. Its tasks are templates, from which
the simulator opens a task for each unhealthy account. The simulator also computes the accounts'
equity and margin, which are zero here. A perp's quote is the µUSD exchanged for its size. A `Wide`
is an int of up to 128 bits.
"""

import random
from collections.abc import Mapping, Sequence

import msgspec

from keeper.common.units import symbol
from policies.api import (
    COLLATERAL,
    DEBT,
    PERP,
    Account,
    Depth,
    Gas,
    Holding,
    Leg,
    MarketView,
    Price,
    Task,
    Term,
    Wide,
    legs_of,
    pack_legs,
)

PRICE_UNIT = 10**8
ETH, USDC = symbol("ETH-USD"), symbol("USDC")
CHAIN = 137
PERPS, POOL, DEX = b"\x01" * 20, b"\x02" * 20, b"\x03" * 20
"""Placeholder addresses of the perpetuals venue, the lending pool and the swap pool."""
KEEPER_FUNDS = 2_000_000 * 10**6
"""µUSD of own funds, of each asset that is lent."""
PERP_MARGIN_PPM = 50_000
_BY_DEBT = Wide(0)
"""`max_size` of a lending template: the simulator derives each task's bound from the debt."""
_LOT = 10**17
"""One lot at `_LOT_PRICE`: 0.1 ETH. The lots of other markets have the same value."""
_LOT_PRICE = 2_000 * PRICE_UNIT
_DEPTH = ((100, 3_500), (500, 6_000), (2_000, 15_000), (8_000, 50_000))
"""(lots sold, impact in ppm) of every market."""


def _lot_size(market: bytes, price: int) -> int:
    return _LOT if market == ETH else max(1, _LOT * _LOT_PRICE // price)


def generate_view(price: int, at_ms: int, accounts: int, seed: int) -> MarketView:
    """Return accounts opened at a price of ETH."""
    return open_accounts({ETH: price}, at_ms, accounts, seed)


def open_accounts(prices: Mapping[bytes, int], at_ms: int, accounts: int, seed: int) -> MarketView:
    """Return accounts opened at the prices of one or more markets, in 10**-8 USD."""
    rng = random.Random(seed)
    markets = sorted(prices)
    rows = []
    for _ in range(accounts):
        owner = rng.randbytes(32)
        market = markets[0] if len(markets) == 1 else rng.choice(markets)
        size = rng.randrange(5, 500) * _lot_size(market, prices[market])
        worth = size * prices[market] // 10**20
        if rng.random() < 0.5:
            # The margin rate is 5 % and the collateral 6 to 60 % of the notional, so a price move
            # of 1 to 55 % liquidates.
            side = 1 if rng.random() < 0.7 else -1
            cash = worth * rng.randrange(60_000, 600_000) // 1_000_000
            legs = [
                Leg(CHAIN, PERPS, market, PERP, side * size, quote=-side * worth, funding=0),
                Leg(CHAIN, PERPS, USDC, COLLATERAL, cash, quote=0, funding=0),
            ]
        else:
            # The threshold is 82.5 % and the debt 40 to 80 % of the collateral, so a price fall of
            # 3 to 52 % liquidates.
            debt = worth * rng.randrange(400_000, 800_000) // 1_000_000
            legs = [
                Leg(CHAIN, POOL, market, COLLATERAL, size, quote=0, funding=0),
                Leg(CHAIN, POOL, USDC, DEBT, debt, quote=0, funding=0),
            ]
        rows.append(Account(owner, 0, 0, 0, 0, 0, pack_legs(legs)))
    return MarketView(
        view=0,
        now_ms=at_ms,
        seed=seed,
        accounts=tuple(rows),
        prices=(
            *(Price(market, prices[market], decimals=18, age_ms=0) for market in markets),
            Price(USDC, PRICE_UNIT, decimals=6, age_ms=0),
        ),
        depth=tuple(
            Depth(
                CHAIN,
                DEX,
                market,
                tuple(
                    (Wide(n * _lot_size(market, prices[market])), impact) for n, impact in _DEPTH
                ),
            )
            for market in markets
        ),
        gas=(Gas(CHAIN, price_wei=30 * 10**9, coin_price=PRICE_UNIT),),
        inventory=(Holding(CHAIN, USDC, Wide(KEEPER_FUNDS)),),
        tasks=(*(_perp_template(market) for market in markets), _loan_template(USDC, markets)),
        bond_free=10**12,
    )


def with_non_dollar_loans(start: MarketView, owed: Sequence[bytes]) -> MarketView:
    """Return a starting state that also lends other assets, with funds to repay such loans."""
    if not owed:
        return start
    prices = {price.market: price.price for price in start.prices}
    loans, funds = [], []
    for asset in owed:
        loans.append(_loan_template(asset, sorted(prices.keys() - {asset})))
        funds.append(Holding(CHAIN, asset, Wide(KEEPER_FUNDS * 10**20 // prices[asset])))
    dollars = Depth(CHAIN, DEX, USDC, tuple((Wide(200 * 10**6 * n), ppm) for n, ppm in _DEPTH))
    return msgspec.structs.replace(
        start,
        tasks=(*start.tasks, *loans),
        inventory=(*start.inventory, *funds),
        depth=(*start.depth, dollars),
    )


def reopened(start: MarketView, prices: Mapping[bytes, int], at_ms: int) -> MarketView:
    """Return the accounts at other prices, with their sizes scaled to keep their value."""
    before = {price.market: price.price for price in start.prices}

    def moved(leg: Leg) -> Leg:
        size = leg.size * before[leg.market] // prices.get(leg.market, before[leg.market])
        return msgspec.structs.replace(leg, size=size)

    return msgspec.structs.replace(
        start,
        now_ms=at_ms,
        accounts=tuple(
            msgspec.structs.replace(
                account, legs=pack_legs([moved(leg) for leg in legs_of(account)])
            )
            for account in start.accounts
        ),
        prices=tuple(
            msgspec.structs.replace(price, price=prices.get(price.market, price.price))
            for price in start.prices
        ),
    )


def name_of(account: bytes) -> str:
    """Return an account as its owner wrote it: a name, an address, or an id in hex."""
    name = account.rstrip(b"\0")
    if len(account) == 32 and len(name) == 20:
        return f"0x{name.hex()}"
    try:
        text = name.decode()
    except UnicodeDecodeError:
        return account.hex()
    return text if text.isprintable() and text else account.hex()


def _perp_template(market: bytes) -> Task:
    # For a perpetual, the threshold is the maintenance margin rate.
    term = Term(market, bonus_ppm=20_000, threshold_ppm=PERP_MARGIN_PPM)
    return Task(
        task=b"", account=b"", chain=CHAIN, venue=PERPS, market=market, max_size=Wide(2**100),
        terms=(term,), reserve=0, gas_units=400_000,
    )  # fmt: skip


def _loan_template(debt_asset: bytes, collaterals: list[bytes]) -> Task:
    terms = tuple(Term(asset, bonus_ppm=50_000, threshold_ppm=825_000) for asset in collaterals)
    return Task(
        task=b"", account=b"", chain=CHAIN, venue=POOL, market=debt_asset, max_size=_BY_DEBT,
        terms=terms, reserve=0, gas_units=450_000, close_ppm=500_000,
    )  # fmt: skip
