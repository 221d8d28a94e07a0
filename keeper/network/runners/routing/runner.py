"""Run the routing policy, which moves this keeper's funds over the configured bridges.

    [bridges.*] ─▶ lanes at the newest blocks ┐
    own tokens and transfers in transit ──────┴▶ MarketView ─▶ policy process ─▶ Act
    Act ─▶ limits ─▶ shipment on disk ─▶ token approval ─▶ transfer ─▶ tracked until it is final

The funds are those of the settlement account on every chain. Each round reads first and decides
last, so that a decision reflects all earlier ones.

`approve_shipment` checks each act against the operator's limits. The mode is off, shadow (log
only), dry (simulate) or live.
"""

from collections.abc import Awaitable, Callable, Container, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice

import msgspec
import structlog
import trio

from keeper.bridges.limits import (
    ApprovedShipment,
    AssetPrice,
    QuotedLane,
    RoutingState,
    approve_shipment,
    max_sendable,
    with_probes,
)
from keeper.bridges.port import Bridge, Crossing
from keeper.bridges.reader import ChainFaults, read_terms
from keeper.bridges.settings import bridges_of
from keeper.bridges.shipment_store import ShipmentStore
from keeper.bridges.shipments import ChainAsset, Shipment, busy_chains, inventories
from keeper.bridges.statistics import LaneTraffic, current_lane, lane_history
from keeper.chain.gas_estimates import CallKind
from keeper.chain.port import BlockRef, Call, Chain
from keeper.common.condition import Remedy
from keeper.common.errors import RemoteFault
from keeper.common.formatting import chain_name
from keeper.common.json_object import Json
from keeper.common.metrics import Metrics
from keeper.common.pending_work import PendingWork, pending_read
from keeper.common.timing.clock import CLOCK
from keeper.common.units import ChainId
from keeper.network.objects import RoutingStatus
from keeper.network.runners.auction.market_view import ExecutionCosts, market_view
from keeper.network.runners.context import NodeContext
from keeper.network.runners.loop import Decider, PolicyLoop, configured_policy
from keeper.network.runners.routing import inventory
from keeper.network.runners.routing.expected_fees import ExpectedFees
from keeper.network.runners.routing.shortfalls import shortfalls, without_lanes
from keeper.network.runners.routing.tracker import PollResult, ShipmentTracker
from keeper.network.runners.routing.unsent import dropped_transfers, waiting_transfers
from keeper.network.runners.routing.waiting_orders import WaitingOrders
from keeper.network.runners.skips import MAX_REASON
from keeper.settings.config import Config
from keeper.settings.network import NetworkSpec
from keeper.settings.sections import RoutingLimits
from keeper.settings.waits import expected_waits
from keeper.snapshot.types import EpochSetting, Snapshot
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import SHIPMENT_PROFILE
from keeper.transactions.request import Mode, SenderRole, TaskOutcome, TransactionRequest
from keeper.transactions.reservations import DUTIES, TokenUse
from keeper.transactions.signing.accounts import account_of
from policies import api
from policies.api import plan_of
from policies.views import DEFINITIONS

log = structlog.get_logger(__name__)

KIND = "routing"
ROUND_S = DEFINITIONS[api.Kind.ROUTING].min_interval_ms / 1000
READ_PAUSES_S = (2, 4, 8, 10)
"""They outlast a short outage. A dropped shipment wastes its approval, and doubles the backoff."""
MAX_ACTS = 32
"""Acts handled per view. A policy needs one per underfunded chain and asset, and there are few."""

OrderReader = Callable[[Snapshot, Mapping[ChainId, BlockRef]], Awaitable[tuple[api.Order, ...]]]


