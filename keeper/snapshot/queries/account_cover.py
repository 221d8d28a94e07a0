"""Tell a trader how well its pools cover its gains, and its places in the deleveraging queues."""

from collections.abc import Iterator, Mapping, Sequence

import numpy as np

from keeper.common.amounts import truncated_dollars
from keeper.common.formatting import chain_name, rate_text
from keeper.common.json_object import Json
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, ppm_ceil, symbol_text
from keeper.contracts.records.positions import ledger_in
from keeper.margin.batch import leg_values
from keeper.margin.book import Book
from keeper.margin.borrowing import RISE_S
from keeper.margin.columns import LEG_NOTIONAL
from keeper.margin.cover import CoverLevel, cover_text, deleveraging_queue, gain_ratios_bps
from keeper.margin.engine import Engine
from keeper.margin.positions import Ints
from keeper.snapshot.clearing.valuation import covers_in
from keeper.snapshot.competition.state import auctions_in
from keeper.snapshot.queries.objects import AccountCover, AccountPool, QueuePlace

MIN_WARNED_RISE_PPM = 10_000
"""Ordinary price moves cause smaller rises of the borrowing rate."""


def account_cover(
    book: Book, states: Mapping[str, bytes], account: bytes, time: int
) -> Json[AccountCover] | None:
    """Return an account's pools and places; None without pools or without its margin.

    `states` are the rule states of the book's snapshot, and `time` is its unix second.
    """
    if not (covers := covers_in(states)) or account not in book.margins:
        return None
    legs = [at for at in book.legs[account] if at.kind is LegKind.PERP and at.chain in covers]
    pools, engine = [], Engine(book.marks)
    for chain in sorted({leg.chain for leg in legs}):
        rows, cover = engine.rows(leg for leg in legs if leg.chain == chain), covers[chain]
        gain = max(0, sum(leg_values(row)[1] for row in rows))
        unpayable = ppm_ceil(gain, PPM - cover.payable_ppm)
        pools.append(
            AccountPool(chain, cover.level, cover.cover_ppm, cover.payable_ppm, gain, unpayable)
        )
    places = [_place(book, account, leg) for leg in legs if leg.size]
    warnings = [text for pool in pools if (text := _pool_warning(pool, places))]
    return AccountCover(
        time,
        [pool.json() for pool in pools],
        [place.json() for place in places],
        [*warnings, *_rising_rates(states, legs), *_closes(states, account, legs)],
    ).json()


def _place(book: Book, account: bytes, leg: Leg) -> QueuePlace:
    notionals = book.columns.legs[LEG_NOTIONAL]

    def side(market: bytes, is_long: bool) -> Ints:
        key = leg.kind, leg.chain, leg.venue, market
        return deleveraging_queue(book, key, is_long=is_long)

    def net_value(market: bytes) -> int:
        return int(notionals[side(market, True)].sum() - notionals[side(market, False)].sum())

    queue = side(leg.market, leg.size > 0)
    own = int(book.without([account])[book.positions.owner[queue]].argmin())
    ahead = queue[:own]
    for market in book.marks.parameters.market_of:
        if market != leg.market and (net := net_value(market)):
            queue = np.concatenate([queue, side(market, net > 0)])
    ratios = gain_ratios_bps(book, queue)
    ahead = queue[ratios > ratios[own]]
    return QueuePlace(
        chain=leg.chain,
        market=symbol_text(leg.market),
        place=len(ahead) + 1,
        positions=len(queue),
        ahead_uusd=int(notionals[ahead].sum()),
        on_larger_side=net_value(leg.market) * leg.size > 0,
    )


def _rising_rates(states: Mapping[str, bytes], legs: Sequence[Leg]) -> Iterator[str]:
    """Yield a sentence for each pool at which the account's positions will pay more."""
    chains = {leg.chain for leg in legs if leg.size}
    for chain, index in sorted(ledger_in(states).borrowing.items()):
        if chain in chains and index.target_ppm >= index.rate_ppm + MIN_WARNED_RISE_PPM:
            yield (
                f"the pool on {chain_name(chain)} is nearly fully used, so its borrowing rate rises"
                f" from {rate_text(index.rate_ppm)} to {rate_text(index.target_ppm)} a year within"
                f" {RISE_S // 3_600} hours"
            )


def _pool_warning(pool: AccountPool, places: Sequence[QueuePlace]) -> str:
    name = f"the pool on {chain_name(pool.chain)}"
    exposed = [at for at in places if at.chain == pool.chain and at.on_larger_side]
    if pool.level is CoverLevel.COVERED or not (exposed or pool.gain_uusd):
        return ""
    if pool.level is CoverLevel.INSOLVENT:
        text = (
            f"{name} can pay {pool.payable_ppm // 100 / 100:.2f} % of all gains, so your equity"
            f" lacks {truncated_dollars(pool.unpayable_uusd)}, and a position there hedges nothing"
        )
    else:
        text = (
            f"{name} has a cover of {cover_text(pool.cover_ppm)}: below 1 keepers"
            f" close positions, and below 0 your gain of {truncated_dollars(pool.gain_uusd)}"
            " counts only in part"
        )
    return text + "".join(
        f"; your {at.market} position is number {at.place} of {at.positions} to be closed"
        for at in exposed
    )


def _closes(states: Mapping[str, bytes], account: bytes, legs: Sequence[Leg]) -> Iterator[str]:
    """Yield a sentence for each deleveraging under way, and for each hedge that it has broken."""
    state = auctions_in(states)
    for task in (*state.tasks, *(award.task for award in state.awards)):
        if task.pool and task.target.account == account:
            yield (
                f"keepers are closing {truncated_dollars(task.value)} of your"
                f" {symbol_text(task.target.market)} position on {chain_name(task.target.chain)},"
                " at no charge"
            )
    for market in sorted({leg.market for leg in legs if leg.size}):
        if hedge := state.hedges.get((account, market)):
            yield (
                f"deleveraging on {chain_name(hedge.pool)} has reduced one side of your"
                f" {symbol_text(market)} hedge; keepers reduce the other side too, at no charge"
            )
