"""A founder adds a market by one line of the plan."""

import pytest

from keeper.common.units import PPM, symbol
from keeper.network.deploy import network_plan, plan_faults, plan_parameters
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.verify.constructors import constructor_faults
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing.leverage import max_leverage_ppm

HUB, VENUE, FEED, LINK = 31_501, 31_502, b"\2" * 20, symbol("LINK-USD")


def planned(folder, dollars, market="LINK-USD"):
    (folder / "plan").write_text(
        f'name = "x"\nset = "main"\ntick_ms = 1000\ncommittee_size = 4\nhub = {HUB}\n'
        f'[chains.{HUB}]\nrpc = ["/ipc"]\n[chains.{HUB}.tokens]\n'
        f'USDC = {{ address = "0x{"01" * 20}", feed = "0x{"03" * 20}" }}\n'
        f'[chains.{VENUE}]\nrpc = ["/ipc"]\n[chains.{VENUE}.markets]\n{market} = "0x{FEED.hex()}"\n'
    )
    plan = network_plan.read(folder / "plan")
    timing = BlockTiming(2_000, 960, prices_e8={FEED: round(dollars * 10**8)}, decimals={FEED: 8})
    timings = dict.fromkeys((HUB, VENUE), timing)
    return plan, timings, plan_parameters.parameters(plan, timings)


@pytest.mark.parametrize("dollars", [0.01, 20, 100_000])
def test_an_added_market_can_be_deployed_with_a_low_leverage_at_any_price(tmp_path, dollars):
    plan, timings, parameters = planned(tmp_path, dollars)
    assert Parameters.decode(parameters.encode()) == parameters
    assert not list(plan_faults.faults(plan, timings, parameters))
    assert not list(constructor_faults(plan.chains[1], timings[VENUE], parameters))
    prices = {LINK: timings[VENUE].prices_e8[FEED]}
    leverage_ppm = max_leverage_ppm(parameters, prices, VENUE, LINK, age_s=0, fee_ppm=0)
    assert 1.5 * PPM < leverage_ppm < 2.5 * PPM


def test_it_verifies_after_a_price_move_but_not_with_far_lower_margins(tmp_path):
    plan, _, deployed = planned(tmp_path, 20)
    assert plan_parameters.unplanned(plan, planned(tmp_path, 100)[2], deployed) == []
    assert plan_parameters.unplanned(plan, planned(tmp_path, 2_000)[2], deployed) == [
        "margin.markets[3].concentration"
    ]


@pytest.mark.parametrize(
    ("market", "dollars", "fault"),
    [("LINK", 20, "named COIN-USD"), ("USD-USD", 1, "no market"), ("PEPE-USD", 1e-5, "a cent")],
)
def test_a_market_without_usable_terms_is_refused(tmp_path, market, dollars, fault):
    (found,) = plan_faults.faults(*planned(tmp_path, dollars, market))
    assert fault in found
