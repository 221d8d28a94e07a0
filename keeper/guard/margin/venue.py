"""Provide the base class of guarded exchanges, which makes each action take effect at most once.

    prepare: sign ─▶ the guard stores the rescue ─▶ execute: send ─▶ read: look up the outcome

An action is signed once. After a crash or a lost answer, the same bytes are sent again if the venue
rejects duplicates, and nothing is sent if it does not. The guard decides anew only after the
outcome is known or the action has expired. Outcomes are looked up before the accounts are read, so
a reading always includes the effect of the rescues that it reports as done.

An order that shrinks an isolated position releases its margin in proportion, which leaves the
distance to liquidation as it was. `read` therefore adds that margin back before it reports the
order as done. The money is the account's own, so it does not count against the daily limit.

An `outgoing` rescue withdraws the profit of one leg for another.
"""

import json
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from decimal import ROUND_CEILING, Decimal
from functools import partial
from pathlib import Path
from typing import Any

import trio

from keeper.chain.concurrent import gather
from keeper.common.condition import Remedy
from keeper.common.errors import RemoteFault
from keeper.common.hex_input import read_address
from keeper.common.timing.clock import CLOCK, NEVER, Instant
from keeper.common.units import NO_DEBT, PPM
from keeper.guard.loans.directory import LendingVenues
from keeper.guard.margin.market_watch import MarketWatch
from keeper.guard.margin.settings import MoveProfit, TradingSection
from keeper.guard.margin.state import REDUCE_PPM, MarginState
from keeper.guard.margin.store import MarginStore
from keeper.guard.margin.trigger import Swing
from keeper.guard.port import (
    AccountReading,
    FundingSource,
    LiquidationEvent,
    Phase,
    ProfitRoute,
    RescueProgress,
    VenueReading,
)
from keeper.guard.rescue import GuardedAccount, Rescue, RescueMethod
from keeper.venues.margin_account import ZERO, MarginAccount, MarginHolding
from keeper.venues.trading import TradingReader

SignedAction = dict[str, Any]
"""JSON that an adapter stores with a rescue, and gets back to send it and to look it up."""
ADD_MARGIN = "add {amount} of margin from {name}"
WITHDRAWAL_S = 360
"""The time that a withdrawal is given to reach its destination."""
PROFIT = "profit"
"""Starts the id of a source that withdraws profit for the other side of a hedged pair."""
UNREPORTED = "the exchange accepted the order, but does not report its fill"
"""The result of an order that counts as filled until `resolve` knows better."""
OUTDATED_S = 90
"""For this time after a fill, a reading that shows the size from before it allows no order for that
position. The account's other positions then only follow their groups, unless its distance to
liquidation has halved since the order."""
RETURN_S, RETURN_ATTEMPTS = 600, 5
"""If released margin is not added back, the position is not reduced for its own sake for this time.
Only a refused attempt is repeated."""
PRICE_STORED_S = 30
"""How often a mark price is stored."""
MAX_EARLIER_SIZES = 1_024
"""More than the orders that a venue gets within `OUTDATED_S`."""


@dataclass(frozen=True, slots=True)
class VenueContext:
    """The settings and services that a venue gets when it is opened.

    Args:
        name, section: its name, and its table in `keeper.toml`.
        home: relative paths start here.
        live: whether it may send.
        store: has the agent wallets, which are Hyperliquid's delegated trading keys.
        evm: the keeper's chains and its funds on them.
        operator_key, password: open the keeper's secrets; they may block for a second.
        clock: returns unix seconds.
    """

    name: str
    section: Mapping[str, Any]
    home: Path
    live: bool
    store: MarginStore
    evm: LendingVenues
    operator_key: Callable[[], bytes]
    password: Callable[[], str]
    clock: Callable[[], float]


@dataclass(frozen=True, slots=True)
class ActionResponse:
    """The venue's answer to an action. A refusal is `certain` only if it was the first attempt.

    `at` is its unix time by the present clock, so a correction of the clock keeps its age.
    """

    refusal: str
    certain: bool
    at: float


