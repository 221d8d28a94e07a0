"""The history adds up to the wallet, and the shown profit has every cost."""

import csv
from dataclasses import replace
from types import SimpleNamespace

import pytest

from keeper.chain.bitcoin.hub_events import EXIT_KEY_TOKEN
from keeper.chain.port import BlockRef, Log
from keeper.cli.trade.account.state_text import print_history
from keeper.common.errors import UnreachableError
from keeper.contracts.records.events import LEAF_USED_TOPIC
from keeper.contracts.records.perps import FILLED_TOPIC, POSITION_TOPIC, REALISED_TOPIC
from keeper.contracts.records.pool import WISHED_TOPIC
from keeper.contracts.records.vault import (
    BALANCE_TOPIC,
    DEPOSITED_TOPIC,
    EXIT_TOPIC,
    STOPPED_TOPIC,
    WITHDRAW_REQUESTED_TOPIC,
)
from keeper.settings.network import Feed, Token
from keeper.snapshot.queries.objects import AccountLoan, AccountRequest, AwardCharge
from keeper.snapshot.queries.outcomes import RequestKind, RequestState
from keeper.trader import HistoryEntry, RefusedError, TradeHistory
from keeper.trader.account.discount import discount_on, payment_text
from keeper.trader.account.logs import ChainLogs
from keeper.trader.account.markets import Market
from keeper.trader.account.past_values import PastValues, PastValueStore
from keeper.trader.account.sealed import Missing
from keeper.trader.connection.reader import Head
from keeper.trader.connection.session import hex_of
from keeper.trader.history import profit
from tests.support.models.clearing import E8, ETH, UNIT, USD, USDC, WETH, A, B, address, chain_spec
from tests.support.models.statements import cash, ether, position, statement_of, unsettled

VAULT, FEED = address(A, "Vault"), b"\xfe" * 20
DOLLAR, ETHER = Token(USDC, b"\x01" * 20, 6), Token(WETH, b"\x02" * 20, 18)
HUB = replace(chain_spec(A), tokens=(DOLLAR, ETHER), feeds=(Feed(WETH, FEED),))
VENUE = replace(chain_spec(B), tokens=())
MARKET = Market(VENUE, "ETH-USD", 8, 0, 0, 500, 0, 1, 0, 0, threshold_ppm=1_500)
PHASE, CUT = 1 << 64, 10


def word(number):
    return number.to_bytes(32)


class Chains:
    """Stands in for the connection and the account's events. Block N has the time 100 · N."""

    chains = HUB, VENUE

    def __init__(self):
        self.events = {A: [], B: []}
        self.receipts, self.requests, self.is_from_start = {}, 0, True
        self.rounds = {1: (1, 2_000 * E8)}
        self.logs = self.connection = self

    def add(self, block, *events, chain=A, before=()):
        """Add a transaction with (topic, key, values) and earlier logs of other accounts."""
        ref, sent = BlockRef(chain, block, word(block)[::-1]), word(len(self.receipts))
        rows = [
            {"address": hex_of(VAULT), "topics": [hex_of(topic)], "data": "0x", "logIndex": "0x0"}
            | {"blockNumber": hex(block), "blockHash": hex_of(ref.hash)}
            | {"transactionHash": hex_of(sent)}
            for topic in before
        ]
        self.receipts[hex_of(sent)] = {"logs": rows}
        for at, (topic, key, *values) in enumerate(events, 1):
            data = b"".join(value.to_bytes(32, signed=True) for value in values)
            topics = topic, bytes(32), key.rjust(32, b"\0")
            self.events[chain].append(Log(ref, at, sent, VAULT, topics, data))

    def balance(self, block, token, amount, **options):
        self.add(block, (BALANCE_TOPIC, token.address, amount), **options)

    def deposit(self, block, token, amount):
        self.add(block, (BALANCE_TOPIC, token.address, amount), (DEPOSITED_TOPIC, token.address, 1))

    def read(self, chain, _):
        return ChainLogs(Head(99, 0), [self.events[chain.id]], None, self.is_from_start)

    def market(self, *_):
        return MARKET, FEED

    def chain(self, _):
        return VENUE

    def head(self, _, number):
        self.requests += 1
        return Head(number, 100 * number)

    def request(self, _chain, _method, name, decode):
        self.requests += 1
        return decode(self.receipts[name])

    def read_word(self, *_):
        return 8

    def call(self, _chain, _feed, data):
        self.requests += 1
        number = int.from_bytes(data[4:]) if data[4:] else max(self.rounds)
        if number not in self.rounds:
            raise RefusedError("no such round")
        time, answer = self.rounds[number]
        return b"".join(map(word, (number, answer, time, time, number)))


