"""Keep an account's health above a floor: deposit from the wallet, then reduce positions.

This is the "monitor" step of the trader's client (`keeper trade intent protect`).
Margin spans all chains, so a deposit on any chain helps and no bridge is needed.

Health is equity divided by the maintenance margin requirement. A step's `terms` are its inputs, and
its `result` is its saved progress.
"""

import time
from collections.abc import Callable

from keeper.common.amounts import dollars
from keeper.common.clock import CLOCK
from keeper.common.errors import FlowkeeperError
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, ceil_div, symbol_text
from keeper.flows.client import perps, vault
from keeper.flows.client.account import MarginInputs, read_account
from keeper.flows.client.closing import changes_are_final, liquidation_warning
from keeper.flows.client.connection import Connection
from keeper.flows.client.errors import RefusedError, StillPendingError
from keeper.flows.client.intent import IntentStep
from keeper.flows.client.keepers_view import KeepersMargin
from keeper.flows.deleverage import Reducer
from keeper.flows.migration import collateral_shortfall
from keeper.margin.engine import AccountMargin
from keeper.margin.marks import Unpriced

POLL_S = 3.0


def monitor(connection: Connection, step: IntentStep, report: Callable[[str], None]) -> str:
    """Protect the account until the step's end, and return a summary.

    `report` saves the step and records the current condition. A failed round is reported and
    retried, because giving up would leave the account unprotected.

    Raises:
        RefusedError: the health was below the floor or unknown at the end, or keepers could still
            liquidate the account.
    """
    result = step.result
    result.setdefault("until", CLOCK.unix_s() + step.terms["duration_s"])
    result.setdefault("deposited_uusd", 0)
    result.setdefault("reductions", 0)
    result.setdefault("unprotected_checks", 0)
    step.state = "sent"
    final = KeepersMargin(connection)
    while True:
        doubt = ""
        try:
            last_error, inputs = _round(connection, step, report)
            if CLOCK.unix() >= result["until"]:
                final.forget()
            if not last_error and inputs.state.positions:
                last_error, doubt = _judge_final(final.read(inputs), step.terms["floor_ppm"])
        except FlowkeeperError as error:
            last_error = str(error)
        summary = (
            f"deposited {dollars(result['deposited_uusd'])}; reductions: {result['reductions']}"
        )
        if last_error:
            result["unprotected_checks"] += 1
        elif result["unprotected_checks"]:
            summary += f"; unprotected at {result['unprotected_checks']} earlier checks"
        if doubt:
            summary = f"NOT CONFIRMED: {doubt}; {summary}"
        condition = summary if doubt else f"the health is above the level; {summary}"
        report(f"NOT PROTECTED: {last_error}" if last_error else condition)
        if CLOCK.unix() >= result["until"]:
            if last_error:
                raise RefusedError(f"{last_error}; {summary}")
            return summary
        time.sleep(min(POLL_S, max(0.0, result["until"] - CLOCK.unix())))


def _judge_final(margin: AccountMargin | None, floor: int) -> tuple[str, str]:
    """Return an error and a doubt about the margin that keepers see. At least one is empty."""
    if margin is None:
        return "", "the health that keepers see is unknown, because a final block cannot be read"
    seen = (
        f"keepers see a health of {margin.health_ppm / PPM:.2f} until the latest deposits and"
        " trades are final"
    )
    if not margin.healthy:
        return f"{seen}, and can liquidate the account", ""
    return "", seen if margin.health_ppm < floor else ""


def _round(
    connection: Connection, step: IntentStep, report: Callable[[str], None]
) -> tuple[str, MarginInputs]:
    """Restore the health if necessary. Return why it is still too low, and the last reading."""
    floor, inputs = step.terms["floor_ppm"], read_account(connection)
    if inputs.state.equity_uusd is None:
        return "the health is unknown because a price is missing", inputs
    health = inputs.state.health_ppm
    if health is None or health >= floor:
        return "", inputs
    problems = _deposit(connection, step, inputs, report)
    # Asked before the account is read, so that an order that is mined meanwhile is seen.
    is_unmined = step.terms["reduce"] and _has_unmined_order(connection, inputs)
    inputs = read_account(connection)
    health = inputs.state.health_ppm
    if health is not None and health < floor and step.terms["reduce"]:
        if is_unmined or any(venue.pending_orders for venue in inputs.state.venues):
            problems.append("earlier orders are still pending")
        else:
            problems += _reduce(connection, step, inputs)
        inputs = read_account(connection)
        health = inputs.state.health_ppm
    if health is None or health >= floor:
        return "", inputs
    causes = "; ".join(problems) or "the budget or the wallet is exhausted"
    return f"the health is {health / PPM:.2f}: {causes}", inputs


