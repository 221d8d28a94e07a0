"""Fill the orders that final views have quoted: a view's votes and its fills in one transaction.

    quote with votes ─▶ its order is pending ─▶ within its cap ─▶ this member's turn ─▶ sent
                              ▲                                                          │
                              └──────────────── a reorg removes the fill ◀───────────────┘

A member keeps a quote until it expires. Another member goes first for each view. While gas exceeds
an order's cap, its owner can send the quote.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import batched

import structlog
import trio

from keeper.chain.concurrent import gather
from keeper.chain.index.observation import SeenOrder
from keeper.chain.index.watcher import Watcher
from keeper.chain.port import BlockRef, Fees
from keeper.common.errors import RemoteFault, StoreBlockedError
from keeper.common.hashing import keccak
from keeper.common.pending_work import PendingWork
from keeper.common.reasons import Reason
from keeper.common.schedule import Schedule
from keeper.common.timing.aligned_sleep import aligned_deadline
from keeper.common.timing.round_robin import RoundRobin, turn_of
from keeper.common.units import PPM, ChainId
from keeper.contracts.port import Call
from keeper.contracts.quotes import DueTerms, LoggedDue, VotedQuote
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.perps import FILLED_TOPIC
from keeper.contracts.triggers import DUST_UUSD
from keeper.network.duties.authorization import Authorizations
from keeper.network.duties.batches import MAX_CALLS, ChainBatches
from keeper.network.duties.due_calls.call import GasCap
from keeper.network.duties.due_calls.ledger import CallLedger
from keeper.network.duties.due_calls.orders import FILL_GAS, paid_cap_uusd, unpaid_cap_uusd
from keeper.network.duties.due_calls.venue import OVER_BUDGET, over_cap
from keeper.network.duties.head_logs import HeadLogs
from keeper.network.duties.quotes.stakes import quoted_chains, stake_uusd
from keeper.settings.network import ChainSpec
from keeper.snapshot.quotes.pricing import ViewPricing
from keeper.snapshot.quotes.rule import QUOTE_KIND
from keeper.snapshot.seals import voted_quotes
from keeper.snapshot.types import EpochSetting, Snapshot
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import TRADE_PROFILE, TransactionProfile
from keeper.transactions.request import TaskOutcome

log = structlog.get_logger(__name__)

POLL_S = 0.5
"""The interval at which a member with quotes looks for its turn. That needs no request."""
VOTES_GAS, VOTE_GAS = 65_000, 5_000
"""The gas of storing a view's root, and the further gas for each member."""
SENT_S = 60.0
"""A quote that is not sent after this long is overdue, while it is still valid."""
UNSENT_S = 20.0
"""A stop loses money while it waits, so a member is not ready once its sends fail this long."""


FillOutcome = tuple[TaskOutcome, Sequence[int]]
"""A transaction's outcome, and the simulated fee of each of its fills."""


@dataclass(frozen=True, slots=True)
class SentQuotes:
    """The transactions for some quotes, and by position why a quote was in none of them."""

    outcomes: Sequence[FillOutcome]
    refusals: dict[int, str] = field(default_factory=dict)


def shared_profile(caps: Sequence[GasCap], stake_uusd: int, wei_per_usd: int) -> TransactionProfile:
    """Return the profile of one call of a transaction, which has an equal share of all caps."""
    return replace(
        TRADE_PROFILE,
        cap_wei=sum(cap.uusd for cap in caps) * wei_per_usd // (PPM * len(caps)),
        # A small cap could otherwise block the account's later nonces in a gas spike.
        urgent=any(cap.is_for_trigger or cap.is_unpaid for cap in caps),
        stake_uusd=stake_uusd,
    )


