"""A chain reports its gas schedule with its fees, and the budgets agree with their page."""

import re
from pathlib import Path

import pytest
import trio

from keeper.chain import gas_budgets
from keeper.chain.evm.fees import SCHEDULE_S
from tests.unit.chain.test_hostile import Scripted, chain_of, told

BLOCK = "eth_getBlockByNumber"
OSAKA, AMSTERDAM = {"number": "0x1"}, {"number": "0x2", "blockAccessListHash": "0x" + "11" * 32}


def endpoint(block, name="a"):
    return Scripted(name, told(30, 2) | {BLOCK: block})


async def test_a_fork_is_noticed_with_one_more_call_an_hour(autojump_clock):
    node = endpoint(OSAKA)
    chain = chain_of(node)
    assert not (await chain.fees()).amsterdam
    node.answers[BLOCK] = AMSTERDAM
    assert not (await chain.fees()).amsterdam
    await trio.sleep(SCHEDULE_S)
    assert [(await chain.fees()).amsterdam for _ in range(2)] == [True, True]
    assert node.asked.count(BLOCK) == 2


async def test_a_missing_block_is_requested_again_and_does_not_hide_the_fees(autojump_clock):
    node = endpoint(None)
    chain = chain_of(node)
    assert (await chain.fees()).base == 30
    node.answers[BLOCK] = AMSTERDAM
    assert (await chain.fees()).amsterdam


@pytest.mark.parametrize("liar", range(3))
async def test_one_endpoint_cannot_raise_the_budgets(liar, autojump_clock):
    nodes = [endpoint(AMSTERDAM if index == liar else OSAKA, str(index)) for index in range(3)]
    assert not (await chain_of(*nodes).fees()).amsterdam


def test_the_reference_page_lists_every_budget():
    page = (Path(__file__).parents[3] / "docs/reference/gas.md").read_text()
    rows = re.findall(r"^\| `([A-Z_]+)` \|[^|]+\| ([\d,]+) \| ([\d,]+) \|", page, re.MULTILINE)
    assert rows == [
        (name, f"{budget.osaka:,}", f"{budget.amsterdam:,}")
        for name, budget in vars(gas_budgets).items()
        if isinstance(budget, gas_budgets.GasBudget)
    ]
