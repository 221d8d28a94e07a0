"""Four members, of which one may lie, agree on facts, also when there are more than fit."""

from dataclasses import replace

import pytest

from keeper.common.condition import State
from keeper.network.epoch.state_transfer import PART_BYTES
from keeper.network.status.report_checks import answers_condition
from keeper.snapshot.reports import agreement, facts
from keeper.snapshot.reports.agreement import DOUBT_S, MAX_LAG_VIEWS
from keeper.snapshot.reports.events import RecentEvents
from keeper.snapshot.reports.facts import (
    NO_FACT,
    REPORT_CODEC,
    Fact,
    FactKind,
    MemberReport,
    agreed_in,
)
from keeper.snapshot.reports.member import MAX_REPORT_BYTES, member_report
from tests.support.models.clearing import ETH, USD, A, B, address, trader
from tests.support.models.slow_finality import SlowNetwork

DEPOSITS = FactKind.DEPOSITS, A, trader(0), address(A, "Vault"), address(A, "USDC")
TRADES = FactKind.TRADES, B, trader(0), b"", b""
OLD, NEW = Fact(900, ((ETH, 5, 0, 0),)), Fact(901, ((ETH, 3, 0, 0),))
CONFIRMS, SILENT, BEHIND = "confirms", "silent", "behind"


class Members(SlowNetwork):
    def __init__(self):
        super().__init__(final_s=100)
        self.reports = [b""] * 4
        self.events = {spec.id: RecentEvents(spec, 0) for spec in self.network.chains}

    @property
    def facts(self):
        return agreed_in(self.snapshot.state.rules).facts

    def observed(self, tick):
        return tuple(
            replace(seen, body=replace(seen.body, reports=report))
            for seen, report in zip(super().observed(tick), self.reports, strict=False)
        )

    def vote(self, key, votes, seconds=1):
        confirming = MemberReport((A, B), view=self.number)
        named = {
            CONFIRMS: confirming,
            SILENT: MemberReport(),
            BEHIND: replace(confirming, view=self.number - MAX_LAG_VIEWS),
        }
        reports = (named.get(vote) or replace(confirming, facts={key: vote}) for vote in votes)
        self.reports = list(map(REPORT_CODEC.encode, reports))
        self.step(seconds)
        return self.facts.get(key)

    def report(self):
        for chain, model in self.slow_chains.items():
            self.events[chain].extend(model.pending_logs, model.number + 1)
        report = member_report(self.setting, self.snapshot, self.events.values(), self.tick).encoded
        assert len(report) <= MAX_REPORT_BYTES
        self.reports = [report] * 4
        self.step()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("key", "votes", "agreed"),
    [
        (DEPOSITS, [Fact(9), CONFIRMS, CONFIRMS], None),
        (DEPOSITS, [Fact(10**30), Fact(7), Fact(5)], Fact(7)),
        (DEPOSITS, [Fact(-1), Fact(7), Fact(5)], Fact(5)),
        (TRADES, [OLD, NEW, SILENT], None),
        (TRADES, [OLD, replace(OLD, realised=(1,)), SILENT], None),
        (TRADES, [OLD, OLD, NO_FACT], OLD),
        (TRADES, [OLD, OLD, NEW, NEW], NEW),
        (TRADES, [Fact(1)] * 3, None),
        ((FactKind.DEPOSITS, 77, b"", b"", b""), [Fact(9), SILENT, SILENT], None),
        ((FactKind.CONFIRMED, A, b"", b"", b"x" * 99), [Fact(9), SILENT, SILENT], None),
    ],
)
def test_a_new_fact_needs_f_plus_one_members(key, votes, agreed):
    net = Members()
    net.settle_in()
    assert net.vote(key, votes) == agreed


@pytest.mark.slow
@pytest.mark.parametrize(
    ("votes", "later"),
    [
        ([CONFIRMS, CONFIRMS, NO_FACT, NO_FACT], NEW),
        ([CONFIRMS, NEW, OLD, OLD], NEW),
        ([CONFIRMS, OLD, OLD], OLD),
        ([CONFIRMS, NO_FACT, NO_FACT], None),
        ([CONFIRMS, Fact(902), Fact(903)], None),
        ([CONFIRMS, SILENT, BEHIND], None),
        ([SILENT] * 3, None),
    ],
)
def test_a_fact_outlasts_its_support_by_20_seconds(votes, later):
    net = Members()
    net.settle_in()
    net.vote(TRADES, [NEW] * 3)
    assert [net.vote(TRADES, votes, wait) for wait in (1, DOUBT_S - 1, 1)] == [NEW, NEW, later]


@pytest.mark.slow
def test_a_flood_of_answers_is_reported_once_and_the_largest_accounts_get_the_places(monkeypatch):
    for module in (
        "snapshot.reports.agreement",
        "snapshot.reports.member",
        "network.status.report_checks",
    ):
        monkeypatch.setattr(f"keeper.{module}.MAX_ANSWERS", 150)
    net = Members()
    net.open_longs(200, at_risk=200)
    net.settle_in()
    net.fall(5)
    net.step()
    ranked = agreement.endangered(net.snapshot.book)
    for accounts in (ranked[50:], ranked[:50]):
        for account in accounts:
            net.deposit(account, A, 5_000 * USD)
        for _ in range(4):
            net.report()
    assert {key[2] for key in net.facts} == set(ranked[:150])
    assert len(net.reports[0]) < 20
    assert "holds 150 unfinalized" in answers_condition(net.snapshot.state, 0).cause
    net.step(net.final_s)
    assert answers_condition(net.snapshot.state, 0).state is State.OK


def test_the_widest_answers_take_35_of_the_parts_in_which_a_state_is_fetched():
    positions = ((ETH, -(2**95), -(2**95), -(2**95)),) * 16  # a venue has at most 16 markets
    widest = facts.AgreedReports({TRADES: Fact(2**63, positions, (2**127,))}, {TRADES: 2**32})
    assert len(facts.encode_agreed(widest)) * facts.MAX_ANSWERS <= 35 * PART_BYTES


def test_deposits_are_reported_whenever_they_have_added_a_dollar():
    net = Members()
    net.open_longs(1, at_risk=1)
    net.deposit(trader(0), A, 10 * USD)
    net.settle_in()
    net.fall(5)
    net.step()
    agreed = []
    for amount in (USD - 1, 1, USD - 1, 1):
        net.deposit(trader(0), A, amount)
        net.report()
        net.step(DOUBT_S)
        agreed.append(net.facts.get(DEPOSITS))
    assert agreed == [None, Fact(11 * USD), Fact(11 * USD), Fact(12 * USD)]


@pytest.mark.slow
def test_refused_requests_do_not_keep_an_older_one_out_of_the_reports():
    net = Members()
    for number in range(100):
        net.deposit(trader(number), A, 1_000 * USD)
    net.settle_in()
    for number in range(300):
        event = "CreditRequested(bytes32,uint256,uint64)"
        net.chains[B].log("Perps", event, [trader(number)], [], 10**15 if number else USD, 1)
    for _ in range(15):
        net.report()
    in_flight = (decision.fields[:2] for decision in net.snapshot.state.outstanding)
    assert (trader(0), USD) in in_flight
