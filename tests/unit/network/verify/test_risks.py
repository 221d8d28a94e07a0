"""A plan that can lose funds is refused, and the plan of `keeper network new` is not."""

import re
from dataclasses import replace

import pytest

from keeper.common.errors import ConfigError
from keeper.network.deploy import network_plan, plan_parameters, plan_template
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.verify.risks import founding_risks, stated_risks
from tests.support.shared_data import ROOT

MAIN = 1, 8453, 42_161
TESTNETS = 11_155_111, 84_532


def template(*chains):
    return plan_template.template("mine", chains[0], [(chain, "/ipc") for chain in chains])


def risks(folder, text):
    (folder / "mine.toml").write_text(text)
    plan = network_plan.read(folder / "mine.toml")
    timings = {
        chain.id: BlockTiming(12_000 if chain.id == 1 else 2_000, 960) for chain in plan.chains
    }
    return list(stated_risks(plan, timings, plan_parameters.parameters(plan, timings)))


def test_the_plan_of_the_deployment_guide_needs_no_edit(tmp_path):
    guide = (ROOT / "docs/how-to/deploy-a-network.md").read_text()
    examples = dict(re.findall(r"\| `(\w+)` \| `(\d+)=", guide))
    chains = tuple(int(examples[name]) for name in re.findall(r"--chain \$(\w+)", guide))
    assert (chains, risks(tmp_path, template(*chains))) == (MAIN, [])


def test_a_main_network_is_founded_only_by_listed_members(tmp_path):
    def found(chains, members):
        risks(tmp_path, template(*chains))
        plan = replace(network_plan.read(tmp_path / "mine.toml"), members=members)
        timings = {chain: BlockTiming(2_000, 960) for chain in chains}
        return len(list(founding_risks(plan, plan_parameters.parameters(plan, timings))))

    members = tuple(bytes([number]) * 20 for number in range(1, 5))
    assert [found(MAIN, ()), found(MAIN, members), found(TESTNETS, ())] == [1, 0, 0]


def test_a_main_network_needs_three_feeds_of_each_asset(tmp_path):
    found = risks(tmp_path, template(*MAIN[:2]))
    assert sorted(risk.partition(" of the 3 feeds")[0] for risk in found) == [
        "ETH-USD has 2",
        "USDC has 2",
        "WETH has 2",
    ]


@pytest.mark.parametrize("stated", ["", ", heartbeat_s = 3_601"])
def test_a_main_network_needs_a_stated_heartbeat_of_at_most_an_hour(tmp_path, stated):
    (risk,) = risks(tmp_path, template(*MAIN).replace(", heartbeat_s = 3_600 }", f"{stated} }}"))
    assert risk.startswith("a frozen price of WETH on chain 1 ")


def test_only_a_network_of_known_test_chains_is_exempt(tmp_path):
    text = template(*TESTNETS)
    assert risks(tmp_path, text) == []
    assert risks(tmp_path, text.replace("chains.84532", "chains.31502")) == []
    assert risks(tmp_path, text.replace("chains.84532", "chains.5000"))


@pytest.mark.parametrize(
    ("old", "new", "risk"),
    [("# fill_fee = 100_000", "fill_fee = 0", "fill_fee of 0"), ("\nsequencer", "\n#", "outage")],
)
def test_each_venue_needs_a_fill_fee_and_its_known_sequencer_feed(tmp_path, old, new, risk):
    found = risks(tmp_path, template(*MAIN).replace(old, new))
    assert [risk in text for text in found] == [True, True]


def test_a_venue_on_ethereum_gets_a_fill_fee_that_covers_its_gas(tmp_path):
    text = template(*reversed(MAIN))
    assert risks(tmp_path, text) == []
    (risk,) = risks(tmp_path, text.replace("\nfill_fee", "\n# fill_fee"))
    assert risk.endswith("set it to 1_136_363 or more")


def test_the_hub_gives_an_added_market_its_third_feed(tmp_path):
    row = f'LINK-USD = {{ feed = "0x{"02" * 20}", heartbeat_s = 3_600 }}\n'
    text = re.sub(r"(\[chains.\d+.markets\]\n)", rf"\1{row}", template(*MAIN))
    assert risks(tmp_path, text) == []
    assert [bool(chain.markets) for chain in network_plan.read(tmp_path / "mine.toml").chains] == [
        False,
        True,
        True,
    ]
    (risk,) = risks(tmp_path, text.replace(row, "", 1))
    assert risk.startswith("LINK-USD has 2 of the 3 feeds")
    with pytest.raises(ConfigError, match="only those of other chains"):
        risks(tmp_path, text.replace("LINK-USD", "DOGE-USD", 1))


def test_a_plan_with_the_keys_of_earlier_releases_opens(tmp_path):
    text = template(*MAIN).replace("# fill_fee = 100_000", "order_delay_s = 10")
    assert risks(tmp_path, f"slow_window_ppm = 1_000_000\n{text}") == []
