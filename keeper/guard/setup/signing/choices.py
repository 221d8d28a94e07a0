"""Apply the choices that an owner makes on the set-up page to a plan.

A control that the owner leaves alone changes nothing, so the options that the page lacks are kept.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal

import msgspec
from msgspec import structs

from keeper.common.amounts import may_have_thousands_point, parse_number
from keeper.common.errors import ConfigError
from keeper.common.units import USD
from keeper.guard.setup.difference import OrderPlan, plan_orders
from keeper.guard.setup.facts import LoanFacts
from keeper.guard.setup.intent import ChosenSale, LoanIntent
from keeper.guard.setup.limits import one_rescue
from keeper.guard.setup.signing.form import (
    form_of,
    funds_id,
    offered_funds,
    open_loans,
    stopped_collateral,
)
from keeper.guard.setup.signing.page import plan_page
from keeper.guard.setup.signing.wallet import PagePreview

MIN_DAYS, MAX_DAYS, MAX_DOLLARS = 8, 3_650, 10**9


class LoanChoices(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One account's controls. `sell` has symbols, and an empty limit follows the loan."""

    guarded: bool
    daily_limit: str
    sell: frozenset[str]
    stop_loss: str | None


class Choices(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """All controls, as the owner typed them. `funds` is None until the owner changes them."""

    funds: tuple[str, ...] | None
    total: str
    days: str
    loans: dict[str, LoanChoices]


@dataclass(frozen=True, slots=True)
class PlanEditor:
    """Turns choices into plans and pages. Its methods raise `ValueError` to refuse the choices.

    Args:
        first: the plan of the command's options.
        renew: as in `plan_orders`.
        is_whole: the funds and terms also apply to the address's later loans.
        drafted: gives a plan the orders of an unfinished run, as the signing will.
        advice: a sentence for an owner whose plan has no order.
    """

    first: OrderPlan
    renew: Sequence[str] = ()
    is_whole: bool = False
    drafted: Callable[[OrderPlan], OrderPlan] = lambda plan: plan
    advice: str = ""

    @property
    def unchanged(self) -> Choices:
        """The choices that give the first plan. A term in which the orders differ is empty."""
        loans, terms = {}, []
        for loan in open_loans(self.first):
            chosen = self.first.intent.of(loan.account.venue)
            held = {part.symbol for part in loan.position.collaterals} if loan.position else set()
            sales = chosen.sales if self._may_sell else ()
            terms += [chosen.terms] if chosen.funds or not sales else [one.terms for one in sales]
            loans[loan.account.venue] = LoanChoices(
                not chosen.excluded,
                _dollars_text(chosen.daily_limit),
                frozenset(held & {sale.collateral for sale in sales if not sale.stop_loss}),
                next(
                    (
                        f"{sale.stop_loss:,f}"
                        for sale in sales
                        if sale.stop_loss and not sale.suspended
                    ),
                    None,
                ),
            )
        totals = {_dollars_text(self.first.intent.of(venue).terms.total) for venue in loans}
        days = {str(one.days) for one in terms}
        return Choices(None, _only(totals), _only(days), loans)

    @property
    def suggested(self) -> Choices:
        """Those choices, and a sale for each new loan whose funds cannot pay for one rescue."""
        choices, first = self.unchanged, self.first
        decided = {loan.account.venue for loan in first.facts.loans if loan.signed}
        for planner in first.planners if self._may_sell else ():
            venue, position = planner.account.venue, planner.position
            is_short = venue not in decided and first.covers[venue] < one_rescue(planner)
            if is_short and position and position.collaterals and not first.intent.of(venue).sales:
                sell = frozenset([position.collaterals[0].symbol])
                choices.loans[venue] = structs.replace(choices.loans[venue], sell=sell)
        return choices

    @property
    def _may_sell(self) -> bool:
        return self.first.facts.signer == self.first.intent.owner

    def plan(self, choices: Choices) -> OrderPlan:
        """Return the plan for some choices."""
        first, before = self.first, self.unchanged
        unknown = set(choices.funds or ()) - set(map(funds_id, offered_funds(first)))
        if unknown or choices.loans.keys() != before.loans.keys():
            raise ValueError("these choices are for other loans or funds; reload the page")
        if choices == before:
            return first
        intent = first.intent
        for loan in open_loans(first):
            venue = loan.account.venue
            chosen = self._for_loan(loan, before.loans[venue], choices.loans[venue])
            intent = intent.with_loans({venue: self._for_all(chosen, before, choices)})
        if self.is_whole:
            intent = structs.replace(intent, default=self._for_all(intent.default, before, choices))
        try:
            return plan_orders(intent, first.facts, self.renew)
        except ConfigError as error:
            remedy = f"; {error.remedy}" if error.where == "--stop-loss" else ""
            raise ValueError(error.what + remedy) from error

    def _for_all(self, chosen: LoanIntent, before: Choices, choices: Choices) -> LoanIntent:
        terms, sales = chosen.terms, chosen.sales
        if choices.total != before.total:
            terms = structs.replace(terms, total=_dollars(choices.total, "the total"))
        if choices.days != before.days:
            days = _days(choices.days)
            terms = structs.replace(terms, days=days)
            if self._may_sell:
                sales = tuple(
                    structs.replace(sale, terms=structs.replace(sale.terms, days=days))
                    for sale in sales
                )
        funds = chosen.funds if choices.funds is None else choices.funds
        return structs.replace(chosen, funds=funds, terms=terms, sales=sales)

    def _for_loan(self, loan: LoanFacts, before: LoanChoices, now: LoanChoices) -> LoanIntent:
        intent = self.first.intent
        chosen = structs.replace(intent.of(loan.account.venue), excluded=not now.guarded)
        if chosen.excluded:
            if before.guarded and intent.payer != intent.owner and chosen.sales:
                raise ValueError("two wallets signed for this loan; use `keeper guard remove`")
            return chosen
        # The total of the funds does not limit a sale, which covers the whole collateral.
        terms = chosen.sales[-1].terms if chosen.sales else chosen.terms
        terms, withdrawn = structs.replace(terms, total=0), before.sell - now.sell
        sales = [one for one in chosen.sales if one.stop_loss or one.collateral not in withdrawn]
        sales += [ChosenSale(symbol, terms=terms) for symbol in sorted(now.sell - before.sell)]
        if now.stop_loss != before.stop_loss:
            terms = next((one.terms for one in sales if one.stop_loss), terms)
            sales = [one for one in sales if not one.stop_loss]
            sold = loan.position and stopped_collateral(loan.position, chosen)
            if sold and now.stop_loss is not None:
                sales.append(ChosenSale(sold.symbol, _price(now.stop_loss), terms))
        limit = _dollars(now.daily_limit, "the daily limit")
        return structs.replace(chosen, sales=tuple(sales), daily_limit=limit)

    def proposal(self, choices: Choices) -> PagePreview:
        """Return the page for some choices."""
        plan = self.drafted(self.plan(choices))
        page, obstacle = plan_page(plan), ""
        if not plan.planners:
            obstacle = "Guard at least one position. `keeper guard remove` ends the last one."
        elif not (plan.standing or plan.ending):
            obstacle = "Choose funds or a sale."
            page = replace(page, warnings=[*page.warnings, *filter(None, [self.advice])])
        form = form_of(self.first, plan, choices.funds)
        return PagePreview(page, form | {"choices": msgspec.to_builtins(choices)}, obstacle)


def _only(texts: set[str]) -> str:
    return min(texts) if len(texts) == 1 else ""


def _dollars_text(value: int) -> str:
    return f"{Decimal(value) / USD:,f}" if value else ""


def _dollars(text: str, name: str) -> int:
    """Return the µUSD in a field, or 0 if it is empty."""
    if not text.strip():
        return 0
    number = parse_number(text.strip().removeprefix("$"))
    if number is None or may_have_thousands_point(text) or not 1 <= number <= MAX_DOLLARS:
        raise ValueError(f"write {name} in dollars, such as 25,000, or leave it empty")
    return int(number * USD)


def _days(text: str) -> int:
    number = parse_number(text)
    if number is None or not MIN_DAYS <= number <= MAX_DAYS or number % 1:
        raise ValueError(f"orders are valid for {MIN_DAYS} to {MAX_DAYS:,} whole days")
    return int(number)


def _price(text: str) -> Decimal:
    number = parse_number(text.strip().removeprefix("$"))
    if number is None or number < Decimal("1e-18"):
        raise ValueError("write the stop price as a number, such as 1,650.5")
    return number
