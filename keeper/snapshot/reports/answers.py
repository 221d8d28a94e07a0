"""Count unfinalized deposits, reductions and cancelled withdrawals before a liquidation.

An answer can only lessen a liquidation:

- Only accounts that are unhealthy at the cut are judged again.
- What an owner has opened above the cut counts with its result, but not with its size. The owner
  could otherwise void an award with a brief hedge.
- All answers are ignored if the account lacks more margin with them than without. That happens
  when the owner closes one side of a hedge.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from keeper.chain.index.table import Table
from keeper.common.abi import word
from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId
from keeper.contracts.records import perps
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.vault import DEPOSITED_TOPIC, balance
from keeper.margin.book import Book
from keeper.margin.columns import EQUITY, REQUIREMENT
from keeper.margin.marks import Marks, Unpriced
from keeper.margin.positions import Legs
from keeper.snapshot.clearing.outstanding import asset_of
from keeper.snapshot.decision_fields import ReleaseFields, fields_of
from keeper.snapshot.decisions import Context
from keeper.snapshot.reports.facts import NO_FACT, Fact, FactKey, FactKind

Charges = Mapping[tuple[ChainId, bytes], int]
"""(chain, account) → the µUSD of a reported result that the account will owe once it is final."""


@dataclass(frozen=True, slots=True)
class VenueChange:
    """An account's newest positions at one venue, and the µUSD that it realised above the cut."""

    positions: Sequence[Leg]
    realised: int


def judged_legs(
    marks: Marks, final: Sequence[Leg], deposits: Iterable[Leg], trades: Iterable[VenueChange]
) -> tuple[Leg, ...]:
    """Return the legs by which keepers would decide on one account's liquidation."""
    account = bytes(32)
    answered = {account: answered_legs(marks, final, deposits, trades)}
    return _improved(Book(marks, {account: tuple(final)}), answered).legs[account]


def answered_legs(
    marks: Marks, final: Sequence[Leg], deposits: Iterable[Leg], trades: Iterable[VenueChange] = ()
) -> tuple[Leg, ...]:
    """Return legs with the priced deposits, and with the reductions and results of trades."""
    legs = {leg.key: leg for leg in final}
    for deposit in deposits:
        if deposit.size > 0 and is_priced(marks, deposit):
            held = legs.get(deposit.key)
            legs[deposit.key] = replace(held, size=held.size + deposit.size) if held else deposit
    for change in trades:
        try:
            reduced = [_without_opening(marks, leg, legs.get(leg.key)) for leg in change.positions]
        except Unpriced:
            continue
        if known := [leg for leg in reduced if leg.key in legs]:
            result = change.realised + sum(leg.quote for leg in reduced if leg.key not in legs)
            known[0] = replace(known[0], quote=known[0].quote + result)
            legs |= {leg.key: leg for leg in known}
    return tuple(legs[key] for key in sorted(legs))


def is_priced(marks: Marks, leg: Leg) -> bool:
    """Return whether a leg has a value. An account with another leg could not be liquidated."""
    try:
        marks.rate(leg)
    except Unpriced:
        return False
    return True


