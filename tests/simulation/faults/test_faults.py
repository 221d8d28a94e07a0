"""A slice of the fault harness. It replaces the system clocks, so it runs in its own process."""

import json

import pytest

from tests.simulation.faults.harness_runs import harness
from tests.support.faults.pinned import PINNED

pytestmark = [pytest.mark.anvil, pytest.mark.npm, pytest.mark.usefixtures("anvil_binary")]

SLICE = (
    "lag@base@eth_chainId@0+60",
    "alternating-nodes@base@eth_getBlockByNumber:latest@20+60",
    "http-429@arbitrum@eth_chainId@0+0",
    "quota@base@[*]@*",
    "crash-fees@[*]@*",
    "fee-spike@arbitrum@eth_sendRawTransaction*+0",
    "kill-after@*@eth_sendRawTransaction*+0",
    "reorg@base@eth_sendRawTransaction*",
)


def test_a_bridged_rescue_survives_a_slice_of_the_sweep():
    rows = harness("--story=limited-rescue", "--only=sweep", *(f"--fault={f}" for f in SLICE))
    figures = {row["name"].removeprefix("faults_limited_rescue_"): row["value"] for row in rows}
    assert figures["sweep_size"] > 1_000
    assert figures["sweep_faults_struck"] == figures["sweep_run"] >= len(SLICE)
    assert figures["sweep_false_green"] > 0, "the checker reads the keeper's pages"


def test_the_guard_follows_lives_of_a_borrower():
    """Life 7003 loses its endpoint in a repayment. In 7109, a suspended stop suits no new loan.

    In 7303, the keeper stops for two days soon after its own sale. In 7453, a new loan has the
    shares of a repaid one. In 7495, the guard sells before and after a long outage.
    """
    figures = {
        row["name"]: row["value"]
        for row in harness("--seeds=7003,7109,7303,7453,7495", "--working-bridge", bench="lives")
    }
    assert all(
        figures[f"lives_{name}"]
        for name in ("interrupted_rescues", "moved_loans", "outages", "confirmations")
    )


def test_a_short_life_of_a_trader_ends_in_cash_and_adds_up():
    """Life 3 pays with dollars and ether. The member fills its stop while it is offline."""
    rows = harness("--seeds=3", "--actions=2", "--first=stops", bench="trader_lives")
    figures = {row["name"].removeprefix("trader_lives_"): row["value"] for row in rows}
    assert figures["healths"] >= 2
    assert figures["requests"] >= 5
    assert figures["trigger_fills"] == 1


def test_the_gate_strikes_a_call_site_that_two_stories_share_only_once():
    rows = harness("--story=local-rescue", "--story=limited-rescue", "--first=1", "--seeds=0:0")
    figures = {row["name"].removeprefix("faults_"): row["value"] for row in rows}
    sizes = figures["local_rescue_sweep_size"], figures["limited_rescue_sweep_size"]
    assert sum(sizes) < figures["gate_groups"]
    assert 0 < 2 * min(sizes) < max(sizes)
    assert figures["local_rescue_sweep_faults_struck"] == 1


def test_every_pinned_case_passes():
    counts = (row["value"] for row in harness("--only=pinned") if "_pinned_run" in row["name"])
    assert sum(counts) == sum(map(len, PINNED.values()))


@pytest.mark.long
def test_the_status_is_true_while_a_policy_fails_or_is_edited():
    assert harness("--story=policy", "--only=sweep", "--fault=policy-*", "--first=14")


@pytest.mark.more_seeds
@pytest.mark.parametrize(
    "story",
    ["local-rescue", "limited-rescue", "unwind", "member", "duty", "plug-in-rescue", "trader"],
)
def test_a_story_survives_a_sample_of_the_sweep_and_some_storms(story):
    assert harness(f"--story={story}", "--first=40", "--seeds=0:10")


@pytest.mark.long
@pytest.mark.parametrize(
    ("story", "fault"),
    [
        ("local-rescue", "lag@base@*@15+60"),
        ("local-rescue", "kill-after@base@eth_sendRawTransaction:e55b1e1c@20+0"),
        ("limited-rescue", "quota@arbitrum@*@15+30"),
    ],
)
def test_the_real_process_agrees_with_virtual_time(story, fault):
    (virtual,) = harness(f"--story={story}", "--replay", fault)
    (real,) = harness(f"--story={story}", "--real", "--replay", fault)
    assert real["struck"] == virtual["struck"] == 1
    assert real["calls"] == pytest.approx(virtual["calls"], rel=0.25)


@pytest.mark.long
@pytest.mark.parametrize(
    "story", ["local-rescue", "limited-rescue", "bridge-order", "uniswap-v4-orders"]
)
def test_a_loan_is_rescued_while_every_service_is_slow(story):
    faults = (f"slow@{service}@*@5+150" for service in ("base", "base-2", "arbitrum", "circle"))
    (outcome,) = harness(f"--story={story}", "--replay", *faults)
    assert outcome["handled_s"] < 90


@pytest.mark.long
@pytest.mark.parametrize(("fault", "halts"), [("no-answer", True), ("slow", False)])
def test_withheld_reveals_halt_a_committee_only_while_no_peer_answers(fault, halts):
    (outcome,) = harness("--story=withheld-reveals", "--replay", f"{fault}@peers@reveals/1@20+60")
    assert outcome["struck"] == 1
    assert outcome["handled_s"] > 60 if halts else outcome["handled_s"] < 30


@pytest.mark.long
def test_a_case_that_is_forked_during_a_command_equals_its_replay(tmp_path):
    story, results = "--story=order-removal", tmp_path / "results.jsonl"
    faults = (f"--fault={name}@*sendRaw*+60" for name in ("kill-after", "full-disk"))
    harness(story, "--only=sweep", *faults, "--first=3", f"--results={results}")
    rows = [json.loads(line) for line in results.read_text().splitlines()]
    assert len(rows) > 1
    for forked in rows:
        (replayed,) = harness(story, "--replay", forked.pop("case").split()[1])
        assert replayed | {"cpu_s": 0} == forked | {"cpu_s": 0}
