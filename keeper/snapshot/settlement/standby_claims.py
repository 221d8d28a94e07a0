"""Attest to a standby order's funding chain the amounts that its lock owes, then return the rest.

    a final fill, or premiums that are due ─▶ StandbyClaim(order, payee, fills, premiums)
    the order has ended, and nothing is owed ─▶ StandbyWithdrawal(order, total)

Anyone can make large fills with a false vault and a false venue, and a claim that waits until the
lock's escape is lost. The largest fills, the premiums, and orders drawn at random therefore take
turns at the free places. So do the largest and the oldest locks for withdrawals, because locks of
shares come last by size. A claim that nobody relays is due again and again, so each view also draws
the first premium, and the first payee of a drawn order.

Claims name cumulative totals, so one that is repeated or late pays nothing twice. The contract
accepts both kinds only with the members' votes. Nothing is attested while one of an order's chains
has broken finality. See docs/explanation/standby.md.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, islice, takewhile

from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.contracts.leaves import STANDBY_CLAIM, STANDBY_WITHDRAWAL, LeafKind
from keeper.snapshot import clock
from keeper.snapshot.bounds import Queues, in_turns
from keeper.snapshot.breaker_levels import usable_chains
from keeper.snapshot.competition.duty_state import Roster
from keeper.snapshot.decisions import Context, Decision
from keeper.snapshot.settlement.order_book import value_uusd
from keeper.snapshot.settlement.standby_book import (
    StandbyBook,
    StandbyOrder,
    StandbyStage,
    standby_book,
)

KINDS = {STANDBY_CLAIM.name: 16, STANDBY_WITHDRAWAL.name: 8}
"""The most of each kind in a view. Both fit into `attest.MAX_PER_VIEW`, so neither waits."""
MIN_PREMIUMS_UUSD = 10 * 10**6
"""Smaller premiums wait for a fill's claim or the order's end, because a claim costs gas."""
MAX_WAITING_PREMIUMS = 1_024
"""Premiums that may wait in the agreed state. Beyond that, the smallest are claimed too."""

_Claim = tuple[StandbyOrder, bytes]
"""An order, and a payee."""


def standby_decisions(context: Context, roster: Roster) -> Iterator[Decision]:
    """Yield the claims and withdrawals that are due and not in flight.

    No view reads through the orders of a chain whose queue is full, because they can be a flood.
    """
    if not (book := standby_book(context)):
        return
    claims = Queues(context, STANDBY_CLAIM.name, KINDS[STANDBY_CLAIM.name])
    withdrawals = Queues(context, STANDBY_WITHDRAWAL.name, KINDS[STANDBY_WITHDRAWAL.name])
    usable = usable_chains(context)
    in_flight = {decision.key for decision in context.outstanding if decision.kind in KINDS}

    no_claims, no_withdrawals = (set(filter(at.is_full, usable)) for at in (claims, withdrawals))

    def is_new(order: StandbyOrder, key: bytes, full: set[ChainId]) -> bool:
        terms = order.terms
        if key in in_flight or not {terms.funding_chain, terms.loan_chain} <= usable:
            return False
        in_flight.add(key)
        return terms.funding_chain not in full

    def new_claims(due: Iterable[_Claim]) -> Iterator[_Claim]:
        return (
            (order, payee) for order, payee in due if is_new(order, order.id + payee, no_claims)
        )

    owing = book.largest(StandbyStage.OWING, context.prices, no_claims)
    sources = [
        new_claims(claim for order in owing for claim in _fills_due(order)),
        new_claims(_premiums_due(context, book, roster)),
        (one for due in _drawn(context, book, no_claims) for one in islice(new_claims(due), 1)),
    ]
    for order, payee in islice(in_turns(context, sources), claims.left):
        premiums = max(roster.premiums.get((order.id, payee), 0), order.claimed(payee)[1])
        totals = (payee, order.fills.get(payee, 0), premiums)
        yield _decision(context, STANDBY_CLAIM, order, order.id + payee, totals)

    with_premiums = {order_id for order_id, _ in roster.premiums}

    def is_due(order: StandbyOrder) -> bool:
        is_settled = not (order.id in with_premiums or roster.of(order.id))
        return is_settled and is_new(order, order.id, no_withdrawals)

    largest = book.largest(StandbyStage.ENDED, context.prices, no_withdrawals)
    oldest = _until_full(book, book.ended, no_withdrawals)
    settled = in_turns(context, [filter(is_due, largest), filter(is_due, oldest)])
    for order in islice(settled, withdrawals.left):
        total = sum(map(sum, order.claims.values()))
        yield _decision(context, STANDBY_WITHDRAWAL, order, order.id, (total,))


def _fills_due(order: StandbyOrder) -> list[_Claim]:
    """Return the claims of an order's fills, the largest first."""
    unclaimed = order.unclaimed()
    return [(order, payee) for payee in sorted(unclaimed, key=lambda at: -unclaimed[at])]


def _lot(context: Context) -> int:
    """Return the view's pseudo-random number."""
    return int.from_bytes(keccak(context.view.to_bytes(8, "big")))


def _rotated[Item](items: Sequence[Item], first: int) -> Iterator[Item]:
    return (items[(first + at) % len(items)] for at in range(len(items)))


def _until_full(
    book: StandbyBook, entries: Iterable[tuple[int, bytes]], full: set[ChainId]
) -> Iterator[StandbyOrder]:
    """Yield the entries' orders, up to the first whose chain has a full queue."""
    orders = filter(None, (book.get(order_id) for _, order_id in entries))
    return takewhile(lambda order: order.terms.funding_chain not in full, orders)


def _drawn(context: Context, book: StandbyBook, full: set[ChainId]) -> Iterator[Iterator[_Claim]]:
    """Yield each order's claims of fills, beginning with an order that the view selects.

    A payee is first with a probability that is its part of the order's unclaimed fills.
    """
    lot = _lot(context)
    for order in _until_full(book, _rotated(book.owing, lot), full):
        due, unclaimed = _fills_due(order), order.unclaimed()
        sums = list(accumulate(unclaimed[payee] for _, payee in due))
        yield _rotated(due, bisect_right(sums, lot // len(book.owing) % sums[-1]))


def _premiums_due(context: Context, book: StandbyBook, roster: Roster) -> Iterator[_Claim]:
    least = 0 if len(roster.premiums) > MAX_WAITING_PREMIUMS else MIN_PREMIUMS_UUSD
    for (order_id, payee), total in _rotated(list(roster.premiums.items()), _lot(context)):
        if (order := book.get(order_id)) is None:
            continue
        owed = total - order.claimed(payee)[1]
        if owed > 0 and (order.ended or value_uusd(order.asset, owed, context.prices) >= least):
            yield order, payee


def _decision(
    context: Context, kind: LeafKind, order: StandbyOrder, key: bytes, rest: tuple[bytes | int, ...]
) -> Decision:
    chain = order.terms.funding_chain
    contract = context.network.chain(chain).contract("Standby")
    assert contract is not None, f"chain {chain} has no Standby"
    expiry = clock.expiry_after(context, chain, clock.DEFAULT_LIFETIME_S)
    return context.decide(kind, chain, contract, key, (order.id, *rest), expiry)
