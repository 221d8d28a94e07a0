"""Report work that the network has not got to, with the limit that holds it back.

A backlog is either of unhealthy accounts, or of decisions whose queue is full. An account waits
until a chain's head shows an execution that restores its health. An award alone does not count.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import filterfalse, islice

import trio

from keeper.chain.index.watcher import Watcher
from keeper.chain.port import Call
from keeper.chain.reads import read
from keeper.common.amounts import truncated_dollars
from keeper.common.condition import Condition, Remedy, bad, ok, unknown
from keeper.common.errors import RemoteFault
from keeper.common.formatting import chain_name, count
from keeper.common.legs import Leg, LegKind
from keeper.common.schedule import Schedule, keep_running
from keeper.common.timing.clock import CLOCK, Clock, Instant
from keeper.common.units import PPM, ChainId, symbol_text
from keeper.contracts import selector
from keeper.contracts.records.positions import system_accounts
from keeper.margin import columns
from keeper.margin.breaker import GLOBAL_SCOPE, BreakerLevel, RestrictedAction, levels_on_chain
from keeper.margin.engine import Engine
from keeper.network.status.snapshots import SnapshotRoutes
from keeper.settings.network import ChainSpec
from keeper.snapshot import block_rate
from keeper.snapshot.bounds import full_queues
from keeper.snapshot.clearing.breakers import breakers_in
from keeper.snapshot.clearing.valuation import covers_in, under_notice
from keeper.snapshot.competition.state import auctions_in
from keeper.snapshot.competition.tasks.close_plan import after_close
from keeper.snapshot.competition.tasks.feed_checks import (
    lacks_closing_price,
    unhealthy_at_all_feeds,
)
from keeper.snapshot.competition.tasks.task import LiquidationTask, Target
from keeper.snapshot.competition.turns import chains_at_sending_limit, keepers_at_limit
from keeper.snapshot.types import EpochSetting, Snapshot

MAX_WAIT_S = 60.0
"""An unhealthy account that still waits after this time is a backlog."""
CHECK_S, MAX_EVALUATED = 10.0, 256
"""The time between two checks, and the liquidated accounts of lowest health that one evaluates."""
MIN_MARGIN_UUSD = 100 * PPM
"""Accounts with a smaller maintenance margin do not count: their bonus may not pay for its gas."""
_QUEUES = {
    "Award": ("liquidations", "competition.awards_per_hour"),
    "Credit": ("credits", "clearing.credits_per_hour"),
    "Release": ("withdrawals", "clearing.releases_per_hour"),
    "Transfer": ("transfers", "clearing.transfers_per_hour"),
}
"""Kind of decision → its name for the operator, and the parameter that sizes its queue."""
_AUCTIONS = Remedy("See the tasks, bids and awards:", "keeper network auction list")
_BREAKERS = Remedy("See when the breaker resets:", "keeper audit breaker explain")


def _raise(parameter: str) -> Remedy:
    return Remedy(f"If this recurs, propose a higher `{parameter}` to the other members.")


class BacklogConditions:
    """Reports the backlogs of the newest view. `snapshots` returns None between epochs."""

    def __init__(
        self,
        snapshots: Callable[[], SnapshotRoutes | None],
        clock: Clock = CLOCK,
        watchers: Mapping[ChainId, Watcher] | None = None,
    ) -> None:
        self._snapshots, self._clock, self._watchers = snapshots, clock, watchers or {}
        self._waiting: dict[bytes, Instant] = {}
        """Account that waits for a liquidation → when it was first seen so, the oldest first."""
        self._done: dict[bytes, int] = {}
        """Task that a chain's head shows as executed or voided → the position's size there.

        A voided award has closed nothing, and a winner may close only half of its award.
        """
        self._checks = Schedule(clock=clock)
        self._explained: tuple[object, tuple[str, Remedy]] | None = None
        """The last cause with its inputs. Finding it reads every open award."""

    async def run(self) -> None:
        """Follow the executions of open awards until cancelled."""
        await keep_running("backlog", self.read_executions)

    async def read_executions(self) -> float:
        """Ask each chain about its open awards that are not known as done. Return the pause."""
        if (snapshots := self._snapshots()) is not None and snapshots.newest is not None:
            awards = auctions_in(snapshots.newest.state.rules).awards
            open_tasks = {award.task.id for award in awards}
            self._done = {task: state for task, state in self._done.items() if task in open_tasks}
            async with trio.open_nursery() as nursery:
                for spec in snapshots.setting.network.chains:
                    tasks = (it.task for it in awards if it.task.target.chain == spec.id)
                    if unknown_tasks := [task for task in tasks if task.id not in self._done]:
                        nursery.start_soon(self._read_states, spec, unknown_tasks)
        return CHECK_S

    async def _read_states(self, spec: ChainSpec, tasks: Sequence[LiquidationTask]) -> None:
        awards, state = spec.contract("Awards") or b"", selector("Awards", "state")
        position, calls = selector("Perps", "position"), []
        for task in tasks:
            at = task.target
            calls += [
                Call(awards, state + task.id),
                Call(at.venue, position + at.account + at.market),
            ]
        with trio.move_on_after(CHECK_S), suppress(RemoteFault):  # they then count as unexecuted
            results = (await read(self._watchers[spec.id].chain, calls)).results
            for task, done, held in zip(tasks, results[::2], results[1::2], strict=True):
                if done.ok and held.ok and any(done.output):
                    self._done[task.id] = int.from_bytes(held.output[:32], signed=True)

    def conditions(self) -> Iterator[Condition]:
        """Yield the current conditions."""
        if (snapshots := self._snapshots()) is None or snapshots.newest is None:
            yield from (unknown("backlog", subject) for subject in ("liquidations", "decisions"))
            return
        setting, snapshot, now = snapshots.setting, snapshots.newest, self._clock.now()
        if self._checks.start_if_due(CHECK_S):
            waiting = _waiting_accounts(setting, snapshot, self._done)
            kept = {at: since for at, since in self._waiting.items() if at in waiting}
            self._waiting = kept | dict.fromkeys(sorted(waiting - kept.keys()), now)
        still = (row for row in self._waiting.items() if row[0] in snapshot.legs)
        oldest, since = next(still, (b"", now))
        if now - since < MAX_WAIT_S:
            yield ok("backlog", "liquidations")
        else:
            inputs = snapshot.header, oldest, len(self._done)
            if self._explained is None or self._explained[0] != inputs:
                self._explained = inputs, _cause(setting, snapshot, oldest, self._done)
            cause, remedy = self._explained[1]
            accounts = count(len(self._waiting), "unhealthy account")
            text = f"{accounts} not liquidated, the oldest for {now - since:.0f} s: {cause}"
            yield bad("backlog", "liquidations", text, remedy)
        yield _queue_condition(setting, snapshot)


def _waiting_accounts(
    setting: EpochSetting, snapshot: Snapshot, done: Mapping[bytes, int]
) -> set[bytes]:
    """Return the unhealthy accounts that no executed award has made healthy."""
    book = snapshot.book
    if not book.columns.unhealthy.any():
        return set()
    is_large = book.exact(columns.MMR) >= MIN_MARGIN_UUSD
    unhealthy = book.columns.unhealthy & is_large & book.without(system_accounts(setting.network))
    now_ms = setting.network.genesis_time_ms + snapshot.header.tick * setting.network.tick_ms
    unhealthy &= ~under_notice(book, covers_in(snapshot.state.rules), now_ms // 1000)
    unhealthy = unhealthy_at_all_feeds(book, snapshot.state.prices, unhealthy)
    left: dict[bytes, dict[Target, int]] = {}
    for award in auctions_in(snapshot.state.rules).awards:
        if (size := done.get(award.task.id)) is not None:
            left.setdefault(award.task.target.account, {})[award.task.target] = size
    engine = Engine(book.marks)

    def at_head(account: bytes, leg: Leg) -> Leg:
        size = left[account].get(Target(leg.chain, account, leg.venue, leg.market), leg.size)
        closed = abs(leg.size) - abs(size)
        return after_close(engine, leg, closed) if closed > 0 else leg

    def is_restored(account: bytes) -> bool:
        legs = [at_head(account, leg) for leg in snapshot.legs[account]]
        margin = engine.margin(engine.rows(legs))
        return margin.healthy or margin.mmr < MIN_MARGIN_UUSD

    liquidated = islice(filter(left.__contains__, book.lowest_health(unhealthy)), MAX_EVALUATED)
    return set(book.select(unhealthy)).difference(left).union(filterfalse(is_restored, liquidated))


def _full(setting: EpochSetting, snapshot: Snapshot) -> list[tuple[str, ChainId]]:
    parameters = snapshot.parameters(setting)
    return full_queues(setting.network, parameters, snapshot.state.outstanding)


def _queue_condition(setting: EpochSetting, snapshot: Snapshot) -> Condition:
    clauses, remedies = [], []
    for kind, chain in _full(setting, snapshot):
        name, parameter = _QUEUES.get(kind, (f"{kind} decisions", ""))
        clauses.append(f"the queue of {name} on {chain_name(chain)} is full")
        if parameter:
            remedies.append(_raise(parameter))
    if not clauses:
        return ok("backlog", "decisions")
    cause = f"{', '.join(clauses)}, so further ones wait for a final block"
    return bad("backlog", "decisions", cause, *dict.fromkeys(remedies))


def _cause(
    setting: EpochSetting, snapshot: Snapshot, account: bytes, done: Mapping[bytes, int]
) -> tuple[str, Remedy]:
    """Return what keeps an account from its liquidation."""
    parameters, state = snapshot.parameters(setting), auctions_in(snapshot.state.rules)
    network = setting.network
    now_s = (network.genesis_time_ms + snapshot.header.tick * network.tick_ms) // 1000
    if not network.contracts.counts_seconds:
        now_s = 0  # those contracts count blocks
    if own := [award for award in state.awards if award.task.target.account == account]:
        name = chain_name(own[0].task.target.chain)
        if any(award.task.id not in done for award in own):
            return f"it has an award that no keeper has executed on {name}", _AUCTIONS
        return f"its next liquidation waits until the last one is final on {name}", _AUCTIONS
    has_task = any(task.target.account == account for task in state.tasks)
    for leg in () if has_task else snapshot.legs[account]:
        if (
            leg.kind is LegKind.PERP
            and leg.size
            and (found := _limit(setting, snapshot, leg, now_s))
        ):
            return found
    rates = block_rate.block_rates_in(snapshot.state.rules)
    block_ms = {block.chain: block_rate.block_ms(rates, block) for block in snapshot.header.cut}
    if now_s:
        for chain in sorted(chains_at_sending_limit(state.awards, block_ms, now_s)):
            if any(
                leg.chain == chain and leg.kind is LegKind.PERP for leg in snapshot.legs[account]
            ):
                text = f"keepers have won all that they can send on {chain_name(chain)} in a turn"
                return text, Remedy("If this recurs, the network needs more bidding members.")
    if full := keepers_at_limit(state.awards, parameters, now_s):
        limit = parameters.competition.open_awards
        text = f"{count(len(full), 'keeper')} at the limit of {limit} open awards"
        return text, Remedy("More keepers can liquidate more at once.")
    if not (locked := sum(award.lock for award in state.awards)):
        return "no keeper with a free bond bids", _AUCTIONS
    bonds = truncated_dollars(locked // parameters.competition.bond_per_unit)
    awards = count(len(state.awards), "open award")
    return f"too few keepers bid, or their bonds are spent; {bonds} locked for {awards}", _AUCTIONS


def _limit(
    setting: EpochSetting, snapshot: Snapshot, leg: Leg, now_s: int
) -> tuple[str, Remedy] | None:
    """Return the limit that gives a position no task, if there is one."""
    parameters, market = snapshot.parameters(setting), symbol_text(leg.market)
    place = f"{market} on {chain_name(leg.chain)}"
    if (price := snapshot.state.prices.get(leg.market)) is None or price.stale:
        return f"the price of {market} is stale", Remedy("Check the feeds:", "keeper doctor")
    if lacks_closing_price(setting.network, snapshot.state.prices, parameters.breakers, leg):
        if setting.network.contracts_on(leg.chain).award_names_price:
            return f"the feeds of {market} disagree", _BREAKERS
        return f"the feed of {place} is too far from the agreed price", _BREAKERS
    board = breakers_in(snapshot.state.rules).board
    levels = levels_on_chain(board, leg.chain, parameters.margin.chain_of[leg.chain].bridge_class)
    level = max(
        levels.get((scope, RestrictedAction.LIQUIDATE), BreakerLevel.CLOSED)
        for scope in (GLOBAL_SCOPE, leg.market)
    )
    if level >= BreakerLevel.STOP:
        return f"a circuit breaker stops liquidations of {place}", _BREAKERS
    if ("Award", leg.chain) in _full(setting, snapshot):
        return f"the queue of liquidations on {chain_name(leg.chain)} is full", _AUCTIONS
    return None
