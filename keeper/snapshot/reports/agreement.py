"""Agree on the members' reports in each view. At most f members are Byzantine.

    f + 1 report a fact ─▶ agreed ─┬▶ f + 1 report a newer one ─▶ replaced
                                   ├▶ the cut includes it ─▶ removed
                                   └▶ at most f confirm it for `DOUBT_S` ─▶ removed

Trades and cancellations must be reported identically. Of the sums of deposits, the (f + 1)-th
largest counts, because anyone can raise an account's sum in every block. A request for credit
counts only in its view.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from dataclasses import replace

from keeper.common.abi import word
from keeper.common.units import ChainId
from keeper.contracts.records import perps
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.perps import CreditRequest
from keeper.contracts.records.vault import WITHDRAW_REQUESTED_TOPIC
from keeper.margin.book import Book
from keeper.settings.network import NetworkSpec
from keeper.snapshot.clearing.breakers import is_cursed
from keeper.snapshot.decisions import Context
from keeper.snapshot.reports.advances import next_advances, with_advances
from keeper.snapshot.reports.answers import final_deposits
from keeper.snapshot.reports.facts import (
    MAX_ANSWERS,
    MAX_CONFIRMED,
    NO_FACT,
    STATE_KEY,
    AgreedReports,
    Fact,
    FactKey,
    FactKind,
    Facts,
    MemberReport,
    Unfinalized,
    agreed_in,
    decode_report,
    encode_agreed,
)

DOUBT_S = 20
"""A fact outlasts its support by this long: two polls of a rollup, or the views of faulty leaders
that attach the observations of lagging members."""
MAX_LAG_VIEWS = 32
"""A member whose final view is older confirms nothing, because it may not know the agreed facts."""
ENDANGERED_PPM = 1_500_000
"""Members report the facts of accounts below this health factor. Keepers bid in advance only far
below it, so after a larger price jump an auction takes longer than a report."""


def reported_chains(network: NetworkSpec) -> list[ChainId]:
    """Return the chains whose unfinalized events count. That is unsafe on older contracts."""
    return [
        spec.id
        for spec in network.chains
        if not spec.ledger
        for contracts in (network.contracts_on(spec.id),)
        if contracts.credit_names_losses and contracts.award_names_position
    ]


def endangered(book: Book) -> list[bytes]:
    """Return the unhealthy accounts and then those near liquidation, each the largest first."""

    def ranked() -> list[bytes]:
        unhealthy, near = book.columns.unhealthy, book.columns.near(ENDANGERED_PPM)
        return [*book.largest(unhealthy), *book.largest(near & ~unhealthy)]

    return book.cached("endangered", (), ranked)


def with_reports(context: Context) -> tuple[Context, bytes]:
    """Return a view's inputs with its `unfinalized` events, and the next agreed state."""
    states = context.previous_states
    reports = [decode_report(seen.body.reports) for seen in context.observed if seen.body.reports]
    if not reports and STATE_KEY not in states:
        return context, b""
    chains = {
        chain
        for chain in reported_chains(context.network)
        if chain in context.cut and not is_cursed(states, chain)
    }
    before, requests = agreed_in(states), _agreed_requests(context, reports, chains)
    after = _agreed_facts(context, before, reports, chains)
    after = replace(after, advances=next_advances(context, after, requests))
    confirming = Counter(chain for report in reports for chain in _confirmed_by(context, report))
    current = frozenset(chain for chain in chains if confirming[chain] > context.faults)
    unfinalized = Unfinalized(after.facts, requests, current=current)
    unfinalized = with_advances(context, unfinalized, after.advances)
    state = states.get(STATE_KEY, b"") if after == before else encode_agreed(after)
    return replace(context, unfinalized=unfinalized), state


def _confirmed_by(context: Context, report: MemberReport) -> set[ChainId]:
    return set(report.confirms if report.view >= context.view - MAX_LAG_VIEWS else ())


