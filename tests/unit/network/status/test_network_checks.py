"""The alerts of a network node. The consequences of an incident raise no further alerts."""

import re
from dataclasses import asdict, replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.index.table import EMPTY_TABLE, IndexedLog
from keeper.chain.port import Level
from keeper.common.condition import bad
from keeper.contracts.records.committee import KEY_REVOKED
from keeper.margin.breaker import DESCRIPTIONS, TripRule
from keeper.network.epoch.waits import Wait
from keeper.network.status.consensus_checks import CATCH_UP_S, SEAL_GAP, STALE_VIEWS_S
from keeper.network.status.network_checks import MISSED_BID_S
from keeper.network.status.reachability import Reach, Reachability
from keeper.node.doctor.finding import Grade
from keeper.node.doctor.running import check_status
from keeper.node.monitoring.alerts import NEVER_S
from keeper.settings.rules import RULE_SET
from keeper.snapshot.committee.rotation import Rotation
from keeper.snapshot.reports import facts
from keeper.snapshot.reports.member import ChosenReport
from keeper.snapshot.state import OutdatedError
from tests.support.conditions import alerts
from tests.support.models.clearing import NETWORK, A
from tests.support.pages.dashboard import DashboardFixture


def kinds(page: DashboardFixture, seconds: float) -> set[str]:
    """Return the kinds of alerts to announce after some seconds without a final view."""
    page.now += seconds
    announced = (one for one in alerts(page.monitor) if one.definition.raise_after_s != NEVER_S)
    return {alert.kind for alert in announced} - {"member"}


def codes(entries: tuple[tuple[str, str], ...]) -> list[str]:
    return [code for code, _ in entries]


@pytest.fixture
def page(tmp_path):
    return DashboardFixture(tmp_path)


@pytest.mark.slow
def test_reconnected_keepers_get_time_to_catch_up_before_an_alert(page) -> None:
    assert kinds(page, 0) == set()
    here = page.peers
    page.peers = [replace(peer, connected=False) for peer in here]
    assert kinds(page, 60) == {"quorum"}
    assert codes(page.monitor.health().reasons) == ["peers", "no_final_view", "no_sealed_view"]
    page.peers = here
    assert kinds(page, STALE_VIEWS_S + 1) == set()
    page.overview.poll(page.now)
    assert page.overview.verdict(page.now).state == "unknown", "it is not ready meanwhile"
    assert kinds(page, CATCH_UP_S) == {"stuck"}
    assert codes(page.monitor.health().reasons) == ["no_final_view", "no_sealed_view"]


@pytest.mark.slow
def test_stuck_transactions_raise_an_alert_without_the_endpoints_key(page) -> None:
    page.parts.executor.stalls = lambda: {A: "https://rpc.example/v2/0123456789abcdef0123 refuses"}
    (alert,) = alerts(page.monitor)
    assert alert.kind == "unmined"
    assert "0123456789abcdef" not in alert.cause


@pytest.mark.slow
def test_a_stolen_group_key_is_reported_until_it_is_replaced(page) -> None:
    newest = page.snapshots.newest
    assert newest is not None
    address = b"\xcc" * 20
    chains = [replace(chain, contracts=(("Committee", address),)) for chain in NETWORK.chains]
    page.parts.network = replace(NETWORK, chains=tuple(chains))
    revoked = EMPTY_TABLE.apply([IndexedLog(address, (KEY_REVOKED, (1).to_bytes(32)), b"")])
    for epoch, stolen, second_table, is_reported in (
        (1, (1,), revoked, True),
        (2, (1,), EMPTY_TABLE, True),
        (2, (1,), revoked, False),
        (2, (1, 2), revoked, True),
        (2, (), EMPTY_TABLE, False),
    ):
        tables = dict.fromkeys((chain.id for chain in chains), second_table) | {A: revoked}
        page.epochs.registry = SimpleNamespace(tables=tables.copy)
        rules = {**newest.state.rules, "committee": Rotation(epoch, 0, stolen=stolen).encode()}
        page.snapshots.newest = replace(newest, state=replace(newest.state, rules=rules))
        assert ("stolen" in kinds(page, 0)) is is_reported
        is_usable = any(number != 1 or second_table is EMPTY_TABLE for number in stolen)
        assert ("stolen" in codes(page.monitor.health().reasons)) is is_usable


