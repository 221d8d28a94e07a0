"""The latency haircut on historical market data, and conservation in a large simulated crash.

With its jump term, the haircut covers the worst price path of crash days; √time scaling alone does
not. Funds are conserved when thousands of positions face a 30 % crash.
"""

import csv
import lzma
import random
from collections.abc import Iterator
from dataclasses import replace
from itertools import pairwise

import pytest

from keeper.common.hashing import keccak
from keeper.common.units import PPM, symbol
from keeper.margin.adl import pro_rata
from keeper.margin.latency import latency_haircut
from keeper.settings.parameters import Parameters
from tests.support.shared_data import shared_path

MARGIN = Parameters.devnet().margin
ETH = MARGIN.underlying_of[symbol("ETH")]
GMX = ("2025-11-11", "2025-12-11", "2025-12-15")
Bar = tuple[float, float, float]
"""(low, high, close) of a minute."""


def rows(name: str) -> Iterator[dict[str, str]]:
    with lzma.open(shared_path(f"data/{name}.csv.xz"), "rt") as file:
        yield from csv.DictReader(file)


def crash_day() -> list[Bar]:
    """Return ETH on 17 August 2023, where it fell from 1,807 to 1,595 in minutes."""

    def price(tick: str) -> float:
        return float(1.0001 ** -float(tick)) * 1e12

    found = rows("univ3-usdc-weth-polygon-2023-08-17.minute")
    return [
        (price(r["highestTick"]), price(r["lowestTick"]), price(r["closeTick"]))
        for r in found
        if r["closeTick"]
    ]


def gmx_day(day: str) -> list[Bar]:
    prices = [float(r["indexPrice"]) for r in rows(f"gmxv2-eth-usd-arbitrum-{day}.minute")]
    return [(min(a, b), max(a, b), b) for a, b in pairwise([prices[0], *prices])]


def worst_path_ppm(bars: list[Bar], minutes: int) -> int:
    """Return the largest move against a position from any close to any price within the time."""
    worst = 0.0
    for at, (_, _, close) in enumerate(bars[:-1]):
        ahead = bars[at + 1 : at + 1 + minutes]
        worst = max(worst, 1 - min(b[0] for b in ahead) / close)
        worst = max(worst, max(b[1] for b in ahead) / close - 1)
    return int(worst * PPM)


def haircut(minutes: int, jumps: bool = True) -> int:
    underlying = ETH if jumps else replace(ETH, jump_ppm=(0,) * len(ETH.jump_ppm))
    return latency_haircut(MARGIN.latency, underlying, 60 * minutes)


@pytest.mark.parametrize("minutes", [1, 5, 20, 60])
@pytest.mark.parametrize("day", ["2023-08-17", *GMX])
def test_the_haircut_covers_the_worst_path_of_every_day(day: str, minutes: int) -> None:
    bars = crash_day() if day == "2023-08-17" else gmx_day(day)
    assert len(bars) == 1_440
    worst = worst_path_ppm(bars, minutes)
    assert 0 < worst <= haircut(minutes), f"{worst} ppm over {haircut(minutes)}"


@pytest.mark.parametrize("minutes", [5, 20])
def test_square_root_of_time_scaling_alone_fails_on_the_crash(minutes: int) -> None:
    worst = worst_path_ppm(crash_day(), minutes)
    assert worst > 50_000  # the crash is in the data
    assert haircut(minutes, jumps=False) < worst


def test_even_a_larger_factor_fails_without_jumps() -> None:
    flat = replace(ETH, jump_ppm=(0,) * len(ETH.jump_ppm))
    eight = latency_haircut(replace(MARGIN.latency, k=8), flat, 300)
    assert eight < worst_path_ppm(crash_day(), 5)


def test_an_hour_of_bitcoin_never_exceeded_its_bucket() -> None:
    bars = [
        (float(r["low"]), float(r["high"]), float(r["open"])) for r in rows("btc_coinbase_1h_2024")
    ]
    worst = max(max(1 - low / start, high / start - 1) for low, high, start in bars)
    btc = MARGIN.underlying_of[symbol("BTC")]
    assert len(bars) > 6_000
    assert int(worst * PPM) <= latency_haircut(MARGIN.latency, btc, 3_600)


