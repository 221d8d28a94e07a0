"""Read the statement of an account, which every command of the client uses.

    keepers' answers, or else the final blocks ─▶ SealedState ─┐
    the chains' heads ──────────────────────────▶ Newest ──────┼─▶ one reading for each source
    events above the cut, with pending trades ─────────────────┘

The keepers' own functions judge each reading. Two keepers that agree decide. Otherwise the chains'
own reading is compared too, and `unknown` says so. A sale needs the `confirmed` reading, so that
one lying keeper cannot cause it.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial

from msgspec.structs import replace as with_fields

from keeper.common.errors import FlowkeeperError
from keeper.common.legs import LegKind
from keeper.common.units import PPM, ChainId, symbol_text
from keeper.margin.engine import AccountMargin, Engine
from keeper.margin.marks import Marks
from keeper.settings.network import ChainSpec
from keeper.snapshot.queries.objects import AccountRequest
from keeper.snapshot.queries.outcomes import RequestState
from keeper.snapshot.reports.agreement import reported_chains
from keeper.trader.account.charges import expected_charges
from keeper.trader.account.coin_owners import may_hold_coins
from keeper.trader.account.figures import Statement as Statement
from keeper.trader.account.figures import with_result
from keeper.trader.account.final_state import read_final
from keeper.trader.account.keepers.answers import ask_keepers, sealed_by
from keeper.trader.account.keepers.view import KeepersView, venue_change
from keeper.trader.account.logs import AccountLogs, ChainLogs
from keeper.trader.account.newest import Newest, read_newest
from keeper.trader.account.pending import add_pending
from keeper.trader.account.recent import (
    Events,
    balance_changes,
    requests_of,
    unfinal_payments,
    unsettled,
)
from keeper.trader.account.sealed import Missing as Missing
from keeper.trader.account.sealed import SealedState, balance_key, positions_among
from keeper.trader.account.unsent import unsent_openings
from keeper.trader.connection.reader import LOG_SPAN
from keeper.trader.connection.session import Connection

AGREEMENT_PPM = 4_000
"""Two readings agree if all their figures are this close, or within a dollar."""


def read_statement(
    connection: Connection,
    logs: AccountLogs | None = None,
    *,
    ask: bool = True,
    with_requests: bool = True,
) -> Statement:
    """Read the account from the keepers and on every chain. No keeper needs to answer.

    Args:
        connection: the account, and the keepers' URLs.
        logs: the account's events, for a caller that reads repeatedly.
        ask: without it, the keepers' last answers are used while they are fresh.
        with_requests: without it, requests and pending trades are not read, which saves queries.
    """
    replies = ask_keepers(connection, ask=ask)
    unsent = unsent_openings(connection) if with_requests else []
    newest = read_newest(connection)
    final = cache(partial(read_final, connection, newest))
    answers = [sealed_by(connection, newest, reply) for reply in replies]
    sources = [answer for answer in answers if isinstance(answer, SealedState)]
    cause = "; ".join(dict.fromkeys(answer for answer in answers if isinstance(answer, str)))
    logs = logs or AccountLogs(connection)
    events = _read_events(logs, newest, sources or [final()], with_requests=with_requests)
    if with_requests:
        add_pending(logs, newest, sources or [final()], unsent)
    reading = partial(continued, connection, newest, events=events, with_requests=with_requests)
    readings = list(map(reading, sources))
    agreeing = max(
        (
            [other for other in readings if _distance(one, other) <= AGREEMENT_PPM]
            for one in readings
        ),
        key=len,
        default=[],
    )
    if len(agreeing) > 1:
        statement = min(agreeing, key=lambda one: len(one.unknown))
        return _completed(statement, readings=agreeing, keepers=readings)
    own = reading(_without_keepers(logs, newest, final(), cause))
    own = replace(own, is_confirmed=Missing.COINS not in own.unknown)
    if not readings:
        return _completed(replace(own, silence=cause), readings=(), keepers=())
    statement = min(readings, key=partial(_distance, own))
    names = " and ".join(one.sealed.keeper for one in readings)
    doubt = f"{names} disagree" if len(readings) > 1 else f"only {names} answers"
    doubt += f" ({cause})" if cause else ""
    statement = replace(statement, unknown={**statement.unknown, Missing.CONFIRMATION: doubt})
    counted = [*readings, own] if own.is_confirmed else readings
    return _completed(statement, readings=counted, keepers=readings)


def _without_keepers(
    logs: AccountLogs, newest: Newest, final: SealedState, cause: str
) -> SealedState:
    """Return the chains' reading with the parts that only keepers know."""
    parts = [Missing.COINS] if may_hold_coins(logs, newest) else []
    parts += [Missing.COVER] if newest.traded else []
    parts += [Missing.PARAMETERS, Missing.DEBTS, Missing.REQUESTS]
    return replace(final, unknown={**final.unknown, **dict.fromkeys(parts, cause)})


