"""Exact cases of what a member reads above the cut, and of what its report has room for."""

import itertools
import random
from dataclasses import replace

import pytest

from keeper.contracts.records.perps import (
    CREDIT_REQUESTED_TOPIC,
    POSITION_TOPIC,
    REALISED_TOPIC,
)
from keeper.contracts.records.vault import DEPOSITED_TOPIC
from keeper.snapshot.derive import genesis
from keeper.snapshot.reports import events, member
from keeper.snapshot.reports.events import RecentEvents
from keeper.snapshot.reports.facts import (
    NO_FACT,
    STATE_KEY,
    AgreedReports,
    Fact,
    FactKind,
    MemberReport,
    decode_report,
    encode_agreed,
)
from keeper.snapshot.reports.member import member_report
from tests.support.models import snapshots
from tests.support.models.clearing import (
    BTC,
    ETH,
    UNIT,
    USD,
    A,
    B,
    address,
)
from tests.support.models.logged_context import (
    BLOCK,
    NOW,
    PARAMETERS,
    balance,
    context,
    decision,
    log,
    padded,
    position,
    tuned,
)
from tests.support.models.orders import CURRENT, USER

TOKEN = address(B, "USDC")
CONFIRMING = tuned(
    "margin",
    chains=tuple(
        replace(terms, confirmations=3, allowance=USD) for terms in PARAMETERS.margin.chains
    ),
)
SETTING = replace(snapshots.setting(), network=CURRENT, parameters=CONFIRMING)
TRADES, DEPOSITS, CONFIRMED, CANCELLED = FactKind


def key(kind, number=1):
    return (
        kind,
        B,
        padded(number),
        *((b"", b"") if kind is TRADES else (address(B, "Vault"), TOKEN)),
    )


def deposit(total, number=1, block=1, token=TOKEN):
    return log(B, "Vault", (DEPOSITED_TOPIC, number, token), total, block=BLOCK + block)


def request(number=1, limit=USD, nonce=2, block=1):
    return log(B, "Perps", (CREDIT_REQUESTED_TOPIC, number), limit, nonce, block=BLOCK + block)


def trade(number=1, market=ETH, block=1):
    return log(B, "Perps", (POSITION_TOPIC, number, market), block, -7, 9, block=BLOCK + block)


def read(*logs, since=0):
    """Return the events up to the fifth block above the cut."""
    recent = RecentEvents(CURRENT.chain(B), BLOCK + since)
    recent.extend((entry for _, entry in logs), BLOCK + 5)
    return recent


def report(recent, *final, agreed=None, outstanding=(), setting=SETTING, tick=0, **view):
    inputs, first = context(*final, **view), genesis(setting)
    rules = {STATE_KEY: encode_agreed(AgreedReports(agreed or {}))}
    snapshot = replace(
        first,
        book=inputs.book,
        header=replace(first.header, cut=tuple(inputs.cut.values())),
        state=replace(first.state, prices=inputs.prices, rules=rules, outstanding=outstanding),
    )
    return decode_report(member_report(setting, snapshot, [recent], tick).encoded)


@pytest.mark.parametrize(
    ("blocks", "realised"), [([], ()), ([1], (-1,)), ([1, 2, 3, 4], (-3,)), ([4], ())]
)
def test_trades_end_with_the_result_of_the_last_trades_block(blocks, realised):
    results = [
        log(B, "Perps", (REALISED_TOPIC, 1), -block, block=BLOCK + block) for block in blocks
    ]
    logs = [*results, trade(), trade(market=BTC, block=2), trade(block=3), request(), deposit(5)]
    recent = read(*sorted(logs, key=lambda entry: entry[1].block))
    positions = (BTC, 2, -7, 9), (ETH, 3, -7, 9)
    assert recent.facts_of(padded(1)) == {
        key(TRADES): Fact(BLOCK + 3, positions, realised),
        key(DEPOSITS): Fact(5),
    }


@pytest.mark.parametrize(
    ("cut", "head", "total", "askers"),
    [(0, 5, 30, [1, 2]), (0, 2, 10, [2, 1]), (1, 2, 0, [2]), (2, 5, 30, [1]), (3, 5, 0, [])],
)
def test_only_the_logs_after_the_cut_and_up_to_the_head_count(cut, head, total, askers):
    result = log(B, "Perps", (REALISED_TOPIC, 3), 1, block=BLOCK + 1)
    logs = (
        balance(padded(1), 1, B),
        result,
        trade(3),
        deposit(10),
        request(),
        request(2, block=2),
        deposit(30, block=3),
        request(block=3),
    )
    pruned = read(*logs).up_to(BLOCK + head)
    pruned.facts_of(padded(1))
    pruned.prune(BLOCK + cut)
    for recent in (pruned, read(*logs, since=cut).up_to(BLOCK + head)):
        assert recent.facts_of(padded(1)).get(key(DEPOSITS), NO_FACT) == Fact(total)
        assert recent.confirmed(0).get(key(CONFIRMED), NO_FACT) == Fact(total)
        assert recent.requests() == [(B, padded(number), USD, 2) for number in askers]


