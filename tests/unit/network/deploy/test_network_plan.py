"""The main parameter set values bonds at the price of the hub's native token."""

from dataclasses import replace

import pytest

from keeper.common.errors import ConfigError
from keeper.common.units import symbol
from keeper.network.deploy import (
    ledger_plan,
    network_plan,
    plan_capacity,
    plan_faults,
    plan_parameters,
    plan_template,
)
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.creation import Arguments, Delays
from keeper.network.deploy.deployment import plan_digest
from keeper.settings.contract_versions import CONTRACT_VERSIONS
from keeper.settings.network import ChainSpec
from keeper.settings.parameters import Parameters
from keeper.settings.venue_gaps import gap_ppm

FEED = b"\2" * 20
ETHEREUM, POLYGON = 1, 137


def planned(folder, hub, token, extra=""):
    """Return the wei per µUSD, its description and the faults, with ether at $4,000."""
    (folder / "plan").write_text(
        f'name = "x"\nset = "main"\ntick_ms = 1000\ncommittee_size = 4\nhub = {hub}\n{extra}\n'
        f'[chains.{hub}]\nrpc = ["/ipc"]\n[chains.{hub}.tokens]\n'
        f'{token} = {{ address = "0x{"01" * 20}", feed = "0x{FEED.hex()}" }}\n'
    )
    plan = network_plan.read(folder / "plan")
    timings = {
        hub: BlockTiming(2_000, 60, prices_e8={FEED: (1 if token == "USDC" else 4_000) * 10**8})
    }
    numbers = plan_parameters.parameters(plan, timings)
    return (
        numbers.competition.bond_per_unit,
        plan_faults.describe_bond_value(plan, timings, numbers),
        list(plan_faults.faults(plan, timings, numbers)),
    )


@pytest.mark.parametrize(
    ("hub", "token", "extra", "wei", "price", "source"),
    [
        (ETHEREUM, "WETH", "", 250_000_000, "$4,000 ", "the plan's feed"),
        (ETHEREUM, "WETH", 'native_usd = "2000"', 500_000_000, "$2,000 ", "feed reports $4,000"),
        (ETHEREUM, "USDC", "", 400_000_000, "$2,500 ", "an assumption"),
        (POLYGON, "WETH", "native_usd = 0.25", 4 * 10**12, "$0.25 ", "native_usd"),
    ],
)
def test_the_price_comes_from_the_plan_or_its_feed(tmp_path, hub, token, extra, wei, price, source):
    per_unit, text, faults = planned(tmp_path, hub, token, extra)
    assert (per_unit, faults) == (wei, [])
    assert text.startswith(price)
    assert source in text


@pytest.mark.parametrize(
    ("dollars", "effect"),
    [(3, "large"), (3_199, "large"), (3_200, ""), (5_000, ""), (5_001, "small")],
)
def test_a_price_far_from_the_feed_is_a_warning(tmp_path, dollars, effect):
    planned(tmp_path, ETHEREUM, "WETH", f"native_usd = {dollars}")
    plan = network_plan.read(tmp_path / "plan")
    timing = BlockTiming(2_000, 60, prices_e8={FEED: 4_000 * 10**8})
    text = plan_faults.bond_value_warning(plan, {ETHEREUM: timing})
    assert f"are too {effect}." in text if effect else not text
    assert not plan_faults.bond_value_warning(plan, {ETHEREUM: BlockTiming(2_000, 60)})


def test_another_native_token_is_never_valued_as_ether(tmp_path):
    (fault,) = planned(tmp_path, POLYGON, "WETH")[2]
    assert "bonds are in POL" in fault


@pytest.mark.parametrize("value", ["0", "-1", '"much"', "nan", "true"])
def test_an_invalid_price_is_named(tmp_path, value):
    with pytest.raises(ConfigError, match="native_usd"):
        planned(tmp_path, ETHEREUM, "WETH", f"native_usd = {value}")


def with_ledger(folder, ledger, extra=""):
    section = f'[chains.900]\nledger = "{ledger}"\nfeed = "0x{"03" * 20}"\n{extra}'
    return planned(folder, ETHEREUM, "WETH", section)[2]