def _read_events(
    logs: AccountLogs, newest: Newest, sources: Sequence[SealedState], *, with_requests: bool
) -> Events:
    """Return the events that the sources need. A chain whose logs fail is left out."""
    events: dict[ChainId, ChainLogs] = {}
    for chain in logs.connection.chains:
        cuts = [source.cut[chain.id] for source in sources if chain.id in source.cut]
        has_moved = any(_has_moved(chain, newest, source) for source in sources)
        if not (chain.vault and cuts and (with_requests or has_moved)):
            continue
        with suppress(FlowkeeperError):
            first = min(cuts) + 1
            is_unlisted = with_requests and any(source.requests is None for source in sources)
            if is_unlisted and _has_ever_withdrawn(logs.connection, newest, chain):
                first = max(chain.start_block, first - LOG_SPAN)
            events[chain.id] = logs.read(chain, first)
    return events


def _has_moved(chain: ChainSpec, newest: Newest, source: SealedState) -> bool:
    """Return whether a keeper's balances on a chain are not the newest ones."""
    legs = (leg for leg in newest.legs if leg.chain == chain.id and leg.kind is LegKind.COLLATERAL)
    sealed = {key: size for key, size in source.balances.items() if key[0] == chain.id and size}
    return bool(source.keeper) and sealed != {balance_key(leg): leg.size for leg in legs}


def _has_ever_withdrawn(connection: Connection, newest: Newest, chain: ChainSpec) -> bool:
    nonce = "Vault", "request_nonce", connection.account
    return any(connection.read(chain.id, vault, *nonce)[0] for vault in newest.vaults[chain.id])


def continued(
    connection: Connection,
    newest: Newest,
    sealed: SealedState,
    *,
    events: Events,
    with_requests: bool,
) -> Statement:
    """Return the statement by one source. Nothing is read."""
    chains = connection.chains
    unknown = dict(sealed.unknown)
    changes = balance_changes(chains, newest, sealed, events)
    if not changes.is_explained and any(leg.quote and not leg.size for leg in sealed.legs):
        unknown[Missing.DEBTS] = "the endpoint's events do not show whether they have been paid"
    if cause := _unknown_funding(newest, sealed):
        unknown.setdefault(Missing.DEBTS, cause)
    engine = Engine(_marks(newest, sealed))
    coins = [
        leg
        for leg in sealed.legs
        if leg.kind is LegKind.COLLATERAL and connection.spec.chain(leg.chain).ledger
    ]
    results = {
        chain: total - sealed.realised.get(chain, total) for chain, total in newest.realised.items()
    }
    shows_deposits = all(connection.spec.contracts_on(at.id).logs_deposits for at in chains)
    unlisted = Counter(results)
    unlisted.update(sealed.omitted)
    debts, unpaid = unsettled(newest, sealed, changes, unlisted, shows_deposits=shows_deposits)
    legs = [*newest.legs, *coins, *debts]
    charges = tuple(expected_charges(sealed.charges, newest.legs))
    for charge in (charge for charge in charges if charge.chain in results):
        unpaid[charge.chain] -= charge.amount_uusd
        results[charge.chain] -= charge.amount_uusd * charge.is_counted
    for chain, result in unpaid.items():
        legs = list(with_result(engine, legs, newest.vaults, chain, result))
    reported = reported_chains(connection.spec)
    trades = [
        change
        for chain, result in results.items()
        if chain in reported and (change := venue_change(chain, sealed.legs, newest.legs, result))
    ]
    deposits = [leg for leg in changes.deposits if leg.chain in reported]
    if not with_requests:
        unknown.pop(Missing.REQUESTS, None)
    elif unread := [str(chain.id) for chain in chains if _is_unread(chain, sealed, events)]:
        unknown[Missing.REQUESTS] = (
            f"the newest events of chain {', '.join(unread)} are not all read"
        )
    if newest.pending_unknown:
        unknown[Missing.PENDING] = newest.pending_unknown
    return Statement(
        replace(newest.state, charges=charges),
        newest,
        sealed,
        legs=tuple(sorted(legs, key=lambda leg: leg.key)),
        credits=newest.credits,
        engine=engine,
        view=KeepersView(engine, sealed.legs, deposits, trades),
        requests=requests_of(chains, newest, sealed, events) if with_requests else (),
        unknown=unknown,
        events=events,
        payments=unfinal_payments(sealed, changes, debts),
    ).estimated()