JUNK = {
    "repeated requests": lambda n, block: request(9, nonce=n, block=block),
    "requests of many accounts": lambda n, block: request(100 + n, block=block),
    "unlisted tokens": lambda n, block: deposit(10**30, block=block, token=n.to_bytes(20)),
    "dust for many accounts": lambda n, block: deposit(1, 100 + n, block),
    "results of many accounts": lambda n, block: log(
        B, "Perps", (REALISED_TOPIC, 100 + n), 1, block=BLOCK + block
    ),
    "results of the owner": lambda n, block: log(
        B, "Perps", (REALISED_TOPIC, 1), 1, block=BLOCK + block
    ),
}


@pytest.mark.parametrize("junk", JUNK)
@pytest.mark.parametrize("answered_in", [1, 3, 5])
def test_junk_logs_do_not_hide_an_answer(monkeypatch, junk, answered_in):
    monkeypatch.setattr(events, "MAX_LOGS", 20)
    logs = [JUNK[junk](number, 2 + number // 100 * 2) for number in range(200)]
    logs += [deposit(500 * USD, block=answered_in), request(block=answered_in)]
    recent = read(*sorted(logs, key=lambda entry: entry[1].block))
    assert recent.facts_of(padded(1)) == {key(DEPOSITS): Fact(500 * USD)}
    assert (B, padded(1), USD, 2) in recent.requests()
    assert report(recent).confirms == (B,)
    assert len(recent.logs) <= 20
    assert not recent.dropped


def test_a_deposit_on_another_chain_keeps_a_newcomers_request(monkeypatch):
    monkeypatch.setattr(events, "MAX_LOGS", 20)
    hub = read(deposit(500 * USD), *(deposit(1, number) for number in range(2, 12)))
    venue = RecentEvents(CURRENT.chain(B), BLOCK, newcomer=hub.deposited)
    venue.extend((request(number)[1] for number in range(1, 200)), BLOCK + 1)
    assert (B, padded(1), USD, 2) in venue.requests()


def settlement(block, market=ETH):
    """Return a log that repeats the size of `trade()`."""
    return log(B, "Perps", (POSITION_TOPIC, 1, market), 1, -block, block, block=BLOCK + block)


@pytest.mark.parametrize("most", [6, 100])
def test_settlements_change_no_fact(monkeypatch, most):
    monkeypatch.setattr(events, "MAX_LOGS", most)
    recent = read(trade(), *map(settlement, range(2, 30)))
    assert recent.facts_of(padded(1)) == read(trade()).facts_of(padded(1))


def test_gifts_to_an_account_do_not_get_it_dropped(monkeypatch):
    monkeypatch.setattr(events, "MAX_LOGS", 20)
    recent = RecentEvents(CURRENT.chain(B), BLOCK, lambda account: 100 * USD + account[-1])
    recent.extend((deposit(USD, number)[1] for number in range(2, 12)), BLOCK + 1)
    for block in range(2, 99):
        recent.extend([deposit(block, block=block)[1]], BLOCK + block)
        assert recent.confirmed(3).get(key(CONFIRMED), Fact(block - 3)) == Fact(block - 3)
    assert key(CONFIRMED) in recent.confirmed(3)
    assert not recent.dropped


def test_the_account_with_the_least_at_stake_is_dropped_whole_and_named(monkeypatch):
    monkeypatch.setattr(events, "MAX_LOGS", 10)
    equity = {padded(number): number * 1_000 * USD for number in range(1, 12)}
    recent = RecentEvents(CURRENT.chain(B), BLOCK, lambda account: equity.get(account, 0))
    recent.extend((trade(number)[1] for number in range(1, 12)), BLOCK + 1)
    recent.extend([trade(1, market=BTC, block=2)[1]], BLOCK + 2)
    assert set(recent.dropped) == {padded(1), padded(2)}
    assert [bool(recent.facts_of(padded(number))) for number in (1, 2, 3)] == [False, False, True]
    recent.prune(BLOCK + 1)
    assert not recent.dropped
    assert recent.facts_of(padded(1))


@pytest.mark.parametrize(
    ("since", "view", "confirms"),
    [
        (-1, {}, (B,)),
        (1, {}, ()),
        (0, {"times": {A: NOW}}, ()),
    ],
)
def test_a_member_confirms_a_chain_only_with_all_blocks_above_the_cut(since, view, confirms):
    assert report(read(trade(block=2), since=since), **view).confirms == confirms
    assert report(read()) == MemberReport(view=0)


@pytest.mark.parametrize(
    ("total", "options", "view", "is_reported"),
    [
        (100 * USD, {"block": 2}, {}, True),
        (100 * USD, {"block": 3}, {}, False),
        (100 * USD - 1, {}, {}, False),
        (5 * 10**16, {"token": address(B, "WETH")}, {}, True),
        (5 * 10**16 - 1, {"token": address(B, "WETH")}, {}, False),
        (100 * USD, {"token": USER}, {}, False),
        (100 * USD, {}, {"prices": {}}, False),
        (100 * USD, {}, {"setting": replace(SETTING, parameters=PARAMETERS)}, False),
        (100 * USD, {}, {"agreed": {key(CONFIRMED): Fact(100 * USD)}}, False),
    ],
)
def test_a_new_deposit_of_100_dollars_is_reported_under_three_blocks(
    total, options, view, is_reported
):
    assert (
        list(report(read(deposit(total, **options)), **view).facts.values())
        == [Fact(total)] * is_reported
    )


@pytest.mark.parametrize(("places", "numbers"), [(1, []), (2, [3]), (3, [2, 3])])
def test_a_depositor_that_asks_for_credit_gets_the_first_free_place(monkeypatch, places, numbers):
    monkeypatch.setattr(member, "MAX_CONFIRMED", places)
    recent = read(*(deposit(999 * USD, number) for number in range(1, 5)), request(3))
    agreed = dict.fromkeys([key(CONFIRMED), key(DEPOSITS), key(DEPOSITS, 2)], Fact(999 * USD))
    assert sorted(report(recent, agreed=agreed).facts) == [
        key(CONFIRMED, number) for number in numbers
    ]


@pytest.mark.parametrize(
    ("equity", "limit", "nonce", "is_reported"),
    [
        (100 * USD, 1, 3, True),
        (100 * USD - 1, 1, 3, False),
        (100 * USD, 1, 2, False),
        (100 * USD, 0, 3, False),
        (101 * USD, 2**64 - 1, 3, True),
        (100 * USD, 2**64, 3, False),
        (100 * USD, 2**65, 3, False),
    ],
)
def test_a_request_needs_100_dollars_and_a_nonce_after_the_credit_in_flight(
    equity, limit, nonce, is_reported
):
    in_flight = tuple(decision("Credit", B, padded(number), USD, 2, NOW) for number in (1, 2))
    found = report(
        read(request(1, limit, nonce), request(2)),
        balance(padded(1), equity),
        outstanding=in_flight,
    )
    assert found.requests == ((B, padded(1), limit, nonce),) * is_reported


@pytest.mark.parametrize(
    ("members", "count"), [(4, 48), (32, 24), (77, 9)]
)  # 6 KiB, or a share of 96 KiB, at 128 bytes each
def test_the_newest_requests_get_a_third_of_the_places(members, count):
    recent = read(
        *(event for number in range(50) for event in (deposit(1, number), request(number)))
    )
    found = report(recent, setting=replace(SETTING, members=(USER,) * members))
    numbers = {account[-1] for _, account, _, _ in found.requests}
    assert len(numbers) == count
    assert numbers >= set(range(50 - count // 3, 50))


def test_older_requests_take_turns_beside_the_largest_and_the_newest(monkeypatch):
    monkeypatch.setattr(member, "MAX_REPORT_BYTES", 6 * 128)
    asking = ((deposit(at % 4 * USD + 1, at), request(at, 9 * USD)) for at in range(12))
    recent = read(*(event for events in asking for event in events))
    chosen = [{seen[1][-1] for seen in report(recent, tick=tick).requests} for tick in range(40)]
    assert (set.intersection(*chosen), set.union(*chosen)) == ({7, 10, 11}, set(range(12)))


def test_small_deposits_cannot_take_every_place(monkeypatch):
    monkeypatch.setattr(member, "MAX_CONFIRMED", 16)
    small = [deposit(100 * USD, number) for number in range(2, 30)]
    agreed = report(read(*small)).facts
    assert len(agreed) == 9
    assert list(report(read(*small, deposit(200 * USD)), agreed=agreed).facts) == [key(CONFIRMED)]


def test_a_newcomer_does_not_wait_for_the_corrections_of_small_accounts(monkeypatch):
    monkeypatch.setattr(member, "MAX_REPORT_BYTES", 400)
    numbers = range(2, 9)
    recent = read(*(deposit(9 * USD, at) for at in numbers), deposit(500 * USD), request())
    agreed = {key(DEPOSITS, number): Fact(USD) for number in numbers}
    assert key(CONFIRMED) in report(recent, agreed=agreed).facts


def test_the_largest_account_is_corrected_first(monkeypatch):
    monkeypatch.setattr(member, "MAX_REPORT_BYTES", 200)
    numbers = range(1, 6)
    recent = read(*(deposit(9 * USD, number) for number in numbers))
    agreed = {key(DEPOSITS, number): Fact(USD) for number in numbers}
    funds = [balance(padded(number), number * 100 * USD) for number in numbers]
    assert list(report(recent, *funds, agreed=agreed).facts) == [key(DEPOSITS, 5)]


@pytest.mark.parametrize(
    ("kind", "level", "room", "confirms"),
    [
        (DEPOSITS, 6, 40, (B,)),
        (DEPOSITS, 8, 40, ()),
        (TRADES, 1, 40, (B,)),
        (TRADES, BLOCK + 1, 40, ()),
        (TRADES, BLOCK + 2, 40, ()),
        (DEPOSITS, 8, 400, (B,)),
        (TRADES, 1, 400, (B,)),
    ],
)
def test_a_correction_without_room_withholds_confirmation_only_after_a_reorg(
    monkeypatch, kind, level, room, confirms
):
    monkeypatch.setattr(member, "MAX_REPORT_BYTES", room)
    found = report(read(deposit(7), trade()), agreed={key(kind): Fact(level)})
    assert (found.confirms, len(found.facts)) == (confirms, room // 400)


@pytest.mark.parametrize(
    ("largest", "awarded", "expected"),
    [
        ([trade()], 2, [key(TRADES), key(TRADES, 3)]),
        ([trade()], 1, [key(TRADES, 2), key(TRADES, 3)]),
        ([trade(market=market) for market in range(9)], 9, [key(TRADES, 2), key(TRADES, 3)]),
        ([deposit(7)], 1, [key(TRADES, 2), key(DEPOSITS)]),
    ],
)
def test_two_answers_fit_and_the_trades_of_awarded_accounts_come_last(
    monkeypatch, largest, awarded, expected
):
    monkeypatch.setattr(member, "MAX_REPORT_BYTES", 240)  # an answer takes about 95 bytes
    unhealthy = [position(padded(number), (4 - number) * UNIT) for number in (1, 2, 3)]
    in_flight = (
        decision("Award", B, b"", padded(awarded)),
        decision("Stay", B),
        decision("Attestation", B),
    )
    assert (
        sorted(report(read(*largest, trade(2), trade(3)), *unhealthy, outstanding=in_flight).facts)
        == expected
    )


def test_a_small_answer_does_not_overtake_a_more_urgent_one_that_must_wait(monkeypatch):
    monkeypatch.setattr(member, "MAX_REPORT_BYTES", 240)
    unhealthy = [position(padded(number), (4 - number) * UNIT) for number in (1, 2, 3)]
    recent = read(trade(1), *(trade(2, market) for market in range(3)), trade(3))
    assert list(report(recent, *unhealthy).facts) == [key(TRADES)]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40))
def test_without_a_reorg_no_new_log_cut_or_flood_withholds_confirmation(monkeypatch, seed):
    rng = random.Random(seed)
    monkeypatch.setattr(member, "MAX_REPORT_BYTES", 20)  # no correction has room
    monkeypatch.setattr(events, "MAX_LOGS", rng.choice((16, 99)))
    logs = []
    for block in range(-3, 6):
        for market in rng.sample((ETH, BTC), rng.randrange(3)):
            terms = rng.choice((1, 1, 2)), -block, block
            logs.append(log(B, "Perps", (POSITION_TOPIC, 1, market), *terms, block=BLOCK + block))
        if rng.random() < 0.5:
            logs.append(log(B, "Perps", (REALISED_TOPIC, 1), block, block=BLOCK + block))
        logs += [deposit((9 + block) * USD, block=block)] * rng.randrange(2)
    for since, head in itertools.product(range(-4, 1), range(1, 6)):
        earlier = read(*(one for one in logs if one[1].block <= BLOCK + head), since=since)
        facts = earlier.facts_of(padded(1))
        above_cut = read(*(one for one in logs if one[1].block <= BLOCK + head)).facts_of(padded(1))
        agreed = {
            at: fact
            for at, fact in facts.items()
            if at in above_cut and (at[0] is DEPOSITS or fact.level > BLOCK)
        }
        assert report(read(*logs, since=since), agreed=agreed).confirms == (B,)
