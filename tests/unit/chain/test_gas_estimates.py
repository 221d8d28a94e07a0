"""A chain reports its gas schedule with its fees, and estimates follow it and the receipts."""

import re
import time
from pathlib import Path

import pytest
import trio

from keeper.chain.evm.fees import SCHEDULE_CHECK_S
from keeper.chain.gas_estimates import MAX_AGE_S, MEASURED, CallKind, GasEstimates
from keeper.common.abi import calldata
from tests.unit.chain.scripted_endpoint import Scripted, chain_of, told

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
    await trio.sleep(SCHEDULE_CHECK_S)
    assert [(await chain.fees()).amsterdam for _ in range(2)] == [True, True]
    assert node.asked.count(BLOCK) == 2


async def test_a_missing_block_is_requested_again_and_does_not_hide_the_fees(autojump_clock):
    node = endpoint(None)
    chain = chain_of(node)
    assert (await chain.fees()).base == 30
    node.answers[BLOCK] = AMSTERDAM
    assert (await chain.fees()).amsterdam


@pytest.mark.parametrize("byzantine", range(3))
async def test_one_endpoint_cannot_raise_the_estimates(byzantine, autojump_clock):
    nodes = [endpoint(AMSTERDAM if index == byzantine else OSAKA, str(index)) for index in range(3)]
    assert not (await chain_of(*nodes).fees()).amsterdam


def test_the_reference_page_lists_every_figure():
    page = (Path(__file__).parents[3] / "docs/reference/gas.md").read_text()
    rows = re.findall(r"^\| `([a-z_]+)` \|[^|]+\| ([\d,]+) \| ([\d,]+) \|", page, re.MULTILINE)
    assert rows == [(kind, *(f"{gas:,}" for gas in MEASURED[kind])) for kind in CallKind]


def estimates_with(*receipts, age_s=0):
    """Return estimates with some (kind, bridge, gas) on chain 1 under Osaka."""
    stored = {}
    estimates = GasEstimates(lambda: stored)
    for kind, bridge, gas in receipts:
        label = estimates.label(1, kind, bridge, b"")
        stored.setdefault((1, label), []).append((time.time() - age_s, gas))
    return estimates


def test_the_highest_receipt_counts_only_for_its_chain_bridge_and_schedule():
    kind = CallKind.BRIDGE_DELIVERY
    estimates = estimates_with((kind, b"a", 90_000), (kind, b"a", 80_000))
    assert estimates.units(1, kind, b"a") == 90_000
    assert estimates.units(2, kind, b"a") == estimates.units(1, kind, b"b") == 296_752
    estimates.observe(1, amsterdam=True)
    assert estimates.units(1, kind, b"a") == kind.assumed(amsterdam=True) > 296_752


def test_an_old_outlier_stops_counting():
    estimates = estimates_with((CallKind.AWARD, b"", 9_000_000), age_s=MAX_AGE_S + 60)
    assert estimates.units(1, CallKind.AWARD) == CallKind.AWARD.assumed(amsterdam=False)


def test_an_approval_is_recognised_in_any_sequence():
    estimates, approve = GasEstimates(), calldata("approve(address,uint256)", bytes(20), 1)
    assert estimates.label(1, CallKind.BRIDGE_SEND, b"a", approve) == "osaka/approval/"
    assert estimates.label(1, None, b"", b"other") == ""


def test_balances_are_sized_for_the_largest_call_and_never_below_its_figure():
    estimates = estimates_with((CallKind.BRIDGE_SEND, b"a", 900_000), (CallKind.UNWIND, b"", 5))
    assert estimates.largest(1) == estimates.largest(1, CallKind.BRIDGE_SEND) == 900_000
    assert estimates.largest(1, CallKind.UNWIND) == CallKind.UNWIND.assumed(amsterdam=False)
    assert estimates.largest(2) == CallKind.LIQUIDATION.assumed(amsterdam=False)