def _is_unread(chain: ChainSpec, sealed: SealedState, events: Events) -> bool:
    if chain.id not in events or chain.id not in sealed.cut:
        return bool(chain.vault)
    return (events[chain.id].unread or 0) > sealed.cut[chain.id]


def _unknown_funding(newest: Newest, sealed: SealedState) -> str:
    """Return why a position's funding is unknown, or an empty text."""
    for leg in sorted(positions_among(newest.legs) & sealed.positions, key=lambda leg: leg.key):
        is_read = (leg.chain, leg.venue, leg.market) in newest.funding
        if not is_read and (leg.chain, leg.market) not in sealed.funding:
            market = f"{symbol_text(leg.market)} on chain {leg.chain}"
            return f"the funding of {market} cannot be read while its feed is stale"
    return ""


def _marks(newest: Newest, sealed: SealedState) -> Marks:
    # A position has no newest funding index if it is closed at the head, or its feed is stale.
    funding = {
        (leg.chain, leg.venue, leg.market): sealed.funding.get((leg.chain, leg.market), leg.funding)
        for leg in sealed.positions
    }
    for leg in positions_among(newest.legs) - sealed.positions:
        funding[leg.chain, leg.venue, leg.market] = leg.funding
    return Marks(
        newest.prices,
        {**funding, **newest.funding},
        sealed.parameters.margin,
        {**sealed.ages, **newest.ages},
        sealed.payable,
    )


def _distance(one: Statement, other: Statement) -> int:
    """Return the largest relative difference between two readings' figures, in ppm."""
    if replace(one.sealed, keeper="") == replace(other.sealed, keeper=""):
        return 0
    pairs = (one.margin(), other.margin()), (one.keepers_margin(), other.keepers_margin())
    figures = [
        figure
        for first, second in pairs
        if isinstance(first, AccountMargin) and isinstance(second, AccountMargin)
        for figure in ((first.equity, second.equity), (first.requirement, second.requirement))
    ]
    if one.sealed.requests is not None and other.sealed.requests is not None:
        figures += zip(_funds(one), _funds(other), strict=True)
    # Equal figures can hide other positions or margins, by which a close would be judged.
    is_unlike = one.sealed.positions != other.sealed.positions
    if one.sealed.keeper and other.sealed.keeper:
        is_unlike |= one.sealed.parameters.margin != other.sealed.parameters.margin
    return PPM * is_unlike + max(
        (max(0, abs(a - b) - PPM) * PPM // max(1, abs(a), abs(b)) for a, b in figures), default=0
    )


def _funds(statement: Statement) -> tuple[int, int]:
    """Return the collateral that is not free, and the loans."""
    state = statement.state
    lent = sum(loan.yours_uusd + loan.joining_uusd for loan in statement.sealed.loans)
    return (state.equity_uusd or 0) - (state.free_collateral_uusd or 0), lent


def _completed(
    statement: Statement, readings: Sequence[Statement], keepers: Sequence[Statement]
) -> Statement:
    """Return a statement with the readings that count, and its state with what is not a figure."""
    sealed, unknown = statement.sealed, statement.unknown
    requests = tuple(_agreed(request, keepers) for request in statement.requests)
    state = replace(
        statement.state,
        unread_chains=tuple(sorted(statement.traded - sealed.realised.keys())),
        pools=sealed.pools,
        deleveraging=sealed.deleveraging,
        warnings=sealed.warnings,
        cover_unknown=unknown.get(Missing.COVER, ""),
        unknown={part.value: cause for part, cause in unknown.items()},
        requests=requests,
        loans=sealed.loans,
        coin_payments=sealed.coin_payments,
    )
    return replace(
        statement,
        state=state,
        requests=requests,
        readings=tuple(readings),
        trigger_chains=frozenset(at for keeper in keepers for at in keeper.sealed.trigger_chains),
    )


def _agreed(request: AccountRequest, keepers: Sequence[Statement]) -> AccountRequest:
    """Return a request as most keepers report it. In a tie, it has not ended, or is unknown."""
    key = request.kind, request.chain, request.number, request.time
    reports = [found for keeper in keepers if (found := keeper.request(*key))]
    by_state: Mapping[RequestState, AccountRequest] = {at.state: at for at in (*reports, request)}
    votes = Counter(at.state for at in reports if at.state is not RequestState.UNKNOWN)
    leading = [state for state, count in votes.items() if count == max(votes.values())]
    if len(leading) <= 1:
        return by_state[leading[0]] if leading else request
    for state in (RequestState.WAITING, RequestState.ACCEPTED):
        if state in leading:
            return by_state[state]
    return with_fields(request, state=RequestState.UNKNOWN, reason=None, servable=None)
