"""Compute the value of a venue's liquidity pool, which the contracts call its house.

    tokens + what traders owe − what they have won, realised or not ─▶ high
                                − what traders owe and cannot pay    ─▶ low

Settlement assets, in which profits and losses are paid, count at par (one dollar), because
transfers take them at par. `PoolHoldings` also records the exposure to each market, in case its
price is stale.

A perp leg's `quote` is the µUSD paid in so far, negative for a long. The book holds all accounts'
legs with their values, and its `marks` are the current prices.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, ChainId, symbol_text
from keeper.contracts.records.ledger import LossLedger
from keeper.contracts.records.pool import PoolShares
from keeper.contracts.records.positions import pool_account, system_accounts
from keeper.margin.book import Book
from keeper.margin.columns import EQUITY, LEG_EQUITY, LEG_NOTIONAL, LEG_VALUE
from keeper.margin.cover import pool_requirement
from keeper.margin.marks import Marks
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing.balances import PAR_E8, payment_discount
from keeper.snapshot.clearing.outstanding import asset_of
from keeper.snapshot.decision_fields import payment_of
from keeper.snapshot.decisions import Context, Decision

STALE_HOLDBACK_MULTIPLE = 3
"""A position with a doubtful price holds back this multiple of its current or entry value, because
a short can lose more than its value.
"""


@dataclass(frozen=True, slots=True)
class PoolValue:
    """A pool's value in µUSD: `low` if bad debts are never paid, `high` if they are.

    Withdrawals are priced at `low` and loans at `high`.
    """

    low: int
    high: int

    def without(self, amount: int) -> PoolValue:
        """Return the value with an uncertain amount removed from the low estimate."""
        return PoolValue(self.low - amount, self.high)

    def plus(self, amount: int) -> PoolValue:
        """Return the value with an amount added."""
        return PoolValue(self.low + amount, self.high + amount)


@dataclass(slots=True)
class PoolHoldings:
    """The holdings of one pool and the open positions at its venue, µUSD.

    Args:
        chain: the venue's chain.
        assets: tokens, plus what is owed to the pool, minus what it owes.
        unrealised_gain: the traders' gain on open positions; negative for a loss.
        bad_debt: what accounts with a position or unsettled PnL at the venue owe and cannot pay.
        asset_values: volatile asset → value of the pool's holding.
        held_back: market → amount to hold back if its price is stale.
        has_unpriced: whether a position has no price at all.
        gains, exposures: market → its part of `unrealised_gain`, and longs less shorts in it.
    """

    chain: ChainId
    assets: int = 0
    unrealised_gain: int = 0
    bad_debt: int = 0
    asset_values: Counter[bytes] = field(default_factory=Counter)
    held_back: Counter[bytes] = field(default_factory=Counter)
    has_unpriced: bool = False
    gains: Counter[bytes] = field(default_factory=Counter)
    exposures: Counter[bytes] = field(default_factory=Counter)


def pool_holdings(
    network: NetworkSpec,
    parameters: Parameters,
    book: Book,
    *,
    payments: Sequence[Decision] = (),
) -> Mapping[ChainId, PoolHoldings]:
    """Return the holdings of each venue's pool by chain, computed from all accounts' legs.

    An account's deficit counts against a pool only up to its loss at that venue. It is not divided
    among the pools that it owes, because the one that collects last can bear all of it. `payments`
    is the result of `pool_payments`.
    """
    by_chain = {
        spec.id: PoolHoldings(spec.id)
        for spec in network.chains
        if spec.contract("Perps") is not None
    }
    positions = book.open_positions(book.without(system_accounts(network)))
    notionals = book.sum_by_key(LEG_NOTIONAL, positions)
    values = book.sum_by_key(LEG_VALUE, positions)
    # Realised PnL is already in the pool's own legs.
    for key, gain in book.sum_by_key(LEG_EQUITY, positions).items():
        _, chain, _, market = key
        if chain in by_chain and book.is_priced(key):
            by_chain[chain].unrealised_gain += gain
            by_chain[chain].gains[market] += gain
            by_chain[chain].exposures[market] += values[key]
            by_chain[chain].held_back[market] += STALE_HOLDBACK_MULTIPLE * notionals[key]
        elif chain in by_chain:
            by_chain[chain].has_unpriced = True
    debts = deficits(network, parameters, book)
    for chain, holdings in by_chain.items():
        for leg in _own_legs(network, book, chain, payments):
            _add_own_leg(holdings, parameters, book.marks, leg)
        if debts:
            holdings.bad_debt = _bad_debt(book, chain, debts)
    return by_chain


def pool_payments(
    network: NetworkSpec, parameters: Parameters, decisions: Iterable[Decision]
) -> tuple[Decision, ...]:
    """Return the transfers by which pools pay volatile tokens, whose receivers bear their price."""
    pools = {pool_account(network, spec.id) for spec in network.chains if spec.contract("Perps")}
    dollars = parameters.clearing.settlement_assets
    return tuple(
        decision
        for decision in decisions
        if decision.kind == "Transfer"
        and (payment := payment_of(decision)).account in pools
        and asset_of(network.chain(decision.chain), payment.token) not in dollars
    )


def _own_legs(
    network: NetworkSpec, book: Book, chain: ChainId, payments: Sequence[Decision]
) -> list[Leg]:
    """Return a pool's legs as if its payments had arrived, as far as its vaults can make them."""
    pool, settled = pool_account(network, chain), 0
    legs = list(book.legs.get(pool, ()))
    places = {leg.key: place for place, leg in enumerate(legs)}
    for decision in payments:
        payment = payment_of(decision)
        asset = asset_of(network.chain(decision.chain), payment.token)
        at = places.get((decision.chain, decision.contract, asset, LegKind.COLLATERAL))
        if payment.account == pool and at is not None and legs[at].size >= payment.amount:
            legs[at] = replace(legs[at], size=legs[at].size - payment.amount)
            settled += sum(value for _, value in decision.holds)
    return [*legs, Leg(chain, network.chain(chain).vault, b"", LegKind.PERP, 0, quote=settled)]


