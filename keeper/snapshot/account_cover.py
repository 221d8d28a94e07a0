"""Tell a trader how well its pools cover its gains, and its places in the deleveraging queues."""

from collections.abc import Iterator, Mapping, Sequence

from keeper.common.formatting import chain_name, truncated_dollars
from keeper.common.json_object import Json
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, ppm_ceil, symbol_text
from keeper.margin.batch import leg_values
from keeper.margin.book import Book
from keeper.margin.columns import LEG_NOTIONAL
from keeper.margin.cover import CoverLevel, cover_text, deleveraging_queue
from keeper.margin.engine import Engine
from keeper.snapshot.clearing.valuation import covers_in
from keeper.snapshot.competition.state import decode
from keeper.snapshot.objects import AccountCover, AccountPool, QueuePlace


def account_cover(
    book: Book, states: Mapping[str, bytes], account: bytes, time: int
) -> Json[AccountCover] | None:
    """Return an account's pools and places; None before rule set 4 or without its margin.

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
        [*warnings, *_closes(states, account, legs)],
    ).json()


def _place(book: Book, account: bytes, leg: Leg) -> QueuePlace:
    key, notionals = (leg.kind, leg.chain, leg.venue, leg.market), book.columns.legs[LEG_NOTIONAL]
    own, other = (deleveraging_queue(book, key, is_long=at) for at in (leg.size > 0, leg.size < 0))
    ahead = int(book.without([account])[book.positions.owner[own]].argmin())
    return QueuePlace(
        chain=leg.chain,
        market=symbol_text(leg.market),
        place=ahead + 1,
        positions=len(own),
        ahead_uusd=int(notionals[own[:ahead]].sum()),
        on_larger_side=bool(notionals[own].sum() > notionals[other].sum()),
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
    if "award" not in states:
        return
    state = decode(states["award"])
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
