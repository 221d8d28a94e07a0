"""One incident is told as one thing: what follows from it is no second fault."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

from keeper.node.api.status import STALE_VIEWS_S
from keeper.node.epoch.waits import Wait
from keeper.node.monitoring.network_checks import CATCH_UP_S, FAULT_S, SEAL_GAP
from keeper.node.monitoring.reachability import Reach, Reachability
from keeper.snapshot.rotation import Rotation
from tests.support.page import DashboardFixture


def kinds(shop: DashboardFixture, seconds: float) -> set[str]:
    """Return what is wrong after some seconds in which no view became final."""
    shop.now += seconds
    return {one.kind for one in shop.dashboard.active_alerts(shop.now)} - {"member"}


def test_keepers_that_come_back_catch_up_before_anything_else_is_wrong(tmp_path: Path) -> None:
    shop = DashboardFixture(tmp_path)
    assert kinds(shop, 0) == set()
    here = shop.peers
    shop.peers = [replace(one, connected=False) for one in here]
    assert kinds(shop, 60) == {"quorum"}
    shop.peers = here
    assert kinds(shop, STALE_VIEWS_S + 1) == set()
    assert kinds(shop, CATCH_UP_S) == {"stuck"}


def test_a_stolen_group_key_is_reported_until_it_is_replaced(tmp_path: Path) -> None:
    shop = DashboardFixture(tmp_path)
    newest = shop.snapshots.newest
    assert newest is not None
    for stolen in ((1,), ()):
        rules = {**newest.state.rules, "committee": Rotation(1, 0, stolen=stolen).encode()}
        shop.snapshots.newest = replace(newest, state=replace(newest.state, rules=rules))
        assert ("stolen" in kinds(shop, 0)) is bool(stolen)


def test_a_failing_policy_is_reported_in_every_epoch(tmp_path: Path) -> None:
    shop = DashboardFixture(tmp_path)

    def told(faults: int) -> bool:
        host = SimpleNamespace(faults={"exit": faults}, last_fault="exit: it ended")
        shop.work.auction.policy.host = host  # type: ignore[attr-defined]
        shop.now += FAULT_S
        shop.work.state.final_at = shop.now
        return "policy" in kinds(shop, 0)

    assert [told(faults) for faults in (0, 9, 9)] == [False, True, False]
    assert [told(faults) for faults in (1, 2, 2)] == [False, True, False], "a new one counts anew"


def test_seals_that_keep_coming_but_fall_behind_raise_an_alert(tmp_path: Path) -> None:
    shop = DashboardFixture(tmp_path)
    assert kinds(shop, 0) == set()
    shop.now += CATCH_UP_S
    state = shop.work.state
    state.final_at = state.sealed_at = shop.now
    state.view = state.sealed_view + SEAL_GAP
    assert kinds(shop, 1) == set()
    state.view += 1
    assert kinds(shop, 1) == {"seal_gap"}


def test_missed_bids_a_bar_and_a_changed_address_raise_alerts(tmp_path: Path) -> None:
    shop = DashboardFixture(tmp_path)
    shop.work.auction.recent = [False, True] * 5
    shop.epochs.waits = lambda: [Wait("barred", "this keeper is barred", 86_400)]
    shop.status.reachability = lambda: Reachability(Reach.MOVED, "it has moved")
    found = {one.kind: one.cause for one in shop.dashboard.active_alerts(shop.now)}
    assert found.keys() == {"uncertified", "barred", "address"}
    assert found["barred"].endswith("until 1970-01-02 00:00:00 UTC")


async def test_a_lag_behind_the_cut_is_shown_everywhere(tmp_path: Path) -> None:
    shop = DashboardFixture(tmp_path)
    shop.work.session = Mock(committee=shop.committee, last_error="", missing_votes=dict)
    chain, watcher = next(iter(shop.parts.watchers.items()))
    watcher.behind = lag = "60 blocks (40 s) behind the agreed cut"
    (alert,) = shop.dashboard.active_alerts(shop.now)
    assert (alert.kind, alert.about, alert.cause.endswith(lag)) == (
        "chain_behind",
        str(chain),
        True,
    )
    assert shop.status.health().reasons[0] == ("chain_behind", f"chain {chain}: {lag}")
    assert shop.dashboard.sections(shop.now)["network"]["chains"][0]["standing"] == "behind"


async def test_a_halt_names_the_members_whose_votes_are_missing(tmp_path: Path) -> None:
    shop, missing = DashboardFixture(tmp_path), {2: "member 2 does not vote"}
    shop.work.session = Mock(committee=shop.committee, last_error="", missing_votes=missing.copy)
    assert kinds(shop, 0) == {"votes"}
    assert shop.status.health().notes == (("votes_missing", missing[2]),)
    assert kinds(shop, CATCH_UP_S) == {"stuck", "votes"}, "the other three are a quorum"
    missing[3] = "member 3 does not vote"
    halted = next(iter(shop.dashboard.active_alerts(shop.now)))
    assert halted.kind == "halted"
    assert halted.cause.endswith(f"; {missing[2]}; {missing[3]}")


def test_a_vault_that_holds_too_little_raises_an_alert(tmp_path: Path) -> None:
    shop = DashboardFixture(tmp_path)
    shop.work.risk.imbalances = ("chain 1: the vault holds 4 of 0xaa, accounts 5",)
    (alert,) = shop.dashboard.active_alerts(shop.now)
    assert (alert.kind, alert.cause) == ("conservation", shop.work.risk.imbalances[0])
