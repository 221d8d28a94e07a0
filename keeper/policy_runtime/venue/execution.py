"""One act on a venue: in one call where the venue has one, else step by step; and what it earned.

    Act ─▶ Venue.whole ─▶ one intent ─▶ executor ─▶ receipt            pays, or changes nothing
        ─▶ step 1 ─▶ intent ─▶ receipt ─▶ step 2, sized by it ─▶ …      without `Close`

Each intent is on disk before it is sent, and after a crash the same ones go to the executor again,
which joins those it knows: nothing is done twice. A step's amount is what the step before it really
brought. A sale that fails, or cannot be made yet, stays open and is tried again: what was seized is
never counted as earned before it is sold. The gain is read from the receipts' transfers and fees,
at the prices of the view.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TypeVar

import msgpack

from keeper.chain.port import BlockRef, Receipt
from keeper.chain.port import Call as Read
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.plan import Plan, Step, StepKind, check_plan
from keeper.common.reasons import Reason
from keeper.common.store import Store
from keeper.common.units import Wei
from keeper.contracts.port import Call
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import EXECUTE
from keeper.transactions.profit import NATIVE, Coin, profit
from keeper.transactions.request import Intent, Mode, SenderRole, TaskOutcome
from keeper.venues.port import Venue, Whole, gas_of, together
from policies import api
from policies.api import Act

T = TypeVar("T")

WHOLE = "whole"
"""The name under which an act that is one call is written down."""
MICRO_PER_WEI = 10**20
"""wei · price (10**-8 USD) per µUSD: 10**18 · 10**8 / 10**6."""
UNTRIED = "the endpoints cannot rehearse a contract that is not deployed yet"
ESTIMATED = "the profit is the policy's estimate"


@dataclass(frozen=True, slots=True)
class ActResult:
    """What became of one act; µUSD.

    Args:
        task: its id.
        outcomes: of the steps tried.
        receipts: of the steps mined.
        predicted: what a rehearsal of the whole call brought, or else the policy's word.
        realised: from the receipts.
        unpriced: coins that moved and have no price: `realised` is not known while there are any.
        kept: whether it holds what it seized, as no sale was asked for.
        doubt: why a mode that sends nothing could not confirm `predicted`, or an empty text.
    """

    task: bytes
    outcomes: tuple[TaskOutcome, ...]
    receipts: tuple[Receipt, ...]
    predicted: int
    realised: int
    unpriced: tuple[Coin, ...] = ()
    kept: bool = False
    doubt: str = ""

    @property
    def succeeded(self) -> bool:
        """Whether every step was mined and did not revert."""
        return bool(self.outcomes) and all(outcome.succeeded for outcome in self.outcomes)


class UnsoldCollateral(Exception):
    """What was seized is not sold: the act stays open, and the next look tries again."""


@dataclass(frozen=True, slots=True)
class BuiltAct:
    """A step's call as it was written down; without an address it is still to be built.

    Args:
        to, data: the call.
        deadline: after which it must not be mined any more; see `Intent`.
        tries: how often the step failed before.
    """

    to: bytes
    data: bytes
    deadline: int
    tries: int = 0


@dataclass(frozen=True, slots=True)
class StartedAct:
    """An act under way: the act, its view, and the most that gas may cost a step, in wei."""

    act: Act
    view: int
    fee_cap: Wei

    def plan(self) -> Plan:
        """Return the act's plan.

        Raises:
            ValueError: its shape is wrong.
        """
        plan = api.plan_of(self.view, self.act)
        fault = check_plan(plan)
        if fault is not None:
            raise ValueError(fault)
        return plan


class ActStore:
    """Acts under way, and the intent of every step that was built."""

    def __init__(self, store: Store, venue: str) -> None:
        store.table(
            "desk_acts",
            1,
            "CREATE TABLE desk_acts (venue TEXT, task BLOB, body BLOB, PRIMARY KEY (venue, task))",
            "CREATE TABLE desk_intents (task BLOB, step TEXT, body BLOB, PRIMARY KEY (task, step))",
        )
        self._store, self._venue = store, venue
        self._encode = api.encoder().encode
        self._decode = api.decoder(Act)

    def begin(self, begun: StartedAct) -> None:
        """Write an act down."""
        body = msgpack.packb([self._encode(begun.act), begun.view, str(begun.fee_cap)])
        with self._store.durable() as rows:
            rows.execute(
                "INSERT OR REPLACE INTO desk_acts VALUES (?, ?, ?)",
                (self._venue, begun.act.task, body),
            )

    def open(self) -> list[StartedAct]:
        """Return the acts that were begun and not ended."""
        rows = self._store.read("SELECT body FROM desk_acts WHERE venue = ?", (self._venue,))
        found = []
        for (body,) in rows:
            act, view, cap = msgpack.unpackb(body)
            found.append(StartedAct(self._decode(act), view, Wei(int(cap))))
        return found

    def built(self, task: bytes, step: str) -> BuiltAct | None:
        """Return a step's call, if one was written down."""
        rows = self._store.read(
            "SELECT body FROM desk_intents WHERE task = ? AND step = ?", (task, step)
        )
        return BuiltAct(*msgpack.unpackb(rows[0][0])) if rows else None

    def build(self, task: bytes, step: str, built: BuiltAct) -> None:
        """Write a step's call down before it is submitted."""
        body = msgpack.packb([built.to, built.data, built.deadline, built.tries])
        with self._store.durable() as rows:
            rows.execute("INSERT OR REPLACE INTO desk_intents VALUES (?, ?, ?)", (task, step, body))

    def end(self, task: bytes) -> None:
        """Forget an act: the executor's ledger has its story."""
        with self._store.durable() as rows:
            rows.execute("DELETE FROM desk_acts WHERE task = ?", (task,))
            rows.execute("DELETE FROM desk_intents WHERE task = ?", (task,))


