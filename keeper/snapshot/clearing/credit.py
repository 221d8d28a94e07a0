"""Credit: collateral anywhere lets an account open positions at a venue, up to a limit, for a time.

    CreditRequested(account, limit, nonce) on the venue's chain
        └─ free collateral with this limit counted ≥ 0, nobody leaving, breakers allow
             └─▶ Credit(account, limit, nonce, expiry) ─▶ Perps

Who owes more than it has and holds no position has its credits taken back unasked.

A request is recognised by its event and nonce: it is answered once, and again only when the answer
expired without having arrived. Source: docs/explanation/clearing.md.
"""

from collections import Counter
from dataclasses import dataclass
from functools import cache, partial

from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, ceil_div
from keeper.contracts.leaves import CREDIT
from keeper.contracts.port import Records
from keeper.contracts.records import perps
from keeper.contracts.records.perps import CreditRequest
from keeper.contracts.records.positions import system_accounts
from keeper.contracts.records.vault import exiting
from keeper.margin.breaker import Action
from keeper.settings.network import ChainSpec
from keeper.snapshot import clock
from keeper.snapshot.bounds import LOOKED_AT, OF_ONE_ACCOUNT, drawn, room
from keeper.snapshot.breaker_levels import countable, slowed, stopped
from keeper.snapshot.clearing.outstanding import (
    field_int,
    free_collateral,
    is_fresh,
    legs_after_releases,
    living_limits,
)
from keeper.snapshot.decisions import Context, Decision, DecisionRule

MAX_PER_VIEW = 48
"""Credits of one view: with releases and transfers they stay far below the largest proposal."""


@dataclass(frozen=True, slots=True)
class CreditRule(DecisionRule):
    """Answers requests for credit; it keeps no state of its own."""

    name: str = "credit"

    def derive(self, context: Context, state: bytes) -> tuple[bytes, tuple[Decision, ...]]:
        """Return the credits of this view."""
        engine = context.engine
        limits = living_limits(context, context.outstanding)
        most = room(context, "Credit", MAX_PER_VIEW)
        shut = cache(partial(stopped, context, Action.INCREASE))
        made = _taken_back(context)[:most]
        asked = [
            request
            for spec, records in context.seen_chains()
            for request in _open_requests(context, spec, records)
        ]
        for request in drawn(context, asked, lambda one: one.account)[:LOOKED_AT]:
            if len(made) >= most:
                break
            place = (request.chain, request.venue)
            lent = dict(limits.get(request.account, {}))
            lent[place] = max(request.limit, lent.get(place, 0))
            legs = context.legs.get(request.account, ())
            legs = legs_after_releases(context.network, request.account, legs, context.outstanding)
            sure = [leg for leg in legs if _counts(context, leg, shut(request.chain, leg.market))]
            free = free_collateral(engine, countable(context, engine, sure), lent)
            if free is None or free < _extra(context, request) or not is_fresh(context, sure):
                continue
            if any(leg.size and shut(request.chain, leg.market) for leg in sure):
                continue
            if leaving(context, request.account):
                continue
            limits[request.account] = lent
            made.append(_decision(context, request))
        return b"", tuple(sorted(made, key=lambda decision: decision.order))


def _counts(context: Context, leg: Leg, is_shut: bool) -> bool:
    """Return whether a leg matters to who asks for credit.

    Collateral whose price is in doubt secures nothing. It refuses nobody what the rest secures:
    anybody may give an account some.
    """
    if leg.kind is not LegKind.COLLATERAL:
        return True
    return leg.size > 0 and not is_shut and is_fresh(context, (leg,))


def _taken_back(context: Context) -> list[Decision]:
    """Return credits of 0 for who owes more than it has and holds no position.

    Its loss is insured only when it can win nothing any more: with a credit that lives it could.
    """
    least = context.parameters.clearing.transfer_minimum
    flying = {
        (decision.chain, decision.fields[0])
        for decision in context.outstanding
        if decision.kind == CREDIT.name
    }
    made, apart = [], system_accounts(context.network)
    for spec, records in context.seen_chains():
        now, asked = clock.shown(context, spec.id), dict[bytes, int]()
        for account, given in perps.credit_limits(spec, records).items():
            margin = context.margins.get(account)
            if (
                account in apart
                or not given.limit
                or now > given.expiry
                or margin is None
                or margin.equity > -least
            ):
                continue
            legs = context.legs[account]
            if (spec.id, account) in flying or any(
                leg.size for leg in legs if leg.kind is LegKind.PERP
            ):
                continue
            asked = asked or {
                request.account: request.nonce for request in perps.credit_requests(spec, records)
            }
            nonce = max(given.nonce + 1, asked.get(account, 0))
            made.append(_decision(context, CreditRequest(spec.id, given.venue, account, 0, nonce)))
    return made


def _extra(context: Context, request: CreditRequest) -> int:
    """Return the free collateral that a slowed increase wants on top, µUSD."""
    slow = slowed(context, Action.INCREASE, request.chain)
    return (
        ceil_div(request.limit * context.parameters.breakers.slow_initial_ppm, PPM) if slow else 0
    )


def _open_requests(context: Context, spec: ChainSpec, records: Records) -> list[CreditRequest]:
    """Return requests that are neither answered on their chain nor on their way.

    One for nothing is answered only where it takes something back: members bring every answer.
    """
    if stopped(context, Action.INCREASE, spec.id):
        return []
    given = perps.credit_limits(spec, records)
    flying = {
        (decision.fields[0], field_int(decision, 2))
        for decision in context.outstanding
        if decision.kind == "Credit" and decision.chain == spec.id
    }
    busy = Counter(account for account, _ in flying)
    found = []
    for request in perps.credit_requests(spec, records):
        known = given.get(request.account)
        new = known is None or request.nonce > known.nonce
        useful = request.limit or request.account in busy or (known is not None and known.limit)
        waits = (request.account, request.nonce) in flying
        if new and useful and not waits and busy[request.account] < OF_ONE_ACCOUNT:
            found.append(request)
    return found


def leaving(context: Context, account: bytes) -> bool:
    """Return whether the account is leaving any vault by itself: its collateral may be gone."""
    return any(
        exiting(context.network.chain(chain), records, account)
        for chain, records in sorted(context.tables.items())
    )


def _decision(context: Context, request: CreditRequest) -> Decision:
    expiry = clock.until(context, request.chain, context.parameters.clearing.credit_blocks)
    return context.decide(
        CREDIT,
        request.chain,
        request.venue,
        key=request.chain.to_bytes(8, "big") + request.account,
        fields=(request.account, request.limit, request.nonce, expiry),
        expiry=expiry,
        holds=((request.account, request.limit),),
    )
