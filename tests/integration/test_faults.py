"""A slice of the fault harness. It replaces the system clocks, so it runs in its own process."""

import json
import subprocess
import sys

import pytest

from tests.support.shared_data import ROOT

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


def harness(*options, bench="faults"):
    """Return the JSON lines of a run without violations."""
    command = [sys.executable, "-m", f"scripts.benches.{bench}", *options]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-6000:] + done.stdout
    return [json.loads(line) for line in done.stdout.splitlines()]


def test_a_bridged_rescue_survives_a_slice_of_the_sweep():
    rows = harness("--story=limited-rescue", "--only=sweep", *(f"--fault={f}" for f in SLICE))
    figures = {row["name"].removeprefix("faults_limited_rescue_"): row["value"] for row in rows}
    assert figures["sweep_size"] > 1_000
    assert figures["sweep_faults_struck"] == figures["sweep_run"] >= len(SLICE)
    assert figures["sweep_false_green"] > 0, "the checker reads the keeper's pages"


def test_the_guard_follows_lives_of_a_borrower():
    """In life 10, gas arrives after a bridge order. In life 13, an unguarded loan is repaid."""
    figures = {row["name"]: row["value"] for row in harness("--seeds=10,13", bench="lives")}
    assert all(figures[f"lives_{name}"] for name in ("rescues", "moved_loans", "advice_ended"))


def test_the_gate_strikes_a_call_site_that_two_stories_share_only_once():
    rows = harness("--story=local-rescue", "--story=limited-rescue", "--first=1", "--seeds=0:0")
    figures = {row["name"].removeprefix("faults_"): row["value"] for row in rows}
    sizes = figures["local_rescue_sweep_size"], figures["limited_rescue_sweep_size"]
    assert sum(sizes) == figures["gate_groups"]
    assert 0 < 2 * min(sizes) < max(sizes)
    assert figures["local_rescue_sweep_faults_struck"] == 1


@pytest.mark.long
def test_the_status_is_true_while_a_policy_fails_or_is_edited():
    assert harness("--story=policy", "--only=sweep", "--fault=policy-*", "--first=14")


@pytest.mark.long
@pytest.mark.parametrize(
    "story",
    ["local-rescue", "bridged-rescue", "unwind", "member", "duty", "plug-in-rescue", "trader"],
)
def test_a_story_survives_a_sample_of_the_sweep_and_some_storms(story):
    assert harness(f"--story={story}", "--first=40", "--seeds=0:10")


@pytest.mark.long
@pytest.mark.parametrize(
    ("story", "fault"),
    [
        ("local-rescue", "lag@base@*@15+60"),
        ("local-rescue", "kill-after@base@eth_sendRawTransaction:573ade81@20+0"),
        ("bridged-rescue", "quota@arbitrum@*@15+30"),
    ],
)
def test_the_real_process_agrees_with_virtual_time(story, fault):
    (virtual,) = harness(f"--story={story}", "--replay", fault)
    (real,) = harness(f"--story={story}", "--real", "--replay", fault)
    assert real["struck"] == virtual["struck"] == 1
    assert real["calls"] == pytest.approx(virtual["calls"], rel=0.25)


@pytest.mark.long
@pytest.mark.parametrize(
    ("story", "fault"),
    [
        ("published-order", "alternating-nodes@base@eth_feeHistory@20+60"),
        ("published-order", "reserve-paused@*@*@0+60"),
        ("swap-order", "approval-withdrawn@base@eth_sendRawTransaction:b62da0b0@20+0"),
        ("swap-order", "http-429@base-2@eth_getTransactionReceipt@20+60"),
        ("trader", "full-disk@venue@eth_chainId@20+60"),
        ("trader", "alternating-nodes@hub@eth_getBalance@20+60"),
        ("standby", "empty-list@arbitrum@eth_getLogs:4faf5bdc@20+60"),
        ("standby", "clock-behind@*@*@19+0"),
        ("duty", "sequencer-outage@venue@eth_call:many-88ed@0+60"),
        ("duty", "empty-list@venue@eth_getLogs:3e1615f1@20+60"),
        ("member", "too-many-logs@*@*@19+0"),
        ("full-block", "empty-list@venue@eth_getBlockReceipts@20+60"),
        ("network-verify", "null@hub@eth_call:0f41e0d2@2+60"),
        ("network-verify", "no-answer@hub@eth_chainId@0+0"),
        ("network-verify", "empty-list@hub@eth_getLogs:28bdbdd3@2+60"),
        ("network-verify", "lag@hub@eth_getBlockByNumber:finalized@2+0"),
        ("network-doctor", "null@hub@eth_call:0f41e0d2@2+60"),
        ("vault-hand-over", "full-disk@hub@eth_call:79416a39@2+60"),
        ("vault-hand-over", "null@hub@eth_call:0f41e0d2@2+60"),
        ("standby-browser-cancel", "empty-list@venue@eth_getLogs:496930c7@6+60"),
        ("standby-browser-escape", "lag@hub@eth_getTransactionReceipt@6+60"),
        ("deposit-order", "answer-lost@arbitrum@*@15+60"),
        ("plug-in-rescue", "gas-cap@base@eth_call:many-a653@20+60"),
        ("sudden-liquidation", "http-503@base@eth_call:many-7c3e@0+60"),
    ],
)
def test_a_passing_fault_neither_ends_a_service_nor_multiplies_its_requests(story, fault):
    (outcome,) = harness(f"--story={story}", "--replay", fault)
    assert outcome["struck"] == 1


