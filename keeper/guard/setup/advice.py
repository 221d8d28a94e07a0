"""Find the command that ends an account's alert, by planning what it would sign. No I/O."""

import shlex
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from decimal import Decimal
from itertools import product

from keeper.common.amounts import approx_dollars
from keeper.common.condition import Remedy
from keeper.common.errors import ConfigError
from keeper.common.formatting import chain_name, round_up
from keeper.common.units import PPM, USD, ChainId
from keeper.guard.budget import default_limit
from keeper.guard.discovery.funds import OwnerFunds
from keeper.guard.orders.model import PRICE_SCALE, ProtectionOrder
from keeper.guard.planner import MINOR_DIVISOR
from keeper.guard.setup.comparison import Difference, OrderChange
from keeper.guard.setup.difference import OrderPlan, plan_orders, planner_of
from keeper.guard.setup.edits import NONE, IntentEdit
from keeper.guard.setup.facts import LoanFacts, OwnerFacts, is_sale
from keeper.guard.setup.intent import AUTO_FUNDS, ChosenSale
from keeper.guard.setup.limits import one_rescue
from keeper.guard.setup.plan import PlannedOrder, stop_loss_problem
from keeper.guard.status import OrderAdvice
from keeper.venues.loans.position import Position

SIGN = "Sign what has changed:"


@dataclass(frozen=True, slots=True)
class AccountNeed:
    """The running guard's view of one account.

    Args:
        venue: its `--venue`, which differs from the account's while it has no section.
        is_short: its sources do not protect it, or it is not guarded.
        failing: the (chain, token) of the funds none of whose orders works.
        can_sell: false if a quote has shown that a sale of its largest collateral has no route.
        sales_fail: its signed sales cannot pay for an unwind now.
    """

    venue: str
    is_short: bool = False
    failing: Collection[tuple[ChainId, bytes]] = ()
    can_sell: bool = True
    sales_fail: bool = False


