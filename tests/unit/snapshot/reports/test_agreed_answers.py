"""Exact cases of the reports that count in a view, and of the legs that follow from them."""

from dataclasses import replace

import pytest

from keeper.chain.index.observation import ObservationBody
from keeper.common.storage.codec import Codec
from keeper.contracts.records.perps import (
    CREDIT_REQUESTED_TOPIC,
    CREDIT_SET_TOPIC,
    REALISED_TOPIC,
)
from keeper.contracts.records.vault import DEPOSITED_TOPIC
from keeper.snapshot.decisions import AttachedObservation
from keeper.snapshot.reports import agreement
from keeper.snapshot.reports.agreement import endangered, reported_chains, with_reports
from keeper.snapshot.reports.answers import reported_size, with_answers
from keeper.snapshot.reports.facts import (
    NO_FACT,
    REPORT_CODEC,
    STATE_KEY,
    AgreedReports,
    DepositAdvance,
    Fact,
    FactKind,
    MemberReport,
    Unfinalized,
    agreed_in,
    encode_agreed,
)
from tests.support.models.clearing import (
    BTC,
    E8,
    ETH,
    UNIT,
    USD,
    WETH,
    A,
    B,
    address,
)
from tests.support.models.logged_context import (
    BLOCK,
    MEMBERS,
    NOW,
    VIEW,
    balance,
    context,
    log,
    padded,
    position,
)
from tests.support.models.orders import CURRENT

ACCOUNT = padded(1)
TRADES = FactKind.TRADES, B, ACCOUNT, b"", b""
FINAL = log(A, "Vault", (DEPOSITED_TOPIC, ACCOUNT, address(A, "USDC")), 70)


def deposits(number=1, kind=FactKind.DEPOSITS):
    return kind, A, padded(number), address(A, "Vault"), address(A, "USDC")


def agree(reports, *logs, before=None, **view):
    bodies = [b"junk", *map(REPORT_CODEC.encode, reports)]
    observed = tuple(
        AttachedObservation(index, MEMBERS[index], ObservationBody(0, reports=body))
        for index, body in enumerate(bodies)
    )
    states = {STATE_KEY: encode_agreed(before)} if before else {}
    inputs, state = with_reports(context(*logs, observed=observed, previous_states=states, **view))
    return agreed_in({STATE_KEY: state}), inputs.unfinalized.requests


@pytest.mark.parametrize(
    ("changes", "chains"), [({}, [A, B]), ({"version": 4}, [A]), ({"ledger": "bitcoin"}, [A])]
)
def test_reports_need_the_fifth_rules_and_contracts(changes, chains):
    network = replace(CURRENT, chains=(CURRENT.chain(A), replace(CURRENT.chain(B), **changes)))
    assert reported_chains(network) == chains


@pytest.mark.parametrize(
    ("nonces", "final", "agreed"),
    [
        ([[1], [1]], None, [1]),
        ([[1, 1], [2]], None, []),
        ([[2, 1], [2, 1]], None, [2]),
        ([[2], [2]], CREDIT_SET_TOPIC, []),
        ([[1], [1]], CREDIT_SET_TOPIC, []),
        ([[2], [2]], CREDIT_REQUESTED_TOPIC, []),
        ([[3], [3]], CREDIT_REQUESTED_TOPIC, [3]),
    ],
)
def test_the_newest_request_of_two_members_counts_if_it_follows_the_final_nonce(
    nonces, final, agreed
):
    reports = [
        MemberReport(requests=tuple((B, ACCOUNT, 90 - nonce, nonce) for nonce in seen))
        for seen in nonces
    ]
    logs = [log(B, "Perps", (final, ACCOUNT), 50, 2, NOW)] if final else []
    assert [request.nonce for request in agree(reports, *logs)[1]] == agreed
    assert not agree(reports, times={A: NOW})[1]


@pytest.mark.parametrize("above", [-1, 0, 1])
def test_a_fact_counts_only_above_the_cut(above):
    facts = {TRADES: Fact(BLOCK + above), deposits(): Fact(70 + above), deposits(2): Fact(above)}
    unknown = {(FactKind.TRADES, chain, ACCOUNT, b"", b""): Fact(1) for chain in range(20)}
    assert agree([MemberReport(facts=facts | unknown)] * 2, FINAL)[0].facts == (
        facts if above > 0 else {}
    )


@pytest.mark.parametrize(
    ("level", "lag", "doubted_for", "expected"),
    [
        (None, 32, 20, (90, None)),
        (None, 33, 19, (90, NOW - 19)),
        (None, 33, 20, (0, None)),
        (None, 33, 21, (0, None)),
        (89, 0, 19, (90, NOW - 19)),
        (90, 0, 20, (90, None)),
        (91, 0, 20, (90, None)),
        (90, 33, 20, (90, None)),
    ],
)
def test_a_sum_of_90_needs_a_second_member_that_confirms_it_or_sees_as_much(
    level, lag, doubted_for, expected
):
    key = deposits()
    second = MemberReport((A,), facts={key: Fact(level)} if level else {}, view=VIEW - lag)
    state, _ = agree(
        [MemberReport((A,), view=VIEW), second],
        before=AgreedReports({key: Fact(90)}, {key: NOW - doubted_for}),
    )
    assert (state.facts.get(key, NO_FACT).level, state.doubted.get(key)) == expected


