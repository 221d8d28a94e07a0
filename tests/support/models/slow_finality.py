"""A network on model chains whose blocks become final late, with the real rules and bidders.

    network = SlowNetwork(final_s=960)
    network.open_longs(2_000, at_risk=573)
    network.fall()
    network.step()      one second: a block on each chain, a view, the bids, and all deliveries

Every member runs the built-in liquidation policy. Execution costs no time and no gas.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from random import Random
from time import process_time
from typing import Any

from keeper.chain.index.observation import SeenHead
from keeper.chain.index.table import FOLDING, IndexedLog
from keeper.common.hashing import type_hash
from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId
from keeper.margin.engine import Engine
from keeper.margin.marks import Marks
from keeper.network.deploy import plan_capacity, plan_parameters
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.creation import GAP_PPM
from keeper.network.deploy.network_plan import ChainPlan, MarketPlan, NetworkPlan
from keeper.network.deploy.plan_parameters import main_set
from keeper.network.epoch.member import rules
from keeper.network.runners.auction.bidder import Bidder, DesiredBid
from keeper.network.runners.auction.market_view import desired_bids_of, market_view
from keeper.settings.parameters import Parameters
from keeper.snapshot.breaker_levels import GRADED_TOPIC
from keeper.snapshot.competition.tasks.task import LiquidationTask
from keeper.snapshot.decisions import Decision
from keeper.snapshot.derive import derive
from keeper.snapshot.types import MissingInputs
from policies import api
from policies.liquidation import Liquidation
from tests.support.models import clearing as model
from tests.support.models.clearing import E8, ETH, UNIT, USD, WETH, A, B, fields

_GAS = tuple(api.Gas(chain, 10**7, 2_000 * E8) for chain in (A, B))
Strategy = Callable[[Iterable[LiquidationTask]], list[DesiredBid]]


def main_parameters(final_s: int) -> Parameters:
    """Return the set "main" for two chains."""
    timing = BlockTiming(block_ms=1_000, final_s=final_s)
    return main_set(Parameters.devnet([A, B]), {A: timing, B: timing})


def planned_parameters(final_s: int, pool_usd: int, rate: int, tick_ms: int = 1_000) -> Parameters:
    """Return the parameters of a plan for four members with this `liquidations_per_s`, or none.

    Raises:
        ConfigError: the plan is refused.
    """
    market = MarketPlan(ETH, bytes(20), 3_600, 5_000, GAP_PPM)
    hub = ChainPlan(A, (), (), (), bytes(20), 0)
    chains = hub, replace(hub, id=B, markets=(market,), pool_usd=pool_usd)
    plan = NetworkPlan("model", "main", tick_ms, 4, A, chains, Path(), liquidations_per_s=rate)
    timings = dict.fromkeys((A, B), BlockTiming(block_ms=1_000, final_s=final_s))
    parameters = plan_parameters.parameters(plan, timings)
    plan_capacity.validate_rate(plan, timings, parameters)
    return parameters


def highest_rate_parameters(final_s: int) -> Parameters:
    """Return the parameters for the most that four members can send in blocks of a second."""
    return planned_parameters(final_s, 10**9, 48, tick_ms=500)


class SlowChain(model.ModelChain):
    """A chain with one block a second, which keepers see `final_s` later."""

    def __init__(self, chain: ChainId, final_s: int) -> None:
        super().__init__(chain, a_second=1, table=FOLDING)
        self.final_s, self.final_number, self.is_halted = final_s, 2, False
        self.pending_logs: list[IndexedLog] = []

    def log(
        self, name: str, signature: str, topics: list[bytes], types: list[str], *data: Any
    ) -> None:
        """Add an event to the next block. All fields of the model's events are single words."""
        words = [
            item.rjust(32, b"\0") if isinstance(item, bytes) else item.to_bytes(32, signed=True)
            for item in data
        ]
        event = (type_hash(signature), *topics)
        at = model.address(self.id, name)
        self.pending_logs.append(IndexedLog(at, event, b"".join(words), self.number + 1))

    def mine(self) -> None:
        """Make a block, and unless finality has halted, finalize an earlier one."""
        self.table, self.pending_logs = self.table.apply(self.pending_logs), []
        super().mine()
        while not self.is_halted and self.final_number < self.number - self.final_s:
            self.heads.pop(self.final_number, None)
            self.final_number += 1

    def head(self) -> SeenHead:
        """Return the newest final block."""
        block_hash, table = self.heads[self.final_number]
        timestamp = self.timestamp - (self.number - self.final_number)
        return SeenHead(self.id, self.final_number, block_hash, table.root, timestamp)


