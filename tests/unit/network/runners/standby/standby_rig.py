"""A keeper's standby service with the real rules and a modelled lending market."""

from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import trio

from keeper.chain.gas_estimates import GasEstimates
from keeper.chain.head_age import HeadAge
from keeper.chain.port import Call, Fees, Simulation
from keeper.chain.reads import ReadResults
from keeper.common.abi import balance_of
from keeper.common.errors import RemoteFault
from keeper.common.formulas.standby import request_amount
from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.contracts import selector, standby
from keeper.contracts.standby import FILL_GAS, StandbyProgress, StandbyTerms
from keeper.network.runners.auction.bidder import Bidder
from keeper.network.runners.standby.bids import DutyBidder
from keeper.network.runners.standby.service import StandbyService
from keeper.network.status.standby import StandbyReport
from keeper.node.dashboard.event_log import EventLog
from keeper.node.monitoring.restarts import Restarter
from keeper.settings.config import Config
from keeper.settings.sections import Http, NodeSection
from keeper.transactions.profiles import UNPRICED_WEI
from keeper.transactions.request import Mode, Status, TaskOutcome
from keeper.transactions.reservations import Reservations
from keeper.venues.loans.position import Position, TokenPosition
from policies.protection import Protection
from tests.support import conditions
from tests.support.models.clearing import USD, B, address
from tests.support.models.standby import BUDGET, StandbyEnv

ACCOUNT, POOL, E8 = b"\x11" * 20, address(B, "Pool"), 10**8
DEBT, CALM, CRASH = 12_000 * USD, 2_000, 1_500
ANSWERED = Simulation(True, b"")


def word(value):
    return value.to_bytes(32, "big")


class Market:
    """Each borrower has ten ether with a liquidation threshold of 83 %."""

    native_price, error = 0, ""

    def __init__(self, token):
        self._token = token

    async def refresh(self, owners, now_s):
        return False

    def reads(self, owners):
        return [Call(POOL, b"price"), *(Call(POOL, b"debt" + owner) for owner in owners)]

    def positions(self, owners, outputs, block_time_s):
        price, *debts = map(int.from_bytes, outputs)
        ether = TokenPosition(b"weth", "WETH", 0, 10, price * E8, 830_000)
        return [
            self.error
            or Position(
                owner,
                B,
                ether.value * 830_000 // debt,
                (TokenPosition(self._token, "USDC", 6, debt, E8),),
                (ether,),
            )
            for owner, debt in zip(owners, debts, strict=True)
        ]


