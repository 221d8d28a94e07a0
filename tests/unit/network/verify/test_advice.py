"""`verify` advises against risky plans, and the deployment guide's plan needs no advice."""

import re
from dataclasses import replace

import pytest

from keeper.common.errors import ConfigError
from keeper.network.deploy import network_plan, plan_parameters
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.deployment import plan_digest
from keeper.network.verify.advice import BONDS_ROW, BREAKERS_ROW, advice_rows, bond_rows
from keeper.network.verify.deployed import is_unfit
from keeper.snapshot.competition.task import bond_lock
from tests.support.shared_data import ROOT

BASE = 8453
ARBITRUM = 42_161


def template(*chains):
    return network_plan.template("mine", chains[0], [(chain, "/ipc") for chain in chains])


def planned(folder, text):
    (folder / "mine.toml").write_text(text)
    plan = network_plan.read(folder / "mine.toml")
    timings = {chain.id: BlockTiming(2_000, 960) for chain in plan.chains}
    return plan, timings, plan_parameters.parameters(plan, timings)


def test_each_risky_choice_gets_its_cost_and_none_fails_strict(tmp_path):
    daily = re.sub(r"heartbeat_s = \w+", "heartbeat_s = 86_400", template(1, ARBITRUM))
    plan, _, parameters = planned(tmp_path, daily)
    rows = advice_rows(plan, parameters)
    cost = "up to $1,000,000, on positions of $10,000,000"
    assert cost in rows[f"advice on the feeds of ETH-USD on chain {ARBITRUM}"]
    assert cost in rows[f"advice on the heartbeat of ETH-USD on chain {ARBITRUM}"]
    assert "$2,500,000 a market in 300 s. The rest waits for up to 900 s" in rows[BREAKERS_ROW]
    assert "up to $750,000" in rows[BREAKERS_ROW]
    fit = {"deployment": "complete", "committee": "registered"}
    assert not is_unfit(fit | rows)


def test_the_costs_follow_the_planned_pool(tmp_path):
    plan, _, parameters = planned(tmp_path, template(1, BASE))
    hub, venue = plan.chains
    rows = advice_rows(replace(plan, chains=(hub, replace(venue, pool_usd=100_000))), parameters)
    assert "up to $20,000," in rows[f"advice on the feeds of ETH-USD on chain {BASE}"]
    assert "That covers the $200,000" in rows[BREAKERS_ROW]


def test_a_fill_fee_of_zero_gets_advice(tmp_path):
    plan, _, parameters = planned(
        tmp_path, template(1, BASE).replace("# fill_fee = 100_000", "fill_fee = 0")
    )
    assert "no budget" in advice_rows(plan, parameters)[f"advice on the fill fee of chain {BASE}"]


def test_a_plan_without_markets_gets_no_rows(tmp_path):
    plan, timings, parameters = planned(tmp_path, template(1))
    assert advice_rows(plan, parameters) | bond_rows(plan, timings, parameters) == {}


def test_the_plan_of_the_deployment_guide_gets_no_advice(tmp_path):
    guide = (ROOT / "docs/how-to/deploy-a-network.md").read_text()
    examples = dict(re.findall(r"\| `(\w+)` \| `(\d+)=", guide))
    text = template(*(int(examples[name]) for name in re.findall(r"--chain \$(\w+)", guide)))
    (line,) = re.findall(r"Uncomment `(.*?)`", guide)
    text = text.replace(f"# {line}", line)
    plan, _, parameters = planned(tmp_path, text)
    assert any(chain.markets for chain in plan.chains)
    assert advice_rows(plan, parameters) == {}


def test_the_plans_slow_window_is_part_of_the_deployment(tmp_path):
    plan, _, parameters = planned(tmp_path, template(1, BASE))
    edited, _, faster = planned(tmp_path, f"slow_window_ppm = 1_000_000\n{template(1, BASE)}")
    assert plan_parameters.unplanned(plan, parameters, faster) == ["breakers.slow_window_ppm"]
    assert plan_digest(plan) != plan_digest(edited)


@pytest.mark.parametrize("value", ["0", "1_000_001", "true", '"1"', "0.5"])
def test_a_slow_window_outside_its_range_is_refused(tmp_path, value):
    with pytest.raises(ConfigError, match="is not a number from 1 to 1000000"):
        planned(tmp_path, f"slow_window_ppm = {value}\n{template(1, BASE)}")


@pytest.mark.parametrize(
    ("posted_ether", "ether", "advice"),
    [(0, 4, ["should bond more"]), (16, 16, ["`pacing`"]), (200, 200, [])],
)
def test_the_open_interest_is_what_locks_all_bonds(tmp_path, posted_ether, ether, advice):
    plan, timings, parameters = planned(tmp_path, template(1, BASE))
    text = bond_rows(plan, timings, parameters, posted_ether * 10**18)[BONDS_ROW]
    most, _, least, _ = (int(n.replace(",", "")) * 10**6 for n in re.findall(r"\$([\d,]+)", text))
    highest_bonus = least * parameters.liquidation.bonus_max_ppm // 10**6
    assert bond_lock(most, 0, parameters) == ether * 10**18
    assert bond_lock(least, highest_bonus, parameters) == ether * 10**18
    assert re.findall("should bond more|`pacing`", text) == advice
