"""A node reduces only its own position, once, before it becomes liquidatable."""

from pathlib import Path
from unittest.mock import patch

import pytest
import trio

from keeper.common.failed_attempts import FailedAttempts
from keeper.contracts import encode_call
from keeper.contracts.port import Call
from keeper.network.runners import orders
from keeper.network.runners.auction.market_view import market_view
from keeper.network.runners.deleverage import DeleverageRunner
from keeper.snapshot.types import Snapshot
from keeper.transactions.profiles import DELEVERAGE_PROFILE
from keeper.transactions.request import Status, TaskOutcome
from policies import api
from policies.records.format import Decided, Entry
from policies.sandbox.process import PolicySpec
from tests.support.policies.network import ETH, PRICE, USD, VENUE
from tests.support.policies.own_positions import Holdings, OwnKeeper, keeper_with
from tests.support.policies.scripted_policy import ScriptedPolicy, complete_round
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil]


async def test_an_own_position_is_reduced_once_before_it_is_liquidatable(
    anvil_binary: Path, tmp_path: Path
) -> None:
    holdings = Holdings(10_000 * USD, 60_000 * USD, {VENUE: 60_000 * USD})
    async with keeper_with(anvil_binary, holdings) as keeper:
        await check_reduction(keeper, tmp_path)


async def fallen(keeper: OwnKeeper, below_ppm: int) -> Snapshot:
    """Lower the price until the keeper's health is below a level."""
    price = PRICE
    while True:
        await keeper.forks.publish({ETH: price})
        snapshot = await keeper.committee.derive()
        if snapshot.margins[keeper.account].health_ppm < below_ppm:
            return snapshot
        price = price * 98 // 100


async def decides_on(view: int, entries: list[Entry]) -> bool:
    """Return once the policy has decided on a view."""
    while True:
        await trio.sleep(0.02)
        if any(isinstance(entry, Decided) and entry.view == view for entry in entries):
            return True


async def check_reduction(keeper: OwnKeeper, home: Path) -> None:
    setting, account = keeper.setting, keeper.account
    start, target = 1_400_000, 1_700_000
    config = {"accounts": ["0x" + account.hex()], "start_ppm": start, "target_ppm": target}
    spec = PolicySpec("deleverage", "policies.deleverage:Deleverage", config, budget_ms=5_000)

    def show(snapshot: Snapshot) -> api.MarketView:
        return market_view(setting, snapshot, (), {}, margin_account=account)

    def is_reduced() -> bool:
        own.on_final(before)  # repeating a snapshot must not repeat the order
        return bool(own.reduced)

    policy, executor = keeper.policy(spec, home), keeper.executor
    own = DeleverageRunner(setting.network, keeper.address, policy, executor, keeper.chains, show)
    before = await fallen(keeper, start)
    assert before.margins[account].healthy
    async with trio.open_nursery() as nursery:
        nursery.start_soon(own.run)
        await keeper.fill_order(VENUE, is_reduced)
        after = await keeper.committee.derive()
        assert start < after.margins[account].health_ppm
        assert len(after.legs[account]) >= 1
        own.on_final(after)
        assert await decides_on(after.header.view, keeper.entries)
        assert keeper.store.read("SELECT count(*) FROM tx_task") == [(1,)], "one reduction, once"
        nursery.cancel_scope.cancel()
    size = {leg.market: leg.size for leg in before.legs[account] if leg.size and leg.chain == VENUE}
    left = {leg.market: leg.size for leg in after.legs[account] if leg.size and leg.chain == VENUE}
    assert 0 < left[ETH] < size[ETH]

    # After a restart, no other act reduces the account until a snapshot includes the fill.
    venue, scripted = setting.network.chain(VENUE).contract("Perps"), ScriptedPolicy()
    blobs = ("account", account), ("market", ETH)
    step = api.PlanStep("other", VENUE, "reduce", venue, (("size", api.Wide(10**6)),), blobs)
    scripted.decisions = (api.Act(b"o" * 32, 0, api.Wide(10**6), 5_000, "", 0, (step,)),)
    own = DeleverageRunner(setting.network, keeper.address, scripted, executor, keeper.chains, show)
    with patch.object(executor, "submit", return_value=TaskOutcome(b"", Status.REFUSED)) as submit:
        for snapshot, orders_sent in ((before, 0), (before, 0), (after, 1)):
            await complete_round(own, snapshot)
            assert submit.call_count == orders_sent
        # An order that the first snapshot includes needs no logs.
        chains = keeper.chains
        own = DeleverageRunner(setting.network, keeper.address, scripted, executor, chains, show)
        with patch.object(chains[VENUE], "history", side_effect=AssertionError):
            await complete_round(own, after)
        assert submit.call_count == 2


async def test_a_keeper_ends_its_own_order_that_pays_no_member(anvil_binary, monkeypatch):
    monkeypatch.setattr(orders, "OWN_FILL_S", 0.2)
    monkeypatch.setattr(orders, "POLL_S", 0.05)
    holdings = Holdings(10_000 * USD, 60_000 * USD, {VENUE: 60_000 * USD})
    async with keeper_with(anvil_binary, holdings) as keeper, trio.open_nursery() as nursery:
        fork = keeper.forks.by_chain[VENUE]
        perps = fork.spec.contract("Perps")

        async def mine():
            while True:
                await fork.mine_to((await fork.chain.head()).timestamp + 5)
                await trio.sleep(0.1)

        await keeper.forks.publish({ETH: PRICE})  # this feed has a round in every block
        close = Call(VENUE, perps, encode_call("Perps", "order", 0, ETH, 10**3, True, 0))
        deadline = (await fork.chain.head()).timestamp + 600
        request = DELEVERAGE_PROFILE.request(b"k" * 32, close, deadline, "close")
        nursery.start_soon(mine)
        with fail_after(30):
            placed = await keeper.executor.submit(request, wait_for_finality=False)
            outcome = await orders.wait_for_order(
                keeper.executor,
                DELEVERAGE_PROFILE,
                fork.chain,
                perps,
                keeper.account,
                placed,
                FailedAttempts("order"),
            )
        nursery.cancel_scope.cancel()
    assert (outcome.traded, outcome.cancelled) == (-(10**3), "")