def sealed(*legs, realised=0, **more):
    """Return a statement whose `realised` dollars are all final."""
    statement = statement_of(legs, keeper="keeper", requests=(), **more)
    return replace(statement, sealed=replace(statement.sealed, realised={B: realised * USD}))


@pytest.fixture
def history_of(monkeypatch):
    monkeypatch.setattr(profit, "polled_releases", lambda *_: [])

    def read(chains, statement):
        monkeypatch.setattr(profit, "read_statement", lambda *_, **__: statement)
        reader = profit.ProfitReader(chains, PastValueStore(None))
        return reader.with_movements(TradeHistory((), ()), 20)

    return read


def test_each_change_of_a_balance_has_its_cause(history_of):
    chains, key = Chains(), DOLLAR.address
    chains.deposit(1, DOLLAR, 1_000)
    chains.balance(2, DOLLAR, 1_100)  # before contract version 5
    chains.balance(3, DOLLAR, 1_090)
    chains.balance(4, DOLLAR, 1_120, before=[LEAF_USED_TOPIC])
    chains.add(5, (WITHDRAW_REQUESTED_TOPIC, key, 0), (BALANCE_TOPIC, key, 120))
    chains.balance(6, DOLLAR, 1_120, before=[STOPPED_TOPIC])
    chains.add(7, (BALANCE_TOPIC, key, 0), (BALANCE_TOPIC, key, 1_120), (EXIT_TOPIC, b"", 9))
    chains.events[A][-2:] = (replace(log, address=b"\x09" * 20) for log in chains.events[A][-2:])
    chains.balance(8, DOLLAR, 0)
    chains.events[A][-1] = replace(chains.events[A][-1], address=b"\x09" * 20)
    assert [(row.kind, row.amount) for row in history_of(chains, sealed()).movements[::-1]] == [
        ("deposit", 1_000),
        ("deposit", 100),
        ("payment", -10),
        ("payout", 30),
        ("withdrawal", -1_000),
        ("withdrawal", 1_000),
        ("withdrawal", -1_120),
    ]


@pytest.mark.parametrize("paid_in", [CUT, CUT + 1])
def test_the_borrowing_fee_is_the_remainder_while_its_payment_is_not_final(history_of, paid_in):
    chains = Chains()
    chains.deposit(1, DOLLAR, 10_000 * USD)
    chains.add(2, (REALISED_TOPIC, b"", -300 * USD), chain=B)
    chains.balance(paid_in, DOLLAR, 9_500 * USD)
    owed = unsettled(-5 if paid_in == CUT else -505)
    totals = history_of(chains, sealed(cash(9_500), owed, realised=-300)).totals
    assert (totals.borrowing_fee_uusd, totals.profit_uusd) == (205 * USD, -505 * USD)


def test_a_payment_in_ether_is_valued_at_its_time_with_its_discount(history_of):
    discount = 40
    chains = Chains()
    chains.rounds = {1: (1, 3_000 * E8), 2: (450, 4_000 * E8), 3: (501, 2_000 * E8)}
    chains.deposit(1, ETHER, 10 * 10**18)
    chains.add(2, (REALISED_TOPIC, b"", -3_700 * USD), chain=B)
    chains.balance(5, ETHER, 9 * 10**18)
    statement = sealed(ether(9), realised=-3_700)
    history = history_of(chains, statement)
    payment, totals = history.movements[0], history.totals
    assert (payment.value_uusd, payment.discount_uusd) == (-4_000 * USD, discount * USD)
    assert (totals.discount_uusd, totals.profit_uusd) == (discount * USD, -4_000 * USD)
    assert totals.borrowing_fee_uusd == (300 - discount) * USD