def options_text(edit: IntentEdit) -> str:
    """Return the options of an advised edit, quoted for a shell."""
    words = [word for text in edit.funds or () for word in ("--funds", text)]
    words += ["--max", str(edit.daily_limit // USD)] if edit.daily_limit else []
    words += [word for name, value in edit.terms.items() for word in (f"--{name}", str(value))]
    words += ["--sell", edit.sell] if edit.sell else []
    if edit.stop_loss is not None:
        words += ["--stop-loss", f"{edit.stop_loss.normalize():f}" if edit.stop_loss else NONE]
    return shlex.join(words)


def advise(facts: OwnerFacts, loan: LoanFacts, need: AccountNeed) -> OrderAdvice:
    """Return an account's differences, and the step that protects it."""
    venue, intent = loan.account.venue, facts.intent
    plan = plan_orders(intent, facts)
    differences = [one for one in plan.differences if one.venue == venue]
    if any(one.sale for one in differences):  # a new order may make the sale work
        need = replace(need, sales_fail=False)
    if not need.is_short and loan.position and not loan.is_repaid:
        needed = one_rescue(planner_of(intent, facts, loan))
        if plan.covers[venue] * MINOR_DIVISOR < needed:  # new orders would find no funds
            differences = [o for o in differences if o.sale or o.change is OrderChange.CANCEL]
    if (stop := intent.of(venue).suspended_stop) and loan.position and not loan.is_repaid:
        return advise_on_suspension(loan.position, need.venue, stop)
    flaws = [one for one in differences if not one.is_expiry]
    cause = "; ".join(dict.fromkeys(one.text for one in flaws))
    step = _for_sales(facts, loan, differences)
    pays = facts.signer == (intent.payer if loan.position else intent.owner)
    if step is None and need.is_short and pays and not loan.is_repaid:
        step = _for_shortage(facts, loan, need)
    if step is None and differences:
        only_cancels = all(one.change is OrderChange.CANCEL for one in differences)
        step = "Cancel what is left:" if only_cancels else SIGN, IntentEdit()
    if step is None:
        return OrderAdvice()
    text, edit = step
    # Without --venue, one step serves all loans. It must not sign for those that use no orders.
    others = [one for one in facts.loans if one is not loan and one.position]
    is_whole = (
        edit == IntentEdit()
        and loan.position is not None
        and (intent.all_loans or bool(others))
        and all(one.is_repaid or intent.of(one.account.venue).has_orders for one in others)
    )
    remedy = Remedy(text, _command(intent.owner, "" if is_whole else need.venue, edit))
    return OrderAdvice(cause, remedy, degrades=any(one.sale for one in flaws))


def advise_on_suspension(position: Position, venue: str, stop: ChosenSale) -> OrderAdvice:
    """Return the step that renews, replaces or drops the suspended stop loss of a loan."""
    name = stop.collateral.lower()
    sold = next((one for one in position.collaterals if one.symbol.lower() == name), None)
    text = "Give --stop-loss a price that suits this loan, or drop it:"
    edit = IntentEdit(stop_loss=Decimal(0))
    is_same = sold and position.debts[0].token == stop.debt
    if sold and is_same and not stop_loss_problem(stop.stop_loss, position, sold)[0]:
        sell = "" if sold is position.collaterals[0] else sold.symbol
        text = f"Renew it, or drop it with --stop-loss {NONE}{' and no --sell' if sell else ''}:"
        edit = IntentEdit(sell=sell, stop_loss=stop.stop_loss)
    elif sold and is_same and sold.price <= stop.stop_loss * position.debts[0].price:
        text = (
            f"The price of {sold.symbol} has passed the stop. Replace the stop loss by a sale as"
            " the last resort, or give --stop-loss a lower price:"
        )
        edit = replace(edit, sell=sold.symbol)
    elif position.collaterals:  # without the stop loss, the loan may have no order at all
        text = "Give --stop-loss a price that suits this loan, or allow a sale as the last resort:"
        edit = replace(edit, sell=position.collaterals[0].symbol)
    remedy = Remedy(text, _command(position.owner, venue, edit))
    return OrderAdvice(stop.suspension_text, remedy, degrades=True)


def _command(owner: bytes, venue: str, edit: IntentEdit) -> str:
    place = venue and f"--venue {shlex.quote(venue)}"
    words = "keeper guard add", f"0x{owner.hex()}", place, options_text(edit), "--browser"
    return " ".join(filter(None, words))


def _for_sales(
    facts: OwnerFacts, loan: LoanFacts, differences: Sequence[Difference]
) -> tuple[str, IntentEdit] | None:
    """Return the step for differences of sales that a command without options leaves."""
    position = loan.position
    if position is None or not differences:
        return None
    if any(one.change is OrderChange.CHOOSE for one in differences):
        text = "Give --stop-loss a price for this loan, or replace it by a sale as the last resort:"
        sell = position.collaterals[0].symbol if position.collaterals else ""
        return text, IntentEdit(sell=sell, stop_loss=Decimal(0))
    if facts.signer == facts.intent.payer:
        return None
    # Only an option for sales makes the command ask the borrower, and not the payer.
    sales = [one.sale for one in differences if one.sale]
    chosen = facts.intent.of(loan.account.venue)
    sales += () if loan.is_repaid else chosen.sales
    if not sales and chosen.sales and all(one.stop_loss for one in chosen.sales):
        return SIGN, IntentEdit(sell=NONE)  # it keeps the stop loss as suspended
    if not sales:
        return SIGN, IntentEdit(stop_loss=Decimal(0))
    edit = IntentEdit(sell=sales[0].collateral, stop_loss=sales[0].stop_loss or None)
    if edit.stop_loss and any(one.doubt for one in loan.signed):
        return (
            "If you want the stop loss for this loan, confirm it and sign what has changed:",
            edit,
        )
    return SIGN, edit


def _for_shortage(
    facts: OwnerFacts, loan: LoanFacts, need: AccountNeed
) -> tuple[str, IntentEdit] | None:
    """Return the smallest change of the intent that pays for a rescue, or else a sale."""
    venue, position = loan.account.venue, loan.position
    planner, plans = planner_of(facts.intent, facts, loan), []
    needed = one_rescue(planner)
    for edit in _edits(facts, loan, need):
        with suppress(ConfigError):
            plan = edit.plan(facts, [venue])
            if edit.funds and (lost := _lost_for_swaps(plan, loan, need)):
                edit = replace(edit, funds=(*edit.funds, *lost))
                plan = edit.plan(facts, [venue])
            plans.append((edit, plan))

    def worth(plan: OrderPlan) -> tuple[int, bool]:
        own = [one for one in plan.kept if one.account.venue == venue]
        fails = any((one.funds.chain, one.funds.token) in need.failing for one in own)
        return min(plan.covers[venue], needed), not fails

    edit, plan = max(plans, key=lambda pair: worth(pair[1]))  # the first of the best
    sales = [one for one in plan.standing if is_sale(one.order) and one.account.venue == venue]
    if (
        position
        and sales
        and need.can_sell
        and plan.covers[venue] < needed
        and all(_is_late_stop(one, position) for one in sales)
    ):
        text = "The stop loss may come too late. Raise it, or also allow a sale as the last resort:"
        if len(position.collaterals) > 1:
            text = "The loan has several collaterals, so also allow a sale as the last resort:"
        return text, replace(edit, sell=position.collaterals[0].symbol, terms={})
    if sales and need.sales_fail:
        sales, need = [], replace(need, can_sell=False)
        if not (edit.funds or facts.intent.of(venue).funds):
            edit = replace(edit, funds=(AUTO_FUNDS,))
    if plan.covers[venue] >= needed or sales or position is None:
        if all(one.venue != venue for one in plan.differences):
            return None
        return SIGN if edit == IntentEdit() else "Sign orders that pay for a rescue:", edit
    missing = (needed - plan.covers[venue]) * PPM // max(planner.share_ppm, 1)
    text = (
        f"Add {approx_dollars(round_up(missing))} of {position.debts[0].symbol} to"
        f" 0x{facts.signer.hex()} on {chain_name(position.chain)}"
    )
    if pledged := _pledged_deposit(facts, loan):
        text = (
            f"Repay your loan at Aave on {chain_name(pledged.chain)}, which makes your"
            f" {approx_dollars(pledged.asset.value_of(pledged.asset.amount))} there its collateral."
            f" Otherwise a{text[1:]}"
        )
    if facts.signer != facts.intent.owner or not position.collaterals or not need.can_sell:
        return f"{text}, and then run:", edit
    sale = replace(edit, sell=position.collaterals[0].symbol, terms={})
    return f"{text} and leave out --sell, or allow a sale as the last resort:", sale


def _pledged_deposit(facts: OwnerFacts, loan: LoanFacts) -> OwnerFunds | None:
    """Return the funds of an order that have become the collateral of another loan."""
    terms = (one.order.terms for one in loan.signed if not is_sale(one.order))
    used = {(one.chain, one.funds.approved_token) for one in terms}
    pledged = (one for one in facts.found.funds if one.is_collateral)
    return next((one for one in pledged if (one.chain, one.token) in used), None)


def _lost_for_swaps(plan: OrderPlan, loan: LoanFacts, need: AccountNeed) -> list[str]:
    """Return the working funds that a plan gives up for a swap, which may have no route."""
    new = [one for one in plan.orders if one.account.key == loan.account.key]
    if not any(isinstance(one.order, ProtectionOrder) and one.order.swaps for one in new):
        return []
    planner, used = planner_of(plan.intent, plan.facts, loan), [one.funds for one in new]
    terms = [one.order.terms for one in loan.signed if not is_sale(one.order)]
    earlier = dict.fromkeys(planner.balance(t.chain, t.funds.approved_token) for t in terms)
    return [
        f"{one.chain}:0x{one.token.hex()}"
        for one in earlier
        if one
        and one.value >= USD
        and one not in used
        and not planner.obstacle(one)
        and (one.chain, one.token) not in need.failing
    ]


def _is_late_stop(sale: PlannedOrder, position: Position) -> bool:
    """Return whether a sale is a stop loss that may act later than a last resort would."""
    order, debt = sale.order, sale.token
    if not (isinstance(order, ProtectionOrder) and order.stop_price and debt):
        return False
    sold = sale.funds.asset
    at_stop = debt.value_of(sold.amount * order.stop_price // PRICE_SCALE)
    is_low = position.health_ppm * at_stop < position.rule.unwind_below_ppm * sold.value
    return is_low or len(position.collaterals) > 1


def _edits(facts: OwnerFacts, loan: LoanFacts, need: AccountNeed) -> Iterator[IntentEdit]:
    """Yield the changes of the intent that could help, the smallest first."""
    yield IntentEdit()
    chosen = facts.intent.of(loan.account.venue)
    if loan.position is None or (chosen.sales and not chosen.funds and not need.sales_fail):
        return
    planner = planner_of(facts.intent, facts, loan)
    working = [one for one in facts.found.funds if (one.chain, one.token) not in need.failing]
    planner = replace(planner, found=replace(facts.found, funds=working))
    limit = default_limit(loan.position, loan.spent)
    best = planner.with_limit(limit).chosen(AUTO_FUNDS)
    named = tuple(f"{one.chain}:0x{one.token.hex()}" for one in best)
    if need.failing and not named:
        return
    for funds, total, daily in product(
        [named] if need.failing else [None, (AUTO_FUNDS,)],
        [0, limit] if 0 < chosen.terms.total < limit else [0],
        [None, limit] if 0 < chosen.daily_limit < limit else [None],
    ):
        yield IntentEdit(funds, daily_limit=daily, terms={"total": total // USD} if total else {})
