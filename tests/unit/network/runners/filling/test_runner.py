"""A filler bids under the real rules, keeps its funds for its bids, and delivers in its turn."""

from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio
import trio.testing
from structlog.testing import capture_logs

from keeper.chain.gas_estimates import GasEstimates
from keeper.chain.port import Simulation
from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.network.runners.auction.bid_pool import COMMIT_TAG, REVEAL_TAG
from keeper.network.runners.auction.bidder import ROUND_EXPIRED, Bidder, DesiredBid
from keeper.network.runners.auction.market_view import market_view
from keeper.network.runners.auction.runner import AuctionRunner
from keeper.network.runners.filling.deliveries import MAX_TRIES
from keeper.network.runners.filling.runner import Filler
from keeper.network.runners.routing.waiting_orders import WaitingOrders
from keeper.node.monitoring.overdue import OverdueWork
from keeper.settings.keys import address_of
from keeper.snapshot.competition.bids import MAX_BIDS, decode_reveal
from keeper.snapshot.competition.orders import TASK_VIEWS
from keeper.snapshot.competition.rounds import COMMIT_VIEWS
from keeper.transactions.request import Mode, Status, TaskOutcome
from keeper.transactions.reservations import Reservations
from policies import api
from policies.filling import Filling
from policies.records.format import UncertifiedBid
from policies.sandbox.process import PolicySpec
from tests.support.blocks import in_background
from tests.support.models.clearing import BOND, NETWORK, USD, A, B
from tests.support.models.orders import KEEPERS, OrderEnv, payee

ME, RIVAL, _ = KEEPERS


class Node:
    """The parts of a node around a filler: chains, executor and the policy's host."""

    def __init__(self, mode=Mode.LIVE):
        self.env = env = OrderEnv()
        self.gas, self.wei, self.revert = GasEstimates(), 10**18, "blocked"
        self.mode = mode
        self.tokens = 1_000 * USD
        self.blocked = False
        self.status = Status.SUCCEEDED
        self.sent, self.policy = [], Filling().decide
        self.bidder = Bidder(env.network.id, 1, bytes(32), ME, env.parameters)
        self.chain = self.index = self
        self.reservations = Reservations()
        parts = (self, {A: self, B: self}, self, self.show, payee(ME), 0, 1, Metrics(), self.bidder)
        self.filler = Filler(env.network, env.parameters, *parts)

    @property
    def time(self):
        return self.env.chains[B].now

    def at(self, number, block, root):
        heads = (chain.heads[number] for chain in self.env.chains.values())
        return next(table for known, table in heads if known == block)

    async def head(self):
        return SimpleNamespace(ref=SimpleNamespace(number=0))

    async def call(self, to, data, at):
        return self.tokens.to_bytes(32, "big")

    def address(self, chain, role):
        return payee(ME)

    async def balances(self, accounts):
        return [self.wei] * len(accounts)

    async def simulate(self, call, at=None):
        return Simulation(not self.blocked, b"", reason=self.revert)

    async def find_task(self, key):
        ended = SimpleNamespace(open=False)
        return ended if any(intent.key == key for intent in self.sent) else None

    async def submit(self, intent, wait_for_finality):
        self.sent.append(intent)
        return TaskOutcome(intent.key, self.status)

    async def show(self, snapshot):
        gas = tuple(api.Gas(chain, 10**9, 2_000 * 10**8) for chain in (A, B))
        return market_view(self.env.setting, snapshot, gas, {})

    follows_every_view = False

    async def run(self):
        await trio.sleep_forever()

    async def decide(self, view):
        return SimpleNamespace(decisions=self.policy(view, b"")[0])

    async def view(self):
        """Decide a view, and commit and reveal as the auction runner does; return the new bids."""
        env = self.env
        env.view()
        for vector in self.bidder.vectors.values():
            env.reveal(vector)
        self.bidder.follow(env.number, env.competition)
        self.filler.on_final(env.snapshot)
        await trio.testing.wait_all_tasks_blocked()
        bids, view = self.filler.take_bids(), env.competition.collecting
        if self.bidder.commit(view, bids, BOND, bytes(32), bytes):
            env.commit(ME, {bid.subject: bid.price for bid in self.bidder.vectors[view].bids})
        return bids


@asynccontextmanager
async def running(mode=Mode.LIVE):
    node = Node(mode)
    async with in_background(node.filler.run):
        yield node


@pytest.fixture
async def node():
    async with running() as node:
        yield node


async def test_the_filler_bids_its_profit_and_delivers_only_after_the_award(node):
    order = node.env.open()
    (bid,) = await node.view()
    assert (bid.subject, bid.payee) == (order, payee(ME))
    assert 9 * USD < bid.price < 9.4 * USD  # a spread of 10, less gas, way back and minimum
    for _ in range(COMMIT_VIEWS):
        assert (await node.view(), node.sent) == ([], [])
    await node.view()
    assert node.env.orders.awards[0].keeper == ME
    await node.view()
    assert len(node.sent) == 2
    assert not node.reservations.reserved(B, 0)