@pytest.mark.slow
def test_a_revoked_key_fails_readiness_while_it_can_spend_bitcoins(monkeypatch, page) -> None:
    newest = page.snapshots.newest
    page.parts.network = replace(
        NETWORK, chains=tuple(replace(chain, contracts=()) for chain in NETWORK.chains)
    )
    page.epochs.registry = SimpleNamespace(tables=dict)
    rules = {**newest.state.rules, "committee": Rotation(1, 0, stolen=(1,)).encode()}
    page.snapshots.newest = replace(newest, state=replace(newest.state, rules=rules), cache=None)
    for has_bitcoin in (False, True):
        monkeypatch.setattr(type(NETWORK), "has_bitcoin_chain", has_bitcoin)
        assert "stolen" in kinds(page, 0)
        assert ("stolen" in codes(page.monitor.health().reasons)) is has_bitcoin


@pytest.mark.slow
def test_a_member_is_told_while_few_blocks_have_its_observation(page) -> None:
    for ppm, is_low in ((None, False), (900_000, False), (250_000, True), (900_000, True)):
        page.work.session.observation_share.ppm = ppm
        assert ("observations" in kinds(page, 0)) is is_low
    assert "in 90.00 % of the newest blocks" in page.dashboard.status_sentence()
    page.work.session.observation_share.ppm = 990_000
    assert "observations" not in kinds(page, 0)


@pytest.mark.slow
def test_a_full_list_of_answers_raises_an_alert(page) -> None:
    newest = page.snapshots.newest
    for count, expected in ((16_384, {"answers_full"}), (16_383, set())):
        keys = ((facts.FactKind.TRADES, A, at.to_bytes(32), b"", b"") for at in range(count))
        agreed = facts.AgreedReports(dict.fromkeys(keys, facts.Fact(1)))
        rules = {**newest.state.rules, facts.STATE_KEY: facts.encode_agreed(agreed)}
        page.snapshots.newest = replace(newest, state=replace(newest.state, rules=rules))
        assert kinds(page, 0) == expected


@pytest.mark.slow
def test_answers_that_wait_for_room_in_a_report_raise_an_alert(page) -> None:
    for left_out, expected in ((3, {"answers_full"}), (0, set())):
        page.work.last_report = ChosenReport(b"", left_out)
        assert kinds(page, 0) == expected


@pytest.mark.slow
def test_a_difference_between_the_margin_engines_raises_an_alert(page) -> None:
    page.env.snapshot.book.columns.values[:] += 1
    assert kinds(page, 0) == set()
    assert len(dict(page.env.snapshot.margins)) > 2  # a reader asks for them
    assert kinds(page, 0) == {"margin_engine"}
    assert not page.monitor.health().reasons


@pytest.mark.slow
def test_seals_that_keep_coming_but_fall_behind_raise_an_alert(page) -> None:
    assert kinds(page, 0) == set()
    page.now += CATCH_UP_S
    state = page.work.state
    state.final_at = state.sealed_at = page.now
    state.view = state.sealed_view + SEAL_GAP
    assert kinds(page, 1) == set()
    state.view += 1
    assert kinds(page, 1) == {"seal_gap"}


@pytest.mark.slow
def test_missed_bids_a_bar_and_a_changed_address_raise_alerts(page) -> None:
    page.work.auction.recent, page.work.auction.missed_at = [False, True] * 5, page.now
    page.epochs.waits = lambda: [Wait("barred", "this keeper is barred", 86_400)]
    page.status.reachability = lambda: Reachability(Reach.MOVED, "it has moved")
    causes = {alert.kind: alert.cause for alert in alerts(page.monitor)}
    assert causes.keys() == {"uncertified", "barred", "address"}
    assert causes["barred"].endswith("until 1970-01-02 00:00:00 UTC")


