"""The desk: one policy at work on one venue, block by block.

    head ─▶ new events ─▶ Roster ─▶ Venue.view ─▶ policy's process ─▶ acts ─▶ executor ─▶ receipts
                                        └──────────── record ◀─────────────────────────────┘

No award binds this venue: whoever is first wins (docs/how-to/add-a-venue.md says where that is
decided). The executor tries each call on the newest block before it signs. Venues of one chain take
turns from view to receipt, as they spend the same account. The executor's mode decides how far an
act goes: in shadow and dry mode nothing is sent, no allowance either.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import structlog
import trio

from keeper.chain.port import BlockRef, Header, Level
from keeper.chain.port import Call as Read
from keeper.common.abi import calldata
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.metrics import Metrics
from keeper.common.store import Store
from keeper.common.units import Wei
from keeper.contracts.port import Call
from keeper.policy_runtime.instance import PolicyInstance
from keeper.policy_runtime.venue.borrowers import BorrowerSet
from keeper.policy_runtime.venue.execution import (
    ActResult,
    ActStore,
    StartedAct,
    UnsoldCollateral,
    coin_price_of,
    execute,
    fee_cap_of,
)
from keeper.policy_runtime.venue.limits import judged, most_profit
from keeper.policy_runtime.venue.oracle_auction import OracleAuctionBidder
from keeper.transactions.executor import Executor
from keeper.transactions.request import Intent, Mode, SenderRole, Status
from keeper.venues.port import Venue, outputs
from policies.api import Act, MarketView
from policies.records.format import Entry, Received, Sent
from policies.sandbox.host import PolicySpec

log = structlog.get_logger(__name__)

KIND = "liquidation"
POLL_S = 0.5
MAX_ACTS = 16
"""Acts of one view under way at once: what a lane keeps in flight."""
APPROVE = "approve(address,uint256)"
ALLOWANCE_FEE = Wei(10**17)
ALLOWANCE_S = 600
LATELY = 20_000
"""Blocks whose people are found first: half a day at two seconds each, a few requests."""
OF_A_LOOK = ("allowance", "act", "sale")
"""Troubles that are over with the first look that does not meet them."""
NOT_SENT = (Status.RECORDED.value, Status.REHEARSED.value)
"""How acts end that shadow and dry mode only tell: what they would have brought is counted, too."""


@dataclass(frozen=True, slots=True)
class RunnerServices:
    """What every desk of a node shares.

    Args:
        home: of the node, whose `keeper.toml` has the policy's settings.
        store: the database.
        executor: sends.
        keeper: the urgent lane's address: it pays and is paid.
        record: takes entries for the node's record.
        metrics: the instruments.
        turns: one lock a chain.
    """

    home: Path
    store: Store
    executor: Executor
    keeper: bytes
    record: Callable[[Entry], None]
    metrics: Metrics
    turns: Mapping[int, trio.Lock]
    guarded: Callable[[], Collection[bytes]] = frozenset


class VenueRunner:
    """One policy on one venue; `ahead` bids where the venue's prices are auctioned."""

    def __init__(
        self,
        name: str,
        venue: Venue,
        first_block: int,
        policy: PolicySpec,
        tools: RunnerServices,
        ahead: OracleAuctionBidder | None = None,
    ) -> None:
        self.ahead = ahead
        self.name, self.venue, self._tools = name, venue, tools
        venue.shadow = tools.executor.mode is not Mode.LIVE
        self.seat = PolicyInstance(
            KIND, name, policy, tools.home, tools.store, tools.record, tools.metrics
        )
        self.roster = BorrowerSet(tools.store, name, first_block)
        self.acts = ActStore(tools.store, name)
        self._trouble: dict[str, str] = {}
        self._met: set[str] = set()
        """Which of `OF_A_LOOK` the present look has met."""
        self._doubt, self._caught_up = "", False
        self._recent = 0
        """How far the newest blocks were read, before the search began at the first."""
        self.near = self.tasks = self.predicted = self.realised = self.kept = 0
        self._allowed: dict[tuple[bytes, bytes], int] = {}
        self.ended: Counter[str] = Counter()
        self._block: BlockRef | None = None
        self._said: dict[bytes, int] = {}
        self._acts_total = tools.metrics.counter(
            "keeper_desk_acts_total",
            "Acts on venues outside the network, by how they ended.",
            ("venue", "status"),
        )
        self._gauge = tools.metrics.gauge(
            "keeper_desk_realised_micro_usd",
            "What receipts of acts brought, since start.",
            ("venue",),
        )

    async def run(self) -> None:
        """Work until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.seat.run)
            nursery.start_soon(self._often, self._scan)
            if self.ahead is not None:
                nursery.start_soon(self.ahead.run)
            await self._often(self._look)

    async def _often(self, work: Callable[[], Awaitable[None]]) -> None:
        """Do it again and again; a chain's fault is shown, and tried again."""
        while True:
            try:
                await work()
                self._trouble.pop(work.__name__, None)
            except (RemoteFault, ValueError) as fault:
                self._wait(work.__name__, str(fault))
            await trio.sleep(POLL_S)

    def _wait(self, what: str, fault: str) -> None:
        if fault != self._trouble.get(what):
            log.warning("desk_waits", venue=self.name, error=fault)
        self._trouble[what] = fault
        self._met.add(what)

    async def _look(self) -> None:
        """Decide on the newest block, if there is a new one."""
        head = await self.venue.chain.head()
        if head.ref == self._block:
            return
        async with self._tools.turns[self.venue.chain.id]:
            self._met.clear()
            guarded = self._tools.guarded()
            users = [user for user in self.roster.look() if user[-20:] not in guarded]
            view = await self.venue.view(users, head)
            self.roster.note(users, self.venue.near)
            self.near, self.tasks = len(self.venue.near), len(view.tasks)
            await self._allow(head)
            await self._resume()
            if view.tasks:
                await self._decide(view)
            else:
                self._doubt = ""
            for over in set(OF_A_LOOK) - self._met:
                self._trouble.pop(over, None)
        self._block = head.ref

    async def _scan(self) -> None:
        """Read the events of final blocks not read before; where those are many, the newest first.

        A newcomer then sees those who borrowed lately while the past is still being read.
        """
        final = (await self.venue.chain.head(Level.FINAL)).ref
        lately = max(self._recent, final.number - LATELY)
        if not self._caught_up and self.roster.scanned < lately:
            await self._read(lately, final, kept=False)
        self._caught_up = True
        await self._read(self.roster.scanned + 1, final, kept=True)

    async def _read(self, first: int, last: BlockRef, *, kept: bool) -> None:
        while first <= last.number:  # each span is kept: a refusal later on loses nothing
            end, logs = await self.venue.chain.span(
                self.venue.addresses, first, last, self.venue.topics
            )
            self.roster.add(self.venue.people(logs), end if kept else None)
            first = end + 1
            self._recent = self._recent if kept else first

    async def _decide(self, view: MarketView) -> None:
        outcome = await self.seat.decide(view)
        open_tasks = {task.task for task in view.tasks}
        self._said = {task: size for task, size in self._said.items() if task in open_tasks}
        async with trio.open_nursery() as nursery:
            for act, fault in judged(view, outcome.decisions)[:MAX_ACTS]:
                if fault:
                    self._refuse(act, fault)
                elif self._is_news(act):
                    cap = fee_cap_of(most_profit(view, act), coin_price_of(self.venue))
                    nursery.start_soon(self._act, StartedAct(act, view.view, cap))

    def _refuse(self, act: Act, fault: str) -> None:
        self.ended["refused"] += 1
        self._acts_total.labels(self.name, "refused").inc()
        log.warning("desk_act_refused", venue=self.name, task=act.task.hex(), error=fault)

    def _is_news(self, act: Act) -> bool:
        """Return whether an act is to be tried: outside live mode the same one is told once."""
        if self._tools.executor.mode is Mode.LIVE:
            return True
        said, self._said[act.task] = self._said.get(act.task), int(act.size)
        return said is None

    async def _act(self, begun: StartedAct) -> None:
        try:
            done = await execute(
                self._tools.executor, self.venue, begun, self._tools.keeper, self.acts
            )
        except RemoteFault as fault:
            self._said.pop(begun.act.task, None)  # it was not told: the next look tries again
            self._wait("act", str(fault))
            return
        except UnsoldCollateral as fault:
            self._wait("sale", str(fault))
            return
        except ValueError as fault:  # a step that the venue cannot turn into a call
            self._refuse(begun.act, str(fault))
            return
        finally:
            if self._tools.executor.mode is Mode.LIVE:
                self.venue.acted(begun.act.task)
        self._trouble.pop("act", None)
        self._trouble.pop("sale", None)
        self._doubt = done.doubt
        self._count(begun, done)

    async def _resume(self) -> None:
        """Finish what a crash, or a chain that did not answer, left open."""
        for begun in self.acts.open():
            await self._act(begun)

    # allowances

    async def _allow(self, head: Header) -> None:
        """Let the venue's contracts take what its next calls spend; in live mode only."""
        if self._tools.executor.mode is not Mode.LIVE:
            return
        pairs = self.venue.allowances
        reads = [_allowance(token, self._tools.keeper, spender) for token, spender, _ in pairs]
        found = await outputs(self.venue.chain, reads, head.ref)
        short = []
        for (token, spender, needed), data in zip(pairs, found, strict=True):
            allowed = int.from_bytes(data[:32], "big")
            if allowed >= needed:
                continue
            if self._allowed.get((token, spender)) == allowed:  # asked before, and it is no more
                short.append(token.hex())
                continue
            for amount in (0, 2**256 - 1) if allowed else (2**256 - 1,):  # USDT passes through 0
                await self._approve(head, token, spender, amount)
            self._allowed[token, spender] = await self._read_allowance(token, spender)
        if short:
            self._wait("allowance", f"these tokens allow less than is needed: {', '.join(short)}")

    async def _read_allowance(self, token: bytes, spender: bytes) -> int:
        read, chain = _allowance(token, self._tools.keeper, spender), self.venue.chain
        (data,) = await outputs(chain, [read], (await chain.head()).ref)
        return int.from_bytes(data[:32], "big")

    async def _approve(self, head: Header, token: bytes, spender: bytes, amount: int) -> None:
        call = Call(self.venue.chain.id, token, calldata(APPROVE, spender, amount))
        intent = Intent(
            key=keccak(call.to + call.data + head.ref.hash),
            chain=call.chain,
            lane=SenderRole.URGENT,
            to=call.to,
            data=call.data,
            deadline=head.timestamp + ALLOWANCE_S,
            fee_cap=ALLOWANCE_FEE,
            why=f"let {self.name} take a token",
        )
        outcome = await self._tools.executor.submit(intent, settled=False)
        log.info("desk_allowance", venue=self.name, status=outcome.status.value)

    # telling

    def _count(self, begun: StartedAct, done: ActResult) -> None:
        status = done.outcomes[-1].status.value if done.outcomes else "refused"
        self.ended[status] += 1
        self._acts_total.labels(self.name, status).inc()
        if done.receipts and done.kept:
            self.kept += done.realised
        elif done.receipts or status in NOT_SENT:
            self.predicted += done.predicted
            self.realised += done.realised
            self._gauge.labels(self.name).set(self.realised)
        log.info(
            "desk_act",
            venue=self.name,
            task=done.task.hex(),
            status=status,
            detail=done.outcomes[-1].detail if done.outcomes else "",
            why=begun.act.why,
            predicted=done.predicted,
            realised=done.realised if done.receipts else None,
            unpriced=[token.hex() for _, token in done.unpriced],
        )
        last = len(done.receipts) - 1
        for at, (step, receipt) in enumerate(zip(begun.act.steps, done.receipts, strict=False)):
            place = (done.task, step.id, int(receipt.block.chain), receipt.transaction)
            self._tools.record(Sent(*place))
            words = (done.predicted, done.realised) if at == last else (0, 0)
            self._tools.record(
                Received(
                    *place, int(receipt.succeeded), receipt.gas_used, receipt.gas_price, *words
                )
            )

    def status(self) -> dict[str, Any]:
        """Return what /status shows of this desk; µUSD since the node's start."""
        troubles = [*self._trouble.values(), self.venue.refused]
        if self.ahead is not None:
            troubles += [f"auction: {trouble}" for trouble in self.ahead.trouble.values()]
        return {
            "venue": self.name,
            "chain": self.venue.chain.id,
            "policy": self.seat.host.spec.name,
            "people": len(self.roster),
            "scanned": self.roster.scanned,
            "near": self.near,
            "tasks": self.tasks,
            "acts": dict(self.ended),
            "predicted_uusd": self.predicted,
            "realised_uusd": self.realised,
            "kept_uusd": self.kept,
            "policy_faults": dict(self.seat.host.faults),
            "policy_fault": self.seat.host.last_fault,
            **({} if self.ahead is None else {"auction": self.ahead.status()}),
            "notes": "; ".join(filter(None, [self.venue.lacks, self._doubt])),
            "trouble": "; ".join(filter(None, troubles)),
        }


def _allowance(token: bytes, owner: bytes, spender: bytes) -> Read:
    return Read(token, calldata("allowance(address,address)", owner, spender))