def test_the_slowest_bridge_transfers_get_a_full_haircut() -> None:
    """On real transfer times, collateral as slow as the 99th percentile has no margin value."""
    times = sorted(int(r["time_difference"]) for r in rows("nomad_cctxs_withdrawals"))
    assert len(times) == 4_482
    slow = times[len(times) * 99 // 100]
    assert slow > 86_400
    assert latency_haircut(MARGIN.latency, ETH, slow) == PPM
    assert 0 < latency_haircut(MARGIN.latency, ETH, times[len(times) // 2]) < PPM


class ZeroSumMarket:
    """A zero-sum market: every account settles in whole µUSD and the venue takes the other side."""

    def __init__(self, seed: int, positions: int, sides: tuple[int, ...]) -> None:
        draw = random.Random(seed)
        self.price = 2_000 * 10**8
        self.cash: dict[bytes, int] = {b"insurance": 2_000_000 * PPM, b"venue": 0, b"keeper": 0}
        self.size: dict[bytes, int] = {}
        for i in range(positions):
            account = keccak(f"{seed}/{i}".encode())
            size = int(10**8 * 10 ** draw.uniform(-2, 2.5)) * draw.choice(sides)
            notional = abs(size) * self.price // 10**10
            self.cash[account] = notional * PPM // draw.randrange(2 * PPM, 20 * PPM)
            self.size[account] = size
        self.deposits = sum(self.cash.values())

    def pnl(self, account: bytes, price: int) -> int:
        return self.size[account] * (price - self.price) // 10**10

    def move(self, to: bytes, amount: int) -> None:
        self.cash[to] += amount
        self.cash[b"venue"] -= amount


@pytest.mark.parametrize(("seed", "sides"), [(1, (1, -1)), (2, (1, -1, -1)), (3, (1, 1, -1))])
def test_pro_rata_spreads_the_bad_debt_of_a_modelled_crash(
    seed: int, sides: tuple[int, ...]
) -> None:
    market, bonus = ZeroSumMarket(seed, 13_000, sides), 5_000
    crashed = market.price * 70 // 100
    bad_debt = 0
    insolvent = [a for a in sorted(market.size) if market.cash[a] + market.pnl(a, crashed) <= 0]
    assert len(insolvent) > 1_000
    for account in insolvent:  # close fully: realise PnL, pay the keeper, record any bad debt
        market.move(account, market.pnl(account, crashed))
        left = market.cash[account]
        fee = max(0, min(left, abs(market.size[account]) * crashed // 10**10 * bonus // PPM))
        market.cash[account] -= fee
        market.cash[b"keeper"] += fee
        bad_debt += max(0, -left)
        if left < 0:
            market.cash[account] = 0
        del market.size[account]
    assert sum(market.cash.values()) == market.deposits + bad_debt  # the difference is the bad debt

    profits = {a: market.pnl(a, crashed) for a in market.size}
    insured = min(bad_debt, market.cash[b"insurance"])
    shares = pro_rata(bad_debt - insured, profits)
    market.cash[b"insurance"] -= insured
    for account, share in shares.items():
        market.move(account, profits[account])
        market.cash[account] -= share
        del market.size[account]
    uncovered = bad_debt - insured - sum(shares.values())
    assert bad_debt > 2_000_000 * PPM
    assert (uncovered > 0) == (sides == (1, 1, -1))  # too few winners to cover the losses
    market.cash[b"venue"] -= uncovered  # the venue's own account absorbs the rest
    assert sum(market.cash.values()) == market.deposits
    for account in sorted(market.size):
        market.move(account, market.pnl(account, crashed))
    assert sum(market.cash.values()) == market.deposits
    assert min(balance for a, balance in market.cash.items() if a != b"venue") >= 0