@pytest.mark.parametrize("is_paid_in_ether", [True, False])
def test_the_fee_says_when_it_includes_a_tokens_price_change(history_of, capsys, is_paid_in_ether):
    chains = Chains()
    chains.rounds = {1: (1, 4_000 * E8)}
    token, unit = (ETHER, 10**18) if is_paid_in_ether else (DOLLAR, 4_000 * USD)
    chains.deposit(1, token, 10 * unit)
    chains.add(2, (REALISED_TOPIC, b"", -3_700 * USD), chain=B)
    chains.balance(5, token, 9 * unit)
    left = ether(9) if is_paid_in_ether else cash(36_000)
    close = HistoryEntry(B, 2, 200, "", "close", "ETH-USD", 8, realised_uusd=-3_700 * USD)
    print_history(replace(history_of(chains, sealed(left, realised=-3_700)), entries=(close,)))
    text = " ".join(capsys.readouterr().out.split())
    assert "borrowing fee" in text
    assert ("with price changes of the tokens that paid" in text) == is_paid_in_ether


def test_the_gain_of_an_account_that_keepers_omit_is_no_fee(history_of):
    chains = Chains()
    chains.add(2, (REALISED_TOPIC, b"", 3 * USD), chain=B)
    totals = history_of(chains, sealed(realised=3, omitted={B: 2 * USD})).totals
    assert (totals.borrowing_fee_uusd, totals.profit_uusd) == (USD, 2 * USD)


@pytest.mark.parametrize("is_final", [False, True])
def test_the_charge_for_an_outvoted_liquidation_is_marked_in_the_borrowing_fee(
    history_of, is_final
):
    chains = Chains()
    fill = FILLED_TOPIC, b"", 1, 0, 10 * UNIT, 2_000 * E8
    chains.add(2, (POSITION_TOPIC, ETH, 10 * UNIT, 0), (REALISED_TOPIC, b"", 0), fill, chain=B)
    liquidation = (POSITION_TOPIC, ETH, 6 * UNIT, 0), (REALISED_TOPIC, b"", 0)
    chains.add(CUT if is_final else CUT + 1, *liquidation, chain=B)
    award = AwardCharge(B, "ETH-USD", 10 * UNIT, 4 * UNIT, 1_300 * USD, is_counted=True)
    if is_final:
        statement = sealed(position(6), unsettled(-1_305))
    else:
        statement = sealed(position(6), unsettled(-5), charges=(award,))
    totals = history_of(chains, statement).totals
    parts = totals.borrowing_fee_uusd, totals.may_include_charges, totals.expected_charges_uusd
    assert parts == ((1_305 * USD, True, 0) if is_final else (5 * USD, False, 1_300 * USD))
    assert totals.profit_uusd == -1_305 * USD


def test_a_lenders_fee_merges_with_the_result_of_its_loan(history_of):
    chains = Chains()
    chains.deposit(1, DOLLAR, 10_000 * USD)
    chains.balance(5, DOLLAR, 4_990 * USD)
    loans = (AccountLoan(B, 5_100 * USD, 0, 0),)
    totals = history_of(chains, sealed(cash(4_990), loans=loans)).totals
    assert (totals.borrowing_fee_uusd, totals.pools_uusd, totals.profit_uusd) == (None, *[90e6] * 2)


@pytest.mark.parametrize(("state", "fee"), [("refused", 0), ("unknown", None)])
def test_a_refused_loan_makes_no_lender(history_of, state, fee):
    chains = Chains()
    chains.add(5, (WISHED_TOPIC, b"\x01", 500, 100 * USD, 0), chain=B)
    request = AccountRequest(RequestKind.LEND, B, 1, 100 * USD, RequestState(state), time=500)
    statement = sealed()
    statement = replace(statement, sealed=replace(statement.sealed, requests=(request,)))
    assert history_of(chains, statement).totals.borrowing_fee_uusd == fee


def test_a_gain_counts_as_far_as_its_pool_can_pay():
    chains = Chains()
    chains.add(3, (REALISED_TOPIC, b"", 1_000 * USD), chain=B)
    statement = sealed(unsettled(1_000), realised=1_000, payable={B: 250_000})
    reader = profit.ProfitReader(chains, PastValueStore(None))
    state = reader.with_profit(replace(statement.state, positions=()), statement)
    assert state.total_profit_uusd == 250 * USD


def test_only_a_fill_at_a_quiet_feed_has_a_spread(history_of):
    chains = Chains()
    for block, price in enumerate((2_003, 2_000, 1_997), 1):
        chains.add(block, (FILLED_TOPIC, b"", block, 0, 10 * UNIT, price * E8), chain=B)
    assert history_of(chains, sealed()).totals.spread_uusd == 30 * USD