async def submit_quotes(
    watcher: Watcher,
    executor: Executor,
    profile: TransactionProfile,
    quotes: Sequence[VotedQuote],
    payee: bytes,
) -> SentQuotes:
    """Send a view's votes and the fills that would succeed, and wait until they are mined.

    On a chain without Multicall3, the votes and each fill are transactions of their own.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    votes = quotes[0].votes_call(watcher.spec)
    fills = [quote.fill_call(watcher.spec, payee) for quote in quotes]
    why = f"fill the orders that view {quotes[0].view} has quoted"
    batches = ChainBatches(watcher.chain, executor, profile, why)
    if (sent := await batches.send([votes, *fills], preparing=1)) is None:
        submit = partial(_submit_alone, executor, profile, watcher.time + profile.lifetime_s, why)
        await submit(votes)  # it is refused if the root is stored already
        return SentQuotes(await gather([partial(submit, fill) for fill in fills]))
    filled = sum(event.topics[:1] == (FILLED_TOPIC,) for event in sent.logs)
    fees = [unsigned(output, 0) for output in sent.outputs if output][:filled]
    refusals = {at - 1: reason for at, reason in sent.refusals.items() if at}
    return SentQuotes([(sent.outcome, fees)] if sent.outcome else [], refusals)


async def _submit_alone(
    executor: Executor, profile: TransactionProfile, deadline: int, why: str, call: Call
) -> FillOutcome:
    fees: list[int] = []
    key = keccak(f"{call.chain} {deadline}".encode() + call.to + call.data)
    outcome = await executor.submit(
        profile.request(key, call, deadline, why),
        wait_for_finality=False,
        on_simulated=lambda simulation, _: fees.append(unsigned(simulation.output, 0)),
    )
    return outcome, fees


@dataclass(slots=True, eq=False)
class _HeldQuote:
    order: SeenOrder
    due: LoggedDue
    quote: VotedQuote
    expiry: int
    stake_uusd: int = 0
    is_sending: bool = False
    is_held: bool = False
    """Its cap or the budget keeps it from being sent. Its turns begin again once that ends."""
    cause: str = ""
    """Why it waits, or why its last attempt failed."""


@dataclass(slots=True)
class _ChainQuotes:
    spec: ChainSpec
    turns: RoundRobin[_HeldQuote]
    held: dict[SeenOrder, _HeldQuote] = field(default_factory=dict)
    unfilled: Sequence[_HeldQuote] = ()
    wake: trio.Event = field(default_factory=trio.Event)
    fees: Fees | None = None
    fees_at: BlockRef | None = None
    """The head at which `fees` were read."""
    budget_uusd: int = 0
    """The rest of the daily budget for unpaid orders, as it was read with the fees."""
    wants_fees: bool = False
    sends: Schedule = field(default_factory=Schedule)
    """The failures of this member's attempts since it last had no unfilled quote."""