def _bad_debt(book: Book, chain: ChainId, debts: Mapping[bytes, int]) -> int:
    """Return the part of the traders' `deficits` that counts against one chain's pool."""
    legs = book.legs_where(
        lambda key: key.kind == LegKind.PERP and key.chain == chain, book.columns.equity < 0
    )
    owners = book.owners(legs)
    gains: list[int] = book.sum_by_account(LEG_EQUITY, legs)[owners].tolist()
    owed = [debts.get(account, 0) for account in book.select(owners)]
    return sum(min(debt, max(0, -gain)) for debt, gain in zip(owed, gains, strict=True))


def deficits(network: NetworkSpec, parameters: Parameters, book: Book) -> Mapping[bytes, int]:
    """Return trader → the µUSD that it cannot pay, for the traders with negative equity.

    Settlement assets count at par. Transfers take them without a haircut, so a lender of its whole
    balance can pay. Other assets count as transfers take them too: after the discount of a payment,
    and without the latency haircut.
    """
    assets = parameters.clearing.settlement_assets

    def paying_value(leg: Leg) -> int:
        rate = book.marks.rate(leg)
        if leg.market in assets:
            return leg.size * int(PAR_E8) // rate.divisor
        weight = PPM - payment_discount(parameters.margin.asset_of[leg.market])
        return leg.size * rate.price * weight // (rate.divisor * PPM)

    def make() -> Mapping[bytes, int]:
        insolvent = (book.columns.equity < 0) & book.without(system_accounts(network))
        if not insolvent.any():
            return {}
        cash = book.legs_where(lambda key: key.kind == LegKind.COLLATERAL, insolvent)
        others = (book.exact(EQUITY) - book.sum_by_account(LEG_EQUITY, cash))[insolvent].tolist()
        debts = {}
        for account, equity in zip(book.select(insolvent), others, strict=True):
            held = (leg for leg in book.legs[account] if leg.kind == LegKind.COLLATERAL)
            debts[account] = max(0, -equity - sum(map(paying_value, held)))
        return debts

    return book.cached("deficits", (parameters,), make)


def holdings_at(context: Context) -> Mapping[ChainId, PoolHoldings]:
    """Return the pools' holdings in a view. They are computed on first use."""
    network, parameters, book = context.network, context.parameters, context.book
    return book.cached(
        "houses",
        (parameters, payments := context.pool_payments),
        lambda: pool_holdings(network, parameters, book, payments=payments),
    )


def stale_value(context: Context, values: Mapping[bytes, int]) -> int:
    """Return the total of the values whose market has no fresh agreed price, µUSD."""
    fresh = {market for market, price in context.prices.items() if not price.stale}
    return sum(value for market, value in values.items() if market not in fresh)


def requirement_of(context: Context, chain: ChainId, exposures: Mapping[bytes, int]) -> int:
    """Return the requirement of a chain's pool with these net positions."""
    tokens = holdings_at(context)[chain].asset_values
    spec = context.network.chain(chain)
    return pool_requirement(context.parameters.margin, spec, exposures, tokens)


def is_insolvent(context: Context, chain: ChainId) -> bool:
    """Return whether a chain's pool cannot pay all of its traders' gains."""
    pool = holdings_at(context).get(chain)
    return pool is not None and pool.assets - pool.bad_debt < pool.unrealised_gain


def volatile_values(
    network: NetworkSpec,
    parameters: Parameters,
    book: Book,
    payments: Sequence[Decision],
    chain: ChainId,
) -> dict[str, int]:
    """Return the µUSD of each volatile token of a chain's pool, by name."""
    holdings = PoolHoldings(chain)
    for leg in _own_legs(network, book, chain, payments):
        _add_own_leg(holdings, parameters, book.marks, leg)
    return {symbol_text(asset): value for asset, value in sorted(holdings.asset_values.items())}


def _add_own_leg(holdings: PoolHoldings, parameters: Parameters, marks: Marks, leg: Leg) -> None:
    """Add one of the pool's own legs."""
    if leg.kind is LegKind.PERP:  # its unsettled PnL, or a claim that it took over from a debtor
        is_claim = leg.chain != holdings.chain and leg.quote > 0
        holdings.assets += (
            leg.quote * (marks.payable.get(leg.chain, PPM) if is_claim else PPM) // PPM
        )
        return
    at_par = leg.market in parameters.clearing.settlement_assets
    price = PAR_E8 if at_par else marks.prices.get(leg.market, 0)
    asset = parameters.margin.asset_of.get(leg.market)
    value = leg.size * price // 10 ** (asset.decimals + 2) if asset is not None else 0
    holdings.assets += value
    if value and not at_par:
        holdings.asset_values[leg.market] += value


def pool_value(holdings: PoolHoldings, ledger: LossLedger, pool: bytes) -> PoolValue:
    """Return a pool's value at the prices of its holdings.

    `ledger` tracks the settlement of profits and losses, and `pool` is the pool's account. Unpriced
    deposits are loans to the pool for which the lenders have no shares yet.
    """
    own = (
        holdings.assets
        - holdings.unrealised_gain
        - ledger.pool_shares.get(holdings.chain, PoolShares()).unpriced_deposits()
    )
    return PoolValue(own - holdings.bad_debt, own)