@pytest.mark.parametrize(
    ("places", "answers", "confirmed"),
    [(1, [2], [3]), (2, [2, 3], [2, 3]), (3, [1, 2, 3], [1, 2, 3])],
)
def test_endangered_accounts_and_earlier_deposits_keep_their_places(
    monkeypatch, places, answers, confirmed
):
    monkeypatch.setattr(agreement, "MAX_ANSWERS", places)
    monkeypatch.setattr(agreement, "MAX_CONFIRMED", places)
    new, known, advanced = (deposits(number, FactKind.CONFIRMED) for number in (1, 2, 3))
    facts = dict.fromkeys([new, known, advanced, *map(deposits, (1, 2, 3))], Fact(9))
    before = AgreedReports(
        {known: Fact(9), advanced: Fact(9)}, {}, {advanced: DepositAdvance(9, E8, NOW, 0)}
    )
    state, _ = agree(
        [MemberReport(facts=facts)] * 2,
        position(padded(2), 2 * UNIT),
        position(padded(3), UNIT),
        before=before,
    )
    assert [key[2][-1] for key in sorted(state.facts)] == answers + confirmed


def test_accounts_near_liquidation_follow_the_unhealthy_ones():
    logs = [position(padded(1), UNIT), position(padded(2), 2 * UNIT), position(padded(3), 2 * UNIT)]
    required = context(*logs).margins[padded(2)].mmr
    view = context(
        *logs, balance(padded(2), required * 13 // 10, B), balance(padded(3), required * 2, B)
    )
    assert endangered(view.book) == [padded(1), padded(2)]


HALVED = Fact(BLOCK + 1, ((ETH, UNIT, -2_000 * USD, 0),))


@pytest.mark.parametrize(
    ("cash", "facts", "gain", "size"),
    [
        (1, {deposits(): Fact(71)}, 1, 2),
        (9, {deposits(): Fact(69)}, 0, 2),
        (1, {deposits(): Fact(170), deposits(kind=FactKind.CONFIRMED): Fact(90)}, 100, 2),
        (1, {TRADES: HALVED}, 0, 1),
        (1, {TRADES: replace(HALVED, realised=(-17,))}, -12, 1),
        (900, {TRADES: HALVED, deposits(): Fact(170)}, 0, 2),
    ],
)
def test_an_unhealthy_account_gains_what_exceeds_its_final_sums(cash, facts, gain, size):
    logs = (
        FINAL,
        balance(ACCOUNT, cash * USD),
        position(ACCOUNT, 2 * UNIT),
        log(B, "Perps", (REALISED_TOPIC, ACCOUNT), -5),
    )
    view = context(*logs, unfinalized=Unfinalized(facts))
    judged = with_answers(view)
    assert judged.book.equity(ACCOUNT) - view.book.equity(ACCOUNT) == gain
    assert sum(leg.size for leg in judged.legs[ACCOUNT] if leg.market == ETH) == size * UNIT
    assert with_answers(view, skipped=[ACCOUNT]) is view


@pytest.mark.parametrize(("market", "size"), [(ETH, UNIT), (BTC, None), (WETH, None)])
def test_only_a_traded_market_has_a_reported_size(market, size):
    view = context(unfinalized=Unfinalized({TRADES: HALVED}))
    assert reported_size(view, (B, ACCOUNT, b"", market)) == size


@pytest.mark.parametrize(
    ("levels", "faults", "agreed"),
    [((80, 90), 1, 80), ((90, 70, 80), 1, 80), ((90, 70, 80), 2, 70), ((80, 90), 2, 0)],
)
def test_the_agreed_sum_is_the_largest_that_f_plus_one_members_see(levels, faults, agreed):
    state, _ = agree(
        [MemberReport(facts={deposits(): Fact(level)}) for level in levels], faults=faults
    )
    assert state.facts == ({deposits(): Fact(agreed)} if agreed else {})


@pytest.mark.parametrize(
    ("blocks", "is_agreed"), [((1, 1, 1), True), ((1, 1, 2), False), ((1, 2, 3), False)]
)
def test_trades_need_three_equal_reports_if_two_members_can_lie(blocks, is_agreed):
    state, _ = agree(
        [MemberReport(facts={TRADES: Fact(BLOCK + block)}) for block in blocks], faults=2
    )
    assert state.facts == ({TRADES: Fact(BLOCK + 1)} if is_agreed else {})


def test_a_state_that_another_keeper_encoded_is_read():
    state = AgreedReports({deposits(77): Fact(123_456)})
    assert agreed_in({STATE_KEY: Codec[AgreedReports](AgreedReports).encode(state)}) == state


def test_deposits_on_two_chains_both_count_if_the_contracts_have_the_same_addresses():
    network = replace(CURRENT, chains=(replace(CURRENT.chain(B), id=A), CURRENT.chain(B)))
    place = ACCOUNT, address(B, "Vault"), address(B, "USDC")
    facts = {(FactKind.DEPOSITS, A, *place): Fact(70), (FactKind.DEPOSITS, B, *place): Fact(900)}
    view = context(position(ACCOUNT, UNIT), network=network, unfinalized=Unfinalized(facts))
    assert [leg.size for leg in with_answers(view).legs[ACCOUNT] if leg.market != ETH] == [70, 900]