def fee_cap_of(worth: int, coin_price: int) -> Wei:
    """Return the most a step's gas may cost in wei: what the act brings before gas, in µUSD."""
    return Wei(worth * MICRO_PER_WEI // coin_price) if coin_price > 0 else Wei(0)


async def execute(
    executor: Executor, venue: Venue, begun: StartedAct, keeper: bytes, acts: ActStore
) -> ActResult:
    """Do an act, and return what it earned; the first step that fails ends it.

    Raises:
        RemoteFault: the chain cannot be asked; the act stays open.
        Unsold: what it seized is not sold yet; the act stays open.
        ValueError: the plan, or a step of it, is not one of this venue's; the act has ended.
    """
    work = _Work(executor, venue, begun, keeper, acts)
    try:
        plan = begun.plan()
        if acts.built(plan.task, WHOLE) is not None:  # a crash came between: go on with that call
            return await work.at_once(plan, None)
        if acts.built(plan.task, plan.steps[0].id) is None:
            whole = checked(lambda: venue.whole(plan.steps))
            if whole is not None:
                return await work.at_once(plan, whole)
        return await work.in_steps(plan)
    except ValueError:
        acts.end(begun.act.task)
        raise


@dataclass(frozen=True, slots=True)
class _Work:
    """What an act is done with."""

    executor: Executor
    venue: Venue
    begun: StartedAct
    keeper: bytes
    acts: ActStore

    @property
    def _live(self) -> bool:
        return self.executor.mode is Mode.LIVE

    async def at_once(self, plan: Plan, whole: Whole | None) -> ActResult:
        """Do all steps in one call: a new one, rehearsed meanwhile, or the one written down."""
        if self._live:
            self.acts.begin(self.begun)
        told, outcomes = [(self.begun.act.profit, "")], list[TaskOutcome]()
        code = b"" if whole is None else whole.code

        async def submit() -> None:
            made = whole.call if whole is not None else None
            outcomes.append(await self._submit(plan, WHOLE, lambda tries: made, code))

        async def rehearse() -> None:
            assert whole is not None
            told.append(await self._rehearse(whole, head))

        if whole is None:
            await submit()
        else:
            head = (await self.venue.chain.head()).ref
            try:
                await together([rehearse, submit])
            except RemoteFault as fault:
                if not code:
                    raise
                raise RemoteFault(
                    fault.culprit, fault.reason, f"{UNTRIED} ({fault.detail})"
                ) from fault
        receipts = [await self._receipt(outcomes[0])] if outcomes[0].succeeded else []
        if self._live:
            self.acts.end(plan.task)
        return self._counted(outcomes, receipts, *told[-1], kept=False)

    async def _rehearse(self, whole: Whole, at: BlockRef) -> tuple[int, str]:
        """Return what a call would bring at a block, and a doubt if the chain cannot tell.

        It stops nothing: the policy's word counts then.
        """
        chain, call = self.venue.chain, whole.call
        read = Read(call.to, call.data, self.keeper, code=whole.code)
        try:
            ran = await chain.simulate(read, at)
            fees = await gas_of(chain, coin_price_of(self.venue))
        except RemoteFault as fault:
            doubt = f"{UNTRIED}: {ESTIMATED} ({fault})"
            return self.begun.act.profit, doubt if whole.code else ""
        if ran.ok and ran.output:
            cost = whole.used(ran.gas) * fees.price_wei * fees.coin_price // MICRO_PER_WEI
            return whole.gained(ran.output) - cost, ""
        if not ran.ok and not self._live:  # in live mode the executor says why not
            return 0, f"the rehearsed call fails: {ran.reason}"
        return self.begun.act.profit, f"{UNTRIED}: {ESTIMATED}" if whole.code else ""

    async def in_steps(self, plan: Plan) -> ActResult:
        """Do one step after another."""
        if self._live and self.acts.built(plan.task, plan.steps[0].id) is None:
            self.acts.begin(self.begun)
        outcomes: list[TaskOutcome] = []
        receipts: list[Receipt] = []
        for step in plan.steps:

            def call(tries: int, step: Step = step) -> Call:
                try:
                    return checked(lambda: self.venue.call(step, receipts, tries))
                except ValueError as fault:
                    if not receipts:
                        raise
                    raise UnsoldCollateral(
                        f"{_name(plan)} holds what it seized: {fault}"
                    ) from fault

            outcomes.append(await self._submit(plan, step.id, call))
            if not outcomes[-1].succeeded:
                if receipts:
                    self._again(plan, step, outcomes[-1])
                break
            receipts.append(await self._receipt(outcomes[-1]))
        if self._live:
            self.acts.end(plan.task)
        kept = all(step.kind is StepKind.LIQUIDATE for step in plan.steps)
        return self._counted(outcomes, receipts, self.begun.act.profit, kept=kept)

    async def _submit(
        self, plan: Plan, name: str, call: Callable[[int], Call | None], code: bytes = b""
    ) -> TaskOutcome:
        """Submit a step as it was written down, or write it down first."""
        known = self.acts.built(plan.task, name)
        tries = 0 if known is None else known.tries
        if known is None or not known.to:
            made = checked(lambda: call(tries))
            assert made is not None, "only a call that is written down needs no other"
            head = await self.venue.chain.head()
            known = BuiltAct(made.to, made.data, head.timestamp + EXECUTE.life_s, tries)
            if self._live:
                self.acts.build(plan.task, name, known)
        again = tries.to_bytes(8, "big") if tries else b""
        intent = Intent(
            key=keccak(plan.task + name.encode() + again),
            chain=self.venue.chain.id,
            lane=SenderRole.URGENT,
            to=known.to,
            data=known.data,
            deadline=known.deadline,
            fee_cap=self.begun.fee_cap,
            why=self.begun.act.why,
            sender=self.keeper,
            code=code,
        )
        return await self.executor.submit(intent, settled=False)

    def _again(self, plan: Plan, step: Step, outcome: TaskOutcome) -> None:
        """Let the next look build a failed sale anew.

        Raises:
            Unsold: always.
        """
        known = self.acts.built(plan.task, step.id)
        tries = 1 if known is None else known.tries + 1
        self.acts.build(plan.task, step.id, BuiltAct(b"", b"", 0, tries))
        raise UnsoldCollateral(
            f"what {_name(plan)} seized is not sold after {tries} tries:"
            f" {outcome.detail or outcome.status.value}; the next one asks for less"
        )

    async def _receipt(self, outcome: TaskOutcome) -> Receipt:
        receipt = await self.venue.chain.receipt(outcome.transaction)
        if receipt is None:  # an endpoint behind, or a reorg: the next look goes on from here
            chain = f"chain {self.venue.chain.id}"
            raise RemoteFault(chain, Reason.MISSING_BLOCK, "no receipt yet")
        return receipt

    def _counted(
        self,
        outcomes: Sequence[TaskOutcome],
        receipts: Sequence[Receipt],
        predicted: int,
        doubt: str = "",
        *,
        kept: bool,
    ) -> ActResult:
        earned = profit(receipts, self.keeper, self.venue.coins)
        gained = earned.usd_e6 + self.venue.credited(receipts)
        task = self.begun.act.task
        done = tuple(outcomes), tuple(receipts)
        moved = [units for (_, token), units in earned.net if token != NATIVE]
        held = kept and min(moved, default=0) < 0 < max(moved, default=0)
        return ActResult(task, *done, predicted, gained, earned.unpriced, held, doubt)


def _name(plan: Plan) -> str:
    return f"task {plan.task.hex()[:8]}"


def checked(work: Callable[[], T]) -> T:
    """Return what a venue makes of steps, whatever a plug-in wrote there.

    Raises:
        ValueError: it is not this venue's.
    """
    try:
        return work()
    except (LookupError, TypeError) as error:
        raise ValueError(f"{type(error).__name__} {error}") from error


def coin_price_of(venue: Venue) -> int:
    """Return the price of the venue's native coin in 10**-8 USD, as of its last view."""
    return venue.coins[venue.chain.id, NATIVE].price_e8
