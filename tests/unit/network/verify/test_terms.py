"""A planned network's leverage and waits, and the rules that keep its venues' ratios safe."""

from dataclasses import replace

import pytest

from keeper.common.errors import ConfigError
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, symbol
from keeper.margin.engine import Engine
from keeper.margin.marks import Marks
from keeper.network.deploy import network_plan, plan_parameters
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.verify.terms import terms_rows
from keeper.settings.parameters import Parameters
from keeper.settings.parameters.proposals import refused_proposal
from keeper.snapshot.clearing.leverage import max_leverage_ppm
from keeper.snapshot.clearing.outstanding import worst_requirement

ETH, FEED = symbol("ETH-USD"), b"\2" * 20
PRICES = {ETH: 3_000 * 10**8, symbol("BTC-USD"): 90_000 * 10**8, symbol("SOL-USD"): 150 * 10**8}
BASE, BASE_SEPOLIA, AVALANCHE, UNKNOWN = 8453, 84_532, 43_114, 31_502


def planned(folder, venue, final_s, hub=""):
    """Return the plan, timings and parameters of Ethereum and one venue."""
    (folder / "plan").write_text(
        'name = "x"\nset = "main"\ntick_ms = 1000\ncommittee_size = 4\nhub = 1\n'
        f'[chains.1]\nrpc = ["/ipc"]\n{hub}\n[chains.1.tokens]\n'
        f'USDC = {{ address = "0x{"01" * 20}", feed = "0x{"03" * 20}" }}\n'
        f'[chains.{venue}]\nrpc = ["/ipc"]\n[chains.{venue}.markets]\n'
        f'ETH-USD = {{ feed = "0x{FEED.hex()}", threshold_ppm = 500 }}\n'
    )
    plan = network_plan.read(folder / "plan")
    timings = dict.fromkeys((1, venue), BlockTiming(2_000, final_s, prices_e8={FEED: PRICES[ETH]}))
    return plan, timings, plan_parameters.parameters(plan, timings)


def with_ratio(parameters, ratio_ppm):
    first, *others = parameters.margin.markets
    markets = (replace(first, venue_initial_ppm=ratio_ppm), *others)
    return replace(parameters, margin=replace(parameters.margin, markets=markets))


@pytest.mark.parametrize("venue", [BASE, BASE_SEPOLIA, UNKNOWN])
@pytest.mark.parametrize("sample_s", [768, 960, 1_152])
def test_leverage_is_the_same_at_every_moment_of_a_finality_step(tmp_path, venue, sample_s):
    *_, parameters = planned(tmp_path, venue, sample_s)
    for age_s in (768, 960, 1_152, 1_400):
        leverage = max_leverage_ppm(parameters, PRICES, venue, ETH, age_s=age_s, fee_ppm=500)
        assert 4.5 * PPM <= leverage < 4.9 * PPM


@pytest.mark.parametrize("venue", [BASE, BASE_SEPOLIA])
def test_a_known_chains_parameters_follow_a_sample_only_beyond_the_reserve(tmp_path, venue):
    assert len({planned(tmp_path, venue, sample_s)[2].digest for sample_s in (2, 780, 1_500)}) == 1
    assert planned(tmp_path, venue, 3_000)[2].margin.chain_of[venue].finality_s == 4_500


@pytest.mark.parametrize(
    ("venue", "final_s", "text"),
    [
        (BASE, 960, "4.8 on dollars, liquidated below a margin of 18.3 %"),
        (AVALANCHE, 2, "6.4 on dollars, liquidated below a margin of 13.4 %"),
    ],
)
def test_verify_states_the_leverage(tmp_path, venue, final_s, text):
    rows = terms_rows(*planned(tmp_path, venue, final_s))
    assert rows[f"leverage on chain {venue}"] == f"ETH-USD up to {text}"
    assert "final collateral takes about 15 s" in rows[f"trading on chain {venue}"]
    assert "a withdrawal takes about 16 minutes" in rows["collateral on chain 1"]