def test_a_bitcoin_chain_gets_its_collateral_and_its_delays(tmp_path):
    pinned = f'start_block = 2016\npin = "0x{"AB" * 32}"'
    assert with_ledger(tmp_path, "Bitcoin-Testnet4", pinned) == []
    plan = network_plan.read(tmp_path / "plan")
    numbers = plan_parameters.parameters(plan, {ETHEREUM: BlockTiming(2_000, 60)})
    margin = Parameters.decode(numbers.encode()).margin
    assert (margin.chain_of[900].finality_s, plan.ledgers[0].spec.pin) == (6_300, "ab" * 32)
    assert margin.asset_of[symbol("BTC")].underlying == symbol("BTC")


def test_a_litecoin_chain_needs_no_parameter_file(tmp_path):
    assert with_ledger(tmp_path, "litecoin") == []
    plan = network_plan.read(tmp_path / "plan")
    numbers = plan_parameters.parameters(plan, {ETHEREUM: BlockTiming(2_000, 60)})
    assert symbol("LTC") in Parameters.decode(numbers.encode()).margin.asset_of
    assert ledger_plan.with_ledger(numbers, plan.ledgers[0]) == numbers, "a set's own LTC is kept"


@pytest.mark.parametrize(
    ("ledger", "extra", "cause"),
    [
        ("signet", "", "not one of bitcoin, "),
        ("bitcoin", 'rpc = ["daemon"]', "a list of HTTP URLs"),
        ("bitcoin", "start_block = 2016", "pin must be the id"),
        ("bitcoin", 'pin = "ab"', "needs a start_block"),
        ("bitcoin", "finality_depth = 0", "from 1 to 100"),
    ],
)
def test_an_invalid_bitcoin_chain_is_named(tmp_path, ledger, extra, cause):
    with pytest.raises(ConfigError, match=cause):
        with_ledger(tmp_path, ledger, extra)


def test_a_parameter_set_without_one_of_the_chains_is_a_fault(tmp_path):
    planned(tmp_path, ETHEREUM, "WETH")
    plan, timings = network_plan.read(tmp_path / "plan"), {ETHEREUM: BlockTiming(2_000, 60)}
    faults = plan_faults.faults(plan, timings, Parameters.devnet([POLYGON]))
    assert "chain 1: the parameter set has no entry for it in margin.chains" in faults


def test_a_settlement_asset_that_is_no_dollar_token_is_a_fault(tmp_path):
    planned(tmp_path, ETHEREUM, "WETH")
    plan, timings = network_plan.read(tmp_path / "plan"), {ETHEREUM: BlockTiming(2_000, 60)}
    numbers = plan_parameters.parameters(plan, timings)
    clearing = replace(numbers.clearing, settlement_assets=(symbol("WETH"),))
    (fault,) = plan_faults.faults(plan, timings, replace(numbers, clearing=clearing))
    assert "settlement asset WETH" in fault


@pytest.mark.parametrize(("dollars", "faults"), [(1, 0), (4_000, 1)])
def test_a_settlement_asset_with_another_underlying_is_judged_by_its_feed(
    tmp_path, dollars, faults
):
    planned(tmp_path, ETHEREUM, "USDC")
    plan = network_plan.read(tmp_path / "plan")
    timings = {ETHEREUM: BlockTiming(2_000, 60, prices_e8={FEED: dollars * 10**8})}
    numbers = plan_parameters.parameters(plan, timings)
    margin, usdc = numbers.margin, symbol("USDC")
    margin = replace(
        margin,
        underlyings=(*margin.underlyings, replace(margin.underlyings[-1], symbol=usdc)),
        assets=(replace(margin.asset_of[usdc], underlying=usdc),),
    )
    found = plan_faults.faults(plan, timings, replace(numbers, margin=margin))
    assert ["settlement asset USDC" in fault for fault in found] == [True] * faults


@pytest.mark.parametrize(
    ("extra", "cause"),
    [
        ('[chains.01]\nrpc = ["/ipc"]', "listed twice"),
        (f'DAI = {{ address = "0x{"01" * 20}", feed = "0x{FEED.hex()}" }}', "the same address"),
    ],
)
def test_a_repeated_chain_or_token_is_refused(tmp_path, extra, cause):
    planned(tmp_path, ETHEREUM, "WETH")
    (tmp_path / "plan").write_text((tmp_path / "plan").read_text() + extra)
    with pytest.raises(ConfigError, match=cause):
        network_plan.read(tmp_path / "plan")


