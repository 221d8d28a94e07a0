"""Simulate the listed calls at each chain's head, and send those that are due.

A repeated call, such as the fills of one account, is one Multicall3 transaction. On a chain without
that contract, its transactions are sent together.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

import structlog
import trio

from keeper.chain.index.watcher import Watcher
from keeper.chain.port import BlockRef, Call, Simulation
from keeper.common.aligned_sleep import aligned_sleep
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.metrics import Metrics
from keeper.common.pending_work import PendingWork, pending_read
from keeper.common.reasons import Reason
from keeper.common.schedule import Schedule
from keeper.common.units import BlockNumber, ChainId
from keeper.contracts.port import Call as ContractCall
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.perps import FILLED_TOPIC
from keeper.network.deploy.creation import Arguments
from keeper.network.duties.batches import ChainBatches
from keeper.network.duties.due_calls import payouts, upkeep
from keeper.network.duties.due_calls.call import KINDS, DueCall
from keeper.network.duties.due_calls.orders import fills
from keeper.network.duties.due_calls.schedule import CallSchedule
from keeper.network.duties.head_logs import HeadLogs
from keeper.settings.network import ChainSpec
from keeper.settings.rules import rules_of
from keeper.snapshot.derive import EpochSetting, Snapshot
from keeper.snapshot.reports.agreement import reported_chains
from keeper.transactions.executor import Executor
from keeper.transactions.request import TaskOutcome

log = structlog.get_logger(__name__)

POLL_S = 2.0
SEARCH_S = 600.0
"""A reserved credit that no known leg explains for this long starts a search of the logs."""
_SEARCH = "search for flows' openings"


@dataclass(slots=True)
class _ChainCalls:
    """One chain's sources and schedules."""

    spec: ChainSpec
    watcher: Watcher
    orders: HeadLogs
    schedules: Mapping[str, CallSchedule]
    markets: Sequence[DueCall] = ()
    market_checks: Schedule = field(default_factory=Schedule)
    found: dict[tuple[bytes, int], DueCall | None] = field(default_factory=dict)
    """The result of the search for each of the `unexplained_reserves`."""
    outputs: dict[DueCall, bytes] = field(default_factory=dict)
    """The last simulated result of each listed call."""
    unread: dict[str, str] = field(default_factory=dict)
    """The name of each read that has failed at its last attempt → the cause."""


def _order_delay_s(spec: ChainSpec) -> int:
    try:
        return Arguments.of(spec).order_delay_s
    except ValueError:  # a venue without published arguments has no delay
        return 0


