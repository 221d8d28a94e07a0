"""Charge open positions a borrowing fee for the pool's capital that they reserve.

    each netting   index += rate · time; the pool's utilization sets the next rate
    each period    a collection begins: every open position pays notional · the index's growth

A rate above the kink's rises gradually towards that target, and falls at once.

A fee is a ledger entry by which the account owes the pool. Margins, the pool's value, transfers
and write-offs therefore treat it like any realised loss, and no contract knows of it.

A collection visits a bounded number of accounts in each netting, in the order of their ids, and the
state holds nothing for a position. As with hourly funding at an exchange, a position pays for the
whole period if it is open at that moment, and otherwise nothing. Closing and reopening it costs far
more in trading fees. Time is that of the venue's final block, so a finality delay adds no fee.

A position pays nothing while it cannot be closed: its feed has stopped, and it would get no quote.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Container, Mapping
from dataclasses import dataclass, replace

import numpy as np

from keeper.common.legs import LegKind
from keeper.common.units import PPM, ChainId, ceil_div
from keeper.contracts.records.ledger import Key, LossLedger
from keeper.contracts.records.pool import BorrowingIndex
from keeper.contracts.records.positions import pool_account
from keeper.margin.book import Book
from keeper.margin.borrowing import RateCurve, borrowing_fee, utilization_ppm
from keeper.margin.columns import LEG_NOTIONAL, sum_by
from keeper.margin.positions import Ints
from keeper.settings.network import ChainSpec
from keeper.snapshot.clearing.pools.stopped_feeds import stopped_markets
from keeper.snapshot.decisions import Context
from keeper.snapshot.quotes.pricing import ViewPricing

MAX_CHARGED = 128
"""Accounts that one netting charges at a venue. The next view reads and hashes each of them again.
If a collection takes longer than a period, the next one covers that longer time.

Flood: each account with $100 and a position lengthens a collection. All are charged in turn.
"""


@dataclass(frozen=True, slots=True)
class PoolUse:
    """A pool's value, and the `reserved` and `capacity` of its `BorrowingIndex`, in µUSD."""

    value: int
    reserved: int
    capacity: int


def charge_borrowing(
    context: Context, ledger: LossLedger, uses: Mapping[ChainId, PoolUse]
) -> LossLedger:
    """Return the ledger with this netting's fees and rates.

    A pool that is not in `uses` cannot be valued now, and keeps its rate.
    """
    indices, entries, charged = dict(ledger.borrowing), list[tuple[Key, int]](), Counter[bytes]()
    for spec, _ in context.chains_at_cut():
        if (venue := spec.contract("Perps")) is None:
            continue
        chain, now = spec.id, context.cut[spec.id].timestamp
        # The final block is older than the view, and so than the change to these rules.
        start = max(now, context.now_ms // 1000)
        index = _accrued(context, indices.get(chain, BorrowingIndex(start, start)), now)
        if index.collecting:
            pool = pool_account(context.network, chain)
            accounts = _next_accounts(context.book, chain, index.last_charged)
            waived = _unclosable_markets(context, spec)
            for account in accounts:
                fee = borrowing_fee(_notional(context, chain, account, waived), index.collecting)
                if (equity := context.book.equity(account)) is not None:
                    fee = min(fee, max(0, equity - charged[account]))  # insurance pays no fee
                charged[account] += fee
                entries += ((chain, venue, account), fee), ((chain, venue, pool), -fee)
            if len(accounts) < MAX_CHARGED:
                index = replace(index, collecting=0, last_charged=b"")
            else:
                index = replace(index, last_charged=accounts[-1])
        indices[chain] = _repriced(context, chain, index, uses[chain]) if chain in uses else index
    return replace(ledger.book(tuple(entries)), borrowing=indices)


def _accrued(context: Context, index: BorrowingIndex, now: int) -> BorrowingIndex:
    """Return the index at a time, with a new collection if one is due."""
    if now > index.at:
        rate, accrued = index.rate_ppm, index.accrued + index.rate_ppm * (now - index.at)
        if index.target_ppm:
            rise = RateCurve.of(context.parameters.clearing).rise_ppm(index.at, now)
            rate = min(index.target_ppm, rate + rise)
        index = replace(index, at=now, accrued=accrued, rate_ppm=rate)
    if index.collecting or now < index.since + context.parameters.clearing.borrowing_period_s:
        return index
    return replace(index, since=now, accrued=0, collecting=index.accrued)


def _repriced(
    context: Context, chain: ChainId, index: BorrowingIndex, use: PoolUse
) -> BorrowingIndex:
    """Return the index with the rate and the yield that follow from a pool's use."""
    book, utilization = context.book, utilization_ppm(use.reserved, use.capacity)
    curve = RateCurve.of(context.parameters.clearing)
    target = curve.rate_ppm(utilization)
    rate = min(target, max(curve.kink_rate_ppm, index.rate_ppm))
    notional = _total_notional(book, chain) if rate else 0
    earned = rate * notional // use.value if use.value >= PPM else 0
    return replace(
        index,
        rate_ppm=rate,
        yield_ppm=earned,
        reserved=use.reserved,
        capacity=use.capacity,
        target_ppm=target if rate < target else 0,
    )


def _positions(book: Book, chain: ChainId) -> Ints:
    return book.cached(
        f"positions on {chain}",
        (),
        lambda: book.open_positions(book.without(()), lambda key: key.chain == chain),
    )


def _total_notional(book: Book, chain: ChainId) -> int:
    """Return the sum of `_notional` over all accounts, while no price is in doubt."""
    legs = _positions(book, chain)
    values = np.maximum(book.columns.legs[LEG_NOTIONAL][legs], abs(book.positions.quote[legs]))
    return sum_by(np.zeros_like(legs), values, 1)[0]


def _next_accounts(book: Book, chain: ChainId, after: bytes) -> list[bytes]:
    """Return the first `MAX_CHARGED` accounts after an id that have a position at a venue."""
    first = bisect_right(book.accounts, after)
    owners = book.owners(_positions(book, chain))[first:].nonzero()[0][:MAX_CHARGED]
    return [book.accounts[first + at] for at in owners.tolist()]


def _unclosable_markets(context: Context, spec: ChainSpec) -> set[bytes]:
    pricing, found = ViewPricing(context), set[bytes]()
    for market in stopped_markets(context, spec):
        quoted = pricing.market(spec.id, market)
        if not (quoted and quoted.exchange_price(buys=True) and quoted.exchange_price(buys=False)):
            found.add(market)
    return found


def _notional(context: Context, chain: ChainId, account: bytes, waived: Container[bytes]) -> int:
    """Return the value of an account's positions at a venue, outside the `waived` markets, µUSD.

    Each counts at least at its entry cost, because lenders cannot withdraw a long's open loss
    either. It counts at only that cost while its price is missing or disputed.
    """
    total = 0
    for leg in context.legs[account]:
        if (
            leg.kind is LegKind.PERP
            and leg.chain == chain
            and leg.size
            and leg.market not in waived
        ):
            rate = context.book.marks.rates.get((leg.kind, chain, leg.venue, leg.market))
            if rate is None or context.is_disputed(leg.market):
                total += abs(leg.quote)
            else:
                total += max(abs(leg.quote), ceil_div(abs(leg.size) * rate.price, rate.divisor))
    return total