class QuoteSender:
    """Sends the quotes of one epoch as the member with index `me`.

    `can_pay` returns whether the sending account can sign and pay for a transaction on a chain.
    """

    def __init__(
        self,
        setting: EpochSetting,
        me: int,
        watchers: Mapping[ChainId, Watcher],
        head_logs: Mapping[ChainId, HeadLogs],
        views: Authorizations,
        executor: Executor,
        ledger: CallLedger,
        can_pay: Callable[[ChainId], bool] = lambda _: True,
    ) -> None:
        self._me, self._size = me, len(setting.members)
        self._payee = setting.network.account(setting.members[me])
        self._watchers, self._head_logs, self._views = watchers, head_logs, views
        self._executor, self._ledger, self._can_pay = executor, ledger, can_pay
        self._chains = {
            spec.id: _ChainQuotes(spec, RoundRobin(self._size))
            for spec in quoted_chains(setting.network)
        }
        self._pricing: ViewPricing | None = None
        self._bonus_ppm = setting.parameters.liquidation.bonus_max_ppm  # fixed in the venues

    def on_final(self, snapshot: Snapshot) -> None:
        """Keep a view's quotes. Without its votes, this member asks for them again."""
        if snapshot.cache is not None:
            self._pricing = ViewPricing(snapshot.cache.context)
        decisions = [one for one in snapshot.decisions if one.kind == QUOTE_KIND]
        if not decisions:
            return
        view = self._views.view_with_votes(decisions[0].leaf, snapshot.header.view)
        if view is None or view.archived.header.view != snapshot.header.view:
            return
        quotes = voted_quotes(view, [decision.leaf for decision in decisions])
        for decision, quote in zip(decisions, quotes, strict=True):
            chain, logs = self._chains.get(decision.chain), self._head_logs.get(decision.chain)
            if chain is None or logs is None:
                continue
            due = LoggedDue(quote.number, quote.terms, DueTerms.decode(quote.terms))
            market = logs.venue.markets[due.terms.market_index]
            order = SeenOrder(decision.chain, quote.account, quote.number, quote.terms, market)
            known = chain.held.get(order)
            if known is None or known.quote.price_e8 != quote.price_e8:
                chain.held[order] = _HeldQuote(order, due, quote, decision.expiry)
                chain.wake.set()

    def holds(self, order: SeenOrder) -> bool:
        """Return whether this member has an unexpired quote for an order, with the votes."""
        return order in self._chains[order.chain].held

    def could_send(self, chain: ChainId, terms: DueTerms, stake_uusd: int) -> bool:
        """Return whether this member would pay for an order's fill at the last known fees."""
        quotes = self._chains[chain]
        quotes.wants_fees = True
        quotes.wake.set()
        if quotes.fees is None or not self._can_pay(chain):
            return False
        cap = self._cap(chain, terms, stake_uusd, shares_votes_with=1)
        return not self._hold(quotes, cap)

    def pending(self) -> Iterator[PendingWork]:
        """Yield the quotes whose orders are pending. Dust is left out."""
        for chain in self._chains.values():
            for held in chain.unfilled:
                if held.stake_uusd >= DUST_UUSD:
                    name, order = "call Perps.fill_quoted", held.order
                    yield PendingWork(name, order.chain, order, SENT_S, held.cause, order.account)

    def orders_problem(self, chain: ChainId) -> str:
        """Return why this member has long failed to send quotes on a chain, or no text."""
        quotes = self._chains.get(chain)
        return quotes.sends.failure if quotes and quotes.sends.failing_s >= UNSENT_S else ""

    async def run(self) -> None:
        """Send quotes until cancelled."""
        async with trio.open_nursery() as nursery:
            for chain in self._chains.values():
                nursery.start_soon(self._follow, chain, nursery)

    async def _follow(self, chain: _ChainQuotes, nursery: trio.Nursery) -> None:
        while True:
            chain.wake = trio.Event()
            own = self._in_own_turn(chain)
            if not chain.unfilled:
                chain.sends.succeed()
            if own or chain.wants_fees:
                await self._read_fees(chain)
            for quotes in self._transactions(chain, own):
                nursery.start_soon(self._send, chain, quotes)
            with trio.move_on_at(aligned_deadline(POLL_S)) if chain.held else trio.CancelScope():
                await chain.wake.wait()

    def _in_own_turn(self, chain: _ChainQuotes) -> list[_HeldQuote]:
        """Drop the expired quotes, and return those that this member should send now."""
        if not chain.held:
            return []
        now, block_time = trio.current_time(), self._watchers[chain.spec.id].time
        venue = self._head_logs[chain.spec.id].venue
        chain.held = {order: held for order, held in chain.held.items() if held.expiry > block_time}
        # A quote can arrive before the order's log, so only a known end counts.
        chain.unfilled = [
            held
            for held in chain.held.values()
            if not venue.has_ended(held.order.account, held.due)
        ]
        chain.turns.set_ready((held for held in chain.unfilled if not held.is_held), now)
        own = []
        for held in chain.unfilled:
            turn = turn_of(self._me, self._size, held.quote.view)
            if held.is_held or (not held.is_sending and now >= chain.turns.due_at(held, turn)):
                if self._pricing is not None:
                    held.stake_uusd = stake_uusd(self._pricing, venue, held.order)
                own.append(held)
        return own

    async def _read_fees(self, chain: _ChainQuotes) -> None:
        watcher, chain.wants_fees = self._watchers[chain.spec.id], False
        chain.budget_uusd = self._ledger.budget.left_uusd(chain.spec.id)
        if chain.fees_at != (head := watcher.head):
            fees = None  # the executor enforces each cap also without them
            with suppress(RemoteFault):
                fees = await watcher.chain.fees()
                chain.fees_at = head
            chain.fees = fees

    def _transactions(
        self, chain: _ChainQuotes, own: Sequence[_HeldQuote]
    ) -> Iterator[dict[_HeldQuote, GasCap]]:
        """Yield the quotes of each transaction that this member sends now, with their caps."""
        by_view = defaultdict[int, list[_HeldQuote]](list)
        for held in sorted(own, key=lambda held: -held.stake_uusd):
            by_view[held.quote.view].append(held)
        for quotes in by_view.values():
            caps: dict[_HeldQuote, GasCap] = {}
            for held in quotes:
                # The most valuable order must be worth the votes alone, and the others share them.
                cap = self._cap(chain.spec.id, held.due.terms, held.stake_uusd, len(caps) + 1)
                was_held, cause = held.is_held, self._hold(chain, cap)
                held.is_held, held.cause = bool(cause), cause or held.cause
                if cause or was_held:
                    continue
                chain.budget_uusd -= cap.uusd * cap.is_unpaid
                chain.turns.record_attempt(held, trio.current_time())
                held.is_sending, caps[held] = True, cap
            for part in batched(caps.items(), MAX_CALLS, strict=False):
                yield dict(part)

    def _cap(
        self, chain: ChainId, terms: DueTerms, stake_uusd: int, shares_votes_with: int
    ) -> GasCap:
        gas = FILL_GAS + (VOTES_GAS + VOTE_GAS * self._size) // shares_votes_with
        fee = self._head_logs[chain].fee or 0
        if terms.closes and stake_uusd * self._bonus_ppm < fee * PPM:
            return GasCap(unpaid_cap_uusd(stake_uusd), gas, is_unpaid=True)
        uusd = paid_cap_uusd(stake_uusd, is_trigger=terms.is_trigger)
        return GasCap(uusd, gas, is_for_trigger=terms.is_trigger)

    def _hold(self, chain: _ChainQuotes, cap: GasCap) -> str:
        """Return why a quote is not sent now, or no text."""
        if cap.is_unpaid and cap.uusd > chain.budget_uusd:
            return OVER_BUDGET
        if chain.fees is None:
            return ""
        return over_cap(cap, chain.fees, self._executor.wei_per_usd(chain.spec.id))

    async def _send(self, chain: _ChainQuotes, caps: Mapping[_HeldQuote, GasCap]) -> None:
        at, quotes = chain.spec.id, list(caps)
        unpaid = [cap.uusd for cap in caps.values() if cap.is_unpaid]
        stake = sum(held.stake_uusd for held in quotes)
        profile = shared_profile(list(caps.values()), stake, self._executor.wei_per_usd(at))
        voted, failure = [held.quote for held in quotes], ""
        try:
            with self._ledger.unpaid_gas(at, sum(unpaid)) as spend:
                sent = await submit_quotes(
                    self._watchers[at], self._executor, profile, voted, self._payee
                )
                spend(sum(outcome.fee for outcome, _ in sent.outcomes) * len(unpaid) // len(caps))
            for position, reason in sent.refusals.items():
                quotes[position].cause = reason
            for outcome, fees in sent.outcomes:
                self._ledger.record("fill_quoted", outcome, fees)
                if not outcome.succeeded and outcome.reason is not Reason.MODE_OFF:
                    failure = outcome.detail or outcome.reason or outcome.status
        except (RemoteFault, StoreBlockedError) as fault:
            failure = str(fault)
            chain.sends.fail(failure)
            log.warning("quotes_not_sent", chain=at, error=failure)
        else:
            chain.sends.succeed()
        finally:
            for held in quotes:
                held.is_sending, held.cause = False, failure or held.cause
