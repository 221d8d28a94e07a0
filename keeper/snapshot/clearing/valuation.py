"""Value the pools and the accounts together, so that a gain counts as far as its pool can pay.

    book at the parent's payable shares ─▶ pools' values ─▶ payable shares ─▶ the view's book

    payable share = 1 − the pool's shortfall / Σ accounts' net gains at its venue

Health, credit, withdrawals, write-offs and pool shares all read the resulting book. An unpayable
gain can make its owner a debtor of another pool. That pool's shares bear this in the same view, and
its payable share in the next, so a view evaluates the book at most twice.
"""

from collections.abc import Mapping
from dataclasses import replace

from keeper.common.storage.codec import Codec
from keeper.common.units import PPM, ChainId
from keeper.contracts.records.ledger import Key, LossLedger
from keeper.contracts.records.positions import (
    SystemAccount,
    ledger_in,
    pool_account,
    system_account,
)
from keeper.margin.adl import pro_rata
from keeper.margin.book import Book
from keeper.margin.columns import EQUITY, REQUIREMENT
from keeper.margin.cover import (
    NOTICE_S,
    Covers,
    PoolCover,
    net_gains,
    payable_shares,
)
from keeper.margin.engine import Engine
from keeper.margin.positions import Bools
from keeper.snapshot.clearing.pools.pool_value import (
    holdings_at,
    pool_payments,
    pool_value,
    requirement_of,
)
from keeper.snapshot.decisions import Context

COVER_KEY = "cover"
"""The key of the pools' covers in the agreed state, from which readers compute the same margins."""
_CODEC = Codec[Covers](Covers)


def encode_covers(covers: Covers) -> bytes:
    """Return the canonical bytes."""
    return _CODEC.encode(covers)


def covers_in(states: Mapping[str, bytes]) -> Covers:
    """Return the covers among a snapshot's rule states."""
    return _CODEC.decode(states[COVER_KEY]) if COVER_KEY in states else {}


def with_covers(context: Context) -> Context:
    """Return a view's inputs with the pools' covers, and with the book at their payable shares."""
    if not context.network.contracts.has_pools:
        return context
    paid = pool_payments(context.network, context.parameters, context.outstanding)
    context = replace(context, pool_payments=paid)
    covers, book = _covers(context), context.book
    if (payable := payable_shares(covers)) == book.marks.payable:
        return replace(context, covers=covers)
    marks = book.marks.replace(payable=payable)
    book = Book(marks, book.legs, book, ())
    return replace(context, covers=covers, engine=Engine(marks), book=book)


def _covers(context: Context) -> Covers:
    network, book, holdings = context.network, context.book, holdings_at(context)
    ledger = ledger_in(context.previous_states)
    bad_debt = sum(pool.bad_debt for pool in holdings.values())
    fund = max(0, book.equity(system_account(network, SystemAccount.INSURANCE)) or 0)
    covers = {}
    for chain in sorted(holdings.keys() & context.cut.keys()):
        pool, account = holdings[chain], pool_account(network, chain)
        insured = pool.bad_debt * min(fund, bad_debt) // max(1, bad_debt)
        value = pool_value(pool, ledger, account).low + insured
        cover = PoolCover(value, requirement_of(context, chain, pool.exposures))
        if value < 0:
            gains = sum(net_gains(book, chain)[book.without([account])].tolist())
            since = covers_in(context.previous_states).get(chain, cover).insolvent_since
            cover = replace(
                cover,
                payable_ppm=max(0, gains + value) * PPM // max(1, gains),
                insolvent_since=since or context.now_ms // 1000,
            )
        if _is_in_doubt(context, chain):  # a wrong price must neither cut gains nor restore them
            before = covers_in(context.previous_states).get(chain, PoolCover(0, 0))
            since = context.now_ms // 1000 if value < 0 else 0  # the notice begins after the doubt
            if before.payable_ppm < PPM:
                since = before.insolvent_since
            cover = replace(cover, payable_ppm=before.payable_ppm, insolvent_since=since)
        covers[chain] = cover
    return covers


def _is_in_doubt(context: Context, chain: ChainId) -> bool:
    """Return whether a pool's value depends on a price that is in doubt."""
    pool = holdings_at(context)[chain]
    return any(map(context.is_in_doubt, (*pool.exposures, *pool.asset_values)))


def under_notice(book: Book, covers: Covers, now_s: int) -> Bools:
    """Return the mask of the accounts that only a shortfall within its notice makes unhealthy."""
    equity = book.exact(EQUITY)
    for chain, share in payable_shares(covers).items():
        if now_s < covers[chain].insolvent_since + NOTICE_S:
            gains = net_gains(book, chain)
            equity = equity + gains - (gains // PPM * share + gains % PPM * share // PPM)
    would_be_healthy: Bools = (equity >= book.exact(REQUIREMENT)) & book.columns.local
    return book.columns.unhealthy & would_be_healthy


def shortfall_entries(
    context: Context, ledger: LossLedger, chain: ChainId, venue: bytes
) -> tuple[tuple[Key, int], ...]:
    """Return the ledger entries that charge a pool's final shortfall to the gains, pro rata.

    Equities stay as they are, because they lacked these amounts already. The pool's value becomes
    0, so it pays again and takes deposits.
    """
    cover = context.covers.get(chain)
    if cover is None or not cover.has_final_shortfall(context.clocks[chain]):
        return ()
    if _is_in_doubt(context, chain):
        return ()
    book, pool = context.book, pool_account(context.network, chain)
    gains = net_gains(book, chain)
    winners = (gains > 0) & book.without([pool])
    claims = dict(zip(book.select(winners), gains[winners].tolist(), strict=True))
    for paid in (ledger.in_flight(), ledger.in_transit()):
        for (at, _, account), amount in paid.items():
            if at == chain and amount > 0 and account in claims:
                claims[account] -= amount
    shares = pro_rata(-cover.value, claims)
    shares[pool] = -sum(shares.values())
    return tuple(((chain, venue, account), share) for account, share in shares.items() if share)
