"""The dashboard of a network keeper reports what it observes, under stable names."""

from dataclasses import replace

import pytest
import trio

from keeper.common.condition import bad
from keeper.margin.breaker import TripRule
from keeper.network.status.breaker_text import RULE_NAMES, subject_text
from p2p.types import Certificate, Kind
from tests.support.conditions import Reports
from tests.support.models.clearing import HOUSE, USD, B
from tests.support.pages.dashboard import NOW, DashboardFixture

AT_RISK = "3 of 4 members agree. If one more fails, consensus loses its quorum."


def sentences(page: DashboardFixture) -> tuple[str, str]:
    """Return the headline's sentence and that of the section Network."""
    page.poll()
    sections = page.overview.sections(page.now)
    return sections["verdict"]["why"], sections["network"]["say"]


@pytest.mark.slow
def test_the_headline_does_not_count_a_member_that_cannot_be_reached(tmp_path):
    page = DashboardFixture(tmp_path)
    assert sentences(page)[0] == "It is member 0 of the committee. 4 of 4 members agree."
    page.peers[1] = replace(page.peers[1], connected=False)
    headline, network = sentences(page)
    assert headline.startswith("If one more member fails, consensus loses its quorum; member 2")
    assert network.startswith(AT_RISK)


@pytest.mark.slow
def test_a_member_that_signs_certificates_and_does_not_vote_is_not_counted(tmp_path):
    page = DashboardFixture(tmp_path)
    page.work.session.missing_votes = lambda: {2: "member 2 does not vote"}
    headline, network = sentences(page)
    assert headline.endswith("member 2 does not vote.")
    assert network.startswith(AT_RISK)
    assert page.overview.verdict(page.now).state == "soon"


@pytest.mark.slow
async def test_the_verdict_is_not_fine_without_a_recent_poll(tmp_path, autojump_clock):
    page = DashboardFixture(tmp_path)
    assert page.overview.verdict(page.now).state == "unknown"
    with trio.move_on_after(1):
        await page.overview.run()
    assert page.overview.verdict(page.now).state == "fine"
    page.now += 25
    assert page.overview.verdict(page.now).state == "act"


@pytest.mark.slow
def test_a_bid_that_is_left_out_has_the_gas_balances_read_again(tmp_path):
    page = DashboardFixture(tmp_path)
    for unfunded in (0, 1, 1):
        page.work.auction.unfunded = unfunded
        page.poll()
    page.gas.doubt.assert_called_once()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("signers", "text"), [(0b0111, AT_RISK), (0, "0 of 4 members agree. Consensus needs 3.")]
)
def test_the_headline_does_not_count_a_connected_member_that_signs_nothing(tmp_path, signers, text):
    page = DashboardFixture(tmp_path)
    page.work.state.view = 100
    if signers:
        page.log.write((Certificate(1, Kind.FINALIZE, 100, b"d" * 32, signers, (bytes(64),) * 3),))
    headline, network = sentences(page)
    assert headline.endswith(text)
    assert network.startswith(text)


@pytest.mark.slow
def test_a_keeper_keeps_its_name_when_its_member_number_changes(tmp_path):
    page = DashboardFixture(tmp_path)
    members = page.dashboard.sections(page.now)["network"]["members"]
    assert [row["name"] for row in members[:2]] == ["Member 0 (yours)", "Member 1 (0x6565…6565)"]
    assert page.dashboard.name() == "Keeper 0x6464…6464, live mode"
    page.epochs.committee = None
    assert page.dashboard.name() == "Keeper 0x6464…6464, live mode"


@pytest.mark.slow
def test_the_history_names_a_breaker_in_words_and_its_reset_in_the_past_tense(tmp_path):
    page, trips = (
        DashboardFixture(tmp_path),
        Reports([bad("breaker", "negative chain:31502", "so")]),
    )
    page.monitor.reporters.append(trips)
    for _ in range(12):
        page.poll()
        trips.current = trips.current if page.now < NOW + 9 else []
    history = page.overview.sections(page.now)["history"]
    assert [row["text"] for row in history["rows"][:2]] == [
        "The breaker has been reset: it had tripped because of uncovered bad debt on chain 31502",
        "A breaker has tripped: uncovered bad debt on chain 31502",
    ]
    assert history["say"] == "The newest event is first.", "`keeper top` has no rows to open"


def test_every_breaker_and_scope_has_a_name():
    assert RULE_NAMES.keys() == set(TripRule)
    assert subject_text("cascade everywhere") == "liquidation cascade risk on all chains"
    assert subject_text("oracle ETH-USD") == "unreliable price for ETH-USD"
    assert subject_text("exposure class:2") == "high bridge exposure for bridge class 2"
    assert subject_text("curse chain:8453") == "finality violation on Base"


@pytest.mark.slow
def test_the_api_and_the_dashboard_show_each_pools_rate_and_yield(tmp_path):
    page = DashboardFixture(tmp_path, traders=1)  # its position of $8,000 reserves $4,000
    env, keys = page.env, ("utilization_ppm", "borrowing_rate_ppm", "yield_ppm")
    assert [page.snapshots.pools()["pools"][1][key] for key in keys] == [None, 0, 0]
    env.deposit(HOUSE, B, 10_000 * USD)
    for _ in range(4):
        page.view()
    for answer in (page.snapshots.pools(), page.dashboard.sections(page.now)["network"]):
        assert [answer["pools"][1][key] for key in keys] == [444_445, 66_667, 53_333]
