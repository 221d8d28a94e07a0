"""Describe the controls of the set-up page, and the charts that follow them. No I/O."""

from collections.abc import Collection
from decimal import Decimal
from typing import Any

from keeper.common.amounts import approx_dollars
from keeper.common.formatting import round_up, short
from keeper.common.units import USD
from keeper.guard.discovery.funds import OwnerFunds
from keeper.guard.loans.stop_loss import MIN_STOP_HEALTH_PPM
from keeper.guard.setup.difference import OrderPlan, planner_of
from keeper.guard.setup.facts import LoanFacts, is_sale
from keeper.guard.setup.intent import LoanIntent
from keeper.guard.setup.outlook import Outlook
from keeper.guard.setup.plan import number_text, place_of, stop_loss_problem
from keeper.guard.setup.signing import charts
from keeper.guard.setup.signing.page import outlooks_of
from keeper.guard.setup.text import MAX_SHOWN_FUNDS, amounts_text, funds_text
from keeper.venues.loans.position import Position, TokenPosition


def funds_id(funds: OwnerFunds) -> str:
    """Return the `--funds` text that names exactly these funds."""
    return f"{funds.chain}:0x{funds.token.hex()}"


def open_loans(plan: OrderPlan) -> list[LoanFacts]:
    """Return the accounts about which the owner can decide."""
    return [loan for loan in plan.facts.loans if not loan.is_repaid]


def _used(plan: OrderPlan) -> list[OwnerFunds]:
    return [planned.funds for planned in plan.standing if not is_sale(planned.order)]


def offered_funds(plan: OrderPlan) -> list[OwnerFunds]:
    """Return the funds that a plan uses, and the largest others that some account can use."""
    facts, used = plan.facts, _used(plan)
    planners = [
        planner_of(plan.intent, facts, loan)
        for loan in open_loans(plan)
        if facts.signer == plan.intent.payer or loan.position is None
    ]
    usable = [
        funds
        for funds in facts.found.funds
        if funds.value >= USD and not all(planner.obstacle(funds) for planner in planners)
    ]
    return [one for one in facts.found.funds if one in used or one in usable[:MAX_SHOWN_FUNDS]]


def stopped_collateral(position: Position, chosen: LoanIntent) -> TokenPosition | None:
    """Return the collateral that a stop loss sells: that of the chosen one, or the largest."""
    named = [sale.collateral.lower() for sale in chosen.sales if sale.stop_loss]
    return min(position.collaterals, key=lambda one: one.symbol.lower() not in named, default=None)


def form_of(first: OrderPlan, plan: OrderPlan, ticked: Collection[str] | None) -> dict[str, Any]:
    """Return the form as JSON.

    Args:
        first: the plan with which the page opened. It fixes which controls there are.
        plan: that of the current choices.
        ticked: the ids of the funds, once the owner has chosen them.
    """
    ahead, used = outlooks_of(plan), _used(plan)

    def note(funds: OwnerFunds) -> str:
        if funds in used and ticked is not None and funds_id(funds) not in ticked:
            return "Still used: bridged funds arrive here."
        return "Anyone can send you shares. Is this your vault?" if funds.may_be_gift else ""

    totals = {
        one.funds.asset.value_of(one.order.terms.limits.total) // USD
        for one in plan.standing
        if not is_sale(one.order)
    }
    return {
        "payer": short(plan.facts.signer),
        "loans": [_loan(plan, one, ahead.get(one.account.venue)) for one in open_loans(first)],
        "funds": [
            {
                "id": funds_id(funds),
                "name": funds_text(funds),
                "value": approx_dollars(funds.value),
                "used": funds in used,
                "note": note(funds),
            }
            for funds in offered_funds(first)
        ],
        "total": f"{'≤' if len(totals) > 1 else ''}{max(totals):,}" if totals else "",
    }


def _loan(plan: OrderPlan, loan: LoanFacts, outlook: Outlook | None) -> dict[str, Any]:
    venue, position = loan.account.venue, loan.position
    account = next((o.account for o in plan.planners if o.account.venue == venue), loan.account)
    chosen, limit = plan.intent.of(venue), account.settings.daily_limit
    highest = round_up(max(position.debt if position else 5 * limit, limit, 100 * USD) // USD)
    step = 10 ** (len(str(highest)) - 3)
    state, outcome = charts.outcome(outlook) if outlook else ("unknown", "")
    if chosen.excluded:
        state, outcome = "unknown", "The keeper ignores this position."
    card: dict[str, Any] = {
        "venue": venue, "name": venue, "owes": "An account at an exchange",
        "chart": outlook and charts.chart(outlook), "state": state, "outcome": outcome,
        "daily_limit": f"{limit // USD:,}",
        "limit_range": {"min": step, "max": highest, "step": step},
        "collaterals": [], "stop": None,
    }  # fmt: skip
    if position:
        owes = f"{amounts_text(position.debts)} against {amounts_text(position.collaterals)}"
        card |= {"name": place_of(position), "owes": owes}
        if plan.facts.signer == plan.intent.owner:
            card["collaterals"] = [part.symbol for part in position.collaterals]
            card["stop"] = _stop_control(position, stopped_collateral(position, chosen))
    return card


def _stop_control(position: Position, sold: TokenPosition | None) -> dict[str, Any] | None:
    """Return the prices at which a stop loss comes before the liquidation, if it is possible."""
    debt = position.debts[0]
    if sold is None or not (sold.price and debt.price):
        return None
    now = Decimal(sold.price) / debt.price
    lowest = now * MIN_STOP_HEALTH_PPM / max(position.health_ppm, MIN_STOP_HEALTH_PPM)
    step = Decimal(1).scaleb((now - lowest).adjusted() - 1) / 2
    low, high = (lowest // step + 1) * step, (now // step - 1) * step
    suggested = (low + (high - low) / 3) // step * step
    if low > high or stop_loss_problem(suggested, position, sold)[0]:
        return None
    names_token = len(position.collaterals) > 1 or now < 1
    return {
        "label": f"Stop loss on {sold.symbol}" if names_token else "Stop loss",
        "unit": debt.symbol,
        "suggested": number_text(suggested),
        "range": {"min": f"{low:f}", "max": f"{high:f}", "step": f"{step:f}"},
    }