class DueCallSender:
    """Sends the due calls as the member with index `me`, whose account gets the fills' fees."""

    def __init__(
        self,
        setting: EpochSetting,
        watchers: Mapping[ChainId, Watcher],
        executor: Executor,
        me: int,
        flows: payouts.DecidedFlows,
        metrics: Metrics,
        earned: Callable[..., object] = lambda **_: None,
    ) -> None:
        """`earned(key=, uusd=)` records the fees of a mined transaction."""
        self._setting, self._watchers, self._executor = setting, watchers, executor
        self._me, self._flows, self._earned = me, flows, earned
        self._payee = setting.network.account(setting.members[me])
        self._snapshot: Snapshot | None = None
        self._chains: dict[ChainId, _ChainCalls] = {}
        self.head_logs: dict[ChainId, HeadLogs] = {}
        """Each chain's unfinalized logs, which the member also reports."""
        self._sent = metrics.counter(
            "keeper_due_calls_total",
            "Transactions that this member tried for calls that are open to anyone.",
            ("function", "status"),
        )
        self._filled = metrics.counter(
            "keeper_trades_filled_total", "Traders' orders this keeper tried to fill.", ("status",)
        )

    def on_final(self, snapshot: Snapshot) -> None:
        """Store the agreed state, and note the flows that it decides."""
        self._snapshot = snapshot
        blocks = ((chain, watcher.index.newest) for chain, watcher in self._watchers.items())
        tables = {chain: block.table for chain, block in blocks if block is not None}
        self._flows.on_final(self._setting, snapshot, tables)

    def pending(self) -> Iterator[PendingWork]:
        """Yield the due calls, and the reads that fail."""
        for chain in self._chains.values():
            for name, cause in chain.unread.items():
                yield pending_read(name, chain.spec.id, cause)
            for schedule in chain.schedules.values():
                yield from schedule.pending()

    async def run(self) -> None:
        """Send due calls until cancelled."""
        me, size = self._me, len(self._setting.members)
        reported = reported_chains(self._setting.network, rules_of(self._setting.rule_set))
        async with trio.open_nursery() as nursery:
            for spec in self._setting.network.chains:
                if spec.ledger:  # a Bitcoin-family chain has no contracts
                    continue
                watcher = self._watchers[spec.id]
                orders = HeadLogs(
                    spec, watcher, trio.current_time(), is_reported=spec.id in reported
                )
                self.head_logs[spec.id] = orders
                schedules = {
                    name: CallSchedule(kind, me, size, _order_delay_s(spec))
                    for name, kind in KINDS.items()
                }
                chain = self._chains[spec.id] = _ChainCalls(spec, watcher, orders, schedules)
                nursery.start_soon(self._follow, chain, nursery)
                nursery.start_soon(self._search, chain)

    async def _follow(self, chain: _ChainCalls, nursery: trio.Nursery) -> None:
        while True:
            now, listed = trio.current_time(), defaultdict[str, list[DueCall]](list)
            try:
                await chain.orders.read(now)
            except RemoteFault as fault:
                log.warning("orders_not_read", chain=chain.spec.id, error=str(fault))
            outputs, chain.outputs = chain.outputs, {}
            for call in self._listed(chain):
                listed[call.function].append(call)
                chain.outputs[call] = outputs.get(call, b"")
            for function, schedule in chain.schedules.items():
                schedule.update(listed[function], now)
                simulation = f"simulation of {KINDS[function].contract}.{function}"
                try:
                    await self._simulate(chain, schedule, now)
                    chain.unread.pop(simulation, None)
                except RemoteFault as fault:
                    chain.unread[simulation] = str(fault)
                    log.warning("due_calls_not_read", chain=chain.spec.id, error=str(fault))
                for call in schedule.start(now):
                    nursery.start_soon(self._send, chain, call, chain.outputs[call])
            await aligned_sleep(POLL_S)

    def _listed(self, chain: _ChainCalls) -> Iterator[DueCall]:
        spec, snapshot, final = chain.spec, self._snapshot, chain.watcher.index.newest
        yield from fills(spec, chain.orders.queues, self._payee, chain.orders.fee or 0)
        yield from filter(None, chain.found.values())
        yield from self._flows.calls(spec.id)
        if snapshot is None or final is None:
            return
        blocks = {at: watcher.index.newest for at, watcher in self._watchers.items()}
        yield from upkeep.upkeep_calls(self._setting, snapshot, spec, blocks)
        if chain.market_checks.start_if_due(upkeep.MARKETS_S):
            chain.markets = list(upkeep.market_calls(self._setting, snapshot, spec, final.table))
        yield from chain.markets

    async def _simulate(self, chain: _ChainCalls, schedule: CallSchedule, now: float) -> None:
        seen, client = chain.watcher.head, chain.watcher.chain
        if seen is None or not (calls := schedule.to_simulate(seen, now)):
            return
        checked = {call: call.check.data for call in calls if call.check and call.check.data}
        reads = [Call(call.to, call.data) for call in calls]
        reads += [Call(call.to, data) for call, data in checked.items()]
        answers = await client.calls(reads, (await client.head()).ref)
        views: dict[DueCall, Simulation] = dict(zip(checked, answers[len(calls) :], strict=True))
        for call, answer in zip(calls, answers, strict=False):
            view = views.get(call, answer)
            passes = call.check is None or (view.ok and call.check.passes(view.output))
            schedule.simulated(
                call, seen, now, succeeds=answer.ok, passes=passes, revert=answer.cause
            )
            chain.outputs[call] = answer.output

    async def _search(self, chain: _ChainCalls) -> None:
        """Find the openings that were decided while this keeper was not a running member."""
        network, spec, before = self._setting.network, chain.spec, set[tuple[bytes, int]]()
        while True:
            if (final := chain.watcher.index.newest) is not None:
                reserves = payouts.unexplained_reserves(network, spec, final.table)
                chain.found = {key: call for key, call in chain.found.items() if key in reserves}
                chain.unread.pop(_SEARCH, None)
                if lasting := (reserves & before) - chain.found.keys():
                    at = BlockRef(spec.id, BlockNumber(final.number), final.hash)
                    try:
                        await self._find_openings(chain, at, dict(lasting))
                    except RemoteFault as fault:
                        chain.unread[_SEARCH] = str(fault)
                        log.warning("openings_not_read", chain=spec.id, error=str(fault))
                before = reserves
            await aligned_sleep(POLL_S if final is None else SEARCH_S)

    async def _find_openings(
        self, chain: _ChainCalls, final: BlockRef, reserves: dict[bytes, int]
    ) -> None:
        network, client = self._setting.network, chain.watcher.chain
        for blocks in payouts.search_ranges(chain.spec.start_block, final.number):
            calls = await payouts.find_openings(network, client, final, blocks, reserves)
            for account, call in calls.items():
                chain.found[account, reserves.pop(account)] = call
            if not reserves:
                return
        chain.found |= dict.fromkeys(reserves.items())

    async def _send(self, chain: _ChainCalls, call: DueCall, output: bytes) -> None:
        failure = ""
        try:
            for outcome, outputs in await self._submit(chain.watcher, call, output):
                if not outcome.succeeded and outcome.reason is not Reason.MODE_OFF:
                    failure = outcome.detail or outcome.reason or outcome.status
                status = outcome.status.value
                self._sent.labels(call.function, status).inc()
                log.debug("due_call_sent", what=call.description, chain=call.chain, status=status)
                if call.function == "fill":
                    self._filled.labels(status).inc(max(1, len(outputs)))
                    if outcome.succeeded and (fees := sum(unsigned(one, 0) for one in outputs)):
                        self._earned(key=outcome.transaction, uusd=fees)
        except RemoteFault as fault:
            failure = str(fault)
            what = call.description
            log.warning("due_call_not_sent", what=what, chain=call.chain, error=str(fault))
        finally:
            chain.schedules[call.function].finish(call, failure)

    async def _submit(
        self, watcher: Watcher, call: DueCall, output: bytes
    ) -> list[tuple[TaskOutcome, Sequence[bytes]]]:
        """Return each transaction's outcome, with the simulated results of its fills."""
        profile, plain = KINDS[call.function].profile, ContractCall(call.chain, call.to, call.data)
        if call.times > 1:
            # The gas of a fill varies too much to reuse the estimate of an earlier batch.
            batches = ChainBatches(watcher.chain, self._executor, profile, call.description)
            sent = await batches.send([plain] * call.times)
            if sent is not None and sent.outcome is not None:
                filled = sum(event.topics[:1] == (FILLED_TOPIC,) for event in sent.logs)
                return [(sent.outcome, sent.outputs[:filled])]
        deadline = watcher.time + profile.lifetime_s
        salt = f"{call.chain} {call.occasion} {deadline}".encode() + call.to + plain.data
        requests = [
            profile.request(keccak(salt + bytes([at])), plain, deadline, call.description)
            for at in range(call.times)
        ]
        outcomes = await self._executor.submit_together(requests, wait_for_finality=False)
        return [(outcome, [output]) for outcome in outcomes]