def test_a_time_limit_that_is_too_short_is_named_with_a_sufficient_value(tmp_path):
    planned(tmp_path, ETHEREUM, "WETH")
    plan, timings = network_plan.read(tmp_path / "plan"), {ETHEREUM: BlockTiming(2_000, 900)}
    faults = plan_faults.faults(plan, timings, Parameters.devnet([ETHEREUM]))
    assert [fault.rpartition(": set ")[2] for fault in faults] == [
        "clearing.credit_blocks to 1920 or more",
        "clearing.release_blocks to 1920 or more",
        "clearing.transfer_blocks to 1920 or more",
        "breakers.state_soft_age_s to 1920 or more",
        "its finality_s in margin.chains to 1800 or more",
    ]


def test_parameters_that_the_founder_chose_are_told_from_measured_ones(tmp_path):
    planned(tmp_path, ETHEREUM, "WETH")
    plan = network_plan.read(tmp_path / "plan")
    today, then = (
        plan_parameters.parameters(plan, {ETHEREUM: BlockTiming(*timing, prices_e8={FEED: price})})
        for timing, price in (((12_000, 400), 4_000 * 10**8), ((12_000, 1_100), 900 * 10**8))
    )
    assert plan_parameters.unplanned(plan, today, then) == []
    planted = replace(
        then,
        breakers=replace(then.breakers, step_delay_s=1, state_hard_age_s=10**6),
        liquidation=replace(then.liquidation, public_after_blocks=100),
    )
    assert plan_parameters.unplanned(plan, today, planted) == [
        "breakers.state_hard_age_s",
        "breakers.step_delay_s",
        "liquidation.public_after_blocks",
    ]


def test_a_chains_cap_on_standby_penalties_is_stated_in_dollars(tmp_path):
    text = plan_template.template("mine", 1, [(1, "http://127.0.0.1:1")], empty=True)
    text = text.replace("# USDC", "USDC").replace("0x…", f"0x{FEED.hex()}")
    (tmp_path / "plan").write_text(text.replace('# max_penalty = "200"', 'max_penalty = "250.5"'))
    assert network_plan.read(tmp_path / "plan").chains[0].max_penalty == 250_500_000


MARKET = f'ETH-USD = "0x{FEED.hex()}"'


def venue_plan(folder, extra="", market=MARKET):
    """Return a plan with a hub and one venue."""
    (folder / "plan").write_text(
        'name = "x"\nset = "main"\ntick_ms = 1000\ncommittee_size = 4\nhub = 1\n'
        '[chains.1]\nrpc = ["/ipc"]\n[chains.1.tokens]\n'
        f'USDC = {{ address = "0x{"01" * 20}", feed = "0x{FEED.hex()}" }}\n'
        f'[chains.137]\nrpc = ["/ipc"]\n{extra}\n[chains.137.markets]\n{market}\n'
    )
    return network_plan.read(folder / "plan")


def slow(final_s=960):
    return dict.fromkeys((ETHEREUM, POLYGON), BlockTiming(1_000, final_s))


def test_the_limits_that_earlier_releases_derived_from_a_plan_still_verify(tmp_path):
    plan = venue_plan(tmp_path, "pool_usd = 300_000_000")
    today = plan_parameters.parameters(plan, slow())
    deployed = replace(
        today,
        liquidation=replace(today.liquidation, window_value=122_448_979 * 10**6),
        breakers=replace(today.breakers, slow_window_ppm=10**6),
    )
    assert plan_parameters.unplanned(plan, today, deployed) == []


@pytest.mark.parametrize("value", ["0", "1.5", '"much"', "1e12"])
def test_an_impossible_pool_is_refused(tmp_path, value):
    with pytest.raises(ConfigError, match="pool_usd"):
        venue_plan(tmp_path, f"pool_usd = {value}")


def test_a_chain_without_markets_has_no_pool(tmp_path):
    with pytest.raises(ConfigError, match="no markets"):
        venue_plan(tmp_path, "pool_usd = 5", market="")


def test_the_plan_prints_each_chains_capacity(tmp_path):
    plan = venue_plan(tmp_path)
    numbers = plan_parameters.parameters(plan, slow())
    rows = plan_capacity.describe(plan, slow(), numbers)
    assert rows["capacity of chain 1"] == "41,450 withdrawals an hour"
    assert rows["capacity of chain 137"].startswith("76,800 liquidations, 34,990 credits an hour")


def test_the_plan_prints_what_the_bonds_allow(tmp_path):
    plan = venue_plan(tmp_path)
    rows = plan_capacity.describe(plan, slow(), plan_parameters.parameters(plan, slow()))
    # Each close locks its largest bonus, $125, for 963 s. Four ether count as $10,000.
    assert rows["liquidations on chain 137"] == (
        "76,800 an hour at $5,000 each lock up to $2,568,000 of the keepers' bonds"
    )
    assert rows["bonds can liquidate"].startswith("$5,000,000 with 4 minimum bonds")