class RoutingRunner(PolicyLoop):
    """Moves one keeper's funds as its policy decides, within the operator's limits."""

    POLLS = True  # `_poll` runs after each pause in which no snapshot has arrived

    def __init__(
        self,
        network: NetworkSpec,
        executor: Executor,
        chains: Mapping[ChainId, Chain],
        bridges: Sequence[Bridge],
        policy: Decider,
        build_view: Callable[[Snapshot], api.MarketView],
        account: bytes,
        limits: RoutingLimits,
        store: ShipmentStore,
        traffic: LaneTraffic,
        metrics: Metrics,
        *,
        clock: Callable[[], float] = CLOCK.unix,
        round_s: float = ROUND_S,
        read_orders: OrderReader | None = None,
    ) -> None:
        """Store the dependencies.

        Args:
            network: the contents of network.json.
            executor: sends the transactions.
            chains: all chains of the network.
            bridges: the configured bridges.
            policy: chooses the transfers.
            build_view: builds a market view from a snapshot; funds and lanes are added here.
            account: the address that holds the funds on every chain.
            limits: the operator's limits.
            store: stores the shipments.
            traffic: the latencies of other transfers that this node has relayed.
            metrics: the metrics registry.
            clock: returns unix seconds.
            round_s: the time between rounds.
            read_orders: returns the orders that wait for a filler at the given blocks.
        """
        super().__init__(policy, round_s)
        self._executor, self._chains = executor, chains
        self._build_view, self._account, self._limits = build_view, account, limits
        self._traffic, self._clock, self._read_orders = traffic, clock, read_orders
        self._hub = network.hub
        waits = expected_waits(network) if network.parameters else {}
        self._finality_s = {chain: wait.final_s for chain, wait in waits.items()}
        self._lanes = tuple(inventory.own_lanes(network, bridges))
        if not self._lanes:
            remedy = "add [bridges.NAME] to keeper.toml; see docs/how-to/configure-bridges.md"
            log.warning("routing_has_no_lanes", remedy=remedy)
        tokens = self._tokens = {
            (chain, crossing.asset): token
            for bridge, crossing in self._lanes
            for chain, token in zip(
                (crossing.origin, crossing.destination), bridge.tokens(crossing), strict=True
            )
        }
        self._fees = ExpectedFees(self._lanes)
        self._decimals = inventory.decimals_of(network, tokens)
        self.tracker = ShipmentTracker(
            executor, chains, bridges, account, limits, store, tokens, metrics
        )
        self.quotes: tuple[api.BridgeQuote, ...] = ()
        """The lanes of the latest round. The filler prices the return of its funds with them."""
        self.duties: Callable[[], tuple[api.Duty, ...]] = tuple
        """Returns this keeper's duties for standby orders."""
        self.taken_orders: Callable[[], Container[bytes]] = tuple
        """Returns the orders for which this keeper's filler has reserved funds, or paid them."""
        self._shortfalls: list[PendingWork] = []
        self._skipped: list[str] = []
        self._is_stuck = False
        """Whether the policy skipped a task in the latest round, or the node refused an act."""
        self._last_poll: PollResult | None = None
        self._lane_problems: dict[ChainId, str] = {}
        """Why the latest round could not read a chain's lanes, or found one of them unusable."""
        self._send_failures: dict[Crossing, str] = {}
        """Why each crossing's last transfer in this process was not sent."""
        self._refused_tasks: set[bytes] = set()
        self._unsent: set[bytes] = set()
        self._refused = metrics.counter(
            "keeper_routing_refused_total", "Routing policy transfers that the node refused."
        )

    async def _poll(self, nursery: trio.Nursery) -> None:
        await self._track(int(self._clock() * 1000), nursery)

    async def _track(self, now_ms: int, nursery: trio.Nursery) -> PollResult:
        """Read the open shipments and the balances, and start the deliveries that are due."""
        poll = await self.tracker.poll(now_ms)
        self._last_poll = poll
        self.tracker.deliver(poll, nursery)
        return poll

    async def _round(self, snapshot: Snapshot, nursery: trio.Nursery) -> None:
        now_ms = int(self._clock() * 1000)
        poll = await self._track(now_ms, nursery)
        if self._executor.mode is Mode.OFF:
            self._lane_problems, self._shortfalls = {}, []
            return
        self._fees.refresh(nursery)
        snapshot = self._newest or snapshot  # a newer view may have stopped a lane meanwhile
        base_view = self._build_view(snapshot)
        prices = self._prices(base_view)
        quotes = await self._quotes(base_view, prices, poll, now_ms)
        if self._read_orders is not None:
            orders, taken = await self._read_orders(snapshot, poll.heads), self.taken_orders()
            orders = tuple(order for order in orders if order.order not in taken)
            base_view = msgspec.structs.replace(base_view, orders=orders)
        stopped = inventory.stop_predicate(base_view)  # whether a circuit breaker stops a lane
        state = self._routing_state(prices, quotes, poll, stopped, now_ms)
        state = with_probes(state, is_stuck=self._is_stuck)
        view = self._view(base_view, state, poll)
        self.quotes = view.bridges
        outcome = await self._policy.decide(view)
        refused, unsent = dict[bytes, str](), set[bytes]()
        acts = [decision for decision in outcome.decisions if isinstance(decision, api.Act)]
        for act in acts[:MAX_ACTS]:
            state = self._routing_state(prices, state.quotes, poll, stopped, now_ms)
            approval = self._check_act(state, base_view.view, act)
            if isinstance(approval, ApprovedShipment) and self._executor.mode is Mode.LIVE:
                await self.tracker.begin(approval.shipment)
                nursery.start_soon(self._send, approval)
            elif isinstance(approval, ApprovedShipment):
                unsent.add(act.task)
                if act.task not in self._unsent:
                    await self._log_unsent(approval)
            else:
                refused[act.task] = approval
                self._refused.inc()
                if act.task not in self._refused_tasks:
                    log.warning("routing_act_refused", task=act.task.hex()[:128], error=approval)
        self._refused_tasks, self._unsent = set(refused), unsent
        skips = (one for one in outcome.decisions if not isinstance(one, api.Act))
        self._skipped = [skip.why[:MAX_REASON] for skip in islice(skips, MAX_ACTS)]
        self._is_stuck = bool(refused) or len(acts) < len(outcome.decisions)
        self._shortfalls = shortfalls(outcome.decisions, refused, state, self._hub)

    # the policy's view, and the state against which its acts are validated

    async def _quotes(
        self,
        base_view: api.MarketView,
        prices: Mapping[bytes, AssetPrice],
        poll: PollResult,
        now_ms: int,
    ) -> dict[tuple[bytes, Crossing], QuotedLane]:
        """Return the current terms of every lane that could be read."""
        quotes = {}
        gas = {row.chain: row for row in base_view.gas}
        by_lane: dict[tuple[bytes, Crossing], list[Shipment]] = {}
        for shipment in self.tracker.shipments:
            by_lane.setdefault((shipment.bridge, shipment.crossing), []).append(shipment)
        # Terms are a lane's fees and limits, and `terms.value` is its fee in the native token.
        faults: ChainFaults = {}
        all_terms = await read_terms(self._chains, self._lanes, poll.heads, faults)
        self._lane_problems = {chain: str(fault) for chain, fault in faults.items()}
        for (bridge, crossing), terms in zip(self._lanes, all_terms, strict=True):
            # The search for a delivery starts at the destination's final block.
            if terms is None or crossing.destination not in poll.finals:
                continue
            if terms.fault:
                lane_name = f"{bridge.name} to {chain_name(crossing.destination)}"
                self._lane_problems.setdefault(crossing.origin, f"{lane_name}: {terms.fault}")
            address = bridge.address(crossing)
            other_latencies = self._traffic.latencies_of(bridge.name, crossing)
            late_ms = self._limits.late_after * bridge.timing.p95_ms
            history = lane_history(
                by_lane.get((address, crossing), ()), terms, other_latencies, now_ms, late_ms
            )
            native_cost = inventory.native_cost(
                gas.get(crossing.origin),
                prices.get(crossing.asset),
                terms.value,
                self._executor.gas.with_approval(crossing.origin, CallKind.BRIDGE_SEND, address),
            )
            lane = current_lane(bridge, crossing, terms, history)
            problem = self.tracker.known_problem(bridge)
            quotes[address, crossing] = QuotedLane(
                bridge, crossing, lane, terms, native_cost, problem
            )
        return quotes

    def _prices(self, base_view: api.MarketView) -> dict[bytes, AssetPrice]:
        """Return the prices of assets whose token decimals match the price's decimals."""
        return {
            row.market: AssetPrice(row.price, row.decimals)
            for row in base_view.prices
            if self._decimals.get(row.market) == row.decimals
        }

    def _view(
        self, base_view: api.MarketView, state: RoutingState, poll: PollResult
    ) -> api.MarketView:
        # `poll.observations` has the poll's reads for each open shipment.
        reserved = self._reserved(poll, *DUTIES)
        rows = inventories(poll.balances, state.shipments, poll.observations, reserved)
        own_changes = self.tracker.balance_changes_since(poll)
        return msgspec.structs.replace(
            base_view,
            duties=self.duties(),
            inventory=tuple(
                inventory.holding(
                    place, funds, None if own_changes is None else own_changes.get(place, 0)
                )
                for place, funds in rows.items()
            ),
            bridges=tuple(
                inventory.quote_row(
                    lane,
                    max_sendable(state, lane),
                    self._finality_s.get(lane.crossing.origin, 0),
                    self._fees.ppm_of(*key),
                )
                for key, lane in sorted(state.quotes.items(), key=lambda item: item[0])
                if lane.usable and not state.is_stopped(lane)
            ),
        )

    def _reserved(self, poll: PollResult, *beyond: TokenUse) -> dict[ChainAsset, int]:
        """Return the reserved parts of a poll's balances. `inventories` counts the transfers."""
        reserved = {
            chain: self._executor.reservations.reserved(
                chain, head.number, beyond=(TokenUse.TRANSFER, *beyond)
            )
            for chain, head in poll.heads.items()
        }
        return {place: reserved[place[0]][self._tokens[place]] for place in poll.balances}

    def _routing_state(
        self,
        prices: Mapping[bytes, AssetPrice],
        quotes: Mapping[tuple[bytes, Crossing], QuotedLane],
        poll: PollResult,
        stopped: Callable[[QuotedLane], bool],
        now_ms: int,
    ) -> RoutingState:
        shipments = self.tracker.shipments
        rows = inventories(poll.balances, shipments, poll.observations, self._reserved(poll))
        return RoutingState(
            self._limits,
            self._account,
            now_ms,
            {place: max(funds.available - funds.reserved, 0) for place, funds in rows.items()},
            quotes,
            prices,
            shipments,
            busy_chains(shipments, poll.observations),  # those that a shipment is about to leave
            stopped,
            {chain: ref.number for chain, ref in poll.finals.items()},
        )

    def _check_act(self, state: RoutingState, view: int, act: api.Act) -> ApprovedShipment | str:
        try:
            steps = plan_of(view, act).steps
        except ValueError as error:
            return f"its steps are not a valid plan: {error}"
        return approve_shipment(state, act.task, steps, act.ttl_ms, act.why)

    def pending(self) -> Iterator[PendingWork]:
        """Yield the unmet targets, the late or unsent transfers, and the unreadable lanes."""
        poll = self._last_poll
        step = Remedy("Check the endpoints and the lanes:", "keeper route lanes")
        for chain in sorted({chain for chain, _ in self._tokens}):
            fault = "it has not run yet" if poll is None else poll.faults.get(chain)
            if problem := fault or self._lane_problems.get(chain):
                yield pending_read("check of the routing lanes", chain, str(problem), step)
        if self._executor.mode is Mode.LIVE:
            yield from self._shortfalls if self._lanes else without_lanes(self._hub)
        shipments, observations = self.tracker.shipments, poll.observations if poll else {}
        crossings = dict.fromkeys(crossing for _, crossing in self._lanes)
        yield from waiting_transfers(shipments, observations, self._executor.obstacles())
        yield from dropped_transfers(shipments, crossings, self._send_failures, self._clock())
        yield from self.tracker.pending(observations)

    def status(self) -> Json[RoutingStatus]:
        """Return the routing section of the status."""
        return RoutingStatus(
            account=self._account,
            lanes=len(self._lanes),
            refused=len(self._refused_tasks),
            shipments=self.tracker.status(int(self._clock() * 1000)),
            skipped=self._skipped,
        ).json()

    # sending

    async def _log_unsent(self, approved: ApprovedShipment) -> None:
        """Log a transfer that is not sent. In dry mode, also simulate its first call."""
        shipment, mode, result = approved.shipment, self._executor.mode, "recorded"
        if mode is Mode.DRY:
            first = approved.sends[0]
            call = Call(first.to, first.data, self._account, first.value)
            try:
                simulation = await self._chains[first.chain].simulate(call)
                result = "rehearsed" if simulation.ok else f"would revert: {simulation.reason}"
            except RemoteFault as fault:
                result = str(fault)
        fields = inventory.log_fields(shipment.crossing)
        log.info(
            "routing_not_sent", mode=mode.value, result=result, amount=shipment.amount,
            why=shipment.why, **fields,
        )  # fmt: skip

    async def _send(self, approved: ApprovedShipment) -> None:
        """Send the transactions in order. The tracker follows the outcome of the last one."""
        shipment = approved.shipment
        crossing = shipment.crossing
        try:
            head = await self._chains[crossing.origin].head()
            deadline = head.timestamp + SHIPMENT_PROFILE.lifetime_s
            for index, send in enumerate(approved.sends):
                last = index == len(approved.sends) - 1
                request = SHIPMENT_PROFILE.request(
                    shipment.key(index, last),
                    send,
                    deadline,
                    shipment.why,
                    value=send.value,
                    bridge=shipment.bridge,
                )
                outcome = await self._submit(request)
                if not outcome.succeeded:
                    log.warning(
                        "shipment_not_sent", shipment=shipment.id.hex(),
                        status=outcome.status.value, detail=outcome.detail,
                    )  # fmt: skip
                    self._send_failures[crossing] = outcome.failure
                    return
            self._send_failures.pop(crossing, None)
        except RemoteFault as fault:
            self._send_failures[crossing] = str(fault)
            log.warning("shipment_not_sent", shipment=shipment.id.hex(), error=str(fault))
        finally:
            self.tracker.mark_submitted(shipment)

    async def _submit(self, request: TransactionRequest) -> TaskOutcome:
        """Submit a request, and again after each of `READ_PAUSES_S` while its chain is unread."""
        for pause_s in READ_PAUSES_S:
            with suppress(RemoteFault):
                return await self._executor.submit(request, wait_for_finality=False)
            await trio.sleep(pause_s)
        return await self._executor.submit(request, wait_for_finality=False)


def build_routing_runner(
    node: NodeContext,
    config: Config,
    setting: EpochSetting,
    costs: ExecutionCosts,
    traffic: LaneTraffic,
) -> RoutingRunner | None:
    """Return the routing runner, or None if no routing policy is configured.

    Raises:
        LookupError: the policy does not exist.
        ConfigError: a bridge section is invalid.
    """
    if KIND not in config.policies:
        return None
    bridges = bridges_of(config.bridges, node.network.id, str(config.home / "keeper.toml"))

    def build_view(snapshot: Snapshot) -> api.MarketView:
        return market_view(setting, snapshot, costs.gas(snapshot), costs.bonuses)

    return RoutingRunner(
        node.network,
        node.executor.limited_to(Mode(config.mode_of(KIND))),
        {chain: watcher.chain for chain, watcher in node.watchers.items()},
        bridges,
        configured_policy(node, config, KIND, label="funds"),
        build_view,
        account_of(node.keys, SenderRole.SETTLEMENT),
        config.routing,
        ShipmentStore(node.store),
        traffic,
        node.metrics,
        read_orders=WaitingOrders(node, setting).read,
    )
