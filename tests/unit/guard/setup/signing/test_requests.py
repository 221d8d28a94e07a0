"""The transactions that `keeper guard add` and `revoke` ask for."""

from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock, Mock

import msgspec
import pytest

from keeper.chain.gas_estimates import GasEstimates
from keeper.chain.port import Fees, Simulation
from keeper.common.errors import RemoteFault
from keeper.common.storage.store import Store
from keeper.guard.orders import reads
from keeper.guard.orders.funding.cancellations import CancellationWatch
from keeper.guard.orders.model import SignedProtectOrder
from keeper.guard.setup.signing.grant import grant_orders
from keeper.guard.setup.signing.requests import OwnerRequests
from keeper.guard.store import MAX_ENDED, GuardStore
from keeper.guard.unwind.order import SignedOrder, UnwindOrder
from keeper.venues.loans.balances import ChainFunds
from tests.unit.guard.setup.owner import Owner
from tests.unit.guard.setup.sample_funds import (
    ACCOUNT,
    ARBITRUM,
    BASE,
    OWNER,
    USD,
    held,
    planned,
    planner,
)

HELPER = b"h" * 20


class TetherChain:
    """A chain without Protect. Its token changes an allowance only from or to zero."""

    id = BASE

    def __init__(self, token, allowance):
        self.token, self.allowance = token, allowance

    def accepts(self, call):
        return not (self.allowance and any(call.data[-32:]))

    async def simulate(self, call):
        return SimpleNamespace(ok=self.accepts(call))

    async def aggregate(self, calls, *_):
        outputs = [self.allowance.to_bytes(32) * (call.to == self.token) for call in calls]
        results = [SimpleNamespace(ok=True, output=output) for output in outputs]
        return SimpleNamespace(number=1, timestamp=0, results=results, balances=())