@pytest.mark.parametrize(
    ("chain_key", "market_key", "dollars", "coins"),
    [
        ("", "", 2_000, 50_000),
        ("", "", 100_000, 1_000),
        ("pool_usd = 1_000_000", "", 2_000, 10_000),
        ("pool_usd = 1_000_000", ", gap_ppm = 1_000_000", 2_000, 5_000),
        ("", ", skew_scale_usd = 6_000_000", 2_000, 3_000),
    ],
)
def test_funding_is_scaled_by_the_pool_and_the_markets_price(
    tmp_path, chain_key, market_key, dollars, coins
):
    planned(tmp_path, ETHEREUM, "USDC")
    with (tmp_path / "plan").open("a") as file:
        file.write(
            f'[chains.10]\nrpc = ["/ipc"]\n{chain_key}\n[chains.10.markets]\n'
            f'ETH-USD = {{ feed = "0x{FEED.hex()}"{market_key} }}\n'
        )
    (market,) = network_plan.read(tmp_path / "plan").chains[1].new_markets([dollars * 10**8])
    assert market.skew_scale(decimals=8) == coins * 10**8


@pytest.mark.parametrize("members", [[], "0x", [f"0x{FEED.hex()}"] * 4, ["ann", "bob", "cy", "di"]])
def test_a_list_of_members_needs_enough_different_addresses(members):
    with pytest.raises(ValueError, match="members"):
        network_plan.read_members(members)


def test_a_plan_without_members_admits_any_first_committee(tmp_path):
    assert plan_parameters.parameters(venue_plan(tmp_path), slow()).rotation.admits(FEED)


def test_venues_that_would_share_an_address_are_refused(tmp_path):
    plan = venue_plan(tmp_path)
    twin = replace(plan.chains[1], id=10)
    for other, faults in ((twin, 1), (replace(twin, fill_fee=1), 0)):
        both = replace(plan, chains=(*plan.chains, other))
        assert len(list(plan_faults.equal_venues(both))) == faults


def test_free_coins_beside_a_public_chain_get_a_warning(tmp_path):
    signet = f'{MARKET}\n[chains.900]\nledger = "bitcoin-signet"\nfeed = "0x{FEED.hex()}"'
    assert "are free" in plan_faults.free_coins_warning(venue_plan(tmp_path, market=signet))
    assert not plan_faults.free_coins_warning(venue_plan(tmp_path))


def test_a_measured_parameter_that_differs_by_a_quarter_is_shown(tmp_path):
    today, near, far = (
        plan_parameters.parameters(venue_plan(tmp_path), slow(s)) for s in (960, 900, 400)
    )
    assert not plan_parameters.remeasured(today, near)
    assert "finality_s is 600 (today 1,440)" in plan_parameters.remeasured(today, far)


def test_the_rules_read_the_gap_that_a_deployment_publishes(tmp_path):
    plan = venue_plan(tmp_path, market=f'ETH-USD = {{ feed = "0x{FEED.hex()}", gap_ppm = 7 }}')
    arguments = Arguments(FEED, Delays(), True, plan.chains[1].new_markets([1]), {})
    assert gap_ppm(ChainSpec(POLYGON, (), arguments=arguments.publish()), symbol("ETH-USD")) == 7


def test_a_deployment_resumes_only_with_a_plan_that_gives_the_same_contracts(tmp_path):
    unset = plan_digest(venue_plan(tmp_path))
    assert plan_digest(venue_plan(tmp_path, "order_delay_s = 30")) == unset
    assert plan_digest(venue_plan(tmp_path, "pool_usd = 1_000")) != unset


@pytest.mark.parametrize(
    ("line", "delay_s"), [("", 30), ("order_delay_s = 0", 0), ("order_delay_s = 10", 10)]
)
def test_the_order_delay_is_the_plans_only_in_version_6(tmp_path, line, delay_s):
    venue = venue_plan(tmp_path, line).chains[1]
    assert [venue.order_delay(CONTRACT_VERSIONS[version]) for version in (6, 7)] == [delay_s, 90]


def test_an_order_delay_outside_its_range_is_refused(tmp_path):
    for value in ("91", "-1", "1.5", "true", '"10"'):
        with pytest.raises(ConfigError, match="order_delay_s of chain 137 must be from 0 to 90"):
            venue_plan(tmp_path, f"order_delay_s = {value}")