async def test_a_policy_cannot_bid_the_same_tokens_twice(node):
    node.policy = lambda view, _: (
        [api.Act(offered.order, USD, offered.asked_amount, 1, "all") for offered in view.orders],
        b"",
    )
    for _ in range(2):
        node.env.open()
    assert len(await node.view()) == 1
    assert node.reservations.reserved(B, 0) == {node.env.token(B): 990 * USD}
    node.env.open(gives=2_000 * USD)
    assert await node.view() == []


async def test_an_order_whose_recipient_the_token_blocks_gets_no_bid(node):
    node.blocked, order = True, node.env.open()
    assert await node.view() == []
    assert "blocked" in node.filler.status()["unfillable"]["0x" + order.hex()]


async def test_a_keeper_that_is_not_live_does_not_bid():
    async with running(Mode.DRY) as node:
        node.env.open()
        assert await node.view() == []


@pytest.mark.slow
async def test_the_second_rank_waits_for_its_turn(node):
    node.env.awarded({RIVAL: 9 * USD, ME: USD})
    while node.env.orders.awards[0].keeper == RIVAL:
        assert node.sent == []
        await node.view()
    assert len(node.sent) == 2


async def test_an_order_that_would_expire_before_a_miss_is_final_is_filled_after_the_window(node):
    node.env.awarded({RIVAL: 9 * USD}, life_s=50)
    await node.view()
    assert node.sent == []
    node.env.chains[B].elapse(30)  # these blocks are not final
    node.filler.on_final(node.env.snapshot)
    await trio.testing.wait_all_tasks_blocked()
    assert len(node.sent) == 2


async def test_a_winner_repeats_a_failed_delivery_a_few_times(node):
    node.status = Status.REVERTED
    node.env.awarded({ME: USD})
    for _ in range(MAX_TRIES + 2):
        await node.view()
    assert len({intent.key for intent in node.sent}) == len(node.sent) == MAX_TRIES


