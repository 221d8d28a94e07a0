"""Report work that the network has not got to, with the limit that holds it back.

A backlog is either of unhealthy accounts without an award, or of decisions whose queue is full.
"""

from collections.abc import Callable, Iterator

from keeper.common.clock import CLOCK, Clock, Instant
from keeper.common.condition import Condition, Remedy, bad, ok, unknown
from keeper.common.formatting import chain_name, count, truncated_dollars
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, ChainId, symbol_text
from keeper.contracts.records.positions import system_accounts
from keeper.margin import columns
from keeper.margin.breaker import GLOBAL_SCOPE, BreakerLevel, RestrictedAction, levels_on_chain
from keeper.network.status.snapshots import SnapshotRoutes
from keeper.settings.rules import rules_of
from keeper.snapshot import block_rate
from keeper.snapshot.bounds import full_queues
from keeper.snapshot.clearing import breakers
from keeper.snapshot.competition.state import decode as decode_awards
from keeper.snapshot.competition.turns import chains_at_sending_limit, keepers_at_limit
from keeper.snapshot.derive import EpochSetting, Snapshot

MAX_WAIT_S = 60.0
"""An unhealthy account that has no award after this time is a backlog."""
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
        self, snapshots: Callable[[], SnapshotRoutes | None], clock: Clock = CLOCK
    ) -> None:
        self._snapshots, self._clock = snapshots, clock
        self._waiting: dict[bytes, Instant] = {}
        """Unhealthy account without an award → when it was first seen so, the oldest first."""
        self._view = -1

    def conditions(self) -> Iterator[Condition]:
        """Yield the current conditions."""
        if (snapshots := self._snapshots()) is None or snapshots.newest is None:
            yield from (unknown("backlog", subject) for subject in ("liquidations", "decisions"))
            return
        setting, snapshot, now = snapshots.setting, snapshots.newest, self._clock.now()
        if snapshot.header.view != self._view:
            waiting = _without_award(setting, snapshot)
            kept = {
                account: since for account, since in self._waiting.items() if account in waiting
            }
            self._waiting = kept | dict.fromkeys(sorted(waiting - kept.keys()), now)
            self._view = snapshot.header.view
        oldest, since = next(iter(self._waiting.items()), (b"", now))
        if now - since < MAX_WAIT_S:
            yield ok("backlog", "liquidations")
        else:
            cause, remedy = _cause(setting, snapshot, oldest)
            waiting_text = count(len(self._waiting), "unhealthy account")
            text = f"{waiting_text} without an award, the oldest for {now - since:.0f} s: {cause}"
            yield bad("backlog", "liquidations", text, remedy)
        yield _queue_condition(setting, snapshot)


def _without_award(setting: EpochSetting, snapshot: Snapshot) -> set[bytes]:
    book = snapshot.book
    if not book.columns.unhealthy.any():
        return set()
    is_large = book.exact(columns.MMR) >= MIN_MARGIN_UUSD
    traders = book.without(system_accounts(setting.network))
    awards = decode_awards(snapshot.state.rules["award"]).awards
    unhealthy = set(book.select(book.columns.unhealthy & traders & is_large))
    return unhealthy.difference(award.task.target.account for award in awards)


def _full(setting: EpochSetting, snapshot: Snapshot) -> list[tuple[str, ChainId]]:
    parameters, rules = snapshot.parameters(setting), rules_of(setting.rule_set)
    return full_queues(setting.network, parameters, rules, snapshot.state.outstanding)


def _queue_condition(setting: EpochSetting, snapshot: Snapshot) -> Condition:
    clauses, remedies = [], []
    for kind, chain in _full(setting, snapshot):
        name, parameter = _QUEUES.get(kind, (f"{kind} decisions", ""))
        clauses.append(f"the queue of {name} on {chain_name(chain)} is full")
        if parameter and rules_of(setting.rule_set).chain_queues:
            remedies.append(_raise(parameter))
    if not clauses:
        return ok("backlog", "decisions")
    cause = f"{', '.join(clauses)}, so further ones wait for a final block"
    return bad("backlog", "decisions", cause, *dict.fromkeys(remedies))


def _cause(setting: EpochSetting, snapshot: Snapshot, account: bytes) -> tuple[str, Remedy]:
    """Return what keeps an account from an award."""
    parameters, state = snapshot.parameters(setting), decode_awards(snapshot.state.rules["award"])
    network = setting.network
    now_s = (network.genesis_time_ms + snapshot.header.tick * network.tick_ms) // 1000
    if not network.contracts.counts_seconds:
        now_s = 0  # those contracts count blocks
    has_task = any(task.target.account == account for task in state.tasks)
    for leg in () if has_task else snapshot.legs[account]:
        if (
            leg.kind is LegKind.PERP
            and leg.size
            and (found := _limit(setting, snapshot, leg, now_s))
        ):
            return found
    rates = snapshot.state.rules.get(block_rate.STATE_KEY, b"")
    block_ms = {block.chain: block_rate.block_ms(rates, block) for block in snapshot.header.cut}
    if now_s and rules_of(setting.rule_set).counts_awards_in_turn:
        for chain in sorted(chains_at_sending_limit(state.awards, block_ms, now_s)):
            if any(
                leg.chain == chain and leg.kind is LegKind.PERP for leg in snapshot.legs[account]
            ):
                text = f"keepers have won all that they can send on {chain_name(chain)} in a turn"
                return text, Remedy("If this recurs, the network needs more bidding members.")
    if full := keepers_at_limit(state.awards, parameters, rules_of(setting.rule_set), now_s):
        limit = parameters.competition.open_awards
        text = f"{count(len(full), 'keeper')} at the limit of {limit} open awards"
        return text, _raise("competition.open_awards")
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
    board = breakers.decode(snapshot.state.rules["breakers"]).board
    levels = levels_on_chain(board, leg.chain, parameters.margin.chain_of[leg.chain].bridge_class)
    level = max(
        levels.get((scope, RestrictedAction.LIQUIDATE), BreakerLevel.CLOSED)
        for scope in (GLOBAL_SCOPE, leg.market)
    )
    if level >= BreakerLevel.STOP:
        return f"a circuit breaker stops liquidations of {place}", _BREAKERS
    if ("Award", leg.chain) in _full(setting, snapshot):
        return f"the queue of liquidations on {chain_name(leg.chain)} is full", _AUCTIONS
    liquidation, is_slowed = parameters.liquidation, level == BreakerLevel.SLOW
    limit = liquidation.window_value * (parameters.breakers.slow_window_ppm if is_slowed else PPM)
    follows_views = rules_of(setting.rule_set).window_follows_views
    current = now_s // liquidation.window_blocks if follows_views else 0
    for chain, symbol, window, used in decode_awards(snapshot.state.rules["award"]).windows:
        is_current = window >= current and (chain, symbol) == (leg.chain, leg.market)
        if is_current and 10 * used >= 9 * limit // PPM:  # the rest may be too small for a task
            text = f"{place} has reached its limit of {truncated_dollars(limit // PPM)}"
            text += f" liquidated in {liquidation.window_blocks} s"
            if is_slowed:
                return f"{text}, which a circuit breaker has lowered", _BREAKERS
            return text, _raise("liquidation.window_value")
    return None