@pytest.mark.slow
def test_the_alert_on_missed_bids_ends_without_a_later_bid(page) -> None:
    page.work.auction.recent = [False] * 10
    for age_s, expected in ((MISSED_BID_S - 1, {"uncertified"}), (MISSED_BID_S, set())):
        page.work.auction.missed_at = page.now - age_s
        assert {alert.kind for alert in alerts(page.monitor)} == expected


@pytest.mark.slow
def test_a_lag_behind_the_cut_is_shown_everywhere(page) -> None:
    chain, watcher = next(iter(page.parts.watchers.items()))
    watcher.behind = lag = "60 blocks (40 s) behind the agreed cut"
    (alert,) = alerts(page.monitor)
    assert (alert.kind, alert.about, alert.cause.endswith(lag)) == (
        "chain_behind",
        str(chain),
        True,
    )
    assert page.monitor.health().reasons[0] == ("chain_behind", f"chain {chain}: {lag}")
    assert page.dashboard.sections(page.now)["network"]["chains"][0]["standing"] == "behind"


@pytest.mark.slow
def test_an_expected_wait_for_a_block_is_a_note_and_no_alert(page) -> None:
    chain, watcher = next(iter(page.parts.watchers.items()))
    reasons, watcher.waiting = page.monitor.health().reasons, "block 7 waits"
    assert page.monitor.health().notes == (("chain_waits", f"chain {chain}: block 7 waits"),)
    assert [code for code, _ in page.monitor.health().reasons] == [code for code, _ in reasons]
    assert kinds(page, 0) == set()


@pytest.mark.slow
def test_a_halt_names_the_members_whose_votes_are_missing(tmp_path: Path) -> None:
    page, missing = DashboardFixture(tmp_path), {2: "member 2 does not vote"}
    page.work.session.missing_votes = missing.copy
    assert kinds(page, 0) == {"votes", "last_spare"}
    assert ("votes_missing", missing[2]) in page.monitor.health().notes
    assert kinds(page, CATCH_UP_S) == {"stuck", "votes", "last_spare"}, "three are a quorum"
    missing[3] = "member 3 does not vote"
    halted = next(iter(alerts(page.monitor)))
    assert halted.kind == "halted"
    assert halted.cause.endswith(f"; {missing[2]}; {missing[3]}")


@pytest.mark.slow
def test_a_vault_that_holds_too_little_raises_an_alert(page) -> None:
    cause = "chain 1: the vault holds 4 of 0xaa, accounts 5"
    page.work.risk.conservation.conditions = lambda: [bad("conservation", "", cause)]
    (alert,) = alerts(page.monitor)
    assert (alert.kind, alert.cause) == ("conservation", cause)


@pytest.mark.parametrize("phase", ["starting", "waiting", "ceremony", "registering"])
@pytest.mark.slow
def test_a_phase_before_the_first_epoch_is_its_own_code(phase: str, page) -> None:
    page.epochs.phase, page.epochs.work, page.epochs.snapshots = phase, None, None
    page.epochs.waits = lambda: [Wait("bonds", "1 of the first 4 bonds are final")]
    health = page.monitor.health()
    assert (codes(health.reasons), codes(health.notes)) == ([phase], ["wait_bonds"])
    assert kinds(page, 0) == {"starting"}


@pytest.mark.slow
def test_a_release_that_is_older_than_the_networks_is_not_ready(page) -> None:
    page.work.state.outdated = OutdatedError(RULE_SET + 1)
    assert codes(page.monitor.health().reasons) == ["outdated"]
    page.epochs.parts = SimpleNamespace(network=replace(NETWORK, rule_set=RULE_SET + 1))
    page.epochs.phase, page.epochs.work = "outdated", None
    assert codes(page.monitor.health().reasons) == ["outdated"]


