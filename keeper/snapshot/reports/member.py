"""Choose what one member reports in a tick.

A report has room for about 50 entries, so it lists only what the agreed state lacks: requests for
credit, corrections of agreed facts, and new facts. Every member uses the same order, so
that f + 1 of them name the same entries when not all fit.

Deposits are left out until they add about a dollar, because anyone can deposit for any account.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from heapq import nlargest, nsmallest
from itertools import islice, zip_longest
from typing import NamedTuple

from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.settings.rules import MIN_CAPITAL_UUSD
from keeper.snapshot.clearing.credit import credits_in_flight, is_answerable
from keeper.snapshot.decision_fields import AwardFields, fields_of
from keeper.snapshot.dust import dust_filter_in
from keeper.snapshot.reports.agreement import endangered, reported_chains
from keeper.snapshot.reports.answers import deposits_in
from keeper.snapshot.reports.events import RecentEvents, Stake
from keeper.snapshot.reports.facts import (
    MAX_ANSWERS,
    MAX_CONFIRMED,
    NO_FACT,
    REPORT_CODEC,
    Fact,
    FactKey,
    FactKind,
    Facts,
    MemberReport,
    SeenRequest,
    agreed_in,
)
from keeper.snapshot.types import EpochSetting, Snapshot

MAX_REPORT_BYTES, COMMITTEE_BYTES = 6 * 1024, 96 * 1024
"""The limits of one report, and of all members' together. They leave an observation room for bids,
and a proposal room for the largest payload.

Flood: each account with $100 can add a request or an answer in every block. The smallest wait for a
later tick, and members raise `answers_full` while answers wait.
"""
BYTES_PER_REQUEST = 128
"""A report has one request for this many bytes of its limit, so requests take about half."""
MAX_LIMIT = 2**64
"""No collateral covers a larger credit, whose digits would only fill the report."""

_Entries = list[tuple[FactKey, Fact]]
_Chains = Mapping[ChainId, RecentEvents]
_DustAmounts = Mapping[ChainId, Mapping[bytes, int]]
"""Each token's amount that is worth about a dollar."""
_DustTest = Callable[[FactKey, Fact], bool]


class ChosenReport(NamedTuple):
    """The `reports` of a member's observation, and the accounts whose answers had no room in it."""

    encoded: bytes = b""
    left_out: int = 0


