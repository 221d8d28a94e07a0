"""Plan the orders that an intent needs today, and their difference from the signed ones. No I/O.

The set-up, a renewal, the page and the running keeper all call `plan_orders`.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from decimal import Decimal

from msgspec import structs

from keeper.common.errors import ConfigError
from keeper.common.units import PPM
from keeper.guard.known_loan import REPAID
from keeper.guard.orders.model import MAX_EXECUTORS, Order
from keeper.guard.rescue import GuardedAccount
from keeper.guard.setup import text as order_text
from keeper.guard.setup.comparison import (
    Comparison,
    Difference,
    FundsComparison,
    OrderChange,
    compare_sale,
)
from keeper.guard.setup.facts import LoanFacts, OwnerFacts, is_sale
from keeper.guard.setup.intent import FOLLOWS_LOAN, ChosenSale, ChosenTerms, Intent, LoanIntent
from keeper.guard.setup.plan import DEFAULT_SLIPPAGE_PPM, OrderOptions, OrderPlanner, PlannedOrder
from keeper.venues.loans.gas_reserve import OPEN_FEE_PPM, OPEN_FIXED_FEE
from keeper.venues.loans.search import unsearched


@dataclass(frozen=True, slots=True)
class OrderPlan:
    """The step that brings one signer's orders in line with an intent.

    Args:
        intent, facts: the intent as it is stored afterwards, and what the plan rests on.
        planners: of the accounts that are neither repaid nor excluded, with their new limits.
        orders, kept, ending: the orders to sign, the signed ones that stay, and those to cancel.
        differences: the reasons for the step. Without any, the signed orders suffice.
        covers: by venue, the rescue that the orders for funds pay for afterwards, in µUSD.
        drafted: the orders for which an unfinished run has already asked the wallet.
    """

    intent: Intent
    facts: OwnerFacts
    planners: Sequence[OrderPlanner]
    orders: Sequence[PlannedOrder]
    kept: Sequence[PlannedOrder] = ()
    ending: Sequence[tuple[GuardedAccount, Order]] = ()
    differences: Sequence[Difference] = ()
    covers: Mapping[str, int] = field(default_factory=dict)
    drafted: Sequence[Order] = ()

    @property
    def standing(self) -> list[PlannedOrder]:
        """All orders that are in use after the step."""
        return [*self.orders, *self.kept]

    @property
    def is_queued(self) -> bool:
        """Whether the signer is a contract wallet, whose other owners may confirm later."""
        orders = [one.order for one in self.standing] or [order for _, order in self.ending]
        return any(self.facts.found.is_contract.get(order.terms.chain) for order in orders)

    def funds_rows(self) -> order_text.Rows:
        """Return the signer's funds, and what could not be searched."""
        used = [planned.funds for planned in self.standing]
        return (order_text.funds_rows(self.planners, used) if self.planners else []) + [
            (part, f"{gap}. --funds CHAIN:0x… names funds directly.")
            for part, gap in unsearched(self.facts.found.failures).items()
        ]


def plan_orders(intent: Intent, facts: OwnerFacts, renew: Collection[str] = ()) -> OrderPlan:
    """Return the plan for an intent. A choice that `facts.intent` lacks gets new orders.

    Args:
        intent: the owner's choices.
        facts: today's loans, funds and signed orders.
        renew: the venues whose orders for funds are replaced even if they suffice.

    Raises:
        ConfigError: a new choice suits none of the accounts for which it is made.
    """
    results, planners, loans = list[Comparison](), list[OrderPlanner](), dict[str, LoanIntent]()
    for loan in facts.loans:
        chosen = intent.of(venue := loan.account.venue)
        results.append(result := Comparison(planner_of(intent, facts, loan)))
        if loan.is_in_doubt and not chosen.excluded:
            loans[venue] = facts.intent.of(venue)
            continue
        if chosen.excluded or loan.is_repaid:
            why = "the loan is excluded" if chosen.excluded else "the loan has ended"
            signed = [one.order for one in loan.signed if one.order.terms.chain in facts.epochs]
            result.end([*signed, *loan.retired], f"{why}, and its orders are not cancelled")
            ended = chosen.without_stop_loss() if chosen.excluded else chosen
            loans[venue] = ended.with_stop_suspended(REPAID)
            continue
        if facts.signer == (intent.payer if loan.position else intent.owner):
            before = facts.intent.of(venue)
            renews = venue in renew or (chosen.funds, chosen.terms) != (before.funds, before.terms)
            renews |= chosen.daily_limit != before.daily_limit
            follows = chosen.daily_limit == FOLLOWS_LOAN and loan.position is not None
            FundsComparison(result, loan, follows=follows, renews=renews).run()
        if facts.signer == intent.owner:
            chosen = _compare_sales(result, chosen, facts, loan)
        result.end(loan.retired, "an order of an earlier loan is not cancelled")
        planners.append(result.planner)
        loans[venue] = chosen
    _validate_new_funds(intent, facts, planners, renew)
    return OrderPlan(
        intent.with_loans(loans), facts, planners,
        [planned for result in results for planned in result.new],
        [planned for result in results for planned in result.kept],
        [(result.planner.account, order) for result in results for order in result.ending],
        [difference for result in results for difference in result.differences],
        {result.planner.account.venue: result.cover for result in results},
    )  # fmt: skip