async def test_an_order_whose_tries_have_failed_is_overdue_until_a_rival_fills_it(
    node, autojump_clock
):
    overdue = OverdueWork(node.filler.pending)

    async def alerts_after(seconds):
        for _ in range(seconds // 5):
            await trio.sleep(5)
            node.filler.on_final(node.env.snapshot)
            conditions = overdue.conditions()
        return [condition.cause for condition in conditions if condition.subject]

    node.status = Status.REVERTED
    node.env.awarded({ME: USD})
    for _ in range(MAX_TRIES):
        await node.view()
    assert await alerts_after(30) == []
    (alert,) = await alerts_after(120)
    assert "the undelivered order" in alert
    assert "reverted" in alert
    assert len(await alerts_after(1_000)) == 1
    node.blocked = True
    node.revert = "intents: filled already"
    assert await alerts_after(60) == []


async def test_a_winner_resets_the_allowance_that_a_lost_fill_left(node):
    """USDT on Ethereum changes an allowance only from or to zero."""
    allowances, send = [5], node.submit

    async def submit(request, wait_for_finality):
        outcome = await send(request, wait_for_finality)
        is_approval = request.to != node.env.network.chain(B).contract("Intents")
        amount = int.from_bytes(request.data[-32:]) if is_approval else 0
        if amount and allowances[-1]:
            return TaskOutcome(request.key, Status.REFUSED, Reason.REVERTED)
        allowances.append(amount)
        return outcome

    node.submit = submit
    node.env.awarded({ME: USD})
    await node.view()
    assert allowances == [5, 0, 990 * USD, 0]


@pytest.mark.parametrize(("is_confirmed", "fills"), [(False, 7), (True, 1)])
async def test_a_refused_fill_is_repeated_unless_it_reverts_at_its_approvals_block(
    node, autojump_clock, is_confirmed, fills
):
    refused, send = [], node.submit

    async def submit(request, wait_for_finality):
        if request.to != node.env.network.chain(B).contract("Intents"):
            return await send(request, wait_for_finality)
        refused.append(request)
        return TaskOutcome(request.key, Status.REFUSED, Reason.REVERTED)

    node.submit, node.blocked = submit, is_confirmed
    node.env.awarded({ME: USD})
    await node.view()
    await trio.sleep(60)
    assert (len(node.sent), len(refused)) == (1, fills)


async def test_awards_are_delivered_by_their_windows_and_before_other_orders(node):
    env, mined, send = node.env, trio.Event(), node.submit

    async def submit(request, wait_for_finality):
        await mined.wait()
        return await send(request, wait_for_finality)

    node.submit = submit
    for _ in range(5):
        env.open(gives=9 * USD, asks=5 * USD)
    env.view()
    env.view(skip=TASK_VIEWS)  # they are now filled without an auction
    await node.view()
    orders = [env.open(gives=100 * USD, asks=90 * USD) for _ in range(4)]
    env.view()
    env.bid(orders, {ME: USD})
    await node.view()
    mined.set()
    await trio.testing.wait_all_tasks_blocked()
    fills = node.sent[1::2]
    by_window = sorted(env.orders.awards, key=lambda award: award.until)
    assert [fill.data[4:36] for fill in fills[1:5]] == [one.task.order for one in by_window]
    assert [fill.cap_usd for fill in fills] == [150, *[160] * 4, *[150] * 4]


async def test_an_order_whose_fill_is_not_final_yet_costs_no_approval(node):
    node.blocked, node.revert = True, "intents: filled already"
    node.env.awarded({ME: USD})
    await node.view()
    assert node.sent == []


@pytest.mark.parametrize("is_awarded", [True, False])
async def test_a_rivals_fill_is_logged_only_for_an_own_award_and_only_once(node, is_awarded):
    node.blocked, node.revert = True, "intents: filled already"
    if is_awarded:
        node.env.awarded({ME: USD})
    else:
        node.env.open()
        node.env.view()
        node.env.view(skip=TASK_VIEWS)
    with capture_logs() as events:
        for _ in range(3):
            await node.view()
    levels = [event["log_level"] for event in events if event["event"] == "order_delivery"]
    assert levels.count("info") == is_awarded


async def test_an_order_that_no_round_awards_is_filled_in_turn(node):
    node.env.open()
    node.env.view()
    node.env.view(skip=TASK_VIEWS)
    assert await node.view() == []
    assert len(node.sent) == 2


def test_liquidations_come_before_orders_in_a_full_vector():
    bidder = Node().bidder
    orders = [DesiredBid(bytes([at]) * 32, USD, USD, profit=9, payee=payee(ME)) for at in range(9)]
    tasks = [DesiredBid(bytes([at]) * 32, USD, USD) for at in range(10, 10 + MAX_BIDS - 3)]
    bidder.commit(1, [*orders, *tasks], BOND, bytes(32), bytes)
    vector = bidder.vectors[1]
    assert (len(vector.bids), len(vector.offers)) == (MAX_BIDS, MAX_BIDS - 1)
    assert vector.payee == payee(ME)
    assert bidder.subjects() > {task.subject for task in tasks}


def auction_of(node, tmp_path, liquidation_mode):
    """Return a bonded keeper's auction runner, its parts, and its frames with their event."""
    secret, frames, published = b"\x09" * 32, [], trio.Event()
    env, me = node.env, address_of(secret)
    env.bond(me)
    env.deposit(NETWORK.account(me), A, 100 * USD)
    env.view()
    node.newest = SimpleNamespace(table=env.chains[A].table)
    parts = SimpleNamespace(
        home=tmp_path, network=env.network, parameters=env.parameters, store=Store(":memory:"),
        keys=SimpleNamespace(operator=secret, address=me), metrics=Metrics(),
        recorder=Mock(auctions=()),
        p2p=SimpleNamespace(publish=lambda _, frame: (frames.append(frame), published.set())),
        watchers={A: node, B: node}, executor=node, random_bytes=bytes,
    )  # fmt: skip
    policy = PolicySpec("liquidation", "policies.liquidation:Liquidation")
    runner = AuctionRunner(parts, env.setting, policy, {}, liquidation_mode)
    runner.policy.run = runner.costs.run = trio.sleep_forever
    filling = (node, parts.watchers, node, node.show, payee(me), None, 4, Metrics(), runner.bidder)
    runner.filler = Filler(env.network, env.parameters, *filling)
    return runner, parts, frames, published


async def test_an_order_gets_a_bid_only_once_the_account_has_gas(tmp_path, autojump_clock):
    node = Node()
    node.wei = 0
    runner, _, frames, _ = auction_of(node, tmp_path, Mode.LIVE)
    async with in_background(runner.run):
        runner.on_final(node.env.snapshot)
        node.env.open()
        for node.wei in (0, 10**18):
            for _ in range(2):
                await trio.sleep(60)
                runner.on_final(node.env.view())
                await trio.sleep(2)
            assert bool(runner.bidder.vectors or frames) == bool(node.wei)


@pytest.mark.parametrize(
    ("mode", "wei", "bids"),
    [(Mode.LIVE, 10**18, 3), (Mode.LIVE, 9 * 10**14, 2), (Mode.LIVE, 0, 0), (Mode.DRY, 10**18, 0)],
)
async def test_a_keeper_bids_only_for_liquidations_that_it_can_send(tmp_path, mode, wei, bids):
    node = Node(mode)
    node.wei = wei
    runner, _, frames, _ = auction_of(node, tmp_path, mode)
    runner.costs.gas = lambda *_, **__: (api.Gas(B, 10**9, 2_000 * 10**8),)
    runner.on_final(node.env.snapshot)
    async with in_background(runner.run):
        await trio.testing.wait_all_tasks_blocked()
    task = SimpleNamespace(bonus=USD, value=100 * USD, target=SimpleNamespace(chain=B))
    runner._collecting_round, runner._tasks = 9, {bytes([at]) * 32: task for at in (1, 2, 3)}
    runner._shown_tasks = runner._tasks
    await runner._bid(tuple(api.Act(subject, 1, 1, 1, "") for subject in runner._tasks), [])
    assert (len(runner.bidder.subjects()) if frames else 0) == bids


@pytest.mark.parametrize("liquidation_mode", [Mode.LIVE, Mode.SHADOW, Mode.OFF])
async def test_the_auction_runner_publishes_the_fillers_bids(tmp_path, liquidation_mode):
    node = Node()
    runner, parts, frames, published = auction_of(node, tmp_path, liquidation_mode)
    env, me = node.env, parts.keys.address
    async with in_background(runner.run):
        runner.on_final(env.snapshot)
        order = env.open()
        runner.on_final(env.view())
        await published.wait()
        (vector,) = runner.bidder.vectors.values()
        env.commit(me, {bid.subject: bid.price for bid in vector.bids})
        for _ in range(COMMIT_VIEWS):
            runner.on_final(env.view())
        assert [frame[:1] for frame in frames] == [COMMIT_TAG, REVEAL_TAG]
        env.reveal(decode_reveal(frames[1][1:]))
        runner.on_final(env.view())
        await trio.testing.wait_all_tasks_blocked()
    (row,) = runner.status()["order_auctions"]
    assert (row["order"], row["winner"]) == ("0x" + order.hex(), "0x" + me.hex())
    assert (len(node.sent), len(frames), runner.uncertified) == (2, 2, 0)

    runner.bidder.pending[vector.view] = vector  # as if its finished round had not certified it
    runner.on_final(env.view())
    assert runner.status()["bids_uncertified"] == 1
    (entry,) = parts.recorder.put.call_args.args
    assert entry == UncertifiedBid(
        vector.view, vector.offers[0].subject, vector.offers[0].price, ROUND_EXPIRED
    )


@pytest.mark.parametrize(("mode", "alerts"), [(Mode.LIVE, 1), (Mode.SHADOW, 0)])
async def test_an_order_that_stays_unfunded_is_overdue(autojump_clock, mode, alerts):
    async with running(mode) as node:
        overdue, node.tokens = OverdueWork(node.filler.pending), 0
        node.env.open()
        await node.view()
        for _ in range(32):
            await trio.sleep(10)
            node.filler.on_final(node.env.snapshot)
            causes = [condition.cause for condition in overdue.conditions() if condition.subject]
        assert ["is more than the 0 held there" in cause for cause in causes] == [True] * alerts


@pytest.mark.parametrize(("filler", "waits"), [(bytes(32), True), (b"\x01" * 32, False)])
async def test_routing_sees_no_order_that_is_filled_or_bid_for(monkeypatch, filler, waits):
    async def read_all(_chains, reads, _heads, faults):
        return [filler] * len(reads)

    monkeypatch.setattr("keeper.network.runners.routing.waiting_orders.read_all", read_all)
    async with running() as node:
        order, env = node.env.open(), node.env
        await node.view()
        assert node.filler.taken_orders() == {order}
        parts = SimpleNamespace(network=env.network, watchers={A: node, B: node})
        shown = await WaitingOrders(parts, env.setting).read(env.snapshot, {})
        assert [row.order for row in shown] == [order] * waits


@pytest.mark.parametrize(("is_open", "causes"), [(True, 1), (False, 0)])
async def test_a_liquidation_that_the_bond_rules_out_is_pending(tmp_path, is_open, causes):
    """A position that is only near liquidation is no work yet."""
    node, subject = Node(), b"\x01" * 32
    runner, *_ = auction_of(node, tmp_path, Mode.LIVE)
    runner.on_final(node.env.snapshot)
    runner._collecting_round = 9
    runner._tasks = {subject: SimpleNamespace(target=SimpleNamespace(chain=B))}
    runner._near_liquidation = frozenset(() if is_open else runner._tasks)
    runner._market_view = Mock(return_value=SimpleNamespace(gas=(A, B)))
    skip = api.Skip(subject, "needs a bond lock of 9 µUSD, 1 is free")
    runner.policy.decide = AsyncMock(return_value=SimpleNamespace(decisions=(skip,)))
    await runner._decide()
    assert sum("add to the bond" in work.cause for work in runner.pending()) == causes