def _deposit(
    connection: Connection, step: IntentStep, inputs: MarginInputs, report: Callable[[str], None]
) -> list[str]:
    """Deposit from the wallets, smallest haircut first, and return the errors.

    A token's `rate` values it: µUSD = amount · price / divisor. `weight` is the share of that
    value, in ppm, that counts as collateral.
    """
    state, result, problems = inputs.state, step.result, []
    missing = collateral_shortfall(
        state.equity_uusd or 0, state.requirement_uusd or 0, step.terms["target_ppm"]
    )
    sources = []
    for balance in state.balances:
        chain = connection.chain(balance.chain)
        token = connection.token(chain, balance.token)
        try:
            rate = inputs.engine.marks.rate(
                Leg(chain.id, chain.vault, token.asset, LegKind.COLLATERAL, 1)
            )
        except Unpriced:
            continue
        if balance.wallet and rate.weight:
            sources.append((rate, chain, token, balance.wallet))
    for rate, chain, token, wallet_balance in sorted(sources, key=lambda source: -source[0].weight):
        budget = step.terms["budget_uusd"] - result["deposited_uusd"]
        needed = ceil_div(missing * PPM * rate.divisor, rate.weight * rate.price)
        amount = min(wallet_balance, needed, budget * rate.divisor // rate.price)
        if amount <= 0:
            continue
        value = ceil_div(amount * rate.price, rate.divisor)
        # Saved before sending: a deposit with an unknown outcome must count against the budget.
        result["deposited_uusd"] += value
        report(f"the health is {(state.health_ppm or 0) / PPM:.2f}; depositing {dollars(value)}")
        try:
            vault.deposit(connection, chain, token, amount)
        except RefusedError as error:
            result["deposited_uusd"] -= value
            problems.append(str(error))
            continue
        except FlowkeeperError as error:
            problems.append(str(error))
            continue
        missing -= value * rate.weight // PPM
    return problems


def _has_unmined_order(connection: Connection, inputs: MarginInputs) -> bool:
    """Return whether an order that was sent earlier may still be mined, and reduce a position."""
    targets = {to for to, _ in connection.pending.calls()} if connection.pending else None
    return any(
        connection.has_unmined(chain)
        for chain in {position.chain for position in inputs.state.positions}
        if targets is None or connection.address(connection.chain(chain), "Perps") in targets
    )


def _reduce(connection: Connection, step: IntentStep, inputs: MarginInputs) -> list[str]:
    """Execute the next step of a reduction, and return what keeps it from reaching the target."""
    markets = {
        leg: perps.read_market(connection, connection.chain(leg.chain), symbol_text(leg.market))
        for leg in inputs.legs
        if leg.kind is LegKind.PERP and leg.size
    }
    fees = {(leg.chain, leg.market): market.fee_ppm for leg, market in markets.items()}
    reducer, target = Reducer(inputs.engine, inputs.legs, fees), step.terms["target_ppm"]
    reduction = reducer.next_step(list(markets), target, is_final=False)
    if is_final := not reduction.reaches_target and changes_are_final(connection, inputs):
        reduction = reducer.next_step(list(markets), target)
    problems, trades = [], []
    if not reduction.reaches_target:
        problems.append("the next reduction waits until earlier deposits and trades are final")
        if reduction.gain <= sum(markets[leg].fill_fee or 0 for leg, _ in reduction.closes):
            return ["no reduction is safe without more collateral"] if is_final else problems
    orders = [(markets[leg], size) for leg, size in reduction.closes]
    if not is_final and (warning := liquidation_warning(connection, inputs, orders)):
        return [warning]
    for market, size in orders:  # placed before any wait, so that hedges shrink together
        try:
            trades.append(perps.place_order(connection, market, size, close=True))
        except FlowkeeperError as error:
            problems.append(str(error))
    for trade in trades:
        try:
            perps.wait_for_fill(connection, trade)
            step.result["reductions"] += 1
        except (RefusedError, StillPendingError) as error:
            problems.append(str(error))
    return problems
