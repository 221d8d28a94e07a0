"""Decide whether a protection may reduce positions, and by how much, and send the closes."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import cache, partial

from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, symbol_text
from keeper.flows.deleverage import Reducer
from keeper.trader.account.closing import changes_are_final, close_risk
from keeper.trader.account.figure_text import health_text
from keeper.trader.account.markets import Market
from keeper.trader.account.order_queue import OrderQueue, fill_if_unpaid, read_queue
from keeper.trader.account.statement import Statement
from keeper.trader.account.unpaid_gains import with_omitted_gains
from keeper.trader.connection.session import Connection
from keeper.trader.intents.intent import Report
from keeper.trader.intents.steps import MonitorStep
from keeper.trader.protection.closes import PENDING, close_all
from keeper.trader.venue import perps
from keeper.trader.venue.feed_checks import at_best_feeds


def is_below(inputs: Statement, floor: int) -> bool:
    """Return whether a reading has a health, and that health is below the floor."""
    return inputs.state.health_ppm is not None and inputs.state.health_ppm < floor


def obstacle_to_sale(inputs: Statement, floor: int) -> str:
    """Return why no position may be reduced, or an empty text."""
    raised = tuple(_with_allowance(reading, floor) for reading in inputs.readings)
    confirmed = replace(_with_allowance(inputs, floor), readings=raised).confirmed()
    if confirmed and is_below(at_best_feeds(confirmed), floor):
        return ""
    text = "nothing is reduced, because no second source confirms that health"
    plain = inputs.confirmed()
    if confirmed and plain and is_below(at_best_feeds(plain), floor):
        health = health_text(at_best_feeds(confirmed).state.health_ppm or 0)
        return f"{text}; with a small unpaid gain that only keepers know, it would be {health}"
    return text


def _with_allowance(reading: Statement, floor: int) -> Statement:
    """Return a reading with the small gains that it may lack.

    Such a gain delays a sale by at most half of the way from the floor to a liquidation.
    """
    requirement = reading.state.requirement_uusd or 0
    return with_omitted_gains(reading, requirement * (floor - PPM) // (2 * PPM))


def _calls_for_sale(reading: Statement, floor: int) -> bool:
    return is_below(at_best_feeds(_with_allowance(reading, floor)), floor)


def reduce_unless_busy(
    connection: Connection,
    step: MonitorStep,
    inputs: Statement,
    report: Report,
    *,
    is_unmined: bool,
) -> list[str]:
    """Reduce unless an earlier order may still be filled, and return the problems."""
    busy = [connection.chain(one.chain) for one in inputs.state.venues if one.pending_orders]
    queues = [read_queue(connection, chain) for chain in busy]
    problems = [queue.cause for queue in queues if queue.cause]
    counts = [venue.pending_orders for venue in inputs.state.venues if venue.pending_orders]
    # An order that was filled since the account was read counts as pending too.
    if is_unmined or counts != [len(queue.stalled) for queue in queues]:
        problems.append(PENDING)
    else:
        problems += _reduce(connection, step, inputs, queues, report)
    for chain in () if is_unmined else busy:
        fill_if_unpaid(connection, chain)
    return problems


def _reduce(
    connection: Connection,
    step: MonitorStep,
    inputs: Statement,
    queues: Sequence[OrderQueue],
    report: Report,
) -> list[str]:
    """Execute the next step of a reduction, and return what keeps it from reaching the target.

    It leaves out the positions that a stalled order holds up. Of each position it closes no more
    than two readings ask for, so that one keeper cannot enlarge a sale beyond that of the chains.
    """
    stalled = {
        leg
        for leg in inputs.legs
        if any(queue.chain == leg.chain and queue.holds_up(leg.market) for queue in queues)
    }
    markets = {
        leg: perps.read_market(connection, connection.chain(leg.chain), symbol_text(leg.market))
        for leg in inputs.legs
        if leg.kind is LegKind.PERP and leg.size and leg not in stalled
    }
    if not markets and any(queue.stalled for queue in queues):
        return []
    readings = inputs.readings or (inputs,)
    low = [at_best_feeds(one) for one in readings if _calls_for_sale(one, step.terms.floor_ppm)]
    is_final = cache(partial(changes_are_final, connection, inputs))
    plans = [_plan(reading, markets, step.terms.target_ppm, is_final) for reading in low]
    needed = min(2, len(readings))
    plans += [({}, "")] * (needed - len(plans))
    asked = {leg: sorted(sizes.get(leg, 0) for sizes, _ in plans) for leg in markets}
    orders = [(markets[leg], sizes[-needed]) for leg, sizes in asked.items() if sizes[-needed]]
    problems = list(dict.fromkeys(problem for _, problem in plans if problem))
    if not orders:
        return problems or ["the sources disagree on the reduction"]
    if (risk := close_risk(inputs, orders)).is_confirmed and not is_final():
        return [risk.text]
    health = max(reading.state.health_ppm or 0 for reading in low)
    report("acting", f"the health is {health_text(health)}; reducing positions")
    errors = close_all(connection, orders)
    step.progress.reductions += len(orders) - len(errors)
    return problems + errors


def _plan(
    reading: Statement,
    markets: Mapping[Leg, Market],
    target: int,
    is_final: Callable[[], bool],
) -> tuple[dict[Leg, int], str]:
    """Return the sizes to close by one reading, and what keeps them from reaching the target."""
    fees = {(leg.chain, leg.market): market.fee_ppm for leg, market in markets.items()}
    reducer = Reducer(reading.engine, reading.counted_legs, fees)
    reduction = reducer.next_step(list(markets), target, is_final=False)
    if not reduction.reaches_target and is_final():
        reduction = reducer.next_step(list(markets), target)
    if reduction.reaches_target:
        return dict(reduction.closes), ""
    waits = "the next reduction waits until earlier deposits and trades are final"
    if reduction.gain <= sum(markets[leg].fill_fee or 0 for leg, _ in reduction.closes):
        return {}, "no reduction is safe without more collateral" if is_final() else waits
    return dict(reduction.closes), waits
