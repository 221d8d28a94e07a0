"""Read the pools' borrowing rates, and quote the cost of opening and holding a position.

No contract knows the borrowing fee, so the client asks a keeper. Without an answer, it estimates
the rate from the pool's credit and the parameters in `network.json`, and the quote says so.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import msgspec

from keeper.common.amounts import dollars
from keeper.common.errors import FlowkeeperError
from keeper.common.formatting import chain_name, rate_text
from keeper.common.timing.clock import CLOCK
from keeper.common.units import PPM, ChainId, ppm_ceil, symbol, symbol_text
from keeper.contracts.records.positions import pool_account
from keeper.contracts.standby import DAY_S
from keeper.margin.borrowing import YEAR_S, RateCurve, borrowing_fee, utilization_ppm
from keeper.margin.cover import is_notable
from keeper.settings.parameters import Parameters
from keeper.snapshot.queries.objects import PoolStatus
from keeper.trader.account.keepers.answers import MAX_KEEPERS, STALE_S
from keeper.trader.account.markets import Market
from keeper.trader.account.newest import parameters, read_venue
from keeper.trader.connection.session import Connection, hex_of
from keeper.web.client import request_sync

TIMEOUT_S = 3.0
"""The wait for each keeper. It is short, because an order may follow."""


class _Pools(msgspec.Struct, frozen=True):
    """A keeper's answer at `/pools`; see `SealedPools`."""

    network: str
    time: int
    pools: list[PoolStatus]


@dataclass(frozen=True, slots=True)
class TradeQuote:
    """The cost of an opening. Rates are yearly shares of the notional, once the order is filled.

    Args:
        fees_uusd: the trading and fill fees.
        borrowing_rate_ppm: the rate at the pool's new utilization, once it has risen that far.
        max_borrowing_rate_ppm: the rate while the pool is fully used.
        funding_rate_ppm: negative if the position earns funding.
        daily_uusd: a day's borrowing fee and funding at these rates.
        note: why no keeper has confirmed the borrowing rates, or no text.
    """

    chain: ChainId
    market: str
    notional_uusd: int
    fees_uusd: int
    borrowing_rate_ppm: int
    max_borrowing_rate_ppm: int
    funding_rate_ppm: int
    daily_uusd: int
    note: str

    def __str__(self) -> str:
        text = (
            f"holding it {'costs' if self.daily_uusd >= 0 else 'earns'}"
            f" {dollars(abs(self.daily_uusd))} a day: a borrowing fee of"
            f" {rate_text(self.borrowing_rate_ppm)} a year (at most"
            f" {rate_text(self.max_borrowing_rate_ppm)}), and funding of"
            f" {rate_text(self.funding_rate_ppm)}"
        )
        return f"{text}; {self.note}" if self.note else text


def read_pools(network: bytes, urls: Sequence[str], lender: bytes = b"") -> list[PoolStatus] | str:
    """Return the first fresh answer of the keepers, or why there is none."""
    errors, params = [], {"id": lender.hex()} if lender else {}
    for url in urls[:MAX_KEEPERS]:
        try:
            response = request_sync("GET", url, path="/pools", params=params, timeout_s=TIMEOUT_S)
            if response.status != 200:
                errors.append(f"{response.origin} reports no pools (HTTP {response.status})")
                continue
            answer = msgspec.json.decode(response.body, type=_Pools)
        except (FlowkeeperError, msgspec.DecodeError) as error:
            errors.append(str(error))
            continue
        if answer.network != hex_of(network):
            errors.append(f"{response.origin} belongs to another network")
        elif CLOCK.unix_s() - answer.time > STALE_S:
            errors.append(f"the snapshot of {response.origin} is over {STALE_S} s old")
        elif not all(map(_is_possible, answer.pools)):
            errors.append(f"{response.origin} reports impossible rates")
        else:
            return answer.pools
    return "; ".join(errors) or 'network.json lists no keeper under "api"'


