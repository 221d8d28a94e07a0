"""The value of a venue's liquidity pool (its house).

    tokens + what traders owe − what they have won, realised or not ─▶ most
                              − what traders owe and do not have    ─▶ least
    markets whose price is in doubt ─▶ doubt: what that may make of it

Settlement assets count at par, because transfers take them at par.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field

from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId, ceil_div
from keeper.contracts.records.house import PoolShares
from keeper.contracts.records.ledger import LossLedger
from keeper.contracts.records.positions import house_account, system_accounts
from keeper.margin.engine import FUNDING_UNIT, Engine
from keeper.margin.incremental import IncrementalMargins
from keeper.margin.marks import Unpriced
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing.balances import PAR_E8
from keeper.snapshot.clearing.release import DOUBTED_TIMES


@dataclass(frozen=True, slots=True)
class PoolValue:
    """A pool's value in µUSD: `least` if bad debts are never paid, `most` if they are.

    Withdrawals are priced at `least` and loans at `most`.
    """

    least: int
    most: int

    def without(self, amount: int) -> "PoolValue":
        """Return it where an amount may be there or not."""
        return PoolValue(self.least - amount, self.most)

    def with_more(self, amount: int) -> "PoolValue":
        """Return it with an amount put in."""
        return PoolValue(self.least + amount, self.most + amount)


@dataclass(slots=True)
class PoolHoldings:
    """The holdings of one pool and the open positions at its venue, µUSD.

    Args:
        chain: of the venue.
        own: tokens, and what is owed to the house less what it owes.
        won: what positions have won; less than 0: lost.
        missing: what accounts with a result at the venue owe and do not have.
        held: asset → what the house has of it, at its price.
        priced: market → what a doubt about its price may take.
        unknown: whether a position has no price at all.
    """

    chain: ChainId
    own: int = 0
    won: int = 0
    missing: int = 0
    held: Counter[bytes] = field(default_factory=Counter)
    priced: Counter[bytes] = field(default_factory=Counter)
    unknown: bool = False


def books(
    network: NetworkSpec, parameters: Parameters, live: IncrementalMargins, engine: Engine
) -> Mapping[ChainId, PoolHoldings]:
    """Return venue's chain → the book of its house, of all accounts' legs."""
    found = {
        spec.id: PoolHoldings(spec.id)
        for spec in network.chains
        if spec.contract("Perps") is not None
    }
    for chain, book in found.items():
        for leg in live.legs.get(house_account(network, chain), ()):
            _own(book, parameters, engine, leg)
    apart = system_accounts(network)
    for account in live.holders:
        results = [leg for leg in live.legs[account] if leg.chain in found and _is_result(leg)]
        if account in apart:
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


def _own(book: PoolHoldings, parameters: Parameters, engine: Engine, leg: Leg) -> None:
    """Add a leg of a house."""
    if _is_result(leg):
        book.own += leg.quote
        return
    at_par = leg.market in parameters.clearing.settlement_assets
    price = PAR_E8 if at_par else engine.marks.prices.get(leg.market, 0)
    asset = parameters.margin.asset_of.get(leg.market)
    value = leg.size * price // 10 ** (asset.decimals + 2) if asset is not None else 0
    book.own += value
    if value and not at_par:
        book.held[leg.market] += value


def _open(book: PoolHoldings, engine: Engine, leg: Leg) -> None:
    """Add a trader's position; what is realised is the other side of the house's own legs."""
    if not leg.size:
        return
    try:
        rate = engine.marks.rate(leg)
    except Unpriced:
        book.unknown = True
        return
    paid = -leg.size * (rate.funding - leg.funding) // FUNDING_UNIT
    book.won += leg.size * rate.price // rate.divisor + leg.quote + paid
    book.priced[leg.market] += DOUBTED_TIMES * ceil_div(abs(leg.size) * rate.price, rate.divisor)


def worth(book: PoolHoldings, ledger: LossLedger, house: bytes) -> PoolValue:
    """Return what a house is worth at the marks of its book."""
    own = book.own - book.won - ledger.houses.get(book.chain, PoolShares()).joining()
    for transfer in () if ledger.credits_queued else ledger.queued:  # else its legs include them
        own += sum(max(0, amount) for (_, _, who), amount in transfer.entries if who == house)
    return PoolValue(own - book.missing, own)
