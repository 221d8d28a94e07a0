"""Give each venue's liquidity pool a credit: the most that traders may win from it.

    value − queued withdrawals − reserve ─▶ Credit(pool, limit) ──▶ Perps lets positions grow while
                                                                    a price gap costs no more

Perps is the venue's contract. Each venue has its own pool, which pays only that venue's profits. A
credit lasts an hour, is renewed at half time, and is replaced at once when the pool's value falls.
The members' bonds also limit it (open_interest.py).

The ledger tracks settled profits and losses, and the lenders' shares of each pool. `held_back` is,
per market, the amount to withhold from the credit if its price is stale, and `has_unpriced` means
that a position has no price at all.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from keeper.common.units import PPM, ChainId, ppm_ceil
from keeper.contracts.leaves import CREDIT_LEAF
from keeper.contracts.port import Records
from keeper.contracts.records import perps
from keeper.contracts.records.ledger import LossLedger
from keeper.contracts.records.perps import CreditLimit
from keeper.contracts.records.pool import PoolRequest, PoolShares
from keeper.contracts.records.positions import ledger_in, pool_account
from keeper.margin.cover import gap_risks, token_gap_ppm, total_risk
from keeper.margin.token_risk import TokenRisk
from keeper.settings.network import ChainSpec
from keeper.settings.rules import MIN_CAPITAL_UUSD
from keeper.snapshot import clock
from keeper.snapshot.bounds import MAX_PER_ACCOUNT, Queues
from keeper.snapshot.clearing.balances import VaultBalances, paying_value
from keeper.snapshot.clearing.credit import latest_expiry
from keeper.snapshot.clearing.open_interest import usable_within_bonds, within_bonds
from keeper.snapshot.clearing.pools.borrowing import PoolUse, charge_borrowing
from keeper.snapshot.clearing.pools.lenders import Lenders, overdue_withdrawals, with_prices
from keeper.snapshot.clearing.pools.pool_value import holdings_at, pool_value, stale_value
from keeper.snapshot.clearing.pools.volatile_payments import Redemptions
from keeper.snapshot.decision_fields import CreditFields, fields_of
from keeper.snapshot.decisions import MAX_NONCE, Context, Decision
from keeper.snapshot.dust import DUST_UUSD
from keeper.snapshot.flow_state import flows_in

LIFETIME_S = 3_600
"""Lifetime of a pool's credit. It can be long, because traders' credits expire within minutes of
the last keeper. It costs two transactions an hour per venue.
"""
RESERVE_PPM = 100_000
"""Share of a pool's value that is held back, because prices move while a credit is in flight."""
MAX_PER_VIEW = 16
"""Maximum pool credits per view. The rest follow in the next view."""


@dataclass(frozen=True, slots=True)
class ServedPools:
    """The pools' credits, the ledger with the loans, and each pool's value and redemptions.

    The values omit pools that depend on a stale or disputed price.
    """

    credits: list[Decision]
    ledger: LossLedger
    values: Mapping[ChainId, int]
    redemptions: Mapping[ChainId, Redemptions]


def serve_pools(context: Context, ledger: LossLedger, balances: VaultBalances) -> ServedPools:
    """Serve liquidity providers, charge the borrowing fee, and issue the pools' credits."""
    decisions, values = list[Decision](), dict[ChainId, int]()
    if not context.network.contracts.has_pools:
        return ServedPools(decisions, ledger, values, {})
    context = replace(context, ledger=ledger)
    capacity, lenders = _capacity(context), Lenders(context, balances)
    network, holdings_by_chain = context.network, holdings_at(context)
    uses: dict[ChainId, PoolUse] = {}
    for spec, records in context.chains_at_cut():
        holdings = holdings_by_chain.get(spec.id)
        if holdings is None:
            continue
        ledger = with_prices(context, spec, records, ledger)
        if holdings.has_unpriced:
            if len(decisions) < capacity:
                decisions += _renewal(context, spec, _credits(context, spec, records), free=0)
            continue
        stale_holdings = stale_value(context, holdings.asset_values)
        value = pool_value(holdings, ledger, pool_account(network, spec.id)).without(stale_holdings)
        stale_positions = stale_value(context, holdings.held_back)
        granted = _credits(context, spec, records)
        for_flows = _held_for_flows(context, spec.id)
        uncollected = _uncollected(context, spec.id, value.low, balances)
        risk = _token_risk(context, spec, value.low)
        ledger = lenders.note_stopped_feeds(spec, ledger, value.high)
        markets = (*holdings.held_back, *holdings.asset_values)
        if not stale_positions and not any(map(context.is_disputed, markets)):
            active_limit = _active_limit(context, spec.id, granted)
            # `at_risk` is the pool's loss on the open positions if prices gap.
            at_risk = _at_risk(context, spec)
            promised = max(active_limit, at_risk) + for_flows
            needed = max(risk.needed(promised), uncollected)
            ledger, value = lenders.serve(spec, records, ledger, value, needed)
            values[spec.id] = value.low + stale_holdings  # `low` counts bad debts as lost
        uses[spec.id] = _use(context, spec, ledger, value.low, uncollected, risk)
        if len(decisions) < capacity:
            staying = value.low - _leaving(ledger, spec.id, value.low)
            free = _within_bonds(context, spec, risk.kept(staying) - stale_positions)
            decisions += _renewal(context, spec, granted, max(0, free - for_flows))
    ledger = charge_borrowing(context, ledger, uses)
    return ServedPools(decisions, ledger, values, lenders.redemptions)