@dataclass(frozen=True, slots=True)
class KeyCheck:
    """A finding about a venue's keys. `remedy` is empty if all is well; `fatal` blocks actions."""

    text: str
    remedy: str = ""
    fatal: bool = False

    def step(self, venue: str) -> Remedy:
        """Return the remedy as a step of an alert."""
        if self.remedy.startswith("keeper "):
            return Remedy(f"The guard cannot trade at {venue}. Run:", self.remedy)
        return Remedy(f"At {venue}, {self.text}; {self.remedy}.")


@dataclass(slots=True)
class _Reduction:
    """An account before an order that this process sent.

    `attempts` are left to add released margin back. `returned` is the account just before that
    margin was added, and the µUSD that were asked for. `changed_at` is when the order was done, or
    later when that margin was added.
    """

    id: bytes
    key: bytes
    source: str
    before: MarginState
    changed_at: Instant = NEVER
    attempts: int = RETURN_ATTEMPTS
    returned: tuple[MarginAccount, int] | None = None


class MarginVenue(ABC):
    """An exchange whose accounts the guard reads and rescues through requests to an API."""

    rejects_duplicates = False
    """Whether sending the same bytes twice takes effect at most once."""

    def __init__(self, context: VenueContext) -> None:
        self.context, self.name, self.clock = context, context.name, context.clock
        self.latest: dict[bytes, tuple[GuardedAccount, AccountReading]] = {}
        self.market_watch = MarketWatch(context.store, context.clock, self.trading)
        self._swings: dict[str, Swing] = {}
        self._liquidated: dict[LiquidationEvent, None] = {}
        """The events that `read` has not returned yet. A venue reports each only once."""
        self._never_sent: set[bytes] = set()
        self._responses: dict[bytes, tuple[ActionResponse, Instant]] = {}
        self._send_failures: dict[bytes, str] = {}
        """By rescue, why its last request got no usable response."""
        self._orders: dict[bytes, _Reduction] = {}
        self._earlier_sizes = deque[tuple[bytes, str, str, Decimal]](maxlen=MAX_EARLIER_SIZES)
        """The account, source, market and size before recent orders. A cache can repeat any."""
        self._unseen: dict[tuple[bytes, str], _Reduction] = {}
        self._unreturned: dict[bytes, _Reduction] = {}
        """Open orders by rescue id; fills that no reading shows yet, by account key and source id;
        and fills whose released margin is not back, by account key."""

    @property
    def has_open_order(self) -> bool:
        """Whether an order of this process waits for the reading that shows its effect."""
        return bool(self._orders)

    @abstractmethod
    async def read_accounts(
        self, accounts: Sequence[GuardedAccount], *, urgent: bool
    ) -> VenueReading:
        """Read accounts as `MarginState`s, with their sources and the reserves."""

    @abstractmethod
    async def account_names(self, owner: bytes) -> list[str]:
        """Return the names of an owner's accounts that have positions."""

    async def run_in_background(self) -> None:
        """Do the work that must delay no reading. A running guard calls this once."""
        await trio.lowlevel.checkpoint()

    def trading(self, account: GuardedAccount) -> TradingReader | None:
        """Return the reader of an account's books, fills and resting orders, if it has one."""
        return None

    async def resolve(self, rescue: Rescue) -> Rescue | None:
        """Return a rescue that ended as `missing` or `UNREPORTED` with its outcome, once known.

        Raises:
            RemoteFault: the venue cannot be read.
        """
        return None

    async def sign(self, draft: Rescue) -> Rescue:
        """Return a draft with its action, from `with_action`.

        Raises:
            ValueError: it cannot be carried out.
        """
        raise ValueError(f"{self.name} is read only")

    async def send(self, action: SignedAction) -> str:
        """Send an action, and return the venue's refusal or an empty string.

        Raises:
            RemoteFault: there is no answer.
        """
        return f"{self.name} is read only"

    async def look_up(self, rescue: Rescue, response: ActionResponse | None) -> RescueProgress:
        """Return the progress of a rescue that was not refused at once."""
        return RescueProgress(rescue, Phase.FAILED, detail=f"{self.name} is read only")

    def refused(self, rescue: Rescue, refusal: str) -> RescueProgress:
        """Return the progress of a rescue whose first attempt the venue refused."""
        return RescueProgress(rescue, Phase.FAILED, detail=refusal)

    def unfilled(self, rescue: Rescue) -> RescueProgress:
        """Return the progress of an order that ended without a fill, and stop waiting for one."""
        position = rescue.account, rescue.source
        if position in self._unseen and self._unseen[position].id == rescue.id:
            del self._unseen[position]
        return RescueProgress(rescue, Phase.FAILED, detail="the order was not filled")

    async def add_isolated_margin(self, account: GuardedAccount, amount: int) -> str:
        """Move at most some µUSD of the owner's free margin to an isolated position at once.

        Returns:
            Why nothing was moved, or an empty string.

        Raises:
            RemoteFault: there is no answer.
        """
        return f"{self.name} cannot add isolated margin"

    async def with_funding(self, holding: MarginHolding) -> MarginHolding:
        """Return a holding with its `yearly_rate` and `accrued`, as far as the venue states them.

        Raises:
            RemoteFault: the venue cannot be read.
        """
        return holding

    async def check_keys(self, accounts: Sequence[GuardedAccount]) -> list[KeyCheck]:
        """Check the keys that it holds for some accounts."""
        return []

    async def read(
        self, accounts: Sequence[GuardedAccount], rescues: Sequence[Rescue], *, urgent: bool
    ) -> VenueReading:
        """Look up the open rescues, and then read the accounts."""
        # Deposits claim ledger entries in their order, so only orders are looked up together.
        orders = [rescue for rescue in rescues if rescue.method is RescueMethod.UNWIND]
        outcomes = await gather([partial(self._progress, rescue) for rescue in orders])
        outcomes += [await self._progress(rescue) for rescue in rescues if rescue not in orders]
        progress = {outcome.rescue.id: outcome for outcome in outcomes}
        for closed in self._responses.keys() - progress.keys():
            del self._responses[closed]
        for closed in self._send_failures.keys() - progress.keys():
            del self._send_failures[closed]
        # If the reading fails, the rescues stay open, and the next look-up can change an outcome.
        for rescue_id, order in list(self._orders.items()):
            if rescue_id not in progress:
                del self._orders[rescue_id]
            elif progress[rescue_id].phase is Phase.DONE and order.changed_at == NEVER:
                order.changed_at, self._unseen[order.key, order.source] = CLOCK.now(), order
                held = order.before.reduced_by(order.source)
                self._earlier_sizes.append((order.key, order.source, held.symbol, held.size))
        ordered = {rescue.account for rescue in orders} | {key for key, _ in self._unseen}
        await self.market_watch.begin_reading()
        reading = await self._read_current(accounts, urgent=urgent or bool(rescues))
        if await self._return_margin():
            reading = await self._read_current(accounts, urgent=True)
        readings = dict(reading.accounts)
        for key in self._unreturned.keys() & self.latest.keys():
            order, state = self._unreturned[key], self.state_of(key)
            if order.returned is None:
                state = replace(state, loses_margin=True)
            elif CLOCK.age_s(order.changed_at) < OUTDATED_S and _lacks(state, *order.returned):
                state = _marked_outdated(state, order.returned[0])
            else:
                del self._unreturned[key]
            readings[key] = replace(self.latest[key][1], state=state)
        reading = replace(reading, accounts=readings, progress=progress, liquidations=())
        reading = await self.market_watch.extend(reading, accounts, ordered)
        events, self._liquidated = [*self._liquidated, *reading.liquidations], {}
        return replace(reading, liquidations=events)

    async def _read_current(
        self, accounts: Sequence[GuardedAccount], *, urgent: bool
    ) -> VenueReading:
        """Read the accounts, and allow no order on a reading that lacks a known fill."""
        reading = await self.read_accounts(accounts, urgent=urgent)
        self._liquidated |= dict.fromkeys(reading.liquidations)
        self.latest = {
            account.key: (account, account_reading)
            for account in accounts
            if isinstance(account_reading := reading.accounts.get(account.key), AccountReading)
        }
        for order in [order for order in self._unseen.values() if order.key in self.latest]:
            key = order.key
            if CLOCK.age_s(order.changed_at) < OUTDATED_S and any(
                (key, order.source, holding.symbol, holding.size) in self._earlier_sizes
                and abs(holding.size) >= abs(order.before.reduced_by(order.source).size)
                for holding in self.state_of(key).account.holdings
            ):
                account, current = self.latest[key]
                cause = "the position does not show the guard's last order"
                reductions = tuple(
                    replace(source, unusable=cause) if source.id == order.source else source
                    for source in current.reductions
                )
                state = _marked_outdated(self.state_of(key), order.before.account)
                self.latest[key] = account, replace(current, state=state, reductions=reductions)
                continue
            del self._unseen[key, order.source]
            if order.before.account.isolated:
                self._unreturned[key] = order
        checked = {key: current for key, (_, current) in self.latest.items()}
        return replace(reading, accounts={**reading.accounts, **checked})

    async def _return_margin(self) -> bool:
        """Add back the margin that orders have released; return whether an account has changed."""
        changed = False
        for key, order in list(self._unreturned.items()):
            if key not in self.latest or order.returned:
                continue
            amount = released_margin(order.before.account, self.state_of(key).account)
            if amount < PPM or CLOCK.age_s(order.changed_at) > RETURN_S:
                del self._unreturned[key]
            elif order.attempts:
                attempts, order.attempts = order.attempts - 1, 0
                try:
                    has_failed = bool(await self.add_isolated_margin(self.latest[key][0], amount))
                except RemoteFault as fault:
                    if fault.may_have_executed:  # if it did, a later reading shows that
                        continue
                    has_failed = True
                if has_failed:
                    order.attempts = attempts
                else:
                    order.returned, changed = (self.state_of(key).account, amount), True
                    order.changed_at = CLOCK.now()
        return changed

    async def _progress(self, rescue: Rescue) -> RescueProgress:
        response, answered_at = self._responses.get(rescue.id, (None, NEVER))
        if response is not None:
            if response.refusal and response.certain:
                return self.refused(rescue, response.refusal)
            response = replace(response, at=self.clock() - CLOCK.age_s(answered_at))
        try:
            progress = await self.look_up(rescue, response)
        except RemoteFault as fault:
            return RescueProgress(rescue, Phase.SENDING, detail=str(fault))
        failure = self._send_failures.get(rescue.id)
        if failure and response is None and progress.phase in (Phase.SENDING, Phase.FAILED):
            return replace(progress, detail=f"{progress.detail}; its request failed: {failure}")
        return progress

    def observe(
        self,
        account: MarginAccount,
        advice: str = "",
        owned: Iterable[MarginAccount] = (),
        bad_key: KeyCheck | None = None,
    ) -> MarginState:
        """Return the state of an account that was just read, with its markets' weighted swing.

        `bad_key` is why the guard's key cannot act for it.
        """
        weighted = sum(
            self._swing(holding) * float(abs(holding.value))
            for holding in account.holdings
            if holding.underlying and holding.price > 0
        )
        siblings = tuple(other for other in owned if other.name != account.name)
        swing = weighted / float(account.exposure or 1)
        key_step = bad_key.step(self.name) if bad_key else None
        return MarginState(account, advice, swing, siblings=siblings, key_step=key_step)

    def _swing(self, holding: MarginHolding) -> float:
        """Record a holding's price, and return the swing of its market.

        Markets of one underlying are kept apart, because a dated future's premium is no move.
        Peaks and a recent price are stored, so that commands and restarts see the same swing.
        """
        market = holding.symbol if holding.kind == "perp" else f"{holding.kind} {holding.symbol}"
        peak_key, price_key = (f"{kind} {self.name} {market}" for kind in ("swing", "price"))
        store, now, price = self.context.store, float(int(self.clock())), float(holding.price)
        stored = store.cached_response(price_key)
        if (swing := self._swings.get(market)) is None:
            swing = self._swings[market] = Swing(store.cached_response(peak_key) or (0.0, 0.0))
            swing.add(*(stored or (now, price)))
        before, value = swing.peak, swing.add(now, price)
        if swing.peak != before:
            store.cache_response(peak_key, *swing.peak)
        if not stored or abs(now - stored[0]) >= PRICE_STORED_S:
            store.cache_response(price_key, now, price)
        return value

    def state_of(self, key: bytes) -> MarginState:
        """Return an account's state at the last reading."""
        state = self.latest[key][1].state
        assert isinstance(state, MarginState)
        return state

    async def confirm(self, rescues: Sequence[Rescue]) -> set[bytes]:
        """Return all ids, because an exchange has no reorgs."""
        return {rescue.id for rescue in rescues}

    async def _signed(self, draft: Rescue) -> Rescue | str:
        try:
            marked = draft.changed(venue=self.name, outgoing=draft.source.startswith(PROFIT))
            return await self.sign(marked)
        except (ValueError, RemoteFault) as error:
            return str(error)

    async def prepare(self, drafts: Sequence[Rescue]) -> list[Rescue | str]:
        """Sign each draft."""
        prepared = [await self._signed(draft) for draft in drafts]
        self._never_sent.update(rescue.id for rescue in prepared if isinstance(rescue, Rescue))
        return prepared

    async def rehearse(self, draft: Rescue) -> str:
        """Sign a draft and discard it. An exchange cannot simulate an action."""
        signed = await self._signed(draft)
        return signed if isinstance(signed, str) else ""

    async def execute(self, rescue: Rescue) -> None:
        """Send a stored action, unless that could repeat it or it has expired."""
        first, action = rescue.id in self._never_sent, action_of(rescue)
        self._never_sent.discard(rescue.id)
        if first and rescue.method is RescueMethod.UNWIND and rescue.account in self.latest:
            before = self.state_of(rescue.account)
            self._orders[rescue.id] = _Reduction(rescue.id, rescue.account, rescue.source, before)
        expired = 0 < rescue.deadline < self.clock()
        if self.context.live and (first or (self.rejects_duplicates and not expired)):
            try:
                refusal = await self.send(action)
            except RemoteFault as fault:
                self._send_failures[rescue.id] = str(fault)
                raise
            response = ActionResponse(refusal, certain=first, at=self.clock())
            self._responses[rescue.id] = response, CLOCK.now()


