"""On lanes like those of public bridges, `check` accepts what `quote` plans."""

import json
from dataclasses import replace
from itertools import permutations

import pytest
from typer.testing import CliRunner

from keeper.bridges.port import UNBOUNDED
from keeper.cli.route.app import app
from keeper.common.bridge_class import BridgeClass
from keeper.common.units import symbol
from keeper.route.files import lane_to_json
from keeper.route.graph import Lane

USD, ETHEREUM, BASE, ARBITRUM = 10**6, 1, 8453, 42161
DIRECT = Lane(
    b"a" * 20, ARBITRUM, BASE, symbol("USDC"), 0, 130, 7_500, 15_000, UNBOUNDED,
    BridgeClass.MULTISIG, bytes(32),
)  # fmt: skip


def everywhere(**terms):
    ends = permutations((ETHEREUM, BASE, ARBITRUM), 2)
    return [replace(DIRECT, origin=origin, destination=to, **terms) for origin, to in ends]


def run(folder, lanes, *words, swaps=()):
    graph = folder / "graph.json"
    graph.write_text(json.dumps({"lanes": list(map(lane_to_json, lanes)), "swaps": swaps}))
    return CliRunner().invoke(app, [*words, "--graph", str(graph), "--json"])


def checked_plan(folder, lanes, amount, *options, asset="USDC", swaps=()):
    ends = "--from", f"{ARBITRUM}:USDC", "--to", f"{BASE}:{asset}", "--amount", str(amount)
    quoted = run(folder, lanes, "quote", *ends, *options, swaps=swaps).stdout
    (folder / "plan.json").write_text(quoted)
    checked = run(folder, lanes, "check", str(folder / "plan.json"), *options, swaps=swaps)
    assert checked.exit_code == 0, checked.output
    return json.loads(quoted)


@pytest.mark.slow
@pytest.mark.parametrize("capacity", [UNBOUNDED, 10**7 * USD])
@pytest.mark.parametrize("dollars", [1, 100, 50_000, 5_000_000])
def test_the_direct_lane_carries_everything_and_is_proven_best(tmp_path, capacity, dollars):
    quoted = checked_plan(tmp_path, everywhere(capacity=capacity), dollars * USD)
    assert [hop["amount"] for hop in quoted["plan"]["hops"]] == [dollars * USD]
    assert quoted["gap_ppb"] <= 2_000


@pytest.mark.parametrize(("dollars", "fee"), [(1_000, 130_000), (100_000, 10_750_000)])
def test_a_fixed_fee_decides_between_two_lanes(tmp_path, dollars, fee):
    lanes = [DIRECT, replace(DIRECT, bridge=b"b" * 20, fee_ppm=100, fee_fixed=750_000)]
    assert checked_plan(tmp_path, lanes, dollars * USD)["plan"]["delivered"] == dollars * USD - fee


@pytest.mark.parametrize(
    ("dollars", "options", "hops"),
    [(3_000, (), 1), (4_000, (), 2), (3_000, ("--gas", "ethereum=0"), 2)],
)
def test_a_free_detour_is_taken_only_if_it_saves_its_gas(tmp_path, dollars, options, hops):
    free = [lane for lane in everywhere(fee_ppm=0) if ETHEREUM in (lane.origin, lane.destination)]
    quoted = checked_plan(tmp_path, [DIRECT, *free], dollars * USD, *options)
    assert len(quoted["plan"]["hops"]) == hops


@pytest.mark.slow
@pytest.mark.parametrize(("dollars", "hops"), [(100, 2), (50_000, 3)])
def test_a_purchase_uses_a_second_pool_only_if_that_saves_its_gas(tmp_path, dollars, hops):
    pool = {"chain": BASE, "assets": ["USDC", "WETH"], "fee_ppm": 500}
    swaps = [
        pool | {"venue": f"0x{ether:040x}", "reserves": [ether * 3_000 * USD, ether * 10**18]}
        for ether in (2_000, 20)
    ]
    quoted = checked_plan(tmp_path, everywhere(), dollars * USD, asset="WETH", swaps=swaps)
    assert len(quoted["plan"]["hops"]) == hops


def test_a_wide_gap_passes_only_while_no_better_plan_is_known(tmp_path):
    dear = replace(DIRECT, bridge=b"b" * 20, fee_fixed=750_000)
    assert checked_plan(tmp_path, [dear], 100 * USD)["gap_ppb"] > 7_000_000
    assert run(tmp_path, [dear, DIRECT], "check", str(tmp_path / "plan.json")).exit_code == 1
