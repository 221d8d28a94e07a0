"""A devnet's parameters follow its traders and its time to finality."""

from unittest.mock import Mock

import pytest

from keeper.common.legs import Leg, LegKind
from keeper.common.units import symbol
from keeper.devnet.sizing import MAX_FINALITY_S, MAX_TRADERS, DevnetSize, further_fall_ppm
from keeper.devnet.traders import make_traders
from keeper.margin.engine import Engine
from keeper.margin.marks import Marks
from keeper.settings.parameters import Parameters
from keeper.settings.parameters.capacity import queue_size
from keeper.snapshot.clearing.outstanding import free_collateral

CHAINS, ETH, USDC, VENUE = (1, 2), symbol("ETH-USD"), symbol("USDC"), bytes(20)


@pytest.mark.parametrize("traders", [1, 2_001, MAX_TRADERS])
@pytest.mark.parametrize("finality_s", [1, 121, MAX_FINALITY_S])
def test_blocks_take_the_time_to_finality_and_decisions_outlast_it(traders, finality_s):
    size = DevnetSize(traders, finality_s)
    chain, parameters = size.chain(1, history=256), size.parameters(CHAINS)
    step_s = 2 * chain.block_time_s  # anvil counts two epochs of whole blocks
    assert finality_s <= chain.slots_in_an_epoch * step_s < finality_s + step_s
    assert parameters.competition.exclusive_blocks >= 5 * chain.block_time_s
    assert parameters.clearing.credit_blocks > 2 * finality_s
    assert Parameters.decode(parameters.encode()) == parameters


def test_the_queue_of_credits_grows_with_the_traders():
    assert queue_size(DevnetSize(MAX_TRADERS, 120).parameters(CHAINS), "Credit", 2) >= 18_000


@pytest.mark.slow
@pytest.mark.parametrize("finality_s", [0, 10, 60, 120, 300, MAX_FINALITY_S])
def test_every_trader_gets_credit_and_the_fall_makes_the_same_ones_unhealthy(finality_s):
    def unhealthy_after_fall(parameters):
        cluster = Mock(parameters=parameters, hub=Mock(key=lambda at: at.to_bytes(32)))
        ages = dict.fromkeys(CHAINS, finality_s + 4 if parameters is slow else 4)
        before, after = (
            Engine(Marks({ETH: dollars * 10**8, USDC: 10**8}, {}, parameters.margin, ages))
            for dollars in (3_000, 2_640 - 3_000 * further_fall_ppm(parameters) // 10**6)
        )
        for trader in make_traders(cluster, 1, 100, 3_000 * 10**8):
            funds = Leg(1, VENUE, USDC, LegKind.COLLATERAL, trader.on_hub + trader.on_venue)
            limits = {(2, VENUE): trader.credit}
            assert free_collateral(before, [funds], limits) > 0
            position = Leg(2, VENUE, ETH, LegKind.PERP, trader.size, -30 * trader.size)
            yield not after.margin(after.rows([funds, position])).healthy

    slow = DevnetSize(100, finality_s).parameters(CHAINS)
    usual = list(unhealthy_after_fall(Parameters.devnet(CHAINS)))
    assert list(unhealthy_after_fall(slow)) == usual
    assert 20 < sum(usual) < 40


@pytest.mark.parametrize(("finality_s", "states"), [(0, 128), (40, 40), (120, 120), (600, 128)])
def test_a_chain_keeps_no_more_states_than_geth_and_none_of_a_late_final_block(finality_s, states):
    assert DevnetSize(60, finality_s).chain(1, history=256).history == states
