"""The value of a venue's liquidity pool, which the contracts call its house.

    tokens + what traders owe − what they have won, realised or not ─▶ high
                                − what traders owe and cannot pay    ─▶ low

Settlement assets count at par, because transfers take them at par. `PoolHoldings` also records the
exposure to each market, in case its price is stale.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field

from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId, ceil_div
from keeper.contracts.records.ledger import LossLedger
from keeper.contracts.records.pool import PoolShares
from keeper.contracts.records.positions import pool_account, system_accounts
from keeper.margin.engine import FUNDING_UNIT, Engine
from keeper.margin.incremental import IncrementalMargins
from keeper.margin.marks import Unpriced
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing.balances import PAR_E8
from keeper.snapshot.clearing.release import DOUBTED_TIMES


@dataclass(frozen=True, slots=True)
class PoolValue:
    """A pool's value in µUSD: `low` if bad debts are never paid, `high` if they are.

    Withdrawals are priced at `low` and loans at `high`.
    """

    low: int
    high: int

    def without(self, amount: int) -> "PoolValue":
        """Return the value with an uncertain amount removed from the low estimate."""
        return PoolValue(self.low - amount, self.high)

    def with_more(self, amount: int) -> "PoolValue":
        """Return the value with an amount added."""
        return PoolValue(self.low + amount, self.high + amount)


@dataclass(slots=True)
class PoolHoldings:
    """The holdings of one pool and the open positions at its venue, µUSD.

    Args:
        chain: the venue's chain.
        own: tokens, plus what is owed to the pool, minus what it owes.
        won: the gain of open positions; negative for a loss.
        missing: what accounts with a result at the venue owe and cannot pay.
        held: asset → value of the pool's holding.
        priced: market → amount to hold back if its price is stale.
        unknown: whether a position has no price at all.
    """

    chain: ChainId
    own: int = 0
    won: int = 0
    missing: int = 0
    held: Counter[bytes] = field(default_factory=Counter)
    priced: Counter[bytes] = field(default_factory=Counter)
    unknown: bool = False


def pool_holdings(
    network: NetworkSpec, parameters: Parameters, live: IncrementalMargins, engine: Engine
) -> Mapping[ChainId, PoolHoldings]:
    """Return the holdings of each venue's pool by chain, computed from all accounts' legs."""
    found = {
        spec.id: PoolHoldings(spec.id)
        for spec in network.chains
        if spec.contract("Perps") is not None
    }
    for chain, holdings in found.items():
        for leg in live.legs.get(pool_account(network, chain), ()):
            _own(holdings, parameters, engine, leg)
    system = system_accounts(network)
    for account in live.holders:
        results = [leg for leg in live.legs[account] if leg.chain in found and _is_result(leg)]
        if account in system:
            continue
        for leg in results:
            _open(found[leg.chain], engine, leg)
        margin = live.margins.get(account)
        if margin is not None and margin.equity < 0:
            for chain in {leg.chain for leg in results}:
                found[chain].missing -= margin.equity
    return found


def _is_result(leg: Leg) -> bool:
    return leg.kind is LegKind.PERP


def _own(holdings: PoolHoldings, parameters: Parameters, engine: Engine, leg: Leg) -> None:
    """Add one of the pool's own legs."""
    if _is_result(leg):
        holdings.own += leg.quote
        return
    at_par = leg.market in parameters.clearing.settlement_assets
    price = PAR_E8 if at_par else engine.marks.prices.get(leg.market, 0)
    asset = parameters.margin.asset_of.get(leg.market)
    value = leg.size * price // 10 ** (asset.decimals + 2) if asset is not None else 0
    holdings.own += value
    if value and not at_par:
        holdings.held[leg.market] += value


def _open(holdings: PoolHoldings, engine: Engine, leg: Leg) -> None:
    """Add a trader's position. Realised results are already in the pool's own legs."""
    if not leg.size:
        return
    try:
        rate = engine.marks.rate(leg)
    except Unpriced:
        holdings.unknown = True
        return
    paid = -leg.size * (rate.funding - leg.funding) // FUNDING_UNIT
    holdings.won += leg.size * rate.price // rate.divisor + leg.quote + paid
    holdings.priced[leg.market] += DOUBTED_TIMES * ceil_div(
        abs(leg.size) * rate.price, rate.divisor
    )


def worth(holdings: PoolHoldings, ledger: LossLedger, pool: bytes) -> PoolValue:
    """Return a pool's value at the prices of its holdings."""
    own = holdings.own - holdings.won - ledger.houses.get(holdings.chain, PoolShares()).joining()
    for transfer in () if ledger.credits_queued else ledger.queued:  # else its legs include them
        own += sum(max(0, amount) for (_, _, who), amount in transfer.entries if who == pool)
    return PoolValue(own - holdings.missing, own)