class SlowNetwork(model.ClearingEnv):
    """See the module.

    `liquidated` is account → the second of its first liquidation, `delivered` counts the decisions
    that contracts took by (kind, chain), and keepers in `idle` execute no award.
    """

    def __init__(
        self,
        final_s: int,
        *,
        members: int = 4,
        pool_usd: int = 100_000_000,
        bond_usd: int = 250_000,
        parameters: Parameters | None = None,
    ) -> None:
        parameters = parameters or main_parameters(final_s)
        super().__init__(members, rules=rules(), parameters=parameters)
        self.slow_chains = {chain: SlowChain(chain, final_s) for chain in (A, B)}
        self.chains = dict(self.slow_chains)
        self.final_s, self.random, self.derive_s = final_s, Random(1), 0.0
        self.liquidated: dict[bytes, int] = {}
        self.delivered = Counter[tuple[str, ChainId]]()
        self.idle: set[bytes] = set()
        self._undelivered: list[Decision] = []
        self._bidders: dict[bytes, tuple[Bidder, Strategy | None]] = {}
        for member in self.addresses:
            self.add_keeper(member, bond_usd)
        self.deposit(model.HOUSE, A, pool_usd * USD)
        self.deposit(model.INSURANCE, A, pool_usd * USD // 10)

    @property
    def now(self) -> int:
        """The time of the newest blocks."""
        return self.chains[B].timestamp

    def add_keeper(self, keeper: bytes, bond_usd: int, strategy: Strategy | None = None) -> None:
        """Bond a keeper, which bids by a strategy or else by the built-in policy."""
        self.bond(keeper, bond_usd * USD * self.parameters.competition.bond_per_unit)
        bidder = Bidder(model.NETWORK_ID, 1, self.setting.config, keeper, self.parameters)
        self._bidders[keeper] = bidder, strategy

    def open_longs(
        self, count: int, at_risk: int, chain: ChainId = B, first: int = 0, scale: int = 1
    ) -> set[bytes]:
        """Open accounts of $2,000 to $20,000, and return those that `fall` makes unhealthy."""
        engine = Engine(Marks(self.prices, {}, self.parameters.margin, {A: 0, B: 0}))
        coin = Leg(chain, model.address(chain, "Perps"), ETH, LegKind.PERP, UNIT)
        maintenance = engine.margin(engine.rows([coin])).requirement / self.value(ETH, UNIT)
        accounts = [model.trader(first + number) for number in range(count)]
        for number, account in enumerate(accounts):
            deposit = scale * self.random.randrange(2_000 * USD, 20_000 * USD)
            # The account reaches its maintenance margin after the price has fallen by this share.
            fall = self.random.uniform(*((0.08, 0.11) if number < at_risk else (0.25, 0.6)))
            size = int(deposit / (fall + maintenance * (1 - fall)) / self.value(ETH, UNIT) * UNIT)
            self.deposit(account, chain, deposit)
            self.chains[chain].set_position(account, ETH, size, -self.value(ETH, size))
        self.chains[chain].log("Perps", "Funding(bytes32,int256)", [ETH], ["int256"], 0)
        return set(accounts[:at_risk])

    def settle_in(self) -> None:
        """Wait until everything so far is final, and decide the first views."""
        self.step(self.final_s + 2)
        for _ in range(3):
            self.step()

    def fall(self, percent: int = 12) -> None:
        """Lower the price of ether."""
        for market in (ETH, WETH):
            self.prices[market] = self.prices[market] * (100 - percent) // 100

    def step(self, seconds: int = 1) -> None:
        """Let time pass, decide one view, and let the keepers act on it."""
        for _ in range(seconds):
            for chain in self.chains.values():
                chain.mine()
        self.number, self.tick = self.number + 1, 2 * (self.now - model.GENESIS_MS // 1000)
        observed, started = self.observed(self.tick), process_time()
        result = derive(
            self.setting, self, self.snapshot, self.number, self.tick, observed, self.bodies
        )
        self.derive_s = process_time() - started
        assert not isinstance(result, MissingInputs), result
        self.snapshot = result[0]
        assert not self.snapshot.failures, self.snapshot.failures
        self.reveals = {member: set() for member in range(self.members)}
        self.commitments = {k: v for k, v in self.commitments.items() if k[0] > self.number - 4}
        for ref in self.snapshot.header.cut:
            self.chains[ref.chain].table = self.chains[ref.chain].table.prune(ref.number - 1)
        self._bid()
        decisions, self._undelivered = [*self._undelivered, *self.snapshot.decisions], []
        for decision in decisions:
            with suppress(model.Refused):
                self._deliver(decision)

    @property
    def is_busy(self) -> bool:
        """Whether a decision waits for its turn, or this view made one."""
        return bool(self._undelivered or self.snapshot.decisions)

    def _policy_bids(self) -> list[DesiredBid]:
        tasks = self.competition.tasks
        bond = max(self.chains[A].stakes.values())
        view = market_view(self.setting, self.snapshot, _GAS, {}, tasks=tasks, bond_free=bond)
        acts, _ = Liquidation().decide(view, b"")
        return desired_bids_of(acts, {task.target.subject: task for task in tasks})

    def _bid(self) -> None:
        state = self.competition
        by_policy = self._policy_bids() if state.tasks and state.collecting else []
        for keeper, (bidder, strategy) in self._bidders.items():
            bodies, _ = bidder.follow(self.number, state)
            for vector in bidder.vectors.values():
                if bodies and vector.encode() in bodies:
                    self.reveal(vector)
            bids = strategy(state.tasks) if strategy else by_policy
            bond, salt = self.chains[A].stakes[keeper], self.random.randbytes(32)
            if commit := bidder.commit(state.collecting, bids, bond, salt, lambda _: bytes(64)):
                seen = {(member, commit.commitment) for member in range(self.members)}
                self.commitments[commit.view, keeper] = seen

    def _deliver(self, decision: Decision) -> None:
        chain = self.slow_chains[decision.chain]
        if decision.kind == "Award":
            ranks, start, exclusive, step = fields(decision)[6:10]
            rank = next((at for at, keeper in enumerate(ranks) if keeper not in self.idle), None)
            if rank is None:
                return
            if self.now < start + (exclusive + (rank - 1) * step if rank else 0):
                self._undelivered.append(decision)
                return
            self.execute(decision, ranks[rank])
            self.liquidated.setdefault(fields(decision)[1], self.now)
        elif decision.kind == "BreakerChange":
            scope, action, *rest = fields(decision)
            event = (GRADED_TOPIC, scope, action.to_bytes(32))
            data = b"".join(number.to_bytes(32) for number in rest)
            chain.pending_logs.append(IndexedLog(decision.contract, event, data, chain.number + 1))
            chain.use("Breaker", decision.leaf)
        elif decision.kind != "Heartbeat":
            self.sealed = [decision]
            self.bring(decision)
        self.delivered[decision.kind, decision.chain] += 1


def with_rates(parameters: Parameters, per_hour: int) -> Parameters:
    """Return a set in which every queue has this rate."""
    names = ("credits_per_hour", "releases_per_hour", "transfers_per_hour", "others_per_hour")
    rates: dict[str, Any] = dict.fromkeys(names, per_hour)
    return replace(
        parameters,
        clearing=replace(parameters.clearing, **rates),
        competition=replace(parameters.competition, awards_per_hour=per_hour),
    )