def test_the_totals_name_what_they_lack(history_of):
    chains = Chains()
    chains.deposit(1, DOLLAR, USD)
    history = history_of(chains, sealed(unknown={Missing.DEBTS: "no keeper answers"}))
    assert (history.totals, len(history.movements)) == (None, 1)
    assert "no keeper answers" in history.totals_unknown
    chains.add(2, (WITHDRAW_REQUESTED_TOPIC, EXIT_KEY_TOKEN, 1))
    assert "bitcoin" in history_of(chains, sealed()).totals_unknown
    chains.is_from_start = False
    history = history_of(chains, sealed())
    assert (history.movements, "not read yet" in history.totals_unknown) == ((), True)


def test_a_position_bears_its_share_of_the_fee_and_the_closing_spread(monkeypatch):
    monkeypatch.setattr(profit, "CLOCK", SimpleNamespace(unix_s=lambda: 600))
    chains = Chains()
    chains.deposit(1, DOLLAR, 10_000 * USD)
    for block, coins in ((1, 10), (2, 0), (3, 10)):  # held for 100 s, and now for 300 s
        chains.add(block, (POSITION_TOPIC, ETH, coins * UNIT, -2_000 * coins * USD), chain=B)
    chains.add(3, (REALISED_TOPIC, b"", -30 * USD), chain=B)
    statement = sealed(cash(10_000), position(10), unsettled(-230), realised=-30)
    held = statement.state.positions[0]
    held = replace(held, entry_price_e8=2_000 * E8, net_profit_uusd=-20 * USD)
    reader = profit.ProfitReader(chains, PastValueStore(None))
    state = reader.with_profit(replace(statement.state, positions=(held,)), statement)
    closing = 30 * USD + 9_985_000
    assert state.total_profit_uusd == -230 * USD - closing
    assert state.positions[0].total_profit_uusd == -10 * USD - 150 * USD - closing


def test_dollars_pay_before_ether():
    statement = statement_of([cash(1_000), ether(1)])
    costs = [discount_on(statement, dollars * USD) for dollars in (-5, 1_000, 1_990, 9_000)]
    assert costs == [0, 0, 10 * USD, 20 * USD]
    assert payment_text(statement).startswith("deposited dollars ($1,000.00) pay losses and fees")
    assert not payment_text(statement_of([cash(1_000)]))


def test_a_past_price_is_found_in_any_phase_of_its_feed_and_is_then_stored(tmp_path):
    chains = Chains()
    chains.rounds = {PHASE + n: (100 * n, n) for n in range(1, 501)}
    chains.rounds |= {2 * PHASE + n: (50_000 + 100 * n, 500 + n) for n in range(1, 501)}
    for block in (1, 333, 500, 501, 777, 2_000):
        chains.balance(block, ETHER, block)
    store = PastValueStore(tmp_path / "past.json")
    with pytest.raises(UnreachableError, match="each call continues"):
        [PastValues(chains, store, 5).prices(log, FEED) for log in chains.events[A]]
    for requests in (100, 0):
        past = PastValues(chains, store, requests)
        prices = [past.prices(log, FEED)[0] for log in chains.events[A]]
        assert prices == [1, 333, 500, 501, 777, 1_000]
        store.save()
        store = PastValueStore(tmp_path / "past.json")


def test_a_debt_that_was_written_off_is_no_fee_and_no_profit_of_a_later_position(history_of):
    chains = Chains()
    chains.deposit(1, DOLLAR, 1_000 * USD)
    chains.add(2, (REALISED_TOPIC, b"", -1_093 * USD), chain=B)
    chains.balance(3, DOLLAR, 0)
    chains.deposit(4, DOLLAR, 5_000 * USD)
    chains.add(5, (POSITION_TOPIC, ETH, UNIT, -2_000 * USD), chain=B)
    statement = sealed(cash(5_000), position(1), realised=-1_093)
    history = history_of(chains, statement)
    assert (history.totals.borrowing_fee_uusd, history.totals.written_off_uusd) == (0, 93 * USD)
    rows = list(csv.DictReader(history.csv().splitlines()))
    assert sum(float(row["realised_usd"] or 0) for row in rows) == -1_000
    assert sum(float(row["wallet_change"] or 0) for row in rows) == -6_000
    held = replace(statement.state.positions[0], entry_price_e8=2_000 * E8, net_profit_uusd=0)
    reader = profit.ProfitReader(chains, PastValueStore(None))
    (shown,) = reader.with_profit(replace(statement.state, positions=(held,)), statement).positions
    assert (shown.total_profit_uusd, shown.spread_uusd) == (None, pytest.approx(3 * USD, rel=0.01))
