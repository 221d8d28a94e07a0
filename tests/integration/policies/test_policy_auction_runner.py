"""The auction runner on snapshots of real chains: its bids, reveals, awards and records."""

import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from keeper.chain.gas_estimates import GasEstimates
from keeper.common.hashing import keccak
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.devnet.drill.forks import ChainForks, fork_network
from keeper.devnet.drill.solo_committee import SoloCommittee
from keeper.network.components import NodeComponents
from keeper.network.runners.auction.bid_pool import COMMIT_TAG, REVEAL_TAG
from keeper.network.runners.auction.runner import AuctionRunner
from keeper.settings.keys import address_of
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing.transfer import TransferRule
from keeper.snapshot.competition.award import AwardRule
from keeper.snapshot.competition.bids import decode_commit, decode_reveal
from keeper.snapshot.competition.state import AwardState
from keeper.snapshot.derive import genesis
from keeper.snapshot.types import EpochSetting
from keeper.transactions.request import Mode
from p2p.port import Topic
from policies.records.auction import OwnBids
from policies.records.format import Decided, Entry, Viewed
from policies.sandbox.process import PolicySpec
from tests.support.anvil import CACHE, chain_of
from tests.support.policies.network import ETH, HUB, PRICE, VENUE, deploy, open_positions
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil]


@dataclass
class FakeNetwork:
    """Records the frames that a keeper publishes and the entries that it records."""

    frames: list[bytes] = field(default_factory=list)
    entries: list[Entry] = field(default_factory=list)
    auctions = ()

    def publish(self, topic: Topic, frame: bytes) -> None:
        assert topic is Topic.BIDS
        self.frames.append(frame)

    def put(self, entry: Entry) -> None:
        self.entries.append(entry)

    def said(self, kind: bytes) -> list[bytes]:
        return [frame[1:] for frame in self.frames if frame[:1] == kind]


def parts_of(
    copies: ChainForks, secret: bytes, fake_p2p: FakeNetwork, home: Path, mode: Mode
) -> NodeComponents:
    network = copies.network
    parts = SimpleNamespace(
        home=home,
        network=network,
        parameters=Parameters.decode(network.parameters),
        keys=SimpleNamespace(operator=secret, address=address_of(secret)),
        store=Store(":memory:"),
        metrics=Metrics(),
        p2p=fake_p2p,
        recorder=fake_p2p,
        watchers={chain: copy.watcher for chain, copy in copies.by_chain.items()},
        executor=SimpleNamespace(
            mode=mode,
            address=lambda *_: address_of(secret),
            gas=GasEstimates(lambda: {(VENUE, "osaka/award/"): [(time.time(), 170_000)]}),
        ),
        random_bytes=lambda size: b"\x07" * size,
    )
    return cast(NodeComponents, parts)


async def until(condition: Callable[[], Any]) -> None:
    """Wait until the condition holds."""
    with fail_after(20):
        while True:
            if condition():
                return
            await trio.sleep(0.02)


async def make_liquidatable(committee: SoloCommittee) -> AwardState:
    """Lower the price until an account is liquidatable."""
    price = PRICE
    while True:
        price = price * 97 // 100
        await committee.forks.publish({ETH: price})
        state = await committee.view()
        if state.tasks:
            return state


@pytest.mark.parametrize("mode", [Mode.LIVE, Mode.DRY])
async def test_a_trader_bids_the_value_of_a_task_and_wins_it(
    anvil_binary: Path, tmp_path: Path, mode: Mode
) -> None:
    async with chain_of(anvil_binary, HUB) as hub, chain_of(anvil_binary, VENUE) as venue:
        anvils = {HUB: hub, VENUE: venue}
        spec, secret = await deploy(anvils), keccak(b"trader")
        await open_positions(spec, anvils, 3)
        urls = {chain: one.url for chain, one in anvils.items()}
        async with fork_network(spec, urls, CACHE) as copies:
            await copies.fund_keeper(secret)
            parameters = Parameters.decode(spec.parameters)
            rules = (TransferRule(), AwardRule())
            me = address_of(secret)
            setting = EpochSetting(
                spec,
                parameters,
                b"d" * 32,
                1,
                b"c" * 32,
                (me,),
                faults=0,
                quorum=1,
                rules=rules,
            )
            committee, fake_p2p = SoloCommittee(copies, setting, genesis(setting)), FakeNetwork()
            states: list[AwardState] = []
            trader = AuctionRunner(
                parts_of(copies, secret, fake_p2p, tmp_path, Mode.LIVE),
                setting,
                PolicySpec("liquidation", "policies.liquidation:Liquidation", budget_ms=5_000),
                dict.fromkeys(copies.by_chain, ETH),
                mode,
            )
            trader.on_state = states.append
            async with trio.open_nursery() as nursery:
                nursery.start_soon(trader.run)
                await make_liquidatable(committee)
                await until(lambda: len(trader.costs.gas(committee.snapshot)) == 2)
                trader.on_final(committee.snapshot)
                await until(lambda: any(isinstance(one, Decided) for one in fake_p2p.entries))
                if mode is Mode.DRY:
                    assert fake_p2p.frames == [], "it might win what it would not execute"
                else:
                    await check_award(committee, trader, fake_p2p, me)
                nursery.cancel_scope.cancel()
        (shown,) = [one.view for one in fake_p2p.entries if isinstance(one, Viewed)][:1]
        assert {one.chain for one in shown.gas} == {HUB, VENUE}
        assert all(one.coin_price > 0 and one.price_wei > 0 for one in shown.gas)
        most = parameters.liquidation.bonus_max_ppm
        assert all(0 < one.terms[0].bonus_ppm <= most for one in shown.tasks), "what awards name"
        assert shown.bond_free > 0
        assert {one.gas_units for one in shown.tasks} == {170_000}


async def check_award(
    committee: SoloCommittee, trader: AuctionRunner, fake_p2p: FakeNetwork, me: bytes
) -> None:
    """Follow one round to its award."""
    assert fake_p2p.frames == [], (
        "an earlier life may have bid in the round that was open at the start"
    )
    state = await committee.view()
    trader.on_final(committee.snapshot)
    await until(lambda: fake_p2p.said(COMMIT_TAG))
    commit = decode_commit(fake_p2p.said(COMMIT_TAG)[0])
    assert commit is not None
    committee.bid_commitments.append(commit)
    await committee.view()
    trader.on_final(committee.snapshot)
    await until(lambda: fake_p2p.said(REVEAL_TAG))
    body = fake_p2p.said(REVEAL_TAG)[0]
    vector = decode_reveal(body)
    assert vector is not None
    tasks = {task.target.subject: task for task in state.tasks}
    open_bids = [bid for bid in vector.bids if bid.subject in tasks]
    assert open_bids
    for bid in open_bids:
        assert tasks[bid.subject].reserve <= bid.price <= tasks[bid.subject].bonus
    (own,) = (e for e in fake_p2p.entries if isinstance(e, OwnBids) and e.round == vector.view)
    assert own.bids == tuple((bid.subject, bid.price) for bid in vector.bids)
    assert {(task, bid.price, bid.named_bonus) for task, bid in own.sent} == {
        (bid.subject, bid.price, bid.bonus) for bid in vector.bids
    }
    committee.revealed_bids[keccak(body)] = body
    after = await committee.view()
    assert after.awards
    assert all(award.ranks[0] == me for award in after.awards)
    trader.on_final(committee.snapshot)