def options_of(terms: ChosenTerms, keeper: bytes, funds: Sequence[str] = ()) -> OrderOptions:
    """Return terms with their defaults filled in.

    Raises:
        ConfigError: they name too many executors.
    """
    executors = tuple(dict.fromkeys([keeper, *terms.executors]))
    if len(executors) > MAX_EXECUTORS:
        raise ConfigError(
            f"an order names at most {MAX_EXECUTORS} executors, and this keeper is one of them",
            where="--executor",
            remedy="name fewer, or allow anyone",
        )
    return OrderOptions(
        tuple(funds), (), terms.total,
        OPEN_FEE_PPM * terms.anyone if terms.fee_ppm is None else terms.fee_ppm,
        OPEN_FIXED_FEE * terms.anyone if terms.fixed_fee is None else terms.fixed_fee,
        terms.slippage_ppm or DEFAULT_SLIPPAGE_PPM, executors, terms.anyone, terms.days, "",
        Decimal(0), fits_slippage=not (terms.slippage_ppm or terms.anyone),
    )  # fmt: skip


def planner_of(intent: Intent, facts: OwnerFacts, loan: LoanFacts) -> OrderPlanner:
    """Return the planner of an account's orders for funds."""
    chosen = intent.of(loan.account.venue)
    debts = {
        venue: one.position.debt
        for one in facts.loans
        if one.position
        and intent.of(venue := one.account.venue).funds
        and not intent.of(venue).excluded
    }
    debt = debts.get(loan.account.venue, 0)
    planner = OrderPlanner(
        loan.account, options_of(chosen.terms, facts.keeper, chosen.funds), loan.position,
        loan.loan, facts.found, facts.signer, loan.routes, facts.epochs,
        # The time is the orders' salt. Loans with an identical bridge order would share its limit.
        facts.now_s + facts.loans.index(loan) * (chosen.daily_limit == FOLLOWS_LOAN),
        debt * PPM // (sum(debts.values()) + facts.other_debt) if debt else PPM, loan.kept_debts,
        [signed.order for signed in loan.signed],
    )  # fmt: skip
    return planner.with_limit(chosen.daily_limit or loan.account.settings.daily_limit)


def _compare_sales(
    result: Comparison, chosen: LoanIntent, facts: OwnerFacts, loan: LoanFacts
) -> LoanIntent:
    sales, before = list[ChosenSale](), facts.intent.of(loan.account.venue).sales
    for sale in chosen.sales:
        if sale.suspended:
            result.note(OrderChange.CHOOSE, sale.suspension_text, sale)
            sales.append(sale)
            continue
        options = options_of(sale.terms, facts.keeper)
        options = replace(options, sell=sale.collateral, stop_loss=sale.stop_loss)
        planner = replace(result.planner, options=options)
        sales.append(compare_sale(result, planner, loan, sale, is_new=sale not in before))
    kept = [planned.order for planned in result.kept]
    rest = [one.order for one in loan.signed if is_sale(one.order) and one.order not in kept]
    result.end(rest, "an order to sell no longer serves the loan")
    return structs.replace(chosen, sales=tuple(sales))


def _validate_new_funds(
    intent: Intent, facts: OwnerFacts, planners: Sequence[OrderPlanner], renew: Collection[str]
) -> None:
    refusals, usable = dict[str, ConfigError](), set[str]()
    for planner in planners:
        venue = planner.account.venue
        for text in intent.of(venue).funds:
            try:
                planner.funding_orders(planner.chosen(text))
                usable.add(text)
            except ConfigError as error:
                if venue in renew or text not in facts.intent.of(venue).funds:
                    refusals.setdefault(text, error)
    for text, refusal in refusals.items():
        if text not in usable:
            raise refusal
