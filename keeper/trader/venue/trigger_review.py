"""Check new triggers, and trades beside existing ones, before anything is sent."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from keeper.common.errors import FlowkeeperError
from keeper.snapshot.queries.outcomes import RequestKind
from keeper.trader.account.markets import Market
from keeper.trader.account.statement import Statement, read_statement
from keeper.trader.account.triggers import (
    LOCAL_STOP,
    NO_TRIGGERS,
    TriggerPrices,
    has_triggers,
    refuse_ending,
    refuse_reached,
    require_triggers,
)
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection
from keeper.trader.venue.flow_triggers import refuse_beside_flow
from keeper.trader.venue.trigger_limits import gwei_text, limit_of
from keeper.trader.venue.trigger_outlook import TriggerDanger, TriggerOutlook

NO_GUARANTEE = (
    "a stop loss or take profit guarantees no price: its close is priced after it has fired,"
    " and it misses a brief touch"
)
NewTriggers = Sequence[tuple[Market, int, TriggerPrices]]
"""For each position: its market, its signed size or side, and the prices of its triggers."""


@dataclass
class TriggerReview:
    """The notes for the trader. The `cautions` warn of a loss.

    With `keeps_triggers`, the last trade adds to a position whose triggers are meant to cover it.
    """

    notes: list[str] = field(default_factory=list)
    cautions: list[str] = field(default_factory=list)
    keeps_triggers: bool = False

    def lines(self) -> list[str]:
        """Return them for a terminal."""
        return [*(f"warning: {text}" for text in self.cautions), *self.notes]


def unwatched_text(statement: Statement, chain: int) -> str:
    """Return a warning unless a keeper reports that it fires a venue's triggers."""
    if chain in statement.trigger_chains:
        return ""
    cause = statement.silence or "those that answer are older, have no seat, or cannot do it now"
    return (
        f"NOT CONFIRMED: no keeper reports that it watches the stops on chain {chain} ({cause});"
        f" {LOCAL_STOP}"
    )


def danger_texts(statement: Statement) -> list[str]:
    """Return how keepers can liquidate an account at the prices of its present triggers."""
    return [danger.text for danger in TriggerOutlook.of(statement).dangers()]


def review_triggers(
    connection: Connection, outlook: TriggerOutlook, changes: NewTriggers, *, force: bool
) -> TriggerReview:
    """Return the review of new triggers. A removal is never refused.

    Raises:
        ConfigError: a venue cannot store them.
        RefusedError: the price has reached one. Or, without `force`, a flow is about to open a
            position, or a trigger would leave one side of a hedge to be liquidated.
    """
    review = TriggerReview()
    earlier = outlook.dangers()
    for market, size, prices in changes:
        _check_prices(connection, market, size, prices)
        outlook = outlook.with_prices(market, size, prices)
    dangers = outlook.dangers()
    review.cautions += [*(danger.text for danger in dangers), *outlook.open_sides()]
    review.cautions += outlook.paired_sides({market.name for market, _, _ in changes})
    limits = {one: limit_of(connection, outlook, one) for one in outlook.triggers}
    review.cautions += [f"{one} {limit.problem}" for one, limit in limits.items() if limit.problem]
    chains = sorted({market.chain.id for market, _, prices in changes if prices.sets_any})
    if not chains:
        return review
    if not force:
        refuse_beside_flow(connection)
        _refuse_one_sided(dangers, earlier)
    if not outlook.is_known:
        review.cautions.append("the margin at the triggers' prices is unknown, and was not checked")
    for chain in chains:
        own = [limit for one, limit in limits.items() if one.chain == chain]
        if warning := unwatched_text(outlook.statement, chain):
            review.cautions.append(warning)
        elif not any(limit.problem for limit in own):
            most = min(filter(None, (limit.max_gas_price_wei for limit in own)), default=0)
            gas = f", up to a gas price of {gwei_text(most)}" if most else ""
            review.notes.append(
                f"keepers watch it on chain {chain}, also while you are offline{gas}"
            )
    review.notes.append(NO_GUARANTEE)
    return review


def _refuse_one_sided(dangers: Sequence[TriggerDanger], earlier: Sequence[TriggerDanger]) -> None:
    for danger in dangers:
        if danger.is_one_sided and danger not in earlier:
            raise RefusedError(
                danger.text,
                remedy="deposit collateral, lessen the risk with a trigger on both sides (`keeper"
                " trade account triggers --both-sides`), or accept it with --force, which"
                " `keeper trade account order` and `triggers` take",
            )


def _check_prices(connection: Connection, market: Market, size: int, prices: TriggerPrices) -> None:
    if prices != NO_TRIGGERS:
        require_triggers(connection, market.chain)
        refuse_reached(prices, market.chain.id, size, market.price_e8)


def review_trades(
    connection: Connection,
    trades: Sequence[tuple[Market, int]],
    prices: TriggerPrices = NO_TRIGGERS,
    *,
    force: bool = False,
    statement: Statement | None = None,
) -> TriggerReview:
    """Return the review of signed changes of positions. The last one sets triggers at `prices`.

    Raises:
        ConfigError, RefusedError: as `review_triggers`. An opening is also refused while a
            trigger closes its position, and without `force` if it leaves a hedge to be liquidated.
    """
    if not trades or not any(has_triggers(connection, chain) for chain in connection.venues):
        for market, change in trades[-1:]:
            _check_prices(connection, market, change, prices)
        return TriggerReview()
    try:
        statement = statement or read_statement(connection)
    except FlowkeeperError as error:
        if prices.sets_any:
            raise
        return TriggerReview(cautions=[f"the effect on the account's stops is unknown: {error}"])
    before = TriggerOutlook.of(statement.after_requests({RequestKind.LEND, RequestKind.WITHDRAW}))
    outlook = before
    for market, change in trades:
        outlook = outlook.after_trade(market, change)
    last, last_change = trades[-1]
    review = review_triggers(connection, outlook, [(last, last_change, prices)], force=force)
    after = outlook.with_prices(last, last_change, prices)
    for market in dict.fromkeys(market for market, _ in trades):
        _add_changes(review, market, before, after)
    size = after.size_at(last)
    if size * last_change > 0:  # an opening
        if not force:
            _refuse_one_sided(after.dangers(), before.dangers())
        if present := outlook.triggers_at(last):
            kept = [one for one in present if one.is_fired or one in after.triggers]
            review.keeps_triggers = bool(kept) and not prices.stop_e8
            if review.keeps_triggers:
                refuse_ending(kept, last.name, last.price_e8)
    return review


def _add_changes(
    review: TriggerReview, market: Market, before: TriggerOutlook, after: TriggerOutlook
) -> None:
    """Add what the trades do to the triggers of the position at one venue."""
    old = before.triggers_at(market)
    new = after.triggers_at(market)
    held = before.size_at(market)
    size = after.size_at(market)
    has_grown = size * held <= 0 < abs(size) or abs(size) > abs(held)
    for trigger in old:
        if trigger.is_fired:
            review.cautions.append(f"{trigger} has fired, and its close comes before this order")
        elif trigger not in new:
            review.notes.append(f"{trigger} ends")
        else:
            review.notes.append(f"{trigger} stays, and applies to the position's new size")
    had_stop = any((one.market, one.kind) == (market.name, "stop") for one in before.triggers)
    if had_stop and has_grown and not any(one.kind == "stop" for one in new):
        review.cautions.append(f"the new position on chain {market.chain.id} has no stop loss")