@pytest.mark.long
@pytest.mark.parametrize(
    ("story", "fault"),
    [
        ("order-search", "null@base@eth_getTransactionByHash@2+0"),
        ("order-search", "http-429@morpho-api@*@2+0"),
        ("order-search", "no-answer@base@eth_getLogs:8e822729@2+0"),
        ("order-removal", "reorg@base@eth_call:many-f014@2+0"),
        ("safe-orders", "lag@base@eth_call:many-259f@2+60"),
        ("order-signature", "lag@base@eth_call:many-5bdb@2+60"),
        ("absent-safe", "http-429@base@eth_call:many-c050@2+60"),
        ("absent-safe", "null@arbitrum@*@-3+60"),
        ("unwind-commands", "alternating-nodes@base@eth_call:many-694a@2+0"),
        ("unwind-commands", "old-answer@base@eth_getBlockByNumber:latest@2+60"),
        ("unwind-commands", "reorg@base@eth_sendRawTransaction:00000000@2+0"),
        ("hyperliquid-commands", "fee-spike-extreme@arbitrum@eth_call:many-0a1c@2+60"),
        # The publication fails, or the node lacks the contract.
        ("order-commands", "http-503@base@eth_estimateGas:1d86c1b1@2+5"),
        ("order-commands", "lag@base@eth_sendRawTransaction:1d86c1b1@2+60"),
        ("order-commands", "kill-after@base@eth_call:many-9ed5@2+0"),
        ("order-removal", "http-503@base@eth_sendRawTransaction:bdccc3f4@2+0"),
        ("order-removal", "dropped@base@eth_sendRawTransaction:bdccc3f4@2+60"),
        # The deployment is pending.
        ("order-commands", "crash-fees@base@eth_getTransactionReceipt@2+0"),
        # A repeated command finds one loan, or a reorg has undone its cancellation.
        ("order-renewal", "alternating-nodes@base@eth_sendRawTransaction:bdccc3f4@2+60"),
        ("order-renewal", "reorg@base@eth_sendRawTransaction:bdccc3f4@2+0"),
        # The node shows no allowance.
        ("order-revocation", "alternating-nodes@base@eth_sendRawTransaction:b6549f75@2+60"),
        ("order-page", "lag@base@eth_getTransactionReceipt@2+60"),
        ("printed-revocation", "http-503@base@eth_getCode@2+0"),
        ("printed-revocation", "http-429@base@eth_getCode@2+60"),
        # The killed command's revocation on the other chain is mined, and has a note.
        ("order-revocation", "kill-before@base@eth_sendRawTransaction:095ea7b3@2+60"),
    ],
)
def test_setting_up_orders_omits_no_funds_and_sends_nothing_twice(story, fault):
    (outcome,) = harness(f"--story={story}", "--replay", fault)
    assert outcome["struck"] == 1


@pytest.mark.long
def test_a_restart_after_a_full_disk_repeats_no_withdrawal():
    fault = "full-disk@binance-sapi@POST/sapi/v1/capital/withdraw/apply@0+60"
    (outcome,) = harness("--story=profit-group", "--replay", fault)
    assert outcome["struck"] == 1


def test_the_dashboards_steps_restore_a_revoked_key():
    rows = harness("--story=binance-pair", "--only=sweep", "--fault=*-revoked@*")
    assert {row["name"]: row["value"] for row in rows}["faults_binance_pair_sweep_run"] == 2


def test_a_restart_after_a_full_disk_remembers_a_reduction():
    faults = "http-503@hyperliquid@*@20.5+58", "full-disk@binance-fapi@GET/fapi/v3/account@19.9+0"
    (outcome,) = harness("--story=binance-pair", "--replay", *faults)
    assert outcome["struck"] == 2


@pytest.mark.long
@pytest.mark.parametrize("fault", ["clock-ahead@*@*@5+60", "clock-behind@*@*@5+60"])
def test_a_networks_only_member_survives_a_jump_of_its_clock(fault):
    (outcome,) = harness("--story=member", "--replay", fault)
    assert outcome["struck"] == 1


@pytest.mark.long
@pytest.mark.parametrize(
    "story", ["local-rescue", "bridged-rescue", "bridge-order", "uniswap-v4-orders"]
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
