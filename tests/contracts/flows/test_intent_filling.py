"""The filler's selection of orders, and its fills on the real settler contracts."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from keeper.chain.gas_estimates import GasEstimates
from keeper.chain.port import Simulation
from keeper.common.abi import word
from keeper.common.hashing import keccak
from keeper.common.legs import Leg, LegKind
from keeper.common.metrics import Metrics
from keeper.common.units import ChainId, symbol
from keeper.contracts.order import ResolvedOrder
from keeper.contracts.port import Call
from keeper.margin.book import Book
from keeper.margin.marks import Marks
from keeper.network.runners.auction.bidder import Bidder
from keeper.network.runners.filling.orders import needed_ms, orders_of
from keeper.network.runners.filling.runner import TURN_MS, Filler
from keeper.settings.parameters import Parameters
from keeper.snapshot.decisions import AgreedPrice
from keeper.snapshot.settlement.deliverable import Deliverable, deliverable_orders
from keeper.snapshot.settlement.order_book import OrderStage, order_book
from keeper.snapshot.types import Snapshot
from keeper.transactions.request import Mode, SenderRole, Status, TaskOutcome, TransactionRequest
from keeper.transactions.reservations import Reservation, Reservations, TokenUse
from policies import api
from policies.api import MarketView
from policies.filling import Filling, FillingConfig
from policies.sandbox.host import Outcome as Decided
from tests.contracts.flows.intent_steps import (
    fill,
    net,
    open_order,
    order_terms,
    submit_outstanding,
)
from tests.support.blocks import in_background
from tests.support.flows.net import FIRST, LAG, START_BALANCE, Net

__all__ = ["net"]

USDC, ETH = symbol("USDC"), symbol("ETH-USD")
USD = 10**6


def deliverables(net: Net) -> list[Deliverable]:
    waiting = order_book(net.spec, net.records(), {}).largest(OrderStage.WAITING, {})
    return list(deliverable_orders(net.spec, net.records(), waiting))


def test_an_order_filled_with_its_calls_is_paid(net: Net) -> None:
    resolved = open_order(net, order_terms(net))
    (deliverable,) = deliverables(net)
    assert (deliverable.open.id, deliverable.input_asset, deliverable.output_asset) == (
        resolved.order_id,
        USDC,
        USDC,
    )
    for call in deliverable.calls(net.envs[0].actor("dave")):
        net.do(call, "bob")
    assert deliverables(net) == []  # delivered, and not closed yet
    assert submit_outstanding(net) == ["Filled"]
    assert net.held(0, "dave") == START_BALANCE + 100
    assert [net.held(1, who) for who in ("bob", "carol")] == [
        START_BALANCE - 90,
        START_BALANCE + 90,
    ]
    assert net.conserved()


@pytest.mark.parametrize(
    "changes",
    [
        {"destination_chain": 5},
        {"destination_settler": word(b"\x01" * 20)},
        {"output_token": word(b"\x02" * 20)},
        {"output_token": b"\x03" * 32},
        {"vault": word(b"\x04" * 20)},
        {"recipient": bytes(32)},
        {"recipient": b"\x05" * 32},
        {"output_amount": 0},
        {"output_amount": 2**200},
    ],
    ids=["chain", "settler", "token", "no address", "vault", "zero", "account", "nothing", "huge"],
)
def test_undeliverable_orders_are_not_listed(net: Net, changes: dict[str, Any]) -> None:
    open_order(net, order_terms(net, **changes))
    assert deliverables(net) == []


def test_a_fill_with_wrong_data_does_not_hide_the_order(net: Net) -> None:
    order = order_terms(net)
    resolved = open_order(net, order)
    fill(net, resolved, replace(order, output_amount=1).origin_data(resolved.fill_deadline))
    assert [deliverable.open.id for deliverable in deliverables(net)] == [resolved.order_id]


def test_the_orders_with_the_largest_inputs_are_kept(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("keeper.network.runners.filling.orders.MAX_ORDERS", 2)
    for nonce, amount in enumerate((5, 7, 6)):
        open_order(net, order_terms(net, input_amount=amount * 10), nonce=nonce)
    by_id = {order.open.id: order for order in deliverables(net)}
    prices = {USDC: AgreedPrice(USDC, 10**8, False)}
    snapshot = replace(net.snapshot, state=replace(net.snapshot.state, prices=prices))
    parameters = Parameters.devnet([FIRST, FIRST + 1])
    shown = orders_of(net.spec, parameters, snapshot, by_id, {}, {})
    assert sorted(order.given_amount for order in shown) == [60, 70]
    assert [order.order for order in shown] == sorted(order.order for order in shown)


# --- urgency of an order ---


def delivery_deadline_ms(net: Net, dollars: int, delivered: int, **order: Any) -> int:
    """Return the deadline for a delivery to an account that is long 1 ETH at 2,000."""
    chains = [ChainId(FIRST), ChainId(FIRST + 1)]
    parameters = Parameters.devnet(chains)
    account, vault = keccak(b"account"), b"\x07" * 20
    legs = (
        Leg(chains[0], vault, USDC, LegKind.COLLATERAL, dollars * USD, 0),
        Leg(chains[1], b"\x08" * 20, ETH, LegKind.PERP, 10**8, -2_000 * USD),
    )
    prices = {USDC: 10**8, ETH: 2_000 * 10**8}
    book = Book(Marks(prices, {}, parameters.margin, dict.fromkeys(chains, 0)), {account: legs})
    open_order(net, order_terms(net, output_amount=delivered * USD))
    (deliverable,) = deliverables(net)
    terms = {"recipient": account, "vault": word(vault), **order}
    deliverable = replace(deliverable, order=replace(deliverable.order, **terms))
    snapshot = replace(net.snapshot, book=book)
    return needed_ms(parameters, snapshot, prices, deliverable, 1_000_000)


def test_an_order_that_rescues_an_account_has_a_deadline(net: Net) -> None:
    assert delivery_deadline_ms(net, 120, 100) >= 1_000_000


def test_an_order_for_a_healthy_account_is_not_urgent(net: Net) -> None:
    assert delivery_deadline_ms(net, 1_000, 100) == 0


def test_an_order_too_small_to_rescue_is_not_urgent(net: Net) -> None:
    assert delivery_deadline_ms(net, 50, 1) == 0


def test_an_order_for_another_account_is_not_urgent(net: Net) -> None:
    assert delivery_deadline_ms(net, 120, 100, recipient=keccak(b"other")) == 0


# --- the filler


@dataclass
class FakeExecutor:
    """The parts of a node around a filler, on a net: every transaction is bob's."""

    net: Net
    sent: list[TransactionRequest] = field(default_factory=list)
    fail: Status | None = None
    mode: Mode = Mode.LIVE
    gas: GasEstimates = field(default_factory=GasEstimates)
    reservations: Reservations = field(default_factory=Reservations)

    async def find_task(self, key: bytes) -> None:
        return None

    async def submit(
        self, request: TransactionRequest, *, wait_for_finality: bool = True
    ) -> TaskOutcome:
        assert not wait_for_finality
        assert request.role is SenderRole.SETTLEMENT
        await trio.lowlevel.checkpoint()
        self.sent.append(request)
        if self.fail is not None:
            return TaskOutcome(request.key, self.fail)
        self.net.do(Call(request.chain, request.to, request.data), "bob")
        return TaskOutcome(request.key, Status.SUCCEEDED)


