"""A new plan for known chains is complete, and `verify` compares its feeds with their rounds."""

import pytest
from eth_utils.address import is_checksum_address

from keeper.bridges import known
from keeper.chain.index.accounts import AccountIndex
from keeper.common.errors import ConfigError
from keeper.network.deploy import network_plan, plan_template
from keeper.network.deploy.known_feeds import KNOWN_FEEDS
from keeper.network.deploy.network_plan import MarketPlan
from keeper.network.verify.feed_times import contradiction

MAIN, TESTNETS = [1, 8453, 42_161], [11_155_111, 84_532, 421_614]


@pytest.mark.parametrize("chains", [MAIN, TESTNETS])
def test_the_template_needs_no_edit_and_has_three_feeds_of_each_asset(tmp_path, chains):
    endpoints = [(chain, "http://127.0.0.1:1") for chain in chains]
    (path := tmp_path / "mine.toml").write_text(
        plan_template.template("mine", chains[0], endpoints)
    )
    for chain in network_plan.read(path).chains:
        assert [token.symbol for token in chain.tokens] == ["USDC", "WETH"]
        if chain.id == 42_161:
            assert [token.heartbeat_s for token in chain.tokens] == [255, 1_755]
        if terms := {84_532: (1_200, 1_500), 421_614: (120, 500)}.get(chain.id):
            assert [(one.heartbeat_s, one.threshold_ppm) for one in chain.markets] == [terms]
        assert len(chain.markets) == (chain.id != chains[0])
        assert any(chain.sequencer) == (chain.id in MAIN[1:])
    assert "\nUSDC" not in plan_template.template("mine", chains[0], endpoints, empty=True)


def test_a_row_that_repeats_a_known_one_names_the_option_without_them(tmp_path):
    text = plan_template.template("mine", 1, [(chain, "http://127.0.0.1:1") for chain in MAIN])
    (path := tmp_path / "mine.toml").write_text(text.replace("\nUSDC", "\nUSDC = 1\nUSDC", 1))
    with pytest.raises(ConfigError) as raised:
        network_plan.read(path)
    assert "--empty" in raised.value.remedy


def test_no_address_has_a_typo():
    for feeds in KNOWN_FEEDS.values():
        assert all(map(is_checksum_address, filter(None, (feeds.usdc, feeds.eth, feeds.sequencer))))


@pytest.mark.parametrize(
    ("heartbeat_s", "threshold_ppm", "names"),
    [
        (1_200, 1_500, ""),
        (86_400, 5_000, ""),
        (600, 1_500, "heartbeat_s"),
        (1_200, 500, "threshold"),
    ],
)
def test_rounds_show_a_wrong_heartbeat_or_threshold(heartbeat_s, threshold_ppm, names):
    rounds = [(1_230, 10**6), *((-200 * age, 10**6 + 1_600 * age) for age in range(11))]
    text = contradiction(MarketPlan(b"", b"", heartbeat_s, threshold_ppm, 1), rounds)
    assert names in text
    assert bool(text) == bool(names)


def test_no_bridge_joins_a_testnet_to_a_main_network():
    assert known.supported("cctp", "USDC", MAIN + TESTNETS) == MAIN
    chains = known.supported("cctp", "USDC", [1, *TESTNETS])
    assert chains == sorted(TESTNETS)
    assert known.section_name("cctp", "USDC", chains) != known.section_name("cctp", "USDC", MAIN)
    assert "sandbox" in known.section("cctp", "USDC", chains)["service"]


def test_a_testnet_rollups_index_outlasts_a_step_of_finality():
    assert AccountIndex(421_614).retained_blocks >= 2 * 384 * 4
