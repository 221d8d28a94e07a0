"""Close a hedge in rounds, when closing it at once could make keepers liquidate one side.

Keepers see each chain's closes only when they are final there. A round therefore closes the share
of every position that one side alone can bear, and the next round waits until keepers see it.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial

from keeper.common.formatting import count
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, ChainId, symbol
from keeper.flows.deleverage import Closes, Reducer
from keeper.trader.account.closing import close_risk, closed_legs
from keeper.trader.account.final_state import read_final
from keeper.trader.account.markets import Market
from keeper.trader.account.order_queue import wait_for_orders
from keeper.trader.account.sealed import positions_among
from keeper.trader.account.statement import Statement, read_statement
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection
from keeper.trader.connection.waits import slowest_decision_s
from keeper.trader.intents.steps import UnwindStep
from keeper.trader.venue import perps
from keeper.trader.venue.credit import release_after_close
from keeper.trader.venue.displaced_closes import wait_or_repeat

MAX_ROUNDS = 16
"""Each round takes one finality period, so these take about five hours on Ethereum's rollups."""
Orders = Sequence[tuple[Market, int]]


def planned_rounds(statement: Statement, orders: Orders) -> int:
    """Return the rounds that close some sizes at the present prices; 0 if that cannot be done."""
    for rounds in range(1, MAX_ROUNDS + 1):
        reducer, closes = _reducer(statement, orders)
        if all(margin.healthy for margin in reducer.interim_margins(closes)):
            return rounds
        part = _safe_part(statement, orders)
        statement = _after(statement, part)
        orders = [
            (market, size - closed)
            for (market, size), (_, closed) in zip(orders, part, strict=True)
        ]
    return 0


def unwind(connection: Connection, step: UnwindStep, report: Callable[[str], None]) -> None:
    """Close until the positions have their planned sizes. A resumed step reads what is left.

    Raises:
        RefusedError: a venue cancelled an order, or the account can no longer bear a round.
    """
    terms, progress = step.terms, step.progress
    while True:
        for chain in map(connection.chain, terms.sizes):
            connection.wait_for_unmined(chain.id)
            wait_for_orders(connection, chain)
        orders = connection.wait(
            "keepers to see the account's last trades and deposits",
            lambda: _next_orders(connection, step),
            "resume the intent later",
            extra_s=slowest_decision_s(connection),
            expected_s=slowest_decision_s(connection),
        )
        if not orders:
            progress.outcome = f"closed in {count(progress.rounds, 'round')}"
            for chain in map(connection.chain, terms.sizes):
                release_after_close(connection, chain)
            return
        progress.rounds += 1
        step.record.state = "sent"
        report(f"{step.record.text}; round {progress.rounds}")
        sends = [partial(_close, connection, step, market, size) for market, size in orders]
        trades = [send() for send in sends]  # before any wait, so that both sides shrink together
        for trade, send in zip(trades, sends, strict=True):
            wait_or_repeat(connection, trade, send)


def _close(connection: Connection, step: UnwindStep, market: Market, size: int) -> perps.Trade:
    return perps.place_order(connection, market, size, close=True, worst_e8=_worst(step, market))


def _worst(step: UnwindStep, market: Market) -> int:
    held, _ = step.terms.sizes[str(market.chain.id)]
    return market.worst_price(step.terms.slippage_ppm, buys=held < 0)


def _next_orders(connection: Connection, step: UnwindStep) -> Orders | None:
    """Return the next round, none if nothing is left, or None while it must wait."""
    statement = read_statement(connection, with_requests=False)
    name = step.terms.market
    held = {at.chain: at.size for at in statement.state.positions if at.market == name}
    orders = []
    for chain, (first, last) in step.terms.sizes.items():
        size = held.get(ChainId(int(chain)), 0)
        if size * first > 0 and abs(size) > abs(last):
            market = perps.read_market(connection, connection.chain(chain), name)
            orders.append((market, abs(size) - abs(last)))
    if not (risk := close_risk(statement, orders)).text:
        return orders
    # The chains show when a round is final, so that no keeper can make the next one wait.
    final = read_final(connection, statement.newest)
    if final.unknown or _sizes(final.positions) != _sizes(positions_among(statement.legs)):
        return None
    if step.progress.rounds >= 2 * MAX_ROUNDS or not planned_rounds(risk.reading, orders):
        raise RefusedError(
            f"the account can no longer bear one side alone, even in parts: {risk.text}",
            remedy="deposit collateral, and hold the size again once that is final",
        )
    part = [(market, size) for market, size in _safe_part(risk.reading, orders) if size]
    return None if close_risk(statement, part).is_confirmed else part or None


def _sizes(positions: Iterable[Leg]) -> Mapping[object, int]:
    return {leg.key: leg.size for leg in positions}


def _reducer(statement: Statement, orders: Orders) -> tuple[Reducer, Closes]:
    positions = {
        (leg.chain, leg.market): leg
        for leg in statement.legs
        if leg.kind is LegKind.PERP and leg.size
    }
    keys = [(market.chain.id, symbol(market.name)) for market, _ in orders]
    fees = {key: market.fee_ppm for key, (market, _) in zip(keys, orders, strict=True)}
    closes = tuple(
        (positions[key], size) for key, (_, size) in zip(keys, orders, strict=True) if size
    )
    return Reducer(statement.engine, statement.legs, fees), closes


def _safe_part(statement: Statement, orders: Orders) -> Orders:
    """Return the largest share of the orders that keeps half of the surplus, for price moves."""

    def part(share_ppm: int) -> Orders:
        return [(market, size * share_ppm // PPM) for market, size in orders]

    def is_unsafe(share_ppm: int) -> bool:
        reducer, closes = _reducer(statement, part(share_ppm))
        least = (reducer.before.equity - reducer.before.requirement) // 2
        return any(
            not margin.healthy or margin.equity - margin.requirement < least
            for margin in reducer.interim_margins(closes)
        )

    return part(max(0, bisect_left(range(PPM + 1), True, key=is_unsafe) - 1))


def _after(statement: Statement, orders: Orders) -> Statement:
    fees = {(market.chain.id, symbol(market.name)): market.fee_ppm for market, _ in orders}
    closes = _reducer(statement, orders)[1]
    return replace(statement, legs=closed_legs(statement.engine, statement.legs, closes, fees))