def _agreed_requests(
    context: Context, reports: Sequence[MemberReport], chains: Collection[ChainId]
) -> list[CreditRequest]:
    """Return each account's newest request per chain, unless the cut has it or a later one."""
    counts = Counter(request for report in reports for request in set(report.requests))
    agreed = (seen for seen, count in counts.items() if count > context.faults)
    newest = {}
    for chain, account, limit, nonce in sorted(agreed, key=lambda seen: (seen[3], seen)):
        if chain in chains:
            spec, records = context.network.chain(chain), context.tables[chain]
            credit = perps.credit_limit(spec, records, account)
            final = perps.credit_request_index(spec, records).get(account)
            if nonce > max(credit.nonce, final.nonce if final else 0):
                newest[chain, account] = CreditRequest(chain, credit.venue, account, limit, nonce)
    return list(newest.values())


def _agreed_facts(
    context: Context,
    before: AgreedReports,
    reports: Sequence[MemberReport],
    chains: Collection[ChainId],
) -> AgreedReports:
    """Return the state with this view's facts and doubts."""
    named = defaultdict[FactKey, list[Fact]](list)
    confirming, correcting = Counter[ChainId](), Counter[FactKey]()
    for report in reports:
        confirms = _confirmed_by(context, report)
        confirming.update(confirms)
        for key, fact in report.facts.items():
            named[key].append(fact)
            correcting[key] += key[1] in confirms
    facts, doubted, now_s = {}, {}, context.now_ms // 1000
    for key in before.facts.keys() | named.keys():
        if (chain := key[1]) not in chains:
            continue
        old, new, support = before.facts.get(key, NO_FACT), NO_FACT, confirming[chain]
        if votes := named.get(key):
            new = _reported(key, votes, context.faults)
            support += sum(_supports(key, vote, old) for vote in votes) - correcting[key]
        since = before.doubted.get(key, now_s) if support <= context.faults else None
        if new.level > old.level or (since is not None and now_s >= since + DOUBT_S):
            old, since = new, None
        if old.level > 0 and old.level > _final_level(context, key):
            facts[key] = old
            if since is not None:
                doubted[key] = since
    for key in _beyond_limits(context, facts, before):
        del facts[key]
        doubted.pop(key, None)
    return replace(before, facts=facts, doubted=doubted)


def _reported(key: FactKey, votes: Sequence[Fact], faults: int) -> Fact:
    """Return the newest fact that f + 1 votes support, or `NO_FACT`. Votes are in member order."""
    if len(votes) <= faults:
        return NO_FACT
    if key[0].is_sum:
        return Fact(sorted((vote.level for vote in votes), reverse=True)[faults])
    supported = (vote for vote, count in Counter(votes).items() if count > faults)
    return max(supported, key=lambda vote: vote.level, default=NO_FACT)


def _supports(key: FactKey, vote: Fact, fact: Fact) -> bool:
    return vote.level >= fact.level if key[0].is_sum else vote == fact


def _final_level(context: Context, key: FactKey) -> int:
    if key[0] is FactKind.CANCELLED:
        _, chain, account, vault, token = key
        data = context.tables[chain].get(vault, WITHDRAW_REQUESTED_TOPIC, account, word(token))
        amount, nonce = unsigned(data or b"", 0), unsigned(data or b"", 2)
        return nonce - bool(amount)  # an open request has yet to be cancelled
    return context.cut[key[1]].number if key[0] is FactKind.TRADES else final_deposits(context, key)


def _beyond_limits(context: Context, facts: Facts, before: AgreedReports) -> list[FactKey]:
    """Return the least urgent answers and the newest confirmed deposits, if there are too many."""
    confirmed = [key for key in facts if key[0] is FactKind.CONFIRMED]
    confirmed.sort(key=lambda key: (key not in before.advances, key not in before.facts, key))
    places = MAX_ANSWERS
    if len(facts) - len(confirmed) <= places:
        return confirmed[MAX_CONFIRMED:]
    ranks = {account: rank for rank, account in enumerate(endangered(context.book))}
    answers = sorted(facts.keys() - confirmed, key=lambda key: (ranks.get(key[2], len(ranks)), key))
    return confirmed[MAX_CONFIRMED:] + answers[places:]