def released_margin(before: MarginAccount, after: MarginAccount) -> int:
    """Return the µUSD that left an isolated position when it shrank, without the order's cost."""
    if not after.holdings:
        return 0
    (old,), (new,) = before.holdings, after.holdings
    # The price may have moved before or after the fill. The smaller result is certain.
    gain = min(size * (new.price - old.price) for size in (old.size, new.size))
    cost = abs(old.size - new.size) * new.price * REDUCE_PPM / PPM
    return int(max(before.equity + gain - cost - after.equity, ZERO) * PPM)


def _marked_outdated(state: MarginState, before: MarginAccount) -> MarginState:
    """Mark a state that lacks an action, unless its distance has halved since before that action.

    The action may have had no effect, and was not sized for such a move.
    """
    old, new = before.distance, state.account.distance
    has_halved = old is not None and new is not None and new < old - abs(old) / 2
    return state if has_halved else replace(state, outdated=True)


def _lacks(state: MarginState, before: MarginAccount, added: int) -> bool:
    """Return whether an isolated position shows less than a tenth of some added µUSD.

    Less may have been free to add. Prices do not change a position's equity minus its value.
    """
    old, new = (
        account.equity - sum(holding.value for holding in account.holdings)
        for account in (before, state.account)
    )
    return abs(new - old) * PPM * 10 < added