def report_limit(members: int) -> int:
    """Return the bytes that one member's report may have in a committee of this size."""
    return min(MAX_REPORT_BYTES, COMMITTEE_BYTES // members)


def member_report(
    setting: EpochSetting, snapshot: Snapshot, events: Iterable[RecentEvents], tick: int
) -> ChosenReport:
    """Return a member's report, and prune its events up to the cut.

    Args:
        setting: the epoch's constants.
        snapshot: the member's newest final view.
        events: the logs of each chain that it has just read up to the head.
        tick: the observation's tick.
    """
    cut, chains = snapshot.cut, {}
    reported = reported_chains(setting.network)
    for recent in events:
        if recent.chain in reported and recent.chain in cut:
            recent.prune(cut[recent.chain].number)
            if recent.since == cut[recent.chain].number:  # otherwise it lacks some blocks
                chains[recent.chain] = recent
    agreed = agreed_in(snapshot.state.rules).facts
    if not agreed and not any(recent.logs for recent in chains.values()):
        return ChosenReport()
    limit = report_limit(len(setting.members))
    amounts = _dust_amounts(setting, snapshot)
    confirmed = _confirmed(setting, snapshot, chains, amounts)
    values = {key: _value_uusd(setting, snapshot, key, fact) for key, fact in confirmed.items()}
    deposited = {key[2]: values[key] for key in sorted(values, key=values.__getitem__)}
    waiting = _open_requests(snapshot, chains, deposited)
    requests = _chosen_requests(waiting, limit // BYTES_PER_REQUEST, tick)
    is_dust, stake = _dust_test(snapshot, amounts), stakes_in(snapshot)
    corrections = sorted(
        (entry for entry in _corrections(agreed, chains, confirmed) if not is_dust(*entry)),
        key=lambda entry: (entry[1].follows(agreed[entry[0]]), -stake(entry[0][2]), entry),
    )
    asking = {account for _, account, _, _ in waiting}
    deposits = _new_deposits(agreed, values, asking)
    # Corrections alternate with new answers, because anyone can cause either with small deposits.
    turns = zip_longest(corrections, _new_answers(snapshot, chains, is_dust))
    answers = [entry for turn in turns for entry in turn if entry]
    entries = answers.copy()
    for at, key in enumerate(deposits):  # the largest newcomer does not wait for small answers
        entries.insert(0 if not at and key[2] in asking else len(entries), (key, confirmed[key]))
    view = snapshot.header.view
    room = limit - len(REPORT_CODEC.encode(MemberReport(tuple(chains), requests, view=view)))
    facts = _fitting(entries, room)
    # Silence confirms a fact, which must not happen after a reorg. One that is only outdated may
    # stand, because anyone could otherwise end all of a chain's facts with many small changes.
    unconfirmed = {
        key[1] for key, fact in corrections if key not in facts and not fact.follows(agreed[key])
    }
    confirms = tuple(sorted(chains.keys() - unconfirmed))
    encoded = REPORT_CODEC.encode(MemberReport(confirms, requests, facts, view))
    return ChosenReport(encoded, len({key[2] for key, _ in answers if key not in facts}))


def stakes_in(snapshot: Snapshot) -> Stake:
    """Return each account's equity or maintenance margin. One with an agreed fact has a stake."""
    book, agreed = snapshot.book, agreed_in(snapshot.state.rules).facts
    known = {key[2] for key in agreed}
    return lambda account: max(book.equity(account) or 0, book.mmr(account) or 0, account in known)


def _dust_amounts(setting: EpochSetting, snapshot: Snapshot) -> _DustAmounts:
    by_asset = dust_filter_in(snapshot.state.rules).tokens
    return {
        spec.id: {token.address: by_asset.get(token.asset, 0) for token in spec.tokens}
        for spec in setting.network.chains
    }


def _confirmed(
    setting: EpochSetting, snapshot: Snapshot, chains: _Chains, amounts: _DustAmounts
) -> Facts:
    """Return the confirmed deposits on the chains with an allowance, without dust."""
    facts: dict[FactKey, Fact] = {}
    for terms in snapshot.parameters(setting).margin.chains:
        if terms.confirmations and terms.chain in chains:
            facts |= chains[terms.chain].confirmed(terms.confirmations, amounts[terms.chain])
    return facts


def _value_uusd(setting: EpochSetting, snapshot: Snapshot, key: FactKey, fact: Fact) -> int:
    """Return the value of a sum of deposits; 0 without a price."""
    _, chain, _, _, address = key
    token = next(token for token in setting.network.chain(chain).tokens if token.address == address)
    price = snapshot.state.prices.get(token.asset)
    return int(fact.level * price.price_e8 // 10 ** (token.decimals + 2)) if price else 0


def least_confirmed_uusd(taken: int) -> int:
    """Return the least deposit that members report while so many places of them are taken.

    It doubles seven times over the second half of the places, so small deposits cannot take all.
    """
    return MIN_CAPITAL_UUSD << max(0, 16 * taken // MAX_CONFIRMED - 8)


def _new_deposits(
    agreed: Facts, values: Mapping[FactKey, int], asking: Container[bytes]
) -> Iterator[FactKey]:
    """Yield the confirmed deposits that get a place: those with a request, and then the largest."""
    taken = sum(key[0] is FactKind.CONFIRMED for key in agreed)
    for key in sorted(values, key=lambda key: (key[2] not in asking, -values[key], key)):
        has_place = taken < MAX_CONFIRMED and values[key] >= least_confirmed_uusd(taken)
        if has_place and key not in agreed:
            taken += 1
            yield key


def _open_requests(
    snapshot: Snapshot, chains: _Chains, deposited: Mapping[bytes, int]
) -> dict[SeenRequest, int]:
    """Return the unanswered requests of funded accounts, each chain's newest first.

    Each has its stake: the credit, as far as the account's funds could cover it.
    """
    least, by_chain, stakes = MIN_CAPITAL_UUSD, [], {}
    for chain, recent in sorted(chains.items()):
        requests = recent.requests(lambda at: at in deposited or at in snapshot.legs)
        in_flight = credits_in_flight(snapshot.state.outstanding if requests else (), chain)
        for request in requests:
            _, account, limit, nonce = request
            if is_answerable(nonce, in_flight.get(account, ())) and 0 < limit < MAX_LIMIT:
                equity = snapshot.book.equity(account) or 0
                if account in deposited or equity >= least:
                    stakes[request] = min(limit, max(equity, deposited.get(account, 0)))
        by_chain.append(list(filter(stakes.__contains__, requests)))
    return {it: stakes[it] for turn in zip_longest(*by_chain) for it in turn if it}


def _chosen_requests(
    stakes: Mapping[SeenRequest, int], count: int, tick: int
) -> tuple[SeenRequest, ...]:
    """Return the largest requests, the newest, and a sample, so that refused ones block none."""
    largest = nlargest(count // 3, stakes, stakes.__getitem__)
    sample = nsmallest(count, stakes, lambda request: keccak(tick.to_bytes(8) + request[1]))
    chosen = dict.fromkeys([*largest, *islice(stakes, count // 3), *sample])
    return tuple(sorted(islice(chosen, count)))


def _corrections(
    agreed: Facts, chains: _Chains, confirmed: Facts
) -> Iterator[tuple[FactKey, Fact]]:
    """Yield what this member sees instead of each agreed fact that it does not see.

    An agreed fact stands if its account's logs were dropped, because only a reorg can undo it.
    """
    for key, fact in agreed.items():
        kind, chain, account, _, _ = key
        if chain in chains and account not in chains[chain].dropped:
            own = confirmed if kind is FactKind.CONFIRMED else chains[chain].facts_of(account)
            if (seen := own.get(key, NO_FACT)) != fact:
                yield key, seen


def _dust_test(snapshot: Snapshot, amounts: _DustAmounts) -> _DustTest:
    """Return a test of whether a sum of deposits adds only dust to the agreed or the final one."""
    agreed = agreed_in(snapshot.state.rules).facts

    def is_dust(key: FactKey, fact: Fact) -> bool:
        kind, chain, _, _, token = key
        if kind is not FactKind.DEPOSITS or snapshot.cache is None:
            return False
        known = agreed.get(key)
        counted = known.level if known else deposits_in(snapshot.cache.sources.tables, key)
        return 0 <= fact.level - counted < amounts.get(chain, {}).get(token, 0)

    return is_dust


def _new_answers(snapshot: Snapshot, chains: _Chains, is_dust: _DustTest) -> _Entries:
    """Return the endangered accounts' facts that are not agreed yet, the most urgent first."""
    ranked = endangered(snapshot.book)
    active = set[bytes]().union(*(recent.by_account.keys() & ranked for recent in chains.values()))
    seen = (
        entry
        for account in filter(active.__contains__, ranked)
        for chain in sorted(chains)
        for entry in chains[chain].facts_of(account).items()
    )
    agreed = agreed_in(snapshot.state.rules).facts
    answers = (entry for entry in seen if entry[0] in agreed or not is_dust(*entry))
    places = MAX_ANSWERS
    new = [(key, fact) for key, fact in islice(answers, places) if key not in agreed]
    # In a crash, most trades are executed awards, which the rules count already.
    awarded = {
        fields_of(decision, AwardFields).account
        for decision in (snapshot.state.outstanding if new else ())
        if decision.kind == "Award"
    }
    return sorted(new, key=lambda entry: bool(entry[1].positions) and entry[0][2] in awarded)


def _fitting(entries: _Entries, room: int) -> Facts:
    """Return the first entries that fit into some bytes, without any that alone is too large."""
    facts, left = {}, room
    for key, fact in entries:
        size = len(REPORT_CODEC.encode(MemberReport(facts={key: fact})))
        if size <= left:
            facts[key], left = fact, left - size
        elif size <= room:
            break
    return facts
