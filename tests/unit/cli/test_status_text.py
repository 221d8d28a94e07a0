"""`keeper status` prints sentences, including the end of a cooldown."""

import json
import time
from dataclasses import replace
from pathlib import Path

import pytest
from typer.testing import CliRunner

from keeper.cli import status
from keeper.cli.main import app
from keeper.cli.status_text import rows
from keeper.node.api.objects import PolicyRow
from keeper.settings.parameters import Parameters
from keeper.snapshot.competition.state import AwardState, MissedTurns
from keeper.snapshot.state import EMPTY_STATE
from tests.support.models.clearing import A, B
from tests.support.pages.dashboard import ME, DashboardFixture
from tests.unit.cli.operator_config import FILE
from tests.unit.cli.venue_status import DESK


def test_the_status_text_has_no_raw_amounts_and_no_nested_names(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    value = {
        "mode": "live",
        "health": {"ready": True, "reasons": [], "notes": [["behind", "it ranks last"]]},
        "chains": {"8453": {"final": 1_200, "trouble": "", "calls_a_day": 9_000.4}},
        "desks": [DESK],
        "guards": [{"account": "0xab", "venue": "aave", "health": 1.31, "open": [], "trouble": "",
                    "says": "at 1.25 it repays"}],
        "peers": [{"connected": True}, {"connected": False}],
        "prices": {"ETH-USD": 300_000_000_000},
        "lanes": {"urgent": "0xcd"},
        "evidence": [],
        "policy_faults": {"slow": 2},
        "filling": {"account": "0xef", "rebate_funds_uusd": 5_000_000, "unfillable": {"0x1": "x"}},
        "routing": {"account": "0xef", "lanes": 2, "refused": 0, "shipments": [
            {"shipment": "ab", "asset": "USDC", "origin": 1, "destination": 10, "state": "sent",
             "age_s": 70, "trouble": "it is overdue"}]},
        "policies": {"liquidation": {"policy": "closer", "mode": "shadow"}},
    }  # fmt: skip
    (tmp_path / "keeper.toml").write_text(FILE)
    monkeypatch.setattr(status, "ask_keeper", lambda *_: json.loads(json.dumps(value)))
    monkeypatch.setenv("COLUMNS", "200")
    result = CliRunner().invoke(app, ["status", "--home", str(tmp_path)]).output
    for part in (
        "it ranks last", "Read, final up to block 1,200; 9,000 calls a day.", "$30.25 earned",
        "0xab at aave: At 1.25 it repays.", "1 of 2 peers linked", "ETH-USD $3,000.00",
        "operator (urgent) account", "0xcd", "closer in shadow mode", "slow 2", "$5.00 for rebates",
        "USDC from chain 1 to 10: sent, 70 s old. It is overdue.",
    ):  # fmt: skip
        assert part in result, part
    assert "{" not in result
    assert "evidence" not in dict(rows(value))


@pytest.mark.slow
async def test_readyz_reports_the_end_of_a_cooldown(tmp_path: Path) -> None:
    page = DashboardFixture(tmp_path)
    assert "behind" not in dict(page.monitor.health().notes)
    state = AwardState(missed=(MissedTurns(ME, 2, int(time.time()), 100),))
    agreed = replace(EMPTY_STATE, rules={"award": state.encode()})
    page.snapshots.newest = replace(page.snapshots.newest, state=agreed)
    network = replace(page.parts.network, parameters=Parameters.devnet((A, B)).encode())
    page.parts.network = network  # type: ignore[misc]
    body = json.loads(page.monitor.health().response().body)
    assert [note["code"] for note in body["notes"]] == ["behind"]
    assert "ranks last in auctions until 20" in body["notes"][0]["text"]


def test_nested_flags_are_words_and_unknown_values_are_left_out() -> None:
    value = {"vault": {"paused": True, "key": None}, "listening": ["/dns/a/tcp/1"]}
    assert dict(rows(value)) == {
        "vault": "paused yes",
        "announced addresses": "/dns/a/tcp/1",
    }


def test_views_that_are_unknown_after_a_restart_are_not_shown_as_zero():
    assert list(rows({"began": 0, "sealed_view": 0})) == []
    assert list(rows({"began": 188, "sealed_view": 218})) == [("began", 188), ("sealed view", 218)]


def test_internal_names_are_explained_and_the_health_is_stated_once() -> None:
    guard = {"account": "0xab", "venue": "aave", "health": 1.4, "open": [], "trouble": ""}
    value = {
        "keccak": "tiny-keccak",
        "phase": "alone",
        "finals": 269,
        "cut": {"8453": 1_830},
        "generated": {"epoch": 1, "group_key": "0xcd"},
        "guards": [guard | {"says": "the health factor is 1.400"}],
    }
    assert dict(rows(value)) == {
        "phase": "standalone, without a network",
        "final views stored": 269,
        "agreed blocks": "block 1,830 of Base",
        "first group key": "0xcd of epoch 1",
        "guards": "0xab at aave: The health factor is 1.400.",
    }


def test_the_number_of_accounts_says_that_it_includes_system_accounts() -> None:
    assert dict(rows({"accounts": 1_061})) == {"accounts": "1,061, including system accounts"}


def test_the_next_committee_shows_the_progress_of_its_key() -> None:
    def shown(**ceremony: object) -> dict[str, object]:
        idle = {"epoch": 2, "ceremony": False, "key": None, "missing": []}
        return dict(rows({"next_committee": idle | ceremony}))

    assert shown() == {
        "next committee": "epoch 2",
        "next group key": "not generated; no key ceremony is running",
    }
    assert shown(ceremony=True, key="0x12")["next group key"] == "generated: 0x12"
    assert shown(ceremony=True, missing=["a", "b"])["next group key"] == (
        "being generated; the key ceremony waits for a, b"
    )


def test_a_policy_is_described_in_sentences() -> None:
    idle = PolicyRow(
        kind="liquidation", policy="wary", mode="live", state="running", error="", code_hash="",
        checked=True, source_differs=False, bids=0, won=0, lost={"outbid": 0}, predicted_uusd=0,
        realised_uusd=0, isolation="", isolated=False,
    ).json()  # fmt: skip
    busy = idle | {
        "state": "failing", "error": "slow: no answer", "code_hash": "ab12", "checked": False,
        "source_differs": True, "bids": 5, "won": 2, "lost": {"outbid": 2, "no_funds": 1},
        "predicted_uusd": 31_500_000, "realised_uusd": 30_250_000,
    }  # fmt: skip
    assert list(rows({"policy_status": [idle, busy]})) == [
        ("liquidation policy", "wary is running in live mode."),
        (
            "liquidation policy",
            "wary is failing in live mode: slow: no answer. Its code ab12 is not checked, and its"
            " file has changed since. In the last 30 days: 5 bids, 2 won, 3 lost (2 outbid, 1 no"
            " funds), $30.25 earned, $31.50 predicted.",
        ),
    ]
