"""A plan's `liquidations_per_s` raises the limits that bind, or is refused."""

from dataclasses import replace

import pytest

from keeper.common.errors import ConfigError
from keeper.common.hashing import keccak
from keeper.network.deploy import (
    network_plan,
    plan_capacity,
    plan_faults,
    plan_parameters,
    plan_template,
)
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.deployment import plan_digest
from keeper.network.verify import plan as checks
from tests.support.models.clearing import NETWORK
from tests.support.models.slow_finality import planned_parameters

ETHEREUM, BASE, ARBITRUM = 1, 8453, 42_161
BLOCK_MS = {ETHEREUM: 12_000, BASE: 2_000, ARBITRUM: 250}
RAISED = [
    "clearing.netting_ticks",
    "clearing.transfers_per_hour",
    "competition.awards_per_hour",
    "competition.open_awards",
]


@pytest.fixture
def planned(tmp_path):
    def read(line="", chains=(ETHEREUM, BASE, ARBITRUM), **changes):
        text = plan_template.template("mine", chains[0], [(chain, "/ipc") for chain in chains])
        (tmp_path / "mine.toml").write_text(text.replace("# liquidations_per_s = 30", line))
        plan = replace(network_plan.read(tmp_path / "mine.toml"), **changes)
        timings = {chain: BlockTiming(BLOCK_MS[chain], 960) for chain in chains}
        return plan, timings, plan_parameters.parameters(plan, timings)

    return read


def test_a_plan_without_the_key_has_the_parameters_of_release_0_6_0(planned):
    plan, timings, parameters = planned()
    released = plan_parameters.parameters(plan, timings)
    assert keccak(released.encode()).hex().startswith("5024516af60d292a")
    assert (parameters.competition, parameters.clearing) == (
        released.competition,
        released.clearing,
    )
    assert not any("rate" in row for row in plan_capacity.describe(plan, timings, parameters))


def test_the_rate_changes_four_parameters_and_is_part_of_the_deployment(planned):
    plan, _, default = planned()
    asking, timings, raised = planned("liquidations_per_s = 30")
    plan_capacity.validate_rate(asking, timings, raised)
    assert plan_parameters.unplanned(plan, default, raised) == RAISED
    assert (raised.competition.open_awards, raised.clearing.netting_ticks) == (98, 3)
    assert raised.competition.awards_per_hour == raised.clearing.transfers_per_hour == 108_000
    assert plan_digest(plan) != plan_digest(asking)


def test_a_low_rate_lowers_no_limit(planned):
    assert planned("liquidations_per_s = 5")[2] == planned()[2]


def test_other_block_times_give_the_same_limits(planned):
    plan, timings, deployed = planned("liquidations_per_s = 30")
    slower = {chain: BlockTiming(2 * timing.block_ms, 960) for chain, timing in timings.items()}
    today = plan_parameters.parameters(plan, slower)
    assert plan_parameters.unplanned(plan, today, deployed) == []


@pytest.mark.parametrize(("members", "tick_ms"), [(4, 1_000), (4, 250), (7, 500), (31, 2_000)])
def test_every_accepted_rate_is_within_the_capacity(planned, members, tick_ms):
    plan, *_ = planned(chains=(ETHEREUM, ARBITRUM), committee_size=members, tick_ms=tick_ms)
    timings = dict.fromkeys((ETHEREUM, ARBITRUM), BlockTiming(250, 60))
    for rate in range(1, 32_000 // tick_ms + 1):
        asking = replace(plan, liquidations_per_s=rate)
        raised = plan_parameters.parameters(asking, timings)
        plan_capacity.validate_rate(asking, timings, raised)
        hourly = plan_capacity.per_hour(asking, timings[ARBITRUM], raised, ARBITRUM)
        assert hourly["Award"] >= 3_600 * rate
        assert rate * raised.clearing.netting_ticks * tick_ms <= 96_000


@pytest.mark.parametrize(
    ("rate", "chains", "tick_ms", "message"),
    [
        (33, (ETHEREUM, ARBITRUM), 1_000, "1000 ms allows 32.*set tick_ms to 969 or less"),
        (22, (ETHEREUM, BASE), 1_000, "allow 21: on chain 8453, 4 members can send 21.3 a second"),
        (4, (BASE, ETHEREUM), 1_000, "allow 3: on chain 1, 4 members can send 3.4 a second"),
        (43, (ETHEREUM, ARBITRUM), 500, "allow 42: chain 42161 holds 40,960 awards, each for"),
    ],
)
def test_a_rate_above_a_limit_of_the_rules_is_refused(planned, rate, chains, tick_ms, message):
    def validate(rate):
        line = f"liquidations_per_s = {rate}"
        plan_capacity.validate_rate(*planned(line, chains, tick_ms=tick_ms))

    validate(rate - 1)
    with pytest.raises(ConfigError, match=message):
        validate(rate)


def test_the_properties_run_at_the_highest_rate_of_their_chains():
    planned_parameters(120, 10**9, 48, tick_ms=500)
    with pytest.raises(ConfigError, match="the venues allow 48"):
        planned_parameters(120, 10**9, 49, tick_ms=100)


async def test_verify_refuses_a_rate_only_before_deployment(planned, monkeypatch):
    plan, timings, _ = planned("liquidations_per_s = 22", (ETHEREUM, BASE))

    async def measure(_session, chain, _feeds):
        return timings[chain]

    class Session:
        async def read(self, *_):
            return "checked"

    monkeypatch.setattr(checks.block_timing, "measure", measure)
    monkeypatch.setattr(plan_faults, "faults", lambda *_: ())  # these timings have no prices
    monkeypatch.setattr(checks, "constructor_faults", lambda *_: ())
    with pytest.raises(ConfigError, match="the venues allow 21"):
        await checks.check_plan(Session(), plan)
    _, parameters, _ = await checks.check_plan(Session(), plan, NETWORK)
    assert parameters.competition.open_awards == 72


@pytest.mark.parametrize("value", ["0", "-1", "321", "true", '"30"', "0.5"])
def test_a_rate_outside_its_range_is_refused(planned, value):
    with pytest.raises(ConfigError, match="is not a whole number from 1 to 320"):
        planned(f"liquidations_per_s = {value}")


def test_a_rate_needs_a_venue(planned):
    with pytest.raises(ConfigError, match="needs a chain with markets"):
        planned("liquidations_per_s = 30", (ETHEREUM,))


def test_the_bonds_cover_the_highest_bids_until_finality(planned):
    rows = plan_capacity.describe(*planned("liquidations_per_s = 30", native_e8=2_500 * 10**8))
    # Finality, the turn's start and a block; 2.5 % of each close.
    locked_usd = 30 * (960 + 2 + 2) * 5_000 // 40
    assert rows["bonds for the planned rate"] == (
        f"30 liquidations a second of $5,000 each lock up to ${locked_usd:,}, so each of 4 members"
        " needs a bond of 362 in the hub's native token"
    )


def test_a_rate_above_that_of_the_transfers_is_named(planned):
    rows = plan_capacity.describe(*planned("liquidations_per_s = 30"))
    assert "sustain 28.3 transfers a second" in rows["transfers at the planned rate"]
    rows = plan_capacity.describe(*planned("liquidations_per_s = 25"))
    assert "transfers at the planned rate" not in rows