@dataclass
class FakeWatcher:
    """One chain as a watcher shows it."""

    net: Net
    place: int

    @property
    def index(self) -> FakeWatcher:
        return self

    @property
    def chain(self) -> FakeWatcher:
        return self

    @property
    def time(self) -> int:
        return self.net.envs[self.place].now

    def at(self, number: int, block: bytes, root: bytes) -> Any:
        matches = [
            candidate for candidate in self.net.blocks[self.place] if candidate.hash == block
        ]
        return matches[0].table if matches else None

    async def head(self) -> FakeWatcher:
        return self

    @property
    def ref(self) -> Any:
        return SimpleNamespace(number=0)

    async def simulate(self, call: Any) -> Simulation:
        return Simulation(False, b"", reason="intents: token refused")

    async def call(self, to: bytes, data: bytes, at: Any) -> bytes:
        who = data[-20:]
        env = self.net.envs[self.place]
        return int(env.call("DevToken", "balanceOf", who).value).to_bytes(32, "big")


class Host:
    """A host that asks the policy in this process."""

    follows_every_view = False

    def __init__(self, config: FillingConfig) -> None:
        self.policy, self.views = Filling(config), list[MarketView]()

    async def run(self) -> None:
        await trio.sleep_forever()

    async def decide(self, view: MarketView) -> Decided:
        self.views.append(view)
        decisions, state = self.policy.decide(view, b"")
        return Decided(view.view, tuple(decisions), state, "filling", "", 0)


FREE = FillingConfig(
    least_profit=0, least_profit_ppm=0, return_ppm=0, holding_ppm_per_day=0, gas_units=21_000
)


def make_filler(net: Net, bank: FakeExecutor, host: Host, me: int = 0, size: int = 1) -> Filler:
    chains: Sequence[ChainId] = [spec.id for spec in net.spec.chains]
    watchers: Any = {chain: FakeWatcher(net, at) for at, chain in enumerate(chains)}
    executor: Any = bank
    policy: Any = host
    bob = net.envs[0].actor("bob")
    parameters = Parameters.devnet(chains)

    async def show(snapshot: Snapshot) -> MarketView:
        return MarketView(
            view=snapshot.header.view,
            now_ms=net.spec.genesis_time_ms + snapshot.header.tick * net.spec.tick_ms,
            seed=1,
            prices=(api.Price(USDC, 10**8, 6, 0),),
            gas=tuple(api.Gas(chain, 10**9, 3_000 * 10**8) for chain in chains),
        )

    bidder = Bidder(net.spec.id, 1, bytes(32), bob, parameters)
    parts = (executor, watchers, policy, show, bob, me, size, Metrics(), bidder)
    return Filler(net.spec, parameters, *parts)