def volatile_text(pool: PoolStatus) -> str:
    """Tell a lender which volatile tokens a pool holds, or return no text if they are few."""
    held = pool.volatile_uusd or {}
    if not is_notable(sum(held.values()), pool.value_uusd or 0):
        return ""
    tokens = " and ".join(f"{dollars(value)} of {name}" for name, value in held.items())
    return (
        f"the pool on {chain_name(pool.chain)} holds {tokens}: its lenders bear that price risk,"
        " and can be paid in those tokens"
    )


def volatile_warning(connection: Connection, chain: ChainId) -> str:
    """Ask a keeper for the `volatile_text` of a chain's pool."""
    pools = read_pools(connection.spec.id, connection.api)
    if not isinstance(pools, str):
        return "".join(volatile_text(pool) for pool in pools if pool.chain == chain)
    assets = {token.asset for spec in connection.spec.chains for token in spec.tokens}
    assets -= set(_founding_parameters(connection).clearing.settlement_assets)
    if not assets:
        return ""
    return (
        f"the pool may hold {' and '.join(sorted(map(symbol_text, assets)))}, whose price risk its"
        f" lenders bear; its tokens are unknown: {pools}"
    )


def _founding_parameters(connection: Connection) -> Parameters:
    return parameters(connection) if connection.spec.parameters else Parameters.devnet()


def _is_possible(pool: PoolStatus) -> bool:
    rates = pool.kink_rate_ppm, pool.borrowing_rate_ppm, pool.target_rate_ppm or 0
    return 0 < pool.kink_ppm < PPM and all(0 <= rate <= pool.max_rate_ppm < 2**63 for rate in rates)


def quote_order(
    connection: Connection, market: Market, size: int, pools: Sequence[PoolStatus] | str
) -> TradeQuote:
    """Return the cost of opening a signed size, given the result of `read_pools`."""
    # Funding is proportional to the skew (longs less shorts), and the larger side pays it.
    (skew,) = read_venue(connection, market.chain, "skew", symbol(market.name))
    pressure = max(-market.skew_scale, min(market.skew_scale, skew + size))
    yearly = market.max_funding_ppm * YEAR_S // DAY_S
    funding = yearly * (pressure if size > 0 else -pressure) // market.skew_scale
    growth = abs(size) if skew * size >= 0 else max(0, abs(size) - abs(skew))  # of the larger side
    rate, highest, note = _borrowing(connection, market, growth, pools)
    notional = market.notional(size)
    return TradeQuote(
        chain=market.chain.id,
        market=market.name,
        notional_uusd=notional,
        fees_uusd=market.fees(size),
        borrowing_rate_ppm=rate,
        max_borrowing_rate_ppm=highest,
        funding_rate_ppm=funding,
        daily_uusd=borrowing_fee(notional, (rate + funding) * DAY_S),
        note=note,
    )


def _borrowing(
    connection: Connection, market: Market, growth: int, pools: Sequence[PoolStatus] | str
) -> tuple[int, int, str]:
    """Return the borrowing rate once the larger side has grown, the highest one, and a note."""
    chain = market.chain
    if not connection.spec.contracts.has_pools:
        return 0, 0, ""
    (at_risk,) = read_venue(connection, chain, "at_risk")
    reserved = at_risk + ppm_ceil(market.notional(growth), market.gap_ppm)
    for pool in () if isinstance(pools, str) else pools:
        if pool.chain == chain.id:
            curve = RateCurve(pool.kink_ppm, pool.kink_rate_ppm, pool.max_rate_ppm)
            rate = curve.rate_ppm(utilization_ppm(reserved, pool.capacity_uusd or 0))
            return (
                max(rate, pool.target_rate_ppm or pool.borrowing_rate_ppm),
                curve.max_rate_ppm,
                "",
            )
    cause = pools if isinstance(pools, str) else "the keeper does not list this pool"
    founded = _founding_parameters(connection)
    curve = RateCurve.of(founded.clearing)
    account = pool_account(connection.spec, chain.id)
    ((credit, *_),) = read_venue(connection, chain, "credit", account)
    note = f"the borrowing rate is an estimate ({cause})"
    return curve.rate_ppm(utilization_ppm(reserved, credit)), curve.max_rate_ppm, note
