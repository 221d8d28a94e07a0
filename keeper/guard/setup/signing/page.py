"""Describe a plan for its owner: the worst cost, the warnings and the exact terms. No I/O."""

from collections.abc import Sequence
from dataclasses import replace

from eth_utils.address import to_checksum_address

from keeper.common.amounts import approx_dollars
from keeper.common.formatting import ratio, sentence
from keeper.guard.orders.model import ZERO, ProtectionOrder
from keeper.guard.sale_cover import default_slippage_ppm
from keeper.guard.setup import text
from keeper.guard.setup.comparison import OrderChange
from keeper.guard.setup.difference import OrderPlan
from keeper.guard.setup.facts import LoanFacts, is_sale
from keeper.guard.setup.outlook import Outlook, outlooks
from keeper.guard.setup.plan import PlannedOrder
from keeper.guard.setup.signing.wallet import WalletPage, WalletRequest
from keeper.venues.loans.search import unsearched


def outlooks_of(plan: OrderPlan) -> dict[str, Outlook]:
    """Return each open loan's outlook by its venue. An excluded loan has no orders."""
    settings = {planner.account.venue: planner.account.settings for planner in plan.planners}
    loans = {}
    for loan in plan.facts.loans:
        if loan.position and not loan.is_repaid:
            venue = loan.account.venue
            orders = [_unused(one, loan) for one in plan.standing if one.account.venue == venue]
            chosen = settings.get(venue, loan.account.settings)
            loans[venue] = loan.position, chosen, orders, loan.spent
    return dict(zip(loans, outlooks(list(loans.values())), strict=True))


def _unused(planned: PlannedOrder, loan: LoanFacts) -> PlannedOrder:
    """Return an order with what earlier rescues have left of its limits."""
    order = planned.order
    signed = next((one for one in loan.signed if one.order == order), None)
    if signed is None:
        return planned
    limits = replace(order.terms.limits, daily=signed.daily_left, total=signed.total_left)
    return replace(planned, order=replace(order, terms=replace(order.terms, limits=limits)))


def plan_page(
    plan: OrderPlan,
    requests: Sequence[WalletRequest] = (),
    changes: Sequence[tuple[str, str]] | None = None,
) -> WalletPage:
    """Return a plan's page. `changes` are the `renewal_rows`, if the caller has read them."""
    orders = list({planned.order: planned for planned in plan.standing}.values())
    ahead, signer = outlooks_of(plan), to_checksum_address(plan.facts.signer)
    if changes is None:
        ending = [order for _, order in plan.ending if orders]
        changes = text.renewal_rows([o.order for o in orders], ending, (), plan.facts.found.funds)
    accounts = [
        text.loan_row(planner.position)
        if planner.position
        else (planner.account.venue, "An account at an exchange.")
        for planner in plan.planners
    ]
    sections = [
        ("What is protected", accounts),
        ("Check your earlier orders", changes),
        ("Your funds", plan.funds_rows()),
        *(
            (
                f"Order {number}: {text.order_title(one)}",
                text.order_rows(one, plan.facts.keeper)
                + _trigger(one, ahead.get(one.account.venue)),
            )
            for number, one in enumerate(orders, 1)
        ),
        ("All orders", _general_terms(signer)),
    ]
    return WalletPage(
        "Protect your positions" if len(plan.facts.loans) > 1 else "Protect your position",
        _risks(orders),
        [(title, rows) for title, rows in sections if rows],
        requests,
        signer,
        plan.is_queued,
        _warnings(plan, has_changes=bool(changes)),
    )


def _swaps(planned: PlannedOrder) -> bool:
    return isinstance(planned.order, ProtectionOrder) and planned.order.swaps


def _risks(orders: Sequence[PlannedOrder]) -> str:
    cost = approx_dollars(sum(map(text.max_cost, orders)))
    lag = " A lagging oracle can add more." if any(map(_swaps, orders)) else ""
    return (
        f"Fees and slippage cost at most {cost}, plus gas.{lag}\n"
        "The contract has not been audited. A fault could lose what you approve."
    )


def _trigger(planned: PlannedOrder, outlook: Outlook | None) -> text.Rows:
    """Return the keeper's own levels, which lie within the order's."""
    if outlook is None or planned.token is None or is_sale(planned.order):
        return []
    levels = f"Below {ratio(outlook.trigger_ppm)}, and restores {ratio(outlook.target_ppm)}."
    return [("Your keeper acts", f"{levels} It starts earlier if it needs a slow bridge.")]


def _general_terms(signer: str) -> text.Rows:
    return [
        ("Custody", f"Your funds stay in {signer} until an order needs them."),
        (
            "Costs",
            "They are stated at today's prices, and without gas. A sale can cost more while its"
            " oracle's price is below the market's.",
        ),
        (
            "Forecast",
            "It counts only these orders, with what is left of today's limits. It assumes a running"
            " keeper and a gradual move. A sudden move past the unguarded price can liquidate the"
            " loan.",
        ),
        ("Revocation", "You can end all orders at any time with `keeper guard revoke`."),
    ]


def sale_warnings(plan: OrderPlan) -> list[str]:
    """Return the clauses on its sales that an owner must see before signing, with any wallet."""
    clauses = []
    for venue in (planned.account.venue for planned in plan.standing if planned.doubt):
        clauses += text.publication_warnings(plan.intent.of(venue)) or [
            "a stop loss sells only as a last resort until you run `keeper guard confirm`"
        ]
    positions = {loan.account.key: loan.position for loan in plan.facts.loans}
    for planned in plan.orders:
        order, position = planned.order, positions[planned.account.key]
        if not (position and isinstance(order, ProtectionOrder) and is_sale(order)):
            continue
        advised_ppm = default_slippage_ppm(position)
        if order.terms.executors and order.slippage_ppm < advised_ppm:
            clauses.append(
                f"a sale with a slippage of {order.slippage_ppm / 10_000:g} % may fail in a crash;"
                f" --slippage {advised_ppm / 10_000:g}% still costs less than a liquidation"
            )
    return list(dict.fromkeys(clauses))


def _warnings(plan: OrderPlan, *, has_changes: bool) -> list[str]:
    clauses = [one.text for one in plan.differences if one.change is OrderChange.CHOOSE]
    clauses += sale_warnings(plan)
    if parts := unsearched(plan.facts.found.failures):
        clauses.append(f"not searched for funds: {', '.join(parts)}")
    if any(map(_swaps, plan.orders)):
        clauses.append("a sale needs a swap route, which the command checks after you sign")
    if any(is_sale(one.order) and one.order.terms.funds.share == ZERO for one in plan.orders):
        clauses.append("to sell at Morpho, you approve all your positions there")
    if has_changes:
        clauses.append("this affects your earlier orders: see the exact terms")
    if plan.intent.payer != plan.intent.owner:
        clauses.append("the payer signs for funds and the borrower for sales, on separate pages")
    return list(map(sentence, clauses))