async def follow(net: Net, filler: Filler, views: int = 1) -> None:
    """Let a filler see some views, and finish what it starts."""
    for _ in range(views):
        net.mine()
        net.view()
        filler.on_final(net.snapshot)
        await trio.testing.wait_all_tasks_blocked()


def fund_traders(net: Net) -> None:
    """Give alice and bob enough for an order that pays its gas."""
    for env in net.envs:
        for who in ("alice", "bob"):
            env.call("DevToken", "mint", env.actor(who), 1_000 * USD)


def funded_order(net: Net) -> ResolvedOrder:
    fund_traders(net)
    return open_order(net, order_terms(net, input_amount=100 * USD, output_amount=99 * USD))


async def test_a_filler_delivers_once_and_is_paid(net: Net) -> None:
    resolved = funded_order(net)
    bank, host = FakeExecutor(net), Host(FREE)
    filler = make_filler(net, bank, host)
    async with in_background(filler.run):
        await follow(net, filler, LAG + 2)  # the order is final in the second view
        assert [request.to for request in bank.sent] == [
            net.envs[1].at["DevToken"],
            net.envs[1].at["Intents"],
        ]
        await follow(net, filler, LAG + 3)
        assert len(bank.sent) == 2  # it is open until the delivery is final, and not done again
    assert net.held(1, "carol") == START_BALANCE + 99 * USD
    (decision,) = net.outstanding()
    assert (decision.kind, decision.fields[0]) == ("Filled", resolved.order_id)
    net.bring(decision)
    assert net.held(0, "bob") == START_BALANCE + 1_100 * USD


async def test_a_policy_that_repeats_itself_delivers_once(net: Net) -> None:
    funded_order(net)
    bank, host = FakeExecutor(net), Host(FREE)
    decide = host.policy.decide
    host.policy.decide = lambda view, state: (2 * decide(view, state)[0], b"")
    filler = make_filler(net, bank, host)
    async with in_background(filler.run):
        await follow(net, filler, LAG + 3)
    assert len(bank.sent) == 2


async def test_members_take_turns(net: Net) -> None:
    resolved = funded_order(net)
    first = int.from_bytes(resolved.order_id[:4], "big") % 4
    bank, host = FakeExecutor(net), Host(FREE)
    filler = make_filler(net, bank, host, (first + 1) % 4, 4)
    async with in_background(filler.run):
        await follow(net, filler, LAG + 2)
        assert bank.sent == []
        (order,) = host.views[0].orders
        assert order.turn_ms == host.views[0].now_ms + TURN_MS
        net.tick += TURN_MS // net.spec.tick_ms
        await follow(net, filler)
        assert len(bank.sent) == 2


async def test_an_order_whose_approval_fails_is_not_filled_or_retried_forever(net: Net) -> None:
    funded_order(net)
    bank = FakeExecutor(net, fail=Status.REVERTED)
    filler = make_filler(net, bank, Host(FREE))
    async with in_background(filler.run):
        await follow(net, filler, LAG + 4)
    assert len(bank.sent) == 1


async def test_funds_reserved_by_other_components_are_not_spent(net: Net) -> None:
    funded_order(net)
    bank, host, place = FakeExecutor(net), Host(FREE), (net.envs[1].chain, USDC)
    leaving = {place: net.held(1, "bob") - 98 * USD}
    filler = make_filler(net, bank, host)
    token = next(one.address for one in net.spec.chain(place[0]).tokens if one.asset == USDC)
    bank.reservations.register(
        TokenUse.TRANSFER, lambda at: [Reservation(b"", token, leaving.get((at, USDC), 0))]
    )
    async with in_background(filler.run):
        await follow(net, filler, LAG + 2)
        assert bank.sent == []
        assert host.views[0].inventory[1].reserved == leaving[place]
        leaving[place] -= USD
        await follow(net, filler)
        assert len(bank.sent) == 2


async def test_fills_are_limited_by_the_on_chain_balance(net: Net) -> None:
    fund_traders(net)
    for nonce in range(2):
        open_order(
            net, order_terms(net, input_amount=100 * USD, output_amount=99 * USD), nonce=nonce
        )
    env = net.envs[1]
    spare = net.held(1, "bob") - 150 * USD  # enough for one of them
    env.call("DevToken", "transfer", env.actor("dave"), spare, sender="bob")
    bank, host = FakeExecutor(net), Host(FREE)
    filler = make_filler(net, bank, host)
    async with in_background(filler.run):
        await follow(net, filler, LAG + 4)
    assert len(bank.sent) == 2
    _, holding = host.views[0].inventory
    assert (holding.chain, holding.available) == (env.chain, 150 * USD)