def test_a_liquidation_restores_the_margin_of_a_new_position(tmp_path):
    *_, parameters = planned(tmp_path, BASE, 960)
    engine = Engine(Marks(PRICES, {}, parameters.margin, {BASE: 0}))
    margin = engine.margin(engine.rows([Leg(BASE, FEED, ETH, LegKind.PERP, 10**9)]))
    restored = margin.requirement * parameters.liquidation.target_health_ppm // PPM
    assert restored >= margin.initial_requirement


def test_a_fill_waits_for_its_quote_whatever_the_plan_says(tmp_path):
    plan, *inputs = planned(tmp_path, BASE, 960)
    other = replace(plan, chains=tuple(replace(chain, order_delay_s=0) for chain in plan.chains))
    assert terms_rows(other, *inputs) == terms_rows(plan, *inputs)
    text = terms_rows(plan, *inputs)[f"trading on chain {BASE}"]
    assert "a fill about 5 s, or up to 75 s without exchanges" in text


def test_a_venues_ratio_verifies_only_if_it_follows_from_the_deployed_latency(tmp_path):
    plan, _, today = planned(tmp_path, UNKNOWN, 960)
    *_, deployed = planned(tmp_path, UNKNOWN, 500)
    assert deployed.margin.markets != today.margin.markets
    assert plan_parameters.unplanned(plan, today, deployed) == []
    assert "margin.markets[0].venue_initial_ppm" in plan_parameters.unplanned(
        plan, today, with_ratio(deployed, 60_000)
    )


@pytest.mark.parametrize(
    ("ratio_ppm", "needed_uusd"),
    [(0, 12_177_420_000), (100_000, 6_088_860_000), (200_000, 3_044_580_000), (PPM, 3_000_200_000)],
)
def test_a_credit_needs_the_margin_of_its_largest_position_and_at_least_its_limit(
    tmp_path, ratio_ppm, needed_uusd
):
    # Keepers ask for 20.2952 %, and for $0.10 in each of three markets.
    margin = with_ratio(planned(tmp_path, BASE, 960)[2], ratio_ppm).margin
    engine = Engine(Marks({ETH: PRICES[ETH]}, {}, margin, {BASE: 960}))
    assert worst_requirement(engine, (), {(BASE, FEED): 3_000 * PPM}) == needed_uusd


@pytest.mark.parametrize(("old", "new"), [(0, 200_000), (0, 50_000), (200_000, 201_000)])
def test_governance_cannot_claim_a_higher_ratio_than_the_venues_have(old, new):
    before, after = (with_ratio(Parameters.devnet(), ratio) for ratio in (old, new))
    assert "fixed with the venues" in refused_proposal(before, after)


def test_verify_states_the_most_that_an_allowance_can_cost(tmp_path):
    assert "allowance on chain 1" not in terms_rows(*planned(tmp_path, BASE, 960))
    *inputs, parameters = planned(tmp_path, BASE, 960, hub='confirmations=5\nallowance_usd="50000"')
    row = terms_rows(*inputs, parameters)["allowance on chain 1"]
    assert "after 5 confirmations" in row
    assert "can cost insurance $50,000" in row
    assert Parameters.decode(parameters.encode()) == parameters


@pytest.mark.parametrize(
    ("keys", "cause"),
    [
        ("confirmations = 5", "needs both"),
        ("confirmations = 0\nallowance_usd = 500", "needs both"),
        ("confirmations = -1\nallowance_usd = 500", "confirmations -1 is not"),
        ("confirmations = 5\nallowance_usd = 99", "must be from 100"),
        ('confirmations = 5\nallowance_usd = "much"', "not a positive amount"),
    ],
)
def test_a_plan_with_an_unusable_allowance_is_refused(tmp_path, keys, cause):
    with pytest.raises(ConfigError, match=cause):
        planned(tmp_path, BASE, 960, hub=keys)