def with_action(draft: Rescue, action: SignedAction, **fields: object) -> Rescue:
    """Return a rescue that carries an action. JSON keeps the order of its keys."""
    return draft.changed(action=json.dumps(action).encode(), **fields)


def action_of(rescue: Rescue) -> SignedAction:
    """Return the action that a rescue carries."""
    action: SignedAction = json.loads(rescue.action)
    return action


def account_name(account: GuardedAccount) -> str:
    """Return which of its owner's accounts it is: the part of its venue after the slash."""
    return account.venue.partition("/")[2] or "cross"


def margin_source(
    source_id: str, name: str, seconds: int, reserve: str, unusable: str
) -> FundingSource:
    """Return a funding source that adds margin from a reserve at the venue itself."""
    return FundingSource(
        RescueMethod.REPAY, source_id, name, capacity=NO_DEBT, seconds=seconds, reserve=reserve,
        unusable=unusable, wording=ADD_MARGIN,
    )  # fmt: skip


@dataclass(frozen=True, slots=True)
class ReduceOrder:
    """A reduce-only order: its side, size in the underlying, and worst price per venue unit."""

    buy: bool
    size: Decimal
    limit: Decimal


def reduce_order(
    section: TradingSection,
    holding: MarginHolding,
    amount: int,
    minimum: Decimal,
    multiple: int,
    limit: Decimal = ZERO,
) -> ReduceOrder:
    """Return the order that closes `amount` µUSD of a position, in whole lots.

    Its value is at least `minimum` dollars, and it never exceeds the position. The venue quotes
    prices for `multiple` units of the underlying. `limit` is the worst price of one unit that the
    plan accepts, or 0.
    """
    lot = holding.lot or abs(holding.size)
    lots = (Decimal(amount) / PPM / holding.price / lot).to_integral_value()
    fewest = (minimum / holding.price / lot).to_integral_value(ROUND_CEILING)
    whole = abs(holding.size) // lot * lot if holding.kind == "spot" else abs(holding.size)
    size, buy = min(max(lots, fewest, Decimal(1)) * lot, whole), holding.size < 0
    limits = filter(None, (section.limit(holding.price, buy=buy), limit))
    return ReduceOrder(buy, size, (min(limits) if buy else max(limits)) * multiple)


def withdrawals_of(
    venue: str, move_profit: MoveProfit | None, state: MarginState, unusable: str = ""
) -> dict[str, ProfitRoute]:
    """Return the withdrawals that the configuration allows from an account."""
    if move_profit is None or state.account.isolated:
        return {}
    unusable = unusable or state.account.unsupported or state.account.mismatch
    return {
        partner: ProfitRoute(
            FundingSource(
                RescueMethod.TRANSFER, f"{PROFIT} {venue} {partner}", f"profit at {venue}",
                state.spare_margin(), WITHDRAWAL_S, unusable=unusable,
            ),
            move_profit.daily_limit * PPM,
            read_address(address) if partner == venue else b"",
        )
        for partner, address in move_profit.destinations.items()
    }  # fmt: skip


def withdrawn(rescue: Rescue, now: float, detail: str) -> RescueProgress:
    """Return the progress of a withdrawal that has left. Its arrival is not observed."""
    waited = now >= rescue.began_s + WITHDRAWAL_S
    return RescueProgress(
        rescue, Phase.DONE if waited else Phase.IN_TRANSIT, debited=True, detail=detail
    )