class Rig:
    """One keeper. It is also its client of the loan's chain, and its executor."""

    id, mode, gas = B, Mode.LIVE, GasEstimates()

    def __init__(self, policy=False):
        env = self.env = StandbyEnv()
        self.me, self.other = env.addresses[:2]
        self.price, self.debts, self.progress = CALM, Counter(), {}
        self.inventory, self.allowance, self.wei = 3 * BUDGET, 0, 10**19
        self.is_down, self.stale, self.refusal, self.transfer = False, "", "", ANSWERED
        self.reads, self.requests, self.sent, self.market = 0, 0, [], Market(env.token(B))
        self.unpaid, self.base_fee, self.is_closed = 0, 10**7, True
        self.latency_s, self.receipt, self.submit_s, self.open = 0.1, None, 1, []
        policies = {"protection": "protection"} if policy else {}
        config = Config(home=Path(), node=NodeSection("live"), http=Http(8000), policies=policies)
        self.watchers = {
            at: SimpleNamespace(chain=self, index=SimpleNamespace(), time=0, is_contradicted=False)
            for at in env.chains
        }
        self.config = config
        self.start()

    def start(self):
        """Create what a new process has."""
        env, config = self.env, self.config
        store, self.metrics, self.reservations = Store(":memory:"), Metrics(), Reservations()
        self.store = store
        self.service = StandbyService(
            env.network, config, self.watchers, self, store, self.me, ACCOUNT
        )
        self.service.chains = {B: self.service.chains[B]}
        self.service.known.markets = {(B, POOL, bytes(32)): self.market}
        self.report = StandbyReport(self.service, EventLog(store), self.metrics)

    def publish(self):
        """Give the keeper the model's final blocks and its newest snapshot."""
        for at, watcher in self.watchers.items():
            model = self.env.chains[at]
            watcher.index.newest = SimpleNamespace(table=model.table, timestamp=model.now)
            watcher.time = model.now
        self.service.on_final(self.env.snapshot)

    def duty(self, keeper, **terms):
        return self.env.guarded({keeper: 0}, **terms).order

    @asynccontextmanager
    async def running(self):
        """Run without further views, as while the committee is stopped."""
        self.publish()
        restarter = Restarter()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.service.run, restarter)
            await trio.sleep(15)
            yield
            assert not restarter.failures()
            nursery.cancel_scope.cancel()

    def problems(self):
        return " | ".join(text for _, text in conditions.health(self.report).reasons)

    def notes(self):
        return [text for _, text in conditions.health(self.report).notes]

    def listed(self, count=1, **terms):
        """Lock orders, decide the view that lists them, and return the last one."""
        orders = [self.env.lock(**terms) for _ in range(count)]
        self.env.view()
        return orders[-1]

    def request(self, order, amount):
        before = self.progress.get(order, StandbyProgress())
        self.progress[order] = replace(before, requested_at=self.now, unfilled=amount)
        self.requests += 1

    @property
    def now(self):
        return self.env.now + int(trio.current_time())

    # the chain

    async def aggregate(self, calls, at, balances, gas):
        await trio.sleep(self.latency_s)
        self.reads += 1
        if self.is_down:
            raise RemoteFault("the endpoint", Reason.ENDPOINT_DOWN, "it is down")
        results = tuple(Simulation(True, self._view(call)) for call in calls)
        age = HeadAge(0, self.stale)
        return ReadResults(self.now, self.now, self.base_fee, results, (self.wei,), age)

    def _view(self, call):
        if call.to == POOL:
            return word(self.price if call.data == b"price" else DEBT - self.debts[call.data[4:]])
        if call.data == standby.requests_data():
            return word(self.requests)
        if call.data.startswith(selector("Standby", "unpaid")):
            return word(self.unpaid)
        if call.data.startswith(selector("Standby", "locks")):
            return bytes(8 * 32) + word(self.is_closed)
        if call.to == address(B, "Standby"):
            return self.progress.get(call.data[4:], StandbyProgress()).encode(0)
        if call.to != self.env.token(B):
            return word(0)
        return word(self.inventory if call.data == balance_of(ACCOUNT) else self.allowance)

    async def fees(self):
        return Fees(10**7, 0)

    async def simulate(self, call):
        return self.transfer

    # the executor

    def signer_errors(self):
        return {}

    def obstacle(self, key):
        return None

    def mined_receipt(self, key):
        return self.receipt

    async def find_task(self, key):
        return None

    def open_requests(self, chain, role):
        return [request for request in self.open if request.chain == chain]

    async def wait(self, key, wait_for_finality):
        return await self.submit(next(one for one in self.open if one.key == key), False)

    async def submit(self, request, wait_for_finality):
        if request not in self.open:
            self.open.append(request)
        await trio.sleep(self.submit_s)
        self.open.remove(request)
        if request.to == self.env.token(B):
            self.allowance = int.from_bytes(request.data[36:])
        elif self.refusal:
            return TaskOutcome(request.key, Status.REFUSED, detail=self.refusal)
        elif request.min_gas * self.base_fee > (request.cap_usd * UNPRICED_WEI or request.fee_cap):
            return TaskOutcome(request.key, Status.REFUSED, detail="over the cap")
        elif request.data.startswith(selector("Standby", "pay")):
            self.unpaid = 0
        else:
            self._execute(request, StandbyTerms.decode(request.data[4:]))
        return TaskOutcome(
            request.key, Status.SUCCEEDED, transaction=word(self.now), block=self.now
        )

    def _execute(self, request, terms):
        order, debt = terms.id(self.env.network.id), DEBT - self.debts[terms.borrower]
        if not self.progress.get(order, StandbyProgress()).unfilled:
            health = 10 * self.price * USD * 830_000 // debt
            assert health < terms.below_ppm
            bounds = {"minimum": terms.minimum, "unspent": terms.budget}
            self.request(order, request_amount(debt, debt, health, terms.target_ppm, **bounds))
        before, given = self.progress[order], 0
        if request.data.startswith(selector("Standby", "fill")):
            assert request.min_gas == FILL_GAS
            given = min(before.unfilled, int.from_bytes(request.data[-64:-32]))
        self.progress[order] = replace(
            before, unfilled=before.unfilled - given, filled=before.filled + given
        )
        self.inventory, self.debts[terms.borrower] = self.inventory - given, DEBT - debt + given
        self.sent.append((order, given))


class InlinePolicy:
    follows_every_view = False

    def __init__(self):
        self.views = []

    async def decide(self, view):
        self.views.append(view)
        return SimpleNamespace(decisions=Protection().decide(view, b"")[0])


def duty_bidder(rig, bidder=None, native_price=3_000 * E8):
    env, policy = rig.env, InlinePolicy()
    bidder = bidder or Bidder(env.network.id, 1, bytes(32), rig.me, env.parameters)
    costs = Mock(native_price=lambda *_: native_price)
    bids = DutyBidder(rig.service, policy, env.setting, costs, bidder, lambda: 10**20)

    async def round_():
        rig.publish()
        bids.on_final(env.snapshot)
        await bids.step(None)
        return bids.take_bids()

    return round_, bidder, policy