@pytest.mark.parametrize(
    ("allowance", "approved"), [(0, [30_000]), (5_000, [0, 30_000]), (30_000, []), (90_000, [])]
)
async def test_an_allowance_of_usdt_is_reset_before_it_is_raised(allowance, approved):
    funds = held("USDT", 40_000)
    (one,), chain = planned(planner(funds)), TetherChain(funds.token, allowance * USD)
    requests = await OwnerRequests({BASE: chain}, None, OWNER).approval(one, [one.order])
    sent = []
    for request in [request for request in requests if not await request.check(None)]:
        assert chain.accepts(request.content)
        chain.allowance = int.from_bytes(request.content.data[-32:])
        sent.append(chain.allowance // USD)
        assert await request.check(None)
    assert sent == approved


@pytest.mark.parametrize("chain", [BASE, ARBITRUM])
async def test_the_requested_gas_covers_each_loan_on_its_chain_and_on_that_of_its_funds(chain):
    orders = [one.order for one in planned(planner(held("USDC", 40_000, ARBITRUM)))]
    first = next(order for order in orders if order.terms.chain == BASE)
    second = replace(first, loan=replace(first.loan, market=b"m" * 32))
    client = Mock(fees=AsyncMock(return_value=Fees(1, 0)), balances=AsyncMock(return_value=[0]))
    ask = OwnerRequests({chain: client}, Mock(signed_orders=dict), OWNER)
    one, two = [
        (await ask.gas(chain, HELPER, some, GasEstimates())).content.value
        for some in (orders, [*orders, second])
    ]
    assert two == pytest.approx(2 * one, rel=0.05)


class ProtectChain:
    """A node's view of Protect and of one token, for orders of epoch 1."""

    id, number, epoch, cancelled, allowance = BASE, 10, 1, False, 0

    def output(self, call):
        if call.to == HELPER:
            return self.cancelled.to_bytes(32)
        if call == reads.epoch_read(OWNER):
            return self.epoch.to_bytes(32)
        if call.to == reads.deployed_read().to:
            return (self.cancelled or self.epoch != 1).to_bytes(32) + bytes(96)
        return self.allowance.to_bytes(32)

    async def aggregate(self, calls, *_):
        results = [SimpleNamespace(ok=True, output=self.output(call)) for call in calls]
        return SimpleNamespace(number=self.number, timestamp=0, results=results, balances=())


def with_terms(order, **terms):
    return replace(order, terms=replace(order.terms, **terms))


@pytest.fixture
def store():
    store = GuardStore(Store(":memory:"))
    store.save_account(ACCOUNT)
    yield store
    store.close()


@pytest.fixture
def order(store):
    order = with_terms(planned(planner(held("USDC", 40_000)))[0].order, epoch=1)
    store.save_signed(ACCOUNT, SignedProtectOrder(order))
    return order


@pytest.mark.parametrize(
    ("epoch", "allowance", "is_done"), [(0, 0, False), (1, 0, False), (2, 5, False), (2, 0, True)]
)
async def test_a_zero_allowance_counts_only_after_the_revocation(order, epoch, allowance, is_done):
    chain = ProtectChain()
    chain.epoch, chain.allowance = epoch, allowance
    request = OwnerRequests({BASE: chain}, None, OWNER).disapproval([order])
    assert await request.check(None) == is_done


async def test_a_cancellation_that_a_reorg_undid_is_noticed(store, order):
    ask = OwnerRequests({BASE: (chain := ProtectChain())}, store, OWNER)
    chain.epoch = 0  # the node lags behind the order's epoch
    assert not await ask.review_orders(BASE)
    assert store.signed_orders()
    chain.epoch, chain.cancelled = 1, True
    assert await ask.cancellations([order], [BASE])[0].check(None)
    assert (store.signed_orders(), store.ended_orders(OWNER)) == ({}, {order: 10})
    assert not await ask.review_orders(BASE)
    chain.number, chain.cancelled = 9, False  # the node lags behind the cancellation
    assert not await ask.review_orders(BASE)
    chain.number = 11
    assert await ask.review_orders(BASE) == [order]


async def cancel_and_remove(store, order):
    """Cancel an order and an unwind order in block 10; return the chain and the transactions."""
    terms = UnwindOrder(OWNER, bytes(20), bytes(20), 1, 2, 50, until=2**40, version=2)
    store.save_order(ACCOUNT, unwind := SignedOrder(terms, b"", HELPER, bytes(20)))
    ask = OwnerRequests({BASE: (chain := ProtectChain())}, store, OWNER)
    chain.cancelled = True
    requests = [*ask.cancellations([order], [BASE]), ask.unwind_cancellation(BASE, unwind)]
    for request in requests:
        assert await request.check(None)
    assert not store.orders()
    store.remove_account(ACCOUNT)
    return chain, [request.content for request in requests]


async def test_a_removed_accounts_orders_are_cancelled_again_after_a_reorg(store, order):
    chain, sent = await cancel_and_remove(store, order)
    ask = OwnerRequests({BASE: chain}, store, OWNER)
    assert not await ask.repeated_cancellations(BASE, store.all_ended())
    chain.number, chain.cancelled = 9, False
    with pytest.raises(RemoteFault, match="behind a cancellation"):
        await ask.repeated_cancellations(BASE, store.all_ended())
    chain.number = 11
    again = await ask.repeated_cancellations(BASE, store.all_ended())
    assert [request.content for request in again] == sent


async def test_the_running_keeper_warns_of_an_undone_cancellation(store, order):
    (chain, _), watch = await cancel_and_remove(store, order), CancellationWatch()
    watch.replace(store.all_ended())

    def warning(number, *, cancelled, ok=True):
        chain.cancelled = cancelled
        views = {call: Simulation(ok, chain.output(call)) for call in watch.calls(BASE)}
        watch.observe({BASE: ChainFunds(number, views=views)})
        return watch.warning(OWNER)

    def states():
        return [condition.state for condition in watch.conditions()]

    assert (warning(9, cancelled=False), states()) == ("", ["unknown"])  # the node lags
    assert (warning(10, cancelled=True), states()) == ("", ["ok"])
    assert not warning(11, cancelled=False, ok=False)
    assert "valid again" in warning(11, cancelled=False)
    assert warning(10**6, cancelled=False)
    assert states() == ["bad"]
    assert (warning(10**6, cancelled=True), states()) == ("", ["ok"])
    watch.replace(store.all_ended())
    assert not watch.calls(BASE)


def test_only_the_last_ended_orders_are_kept(store, order):
    orders = [with_terms(order, salt=salt) for salt in range(MAX_ENDED + 1)]
    store.end_signed(orders, 1)
    assert list(store.ended_orders(OWNER)) == orders[1:]


async def test_a_renewed_loan_leaves_a_shared_bridge_order_to_the_other_loan(store, tmp_path):
    other = msgspec.structs.replace(ACCOUNT, venue="other")
    shared = SignedProtectOrder(planned(planner(held("USDC", 9_000, ARBITRUM)))[1].order)
    for account in (ACCOUNT, other):
        store.save_account(account)
        store.save_signed(account, shared)
    guard = SimpleNamespace(
        open_database=lambda: nullcontext(store),
        user_errors=nullcontext,
        address=OWNER,
        session=MagicMock(step=AsyncMock(return_value=[])),
        settings=SimpleNamespace(home=tmp_path, store_file=tmp_path / "keeper.db"),
    )
    owner = Owner(held("USDC", 40_000))
    owner.store(shared.order)
    wallet = Mock(fulfil=AsyncMock(return_value=True))  # it does all requests
    wallet.without_signatures.return_value = wallet
    assert await grant_orders(guard, owner.plan(), wallet)
    assert store.signed_orders() == {other.key: [shared]}