def _token_risk(context: Context, spec: ChainSpec, value: int) -> TokenRisk:
    """Return the risk of a pool's volatile tokens, given its value without the stale ones."""
    held = holdings_at(context)[spec.id].asset_values
    fresh = [asset for asset, price in context.prices.items() if asset in held and not price.stale]
    tokens, margin = sum(held[asset] for asset in fresh), context.parameters.margin
    loss = sum(ppm_ceil(held[asset], token_gap_ppm(margin, spec, asset)) for asset in fresh)
    if 0 < value < tokens < value + MIN_CAPITAL_UUSD:
        # Gains that are too small for a transfer must not keep the last lender waiting.
        return TokenRisk(value, value, loss * value // tokens)
    return TokenRisk(value, tokens, loss)


def _at_risk(context: Context, spec: ChainSpec) -> int:
    """Return a pool's risk: that of the venue's last trade, or today's if it is higher."""
    return max(perps.at_risk(spec, context.tables[spec.id]), _positions_risk(context, spec))


def _positions_risk(context: Context, spec: ChainSpec) -> int:
    book = context.book
    return book.cached(f"risk on {spec.id}", (), lambda: total_risk(gap_risks(book, spec)))


def _paying_risk(context: Context, spec: ChainSpec) -> int:
    """Return a venue's risk without its pending openings, which pay no borrowing fee."""
    has_openings = perps.has_due_opening(spec, context.tables[spec.id])
    return (_positions_risk if has_openings else _at_risk)(context, spec)


def _use(
    context: Context,
    spec: ChainSpec,
    ledger: LossLedger,
    value: int,
    uncollected: int,
    risk: TokenRisk,
) -> PoolUse:
    """Return the use of a pool's capital, which sets its borrowing rate."""
    overdue = overdue_withdrawals(context, spec, context.tables[spec.id], ledger)
    leaving = _leaving(ledger, spec.id, value, overdue)
    free = max(0, risk.kept(value - leaving))
    capacity = _limit(usable_within_bonds(context, spec.id, free, partial(_paying_risk, context)))
    # Lenders cannot withdraw the traders' open losses, whether or not one of them asks.
    open_losses = min(uncollected, -holdings_at(context)[spec.id].unrealised_gain)
    return PoolUse(value, max(_paying_risk(context, spec), open_losses), capacity)


@dataclass(frozen=True, slots=True)
class PoolRoom:
    """The risk that a pool can take, µUSD.

    Args:
        free: its value without queued withdrawals and doubtful amounts.
        limit: the credit that this value allows.
        granted: the highest credit that is, or may still come, in force.
    """

    free: int
    limit: int
    granted: int


def pool_room(context: Context, spec: ChainSpec) -> PoolRoom:
    """Return a pool's room before any of it is held for flows."""
    holdings, free = holdings_at(context)[spec.id], 0
    if not holdings.has_unpriced:
        ledger = ledger_in(context.previous_states)
        ledger = ledger.advance(context.tables, context.clocks)
        low = pool_value(holdings, ledger, pool_account(context.network, spec.id)).low
        low -= stale_value(context, holdings.asset_values)
        staying = low - _leaving(ledger, spec.id, low)
        kept = _token_risk(context, spec, low).kept(staying)
        free = max(0, kept - stale_value(context, holdings.held_back))
        free = _within_bonds(context, spec, free)
    granted = _credits(context, spec, context.tables[spec.id])
    return PoolRoom(free, _limit(free), _active_limit(context, spec.id, granted))


def _within_bonds(context: Context, spec: ChainSpec, free: int) -> int:
    granted = {
        other.id: _active_limit(context, other.id, _credits(context, other, records))
        for other, records in context.chains_at_cut()
        if other.id != spec.id and other.contract("Perps") is not None
    }
    return within_bonds(context, spec.id, max(0, free), granted)


def _active_limit(context: Context, chain: ChainId, granted: Sequence[CreditLimit]) -> int:
    now = clock.at_cut(context, chain)
    return max((credit.limit for credit in granted if credit.expiry >= now), default=0)


def _held_for_flows(context: Context, chain: ChainId) -> int:
    """Return the risk of the flows' openings, which the venue fills beyond the credit, µUSD."""
    openings = flows_in(context.previous_states).openings
    return sum(one.risk for one in openings if one.chain == chain)


def zero_credits(context: Context) -> list[Decision]:
    """Return credits of 0 for all pools: none can be valued after a chain broke finality."""
    if not context.network.contracts.has_pools:
        return []
    decisions = [
        decision
        for spec, records in context.chains_at_cut()
        if spec.contract("Perps") is not None
        for decision in _renewal(context, spec, _credits(context, spec, records), free=0)
    ]
    return decisions[: _capacity(context)]


def _capacity(context: Context) -> int:
    """Return how many pools may get a credit now. A pool does not wait in its chain's queue."""
    return Queues(context, CREDIT_LEAF.name, MAX_PER_VIEW).left


def _limit(free: int) -> int:
    return free * (PPM - RESERVE_PPM) // PPM


def _leaving(
    ledger: LossLedger, chain: ChainId, value: int, overdue: Sequence[PoolRequest] = ()
) -> int:
    """Return the µUSD of a pool's value that lenders have asked to withdraw."""
    shares = ledger.pool_shares.get(chain, PoolShares())
    committed = set(shares.committed)
    requests = *shares.committed, *(request for request in overdue if request not in committed)
    return max(0, value) * sum(shares.leaving_shares(requests).values()) // max(1, shares.total)


def _uncollected(context: Context, chain: ChainId, value: int, balances: VaultBalances) -> int:
    """Return the part of a pool's value that it has no tokens for, such as open losses, µUSD."""
    tokens = sum(map(paying_value, balances.spendable(pool_account(context.network, chain), chain)))
    return value - tokens if value - tokens >= DUST_UUSD else 0


def _credits(context: Context, spec: ChainSpec, records: Records) -> list[CreditLimit]:
    """Return a pool's current credit, and newer ones that have not reached the venue yet."""
    pool = pool_account(context.network, spec.id)
    granted = perps.credit_limit(spec, records, pool)
    # `outstanding` decisions are sealed but not executed.
    in_flight = (
        CreditLimit(spec.id, decision.contract, pool, credit.limit, credit.nonce, credit.expiry)
        for decision in context.outstanding
        if decision.kind == CREDIT_LEAF.name
        and decision.chain == spec.id
        and (credit := fields_of(decision, CreditFields)).account == pool
    )
    return [granted, *(limit for limit in in_flight if limit.nonce > granted.nonce)]


def _renewal(
    context: Context, spec: ChainSpec, granted: Sequence[CreditLimit], free: int
) -> list[Decision]:
    """Return a new credit if the newest one expires soon, is too large, or is much too small."""
    newest = max(granted, key=lambda credit: credit.nonce)
    limit = _limit(free)
    has_time_left = newest.expiry - clock.now_on(context, spec.id) > LIFETIME_S // 2
    fits = newest.limit <= free and 4 * limit <= 5 * newest.limit  # it would grow by 25 % at most
    # A later expiry than consensus would set shows that a stolen key sealed the credit.
    not_forged = newest.expiry <= latest_expiry(context, spec.id, LIFETIME_S)
    holdings = holdings_at(context)[spec.id]
    # Even a credit of 0 is renewed while positions are open: Perps takes its expiry as a sign
    # that the keepers have stopped.
    must_renew = newest.nonce > 0 and (holdings.has_unpriced or bool(holdings.held_back))
    idle = newest.limit == limit == 0 and not must_renew
    if not_forged and ((has_time_left and fits) or idle):
        return []
    # `MAX_PER_ACCOUNT` limits the credits in flight for one account. While a chain finalizes
    # nothing, none leaves that count, so a venue without heartbeats gets its renewals regardless.
    takes_heartbeats = context.network.contracts_on(spec.id).takes_heartbeats
    unlimited = not takes_heartbeats and not has_time_left
    if (len(granted) > MAX_PER_ACCOUNT and not unlimited) or newest.nonce == MAX_NONCE:
        return []
    expiry = clock.expiry_after(context, spec.id, LIFETIME_S)
    return [
        context.decide(
            CREDIT_LEAF,
            spec.id,
            newest.venue,
            key=spec.id.to_bytes(8, "big") + newest.account,
            fields=(newest.account, limit, newest.nonce + 1, expiry),
            expiry=expiry,
            holds=((newest.account, limit),),  # counts against the pool while it is in flight
        )
    ]