def _without_opening(marks: Marks, new: Leg, final: Leg | None) -> Leg:
    """Return a position as if the part that the final one lacks were closed at the agreed price."""
    _, size, _ = sorted((0, new.size, final.size if final else 0))
    if size == new.size:
        return new
    rate = marks.rate(new)
    return replace(new, size=size, quote=new.quote + (new.size - size) * rate.price // rate.divisor)


def _improved(book: Book, answered: Legs) -> Book:
    """Return the book with other legs for some accounts, unless they then lack more margin."""
    after = Book(book.marks, {**book.legs, **answered}, book, answered.keys())
    old, new = (each.exact(EQUITY) - each.exact(REQUIREMENT) for each in (book, after))
    # An account that fails only a venue's own requirement can recover with a smaller surplus.
    recovered = book.columns.unhealthy & ~after.columns.unhealthy
    worse = {account: book.legs[account] for account in book.select((new < old) & ~recovered)}
    return Book(book.marks, {**after.legs, **worse}, after, worse.keys()) if worse else after


def with_answers(
    context: Context, skipped: Iterable[bytes] = (), charges: Charges | None = None
) -> Context:
    """Return the inputs by which liquidations are judged and sized. No payment may read them."""
    facts, book = context.unfinalized.facts, context.book
    unhealthy = set(book.select(book.columns.unhealthy) if facts else ()).difference(skipped)
    keys = defaultdict[bytes, list[FactKey]](list)
    for key in facts:
        if key[2] in unhealthy:
            keys[key[2]].append(key)
    if not keys:
        return context
    book = _improved(
        book,
        {account: _answered(context, account, keys[account], charges or {}) for account in keys},
    )
    return replace(context, legs=book.legs, book=book)


def _answered(
    context: Context, account: bytes, keys: Iterable[FactKey], charges: Charges
) -> tuple[Leg, ...]:
    facts, deposits, trades = context.unfinalized.facts, {}, []
    kept: list[Leg] = []
    # A deposit can also be reported as confirmed. The larger sum comes last, and counts.
    for key in sorted(keys, key=lambda key: facts[key].level):
        if key[0] is FactKind.TRADES:
            trades.append(_venue_change(context, key, facts[key], charges))
        elif key[0] is FactKind.CANCELLED:
            kept += _cancelled_releases(context, key, facts[key].level)
        else:
            deposits[key[1:]] = deposit_leg(context, key, facts[key].level)
    added = *deposits.values(), *kept
    return answered_legs(context.book.marks, context.legs[account], added, trades)


def _cancelled_releases(context: Context, key: FactKey, nonce: int) -> Iterator[Leg]:
    """Yield the deducted collateral of the release whose request a cancellation has ended.

    A cancellation logs the account's newest nonce. After a later request, it proves nothing.
    """
    _, chain, account, vault, token = key
    for decision in context.deducted.get(account, ()):
        release = fields_of(decision, ReleaseFields)
        is_here = (decision.chain, decision.contract, release.token) == (chain, vault, token)
        if is_here and release.nonce == nonce:
            spec = context.network.chain(chain).with_vault(vault)
            amount = min(release.amount, balance(spec, context.tables[chain], account, token))
            yield Leg(chain, vault, asset_of(spec, token), LegKind.COLLATERAL, amount)


def _venue_change(context: Context, key: FactKey, fact: Fact, charges: Charges) -> VenueChange:
    _, chain, account, _, _ = key
    spec = context.network.chain(chain)
    venue, final = spec.contract("Perps"), perps.realised_of(spec, context.tables[chain], account)
    positions = [
        Leg(chain, venue or b"", market, LegKind.PERP, size, quote, funding)
        for market, size, quote, funding in fact.positions
    ]
    realised = fact.realised[0] - final if fact.realised else 0
    return VenueChange(positions, realised - charges.get((chain, account), 0))


def final_deposits(context: Context, key: FactKey) -> int:
    """Return the sum of an account's deposits of one token in one vault at the cut."""
    return deposits_in(context.tables, key)


def deposits_in(tables: Mapping[ChainId, Table], key: FactKey) -> int:
    """Return the same sum from the tables of a cut."""
    _, chain, account, vault, token = key
    data = tables[chain].get(vault, DEPOSITED_TOPIC, account, word(token))
    return unsigned(data or b"", 0)


def deposit_leg(context: Context, key: FactKey, level: int) -> Leg:
    """Return the collateral by which a sum of deposits exceeds the final one."""
    _, chain, _, vault, token = key
    asset = asset_of(context.network.chain(chain), token)
    return Leg(chain, vault, asset, LegKind.COLLATERAL, level - final_deposits(context, key))


def reported_size(context: Context, position: tuple[ChainId, bytes, bytes, bytes]) -> int | None:
    """Return the newest size at (chain, account, venue, market), or None if none is reported."""
    chain, account, _, market = position
    fact = context.unfinalized.facts.get((FactKind.TRADES, chain, account, b"", b""), NO_FACT)
    return next((size for symbol, size, _, _ in fact.positions if symbol == market), None)
