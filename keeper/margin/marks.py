"""Resolve a tick's inputs to one rate per (kind, chain, venue, market), shared by all accounts.

A rate holds the constants that value one kind of leg: a collateral balance, a debt or a position.
Ages are the seconds since each chain's agreed block. h is an asset's haircut, and λ a further
haircut for the time that it takes to reach funds on that chain (latency.py).

    prices, funding, ages ─┐
    MarginParameters ──────┴─▶ Marks ─▶ Rate (plain integers) ─▶ engine.py, batch.py

Rates are resolved on first use and cached, so an account costs only its own arithmetic.
"""

from collections.abc import Mapping
from typing import NamedTuple

from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, PRICE_DECIMALS, QUOTE_DECIMALS, ChainId, ppm_ceil
from keeper.margin.latency import latency_haircut, time_to_act
from keeper.settings.parameters import MarginParameters

RateKey = tuple[int, ChainId, bytes, bytes]


class Unpriced(ValueError):
    """A leg names a chain, an asset or a market without parameters, or one without a price."""


class Rate(NamedTuple):
    """The price and risk parameters that value one kind of leg. It is not an interest rate.

    Args:
        divisor: 10**(decimals + 2): size · price / divisor is µUSD.
        weight: in ppm, max(0, 1 − h − λ) for collateral, 1 + h + λ for a debt, and 1 for a perp.
        maintenance, initial: a perp's flat margin ratios, in ppm.
        concentration: the surcharge on a large position, in 10**-6 ppm per √size.
        maintenance_floor, initial_floor: the base of that surcharge. The ratio that applies is
            max(flat ratio, floor + concentration · √size) + λ.
        latency: λ.
        funding: the market's current funding index.
        underlying: the index in `MarginParameters.underlyings`.
        group: the underlying's risk group (major, alt or stable).
        venue: the index in `Marks.venues`.
    """

    kind: int
    price: int
    divisor: int
    weight: int
    maintenance: int
    maintenance_floor: int
    initial: int
    initial_floor: int
    concentration: int
    latency: int
    funding: int
    underlying: int
    group: int
    venue: int


class Marks:
    """The prices, funding indices and state ages of one tick, and the rates derived from them.

    λ does not depend on the ages, so margins change only with prices, funding and holdings. Only
    the `live` marks, which judge credit and withdrawals, have `counts_ages`.
    `payable` has, for each chain whose pool is insolvent, the ppm of a gain that the pool can pay.

    Invariants: a key's rate never changes; `rates` and `venues` list the entries resolved so far,
    in order of first use.
    """

    def __init__(
        self,
        prices: Mapping[bytes, int],
        funding: Mapping[tuple[ChainId, bytes, bytes], int],
        parameters: MarginParameters,
        ages: Mapping[ChainId, int],
        payable: Mapping[ChainId, int] | None = None,
        *,
        counts_ages: bool = False,
    ) -> None:
        self.counts_ages, self.payable = counts_ages, payable or {}
        self.prices, self.funding, self.parameters, self.ages = prices, funding, parameters, ages
        self.venues: list[tuple[ChainId, bytes]] = []
        self._venue_of: dict[tuple[ChainId, bytes], int] = {}
        self.rates: dict[RateKey, Rate] = {}
        self._underlyings = {u.symbol: i for i, u in enumerate(parameters.underlyings)}

    def live(self) -> Marks:
        """Return the marks whose λ includes the age of each chain's state."""
        inputs = self.prices, self.funding, self.parameters, self.ages, self.payable
        return Marks(*inputs, counts_ages=True)

    def replace(
        self,
        *,
        prices: Mapping[bytes, int] | None = None,
        payable: Mapping[ChainId, int] | None = None,
    ) -> Marks:
        """Return these marks with other prices or payable shares."""
        prices = self.prices if prices is None else prices
        payable = self.payable if payable is None else payable
        inputs = prices, self.funding, self.parameters, self.ages, payable
        return Marks(*inputs, counts_ages=self.counts_ages)

    def rate(self, leg: Leg) -> Rate:
        """Return the rate of a leg.

        Raises:
            Unpriced: there is no price or parameter for it.
        """
        key = leg.kind, leg.chain, leg.venue, leg.market
        return self.rates.get(key) or self.rate_of(key)

    def rate_of(self, key: RateKey) -> Rate:
        """Return the rate of a key; see `rate`."""
        rate = self.rates.get(key)
        if rate is None:
            rate = self.rates[key] = self._resolve(key)
        return rate

    def latency(self, underlying: bytes, chain: ChainId) -> int:
        """Return λ of an underlying held on a chain."""
        parameters = self.parameters
        if chain not in parameters.chain_of or chain not in self.ages:
            raise Unpriced(f"chain {chain} has no parameters or no state age")
        age_s = self.ages[chain] if self.counts_ages else 0
        time_s = time_to_act(parameters.chain_of[chain], age_s)
        return latency_haircut(parameters.latency, parameters.underlying_of[underlying], time_s)

    def venue_index(self, chain: ChainId, venue: bytes) -> int:
        """Return the venue's index in `venues`, and append the venue at first use."""
        index = self._venue_of.get((chain, venue))
        if index is None:
            index = self._venue_of[chain, venue] = len(self.venues)
            self.venues.append((chain, venue))
        return index

    def _resolve(self, key: RateKey) -> Rate:
        kind, chain, venue, market = key
        perp = kind == LegKind.PERP
        table = self.parameters
        instrument = table.market_of.get(market) if perp else table.asset_of.get(market)
        price = self.prices.get(market)
        if instrument is None or price is None or price <= 0:
            raise Unpriced(f"{market.rstrip(bytes(1))!r} has no parameters or no positive price")
        latency_ppm = self.latency(instrument.underlying, chain)
        underlying = table.underlying_of[instrument.underlying]
        weight, maintenance, initial, concentration = PPM, 0, 0, 0
        if perp:
            perpetual = table.market_of[market]
            maintenance, initial = perpetual.maintenance_ppm, perpetual.initial_ppm
            concentration = perpetual.concentration
        else:
            haircut = table.asset_of[market].haircut_ppm + latency_ppm
            weight = max(0, PPM - haircut) if kind == LegKind.COLLATERAL else PPM + haircut
        floor = table.concentration_floor_ppm
        return Rate(
            kind=int(kind),
            price=price,
            divisor=10 ** (instrument.decimals + PRICE_DECIMALS - QUOTE_DECIMALS),
            weight=weight,
            maintenance=maintenance,
            maintenance_floor=ppm_ceil(maintenance, floor),
            initial=initial,
            initial_floor=ppm_ceil(initial, floor),
            concentration=concentration,
            latency=latency_ppm,
            funding=self.funding.get((chain, venue, market), 0) if perp else 0,
            underlying=self._underlyings[instrument.underlying],
            group=underlying.group,
            venue=self.venue_index(chain, venue),
        )