@pytest.mark.slow
def test_members_of_another_release_are_named_and_end_readiness_without_a_quorum(page):
    seen = page.work.state.application.rule_sets
    seen.note(1, 0)
    health = page.monitor.health()
    assert (codes(health.reasons), codes(health.notes)) == ([], ["rules_differ"])
    seen.note(3, RULE_SET + 1)
    assert codes(page.monitor.health().reasons) == ["rules_differ"]
    (alert,) = alerts(page.monitor)
    assert re.findall(r"member (\d) \(.*?\) runs ([\w ]+)", alert.cause) == [
        ("1", "an earlier release"),
        ("3", f"rule set {RULE_SET + 1}"),
    ]
    assert kinds(page, 2 * CATCH_UP_S + STALE_VIEWS_S) == {"rules_differ", "halted"}
    page.poll()
    seen.note(1, RULE_SET)
    (alert,) = alerts(page.monitor)
    assert alert.remedies[0].text == "Install a newer release."
    seen.note(3, RULE_SET)
    assert not alerts(page.monitor)


@pytest.mark.slow
def test_a_member_that_must_not_vote_is_not_ready_and_says_so(page) -> None:
    page.work.session.last_error = "another keeper runs with the same keys"
    assert codes(page.monitor.health().reasons) == ["held_back"]
    assert kinds(page, 0) == {"held_back"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("final_age_s", "grade"), [(None, Grade.WARNING), (1, Grade.WARNING), (99, Grade.FAILURE)]
)
def test_a_restarted_keeper_names_its_last_seal_and_the_doctor_tells_it_from_a_halt(
    final_age_s: int | None, grade: Grade, page
) -> None:
    page.work.state.final_at = final_age_s and page.now - final_age_s
    page.work.state.sealed_at = None
    health = page.monitor.health()
    assert "no_sealed_view" in codes(health.reasons)
    assert dict(health.notes)["last_seal"].endswith(f"is {page.work.state.view}")
    status = {"health": asdict(health), "peers": []}
    assert [finding.grade for finding in check_status(status)] == [grade]


@pytest.mark.slow
def test_a_tripped_breaker_is_a_note_with_its_cause(page) -> None:
    trip = Mock(rule=TripRule.ORACLE, scope=bytes(32))
    page.status.tripped_breakers = lambda: (trip,)
    health = page.monitor.health()
    assert health.ready
    assert dict(health.notes)["breaker"].endswith(DESCRIPTIONS[TripRule.ORACLE])


@pytest.mark.slow
async def test_slow_endpoints_are_reported_until_they_are_clearly_faster(tmp_path, autojump_clock):
    page, word = DashboardFixture(tmp_path), "0x" + "11" * 32
    block = dict.fromkeys(("hash", "parentHash", "stateRoot", "receiptsRoot"), word)
    block |= dict.fromkeys(("number", "timestamp", "gasLimit", "gasUsed"), "0x1")

    class Endpoint:
        name, latency_s = "endpoint", 0.0

        async def call(self, method, params=()):
            return (await self.batch([method]))[0]

        async def batch(self, requests):
            await trio.sleep(self.latency_s)
            return [block] * len(requests)

    chain = page.parts.watchers[A].chain = EvmChain(A, [Endpoint()], trust_headers=True)
    for Endpoint.latency_s, is_slow in ((1.8, False), (2.5, True), (1.8, True), (1.0, False)):
        for level in (Level.UNSAFE, Level.FINAL) * 3:
            await chain.head(level)
        assert ("slow_endpoints" in kinds(page, 0)) is is_slow


@pytest.mark.slow
def test_a_halt_names_unreachable_members_and_advises_the_command_after_a_lost_log(page) -> None:
    page.parts.p2p.peers = list
    kinds(page, 0)
    for lost_logs in ((), (0,)):
        page.work.session.lost_logs = lost_logs
        assert "halted" in kinds(page, CATCH_UP_S)
        (halted,) = (alert for alert in alerts(page.monitor) if alert.kind == "halted")
        assert halted.cause.count("cannot be reached") == 3
        assert ("committee resume" in repr(halted)) is bool(lost_logs)


@pytest.mark.slow
def test_a_member_that_cannot_sign_counts_as_absent_under_its_own_cause(tmp_path: Path) -> None:
    page, cause = DashboardFixture(tmp_path), "member 1 cannot sign: its shares are invalid"
    page.epochs.shares = SimpleNamespace(unable_to_sign=lambda: {1: cause})
    notes = dict(page.monitor.health().notes)
    assert notes["bad_shares"] == cause
    assert notes["last_spare"] == f"if one more member fails, seals stop; {cause}"
