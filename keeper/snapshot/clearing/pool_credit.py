"""Give each venue's liquidity pool (its house) a credit: the most that traders may win from it.

    value − queued withdrawals − reserve ─▶ Credit(house, limit) ─▶ Perps lets positions grow while
                                                                    a price gap costs no more

Each venue has its own pool, so a wrong price at one venue costs the lenders of another nothing. A
credit lasts an hour, is renewed at half time, and is replaced at once when the pool's value falls.

An unexpired credit also shows the venue that keepers are alive, which keeps public liquidation
closed. From rule set 2 on it is therefore renewed while positions are open, even at a limit of 0.
"""

from collections.abc import Mapping, Sequence

from keeper.common.units import PPM, ChainId
from keeper.contracts.leaves import CREDIT
from keeper.contracts.port import Records
from keeper.contracts.records import perps
from keeper.contracts.records.house import PoolShares
from keeper.contracts.records.ledger import LossLedger
from keeper.contracts.records.perps import CreditLimit
from keeper.contracts.records.positions import house_account
from keeper.settings.network import SECONDS, ChainSpec
from keeper.snapshot import clock
from keeper.snapshot.bounds import OF_ONE_ACCOUNT, room
from keeper.snapshot.clearing.balances import VaultBalances
from keeper.snapshot.clearing.credit import latest_expiry
from keeper.snapshot.clearing.lenders import Lenders
from keeper.snapshot.clearing.outstanding import field_int
from keeper.snapshot.clearing.pool_value import PoolHoldings, books, worth
from keeper.snapshot.decisions import MAX_NONCE, Context, Decision

LIFE_S = 3_600
"""A house's credit: what traders hold ends within minutes of the last keeper, so this one may live
longer; a venue costs two transactions an hour."""
RESERVE_PPM = 100_000
"""Share of its worth that a house is not lent: prices move while a credit is on its way."""
MAX_PER_VIEW = 16
"""Houses that get credit in one view; the others in the next."""


def lend(
    context: Context, ledger: LossLedger, purses: VaultBalances
) -> tuple[list[Decision], LossLedger, dict[ChainId, int]]:
    """Answer lenders, and give houses their credits.

    Returns:
        The credits, the ledger with loans in it, and venue's chain → what its house is worth then:
        those of the first release are missing, and those where a price is in doubt.
    """
    made, worths = list[Decision](), dict[ChainId, int]()
    if context.network.generation != SECONDS:
        return made, ledger, worths
    most, lenders = room(context, CREDIT.name, MAX_PER_VIEW), Lenders(context, purses)
    network, found = context.network, _books(context)
    for spec, records in context.seen_chains():
        book = found.get(spec.id)
        if book is None:
            continue
        if book.unknown:
            if context.rule_set >= 2 and len(made) < most:
                made += _credit(context, spec, _credits(context, spec, records), 0)
            continue
        unsure = _in_doubt(context, book.held)
        value = worth(book, ledger, house_account(network, spec.id)).without(unsure)
        doubt, given = _in_doubt(context, book.priced), _credits(context, spec, records)
        if not doubt:
            now = clock.shown(context, spec.id)
            alive = max((limit.limit for limit in given if limit.expiry >= now), default=0)
            needed = max(alive, perps.at_risk(spec, records))
            ledger, value = lenders.answer(spec, records, ledger, value, needed)
            worths[spec.id] = value.least + unsure
        if len(made) < most:
            line = ledger.houses.get(spec.id, PoolShares()).line(value.least)
            made += _credit(context, spec, given, max(0, value.least - sum(line.values()) - doubt))
    return made, ledger, worths


def while_cursed(context: Context) -> list[Decision]:
    """Return credits of 0 for all pools: none can be valued while a chain is cursed."""
    if context.rule_set < 2 or context.network.generation != SECONDS:
        return []
    made = [
        decision
        for spec, records in context.seen_chains()
        if spec.contract("Perps") is not None
        for decision in _credit(context, spec, _credits(context, spec, records), 0)
    ]
    return made[: room(context, CREDIT.name, MAX_PER_VIEW)]


def _books(context: Context) -> Mapping[ChainId, PoolHoldings]:
    network, parameters, live = context.network, context.parameters, context.live
    return live.once(
        "houses", (parameters,), lambda: books(network, parameters, live, context.engine)
    )


def _in_doubt(context: Context, values: Mapping[bytes, int]) -> int:
    """Return how much of what follows prices follows one that no quorum saw fresh, µUSD."""
    fresh = {market for market, price in context.prices.items() if not price.stale}
    return sum(value for market, value in values.items() if market not in fresh)


def _credits(context: Context, spec: ChainSpec, records: Records) -> list[CreditLimit]:
    """Return the credit that a house has, and newer ones on their way."""
    house = house_account(context.network, spec.id)
    given = perps.credit_limit(spec, records, house)
    flying = (
        CreditLimit(
            spec.id, decision.contract, house, *(field_int(decision, at) for at in (1, 2, 3))
        )
        for decision in context.outstanding
        if decision.kind == CREDIT.name
        and decision.chain == spec.id
        and decision.fields[0] == house
    )
    return [given, *(limit for limit in flying if limit.nonce > given.nonce)]


def _credit(
    context: Context, spec: ChainSpec, given: Sequence[CreditLimit], free: int
) -> list[Decision]:
    """Return a new credit, where the newest one ends soon, is too large, or much too small."""
    newest = max(given, key=lambda one: one.nonce)
    limit = free * (PPM - RESERVE_PPM) // PPM
    lasts = newest.expiry - clock.present(context, spec.id) > LIFE_S // 2
    fits = newest.limit <= free and 4 * limit <= 5 * newest.limit
    honest = newest.expiry <= latest_expiry(context, spec.id, LIFE_S)
    book = _books(context)[spec.id]
    must_renew = context.rule_set >= 2 and newest.nonce > 0 and (book.unknown or bool(book.priced))
    idle = newest.limit == limit == 0 and not must_renew
    if honest and ((lasts and fits) or idle):
        return []
    if len(given) > OF_ONE_ACCOUNT or newest.nonce == MAX_NONCE:
        return []
    expiry = clock.until(context, spec.id, LIFE_S)
    return [
        context.decide(
            CREDIT,
            spec.id,
            newest.venue,
            key=spec.id.to_bytes(8, "big") + newest.account,
            fields=(newest.account, limit, newest.nonce + 1, expiry),
            expiry=expiry,
            holds=((newest.account, limit),),
        )
    ]
