"""Margin parameters and prices with round numbers, for cases that are worked out by hand.

They are the devnet's, without a latency haircut, a concentration surcharge or a leg cost.

    market    price      one unit    maintenance   initial   worst scenario
    ETH-USD   $2,000     20 µUSD     3 %           5 %       ± 6 %
    BTC-USD   $50,000    500 µUSD    3 %           5 %       ± 6 %
    SOL-USD   $100       1 µUSD      5 %           10 %      ± 9 %

WETH has a haircut of 5 %. A hedge needs 0.5 %. Across chains it needs the highest surcharge of
their bridges too: 0.2 % for A, 2 % for B and 0.5 % for C.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId, symbol
from keeper.margin.book import Book
from keeper.margin.marks import Marks
from keeper.settings.parameters import Parameters

USD, E8, COIN = 10**6, 10**8, 10**8
A, B, C = ChainId(31337), ChainId(31338), ChainId(31339)
VAULT, VENUE = b"\1" * 20, b"\2" * 20
USDC, WETH, ETH, BTC, SOL = map(symbol, ("USDC", "WETH", "ETH-USD", "BTC-USD", "SOL-USD"))
PRICES = {USDC: E8, WETH: 2_000 * E8, ETH: 2_000 * E8, BTC: 50_000 * E8, SOL: 100 * E8}
DEVNET = Parameters.devnet((A, B, C))
MARGIN = replace(
    DEVNET.margin,
    underlyings=tuple(
        replace(underlying, jump_ppm=(0,) * 6, sigma_ewma_ppm=0, sigma_long_ppm=0)
        for underlying in DEVNET.margin.underlyings
    ),
    markets=tuple(replace(market, concentration=0) for market in DEVNET.margin.markets),
    chains=tuple(
        replace(chain, bridge_class=bridge_class)
        for chain, bridge_class in zip(DEVNET.margin.chains, (0, 3, 1), strict=True)
    ),
    leg_cost=0,
)


def marks(prices: Mapping[bytes, int] = PRICES, funding: int = 0, **changes: Any) -> Marks:
    """Return marks with some other prices, ETH's funding index on A, and changed parameters."""
    indices, ages = {(A, VENUE, ETH): funding}, {A: 0, B: 0, C: 0}
    return Marks({**PRICES, **prices}, indices, replace(MARGIN, **changes), ages)


def collateral(size: int, asset: bytes = USDC, chain: ChainId = A) -> Leg:
    """Return a balance in a vault."""
    return Leg(chain, VAULT, asset, LegKind.COLLATERAL, size)


def debt(size: int, asset: bytes = USDC) -> Leg:
    """Return a debt on chain A."""
    return Leg(A, VAULT, asset, LegKind.DEBT, size)


def position(size: int, gain: int = 0, market: bytes = ETH, chain: ChainId = A) -> Leg:
    """Return a position that has a gain in µUSD at `PRICES`."""
    return Leg(chain, VENUE, market, LegKind.PERP, size, gain - size * PRICES[market] // 10**10)


def account(number: int) -> bytes:
    """Return the ID of the account at an index of `book_of`."""
    return number.to_bytes(32)


def book_of(*accounts: Sequence[Leg], valued_at: Marks | None = None) -> Book:
    legs = {account(number): tuple(held) for number, held in enumerate(accounts)}
    return Book(valued_at or marks(), legs)
