"""Compare one account's signed orders with those that it needs today. No I/O.

A signed order stays while it does its job, although a new one would have other amounts. Prices and
interest alone therefore ask for no signature.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import StrEnum

from msgspec import structs

from keeper.common.amounts import approx_dollars
from keeper.common.errors import ConfigError
from keeper.common.formatting import duration, ratio
from keeper.common.units import USD
from keeper.guard.budget import DailyBudget, default_limit
from keeper.guard.discovery.funds import OwnerFunds
from keeper.guard.loans.funding import EXPIRY_WARNING_S
from keeper.guard.orders.model import UNLIMITED, BridgeOrder, Order, OrderAction, ProtectionOrder
from keeper.guard.setup.facts import LoanFacts, OrderFacts, is_sale, is_stop_loss
from keeper.guard.setup.intent import AUTO_FUNDS, ChosenSale
from keeper.guard.setup.limits import cover, one_rescue
from keeper.guard.setup.plan import OrderPlanner, PlannedOrder, place_of, stop_loss_problem
from keeper.guard.setup.text import order_title, token_text
from keeper.venues.loans.position import find_token

_OPEN_STOP = "a stop loss that anyone may execute can also close a later loan"
_EXPIRES = "expires in"
SAME_PERCENT = 98
"""An amount counts as another from this share on, because an order's amounts are rounded."""


class OrderChange(StrEnum):
    """The step that removes a difference."""

    SIGN = "sign"
    APPROVE = "approve"
    CANCEL = "cancel"
    RAISE_LIMIT = "raise_limit"
    CHOOSE = "choose"
    """No order can do what the intent asks, so the owner must change it."""


@dataclass(frozen=True, slots=True)
class Difference:
    """One difference of an account. `text` is a clause, and `sale` the sale that it concerns."""

    venue: str
    change: OrderChange
    text: str
    sale: ChosenSale | None = None

    @property
    def is_expiry(self) -> bool:
        """Whether an order differs only because it expires soon."""
        return _EXPIRES in self.text


@dataclass(slots=True)
class Comparison:
    """The result for one account.

    Args:
        planner: with the daily limit that the orders need.
        new, kept, ending: the orders to sign, those that stay, and those to cancel.
        differences: the reasons for them.
        cover: the rescue that the orders for funds pay for afterwards, in µUSD.
    """

    planner: OrderPlanner
    new: list[PlannedOrder] = field(default_factory=list)
    kept: list[PlannedOrder] = field(default_factory=list)
    ending: list[Order] = field(default_factory=list)
    differences: list[Difference] = field(default_factory=list)
    cover: int = 0

    def note(self, change: OrderChange, text: str, sale: ChosenSale | None = None) -> None:
        """Add a difference."""
        self.differences.append(Difference(self.planner.account.venue, change, text, sale))

    def end(self, orders: Sequence[Order], why: str) -> None:
        """Cancel orders that no new one replaces."""
        if orders := [order for order in orders if order not in self.ending]:
            self.ending += orders
            self.note(OrderChange.CANCEL, why)


def _funds_of(order: Order) -> object:
    return type(order), order.terms.chain, replace(order.terms.funds, min_share_price=0)


def _job_of(order: Order) -> object:
    if isinstance(order, BridgeOrder):
        return _funds_of(order), order.bridge, order.destination
    return _funds_of(order), order.action, order.token


def _is_below(amount: int, other: int) -> bool:
    return amount * 100 < other * SAME_PERCENT


def _lapse(signed: OrderFacts, planner: OrderPlanner) -> str:
    """Return why an order of any kind must be replaced, as the predicate of a clause."""
    if signed.problem:
        return f"cannot be used ({signed.problem.sentence})"
    if not signed.order.terms.allows(planner.options.executors[0]):
        return "does not name this keeper"
    return f"{_EXPIRES} {duration(signed.left_s)}" if signed.left_s < EXPIRY_WARNING_S else ""


def _described(planner: OrderPlanner, order: Order) -> PlannedOrder | None:
    """Return a signed order for funds as a planned one, or None if it does not fit the loan."""
    funds = planner.balance(order.terms.chain, order.terms.funds.approved_token)
    if funds is None:
        return None
    if isinstance(order, BridgeOrder):
        route = planner.route(funds)
        return PlannedOrder(planner.account, order, funds, None, route.text) if route else None
    if (position := planner.position) is None:
        return None
    parts = position.collaterals if order.action == OrderAction.SUPPLY else position.debts
    token = find_token(parts, order.token)
    return PlannedOrder(planner.account, order, funds, token, place_of(position)) if token else None


class FundsComparison:
    """Compares an account's orders for funds.

    Args:
        result: is filled in.
        follows: the daily limit follows the loan.
        renews: the owner asked for new orders.
    """

    def __init__(self, result: Comparison, loan: LoanFacts, *, follows: bool, renews: bool) -> None:
        self._result, self._follows, self._renews = result, follows, renews
        # A limit that the owner chose is meant to run out, and the alert `limit` reports that.
        self._spent, self._all_spent = loan.spent * follows, loan.spent
        self._signed = [one for one in reversed(loan.signed) if not is_sale(one.order)]
        self._need = one_rescue(result.planner)
        self._is_short = self._cover(self._signed, self._spent) < self._need

    def _left(self, signed: OrderFacts) -> int:
        daily = signed.daily_left if self._follows else signed.order.terms.limits.daily
        return min(daily, signed.total_left)

    def _cover(self, orders: Sequence[OrderFacts], spent: int) -> int:
        planner = self._result.planner
        usable = [
            (planned, min(self._left(one), one.allowance))
            for one in orders
            if not one.problem
            and (planned := _described(planner, one.order))
            and not planner.obstacle(planned.funds)
        ]
        return cover(planner, usable, DailyBudget(planner.account.settings.daily_limit, spent).left)

    def _chosen(self, planner: OrderPlanner) -> list[OwnerFunds]:
        chosen: list[OwnerFunds] = []
        for text in planner.options.funds:
            with suppress(ConfigError):  # funds may suit only some of the owner's loans
                is_auto = text.strip().lower() == AUTO_FUNDS and not self._renews
                chosen += self._automatic(planner) if is_auto else planner.chosen(text)
        return [one for one in dict.fromkeys(chosen) if one.balance or one.token == one.asset.token]

    def _automatic(self, planner: OrderPlanner) -> list[OwnerFunds]:
        """Return the funds in use, and others only if those do not pay for one rescue."""
        terms = [one.order.terms for one in reversed(self._signed)]
        found = dict.fromkeys(planner.balance(t.chain, t.funds.approved_token) for t in terms)
        used = [funds for funds in found if funds and not planner.obstacle(funds)]
        filled = [funds for funds in used if funds.value >= USD]
        unbounded = [(planned, UNLIMITED) for planned in planner.funding_orders(filled)]
        if cover(planner, unbounded, UNLIMITED) >= self._need:
            return used
        more = [funds for funds in planner.chosen(AUTO_FUNDS) if funds not in used]
        return filled + more if more else used

    def _raise_limit(self) -> None:
        """Raise the limit to the debt for new orders, or if it no longer allows one rescue."""
        planner = self._result.planner
        assert planner.position is not None
        before = planner.account.settings.daily_limit
        limit = default_limit(planner.position, self._spent)
        is_low = DailyBudget(before, self._spent).left < self._need
        if planner.options.funds and limit > before and (self._renews or is_low):
            self._result.planner = planner.with_limit(limit)
            text = f"the loan needs a daily limit of {approx_dollars(limit)}"
            self._result.note(OrderChange.RAISE_LIMIT, text)

    def run(self) -> None:
        """Compare."""
        if self._follows:
            self._raise_limit()
        result, planner = self._result, self._result.planner
        wanted = planner.funding_orders(self._chosen(planner))
        jobs = [_job_of(one.order) for one in self._signed]
        adds_bridge = any(not one.token and _job_of(one.order) not in jobs for one in wanted)
        kept: list[OrderFacts] = []
        for planned in wanted:
            flaws = {
                one: self._flaw(one, planned, adds_bridge=adds_bridge)
                for one in self._candidates(planned)
            }
            if sound := next((one for one, flaw in flaws.items() if not flaw), None):
                kept.append(sound)
            else:
                result.new.append(planned)
                flaw = next(iter(flaws.values()), "is not signed")
                result.note(OrderChange.SIGN, f"the order to {order_title(planned)} {flaw}")
        rest = [one for one in self._signed if one not in kept]
        served = [_funds_of(one.order) for one in wanted]
        kept += [one for one in rest if _funds_of(one.order) not in served and self._waits(one)]
        ending = [one.order for one in rest if one not in kept]
        result.ending += ending if result.new else []
        result.end(ending, "an order no longer serves the loan")
        for one in dict.fromkeys(kept):
            self._keep(one)
        after = [replace(one, allowance=UNLIMITED) for one in dict.fromkeys(kept)]
        after += [OrderFacts.unused(one.order, planner.now_s) for one in result.new]
        result.cover = self._cover(after, self._all_spent)

    def _candidates(self, wanted: PlannedOrder) -> list[OrderFacts]:
        """Return the signed orders for the same job, or those that do as well, newest first."""
        if same := [one for one in self._signed if _job_of(one.order) == _job_of(wanted.order)]:
            return same
        return [
            one
            for one in self._signed
            if _funds_of(one.order) == _funds_of(wanted.order)
            and not self._is_short
            and (isinstance(one.order, BridgeOrder) or one.order.action == OrderAction.REPAY)
            and _described(self._result.planner, one.order)
        ]

    def _flaw(self, signed: OrderFacts, wanted: PlannedOrder, *, adds_bridge: bool) -> str:
        planner, order, left = self._result.planner, signed.order, self._left(signed)
        if lapse := _lapse(signed, planner) or ("is renewed" if self._renews else ""):
            return lapse
        is_small = self._is_short or not left or self._is_outgrown(order, wanted.funds)
        if is_small and _is_below(left, wanted.order.terms.limits.daily):
            return f"allows only {approx_dollars(wanted.funds.asset.value_of(left))} today"
        if isinstance(order, ProtectionOrder) and planner.position:
            assert isinstance(wanted.order, ProtectionOrder)
            levels = planner.account.settings.trigger_and_target(planner.position.rule, 0)
            trigger, target = map(planner.position.on_chain, levels)
            if order.below_ppm < (wanted.order.below_ppm if adds_bridge else trigger):
                return f"acts only below {ratio(order.below_ppm)}"
            if order.above_ppm < target:
                return f"restores only {ratio(order.above_ppm)}"
        return ""

    def _is_outgrown(self, order: Order, funds: OwnerFunds) -> bool:
        """Return whether a command has raised the default limit since an order was signed."""
        planner = self._result.planner
        if not (self._follows and planner.position):
            return False
        allowed = funds.asset.value_of(order.terms.limits.daily)
        # Another token than the debt's may only have lost value.
        allowed *= 1 if planner.repays_directly(funds) else 2
        return _is_below(allowed, min(planner.account.settings.daily_limit, planner.position.debt))

    def _waits(self, signed: OrderFacts) -> bool:
        """Return whether an order stays although its funds are missing, because they can return."""
        planner, terms = self._result.planner, signed.order.terms
        if terms.chain not in planner.epochs:
            return True
        if self._renews or not planner.options.funds or _lapse(signed, planner):
            return False
        funds = planner.balance(terms.chain, terms.funds.approved_token)
        if funds is None and planner.found.failures:
            return True
        if funds and (funds.is_collateral or not _described(planner, signed.order)):
            return False
        return not self._result.new

    def _keep(self, signed: OrderFacts) -> None:
        if planned := _described(self._result.planner, signed.order):
            self._result.kept.append(planned)
            matters = self._is_short or not signed.allowance
            if matters and _is_below(signed.allowance, self._left(signed)):
                text = f"the order to {order_title(planned)} lacks its allowance"
                self._result.note(OrderChange.APPROVE, text)


def compare_sale(
    result: Comparison, planner: OrderPlanner, loan: LoanFacts, sale: ChosenSale, *, is_new: bool
) -> ChosenSale:
    """Compare the order of one sale, and return the sale with its tokens named.

    Raises:
        ConfigError: the sale is new, and the loan cannot have such a stop loss.
    """
    is_open_stop = bool(sale.stop_loss) and sale.terms.anyone
    if is_open_stop and is_new:
        raise ConfigError(
            _OPEN_STOP,
            where="--stop-loss",
            remedy="name its keepers with `keeper guard add --executor ADDRESS`",
        )
    position, wanted = planner.position, planner.sale(checked=is_new)
    if position is None or wanted is None:
        if sale.stop_loss:
            text = f"the stop loss sells {sale.collateral}, which is no longer collateral"
            result.note(OrderChange.CHOOSE, text, sale)
        return sale
    sold, debt = wanted.funds.asset, position.debts[0]
    sale = structs.replace(sale, collateral=sold.symbol, debt=sale.debt or debt.token)
    alike = [
        one
        for one in reversed(loan.signed)
        if _funds_of(one.order) == _funds_of(wanted.order)
        and is_stop_loss(one.order) == bool(sale.stop_loss)
    ]
    signed = None if is_new or not alike else alike[0]
    wanted = replace(wanted, doubt=signed.doubt) if signed else wanted
    needed = min(sold.amount, wanted.order.terms.limits.total)
    # A last resort sells a part, and a stop loss with its own total is meant to.
    needed //= 1 if sale.stop_loss and not sale.terms.total else 2
    flaw = _sale_flaw(signed, wanted, planner, needed) if signed else "is not signed"
    problem = ""
    if sale.stop_loss and not is_new:
        problem = stop_loss_problem(sale.stop_loss, position, sold, may_be_due=not flaw)[0]
        problem = problem or ("the loan owes another token now" if sale.debt != debt.token else "")
        if flaw and wanted.doubt and sale.terms.publish:  # a publication would confirm it
            problem = problem or "it is in doubt, so only --stop-loss PRICE publishes it again"
    if problem:
        result.note(OrderChange.CHOOSE, f"the stop loss cannot close the loan: {problem}", sale)
    elif is_open_stop:  # an earlier release signed it; it stays in use, and is not renewed
        result.note(OrderChange.CHOOSE, problem := _OPEN_STOP, sale)
    if signed and (problem or not flaw):
        result.kept.append(replace(wanted, order=signed.order))
        if not problem and _is_below(signed.allowance, needed):
            text = f"the order to {order_title(wanted)} lacks its allowance"
            result.note(OrderChange.APPROVE, text, sale)
    elif not problem:
        result.new.append(wanted)
        result.ending += [one.order for one in alike]
        result.note(OrderChange.SIGN, f"the order to {order_title(wanted)} {flaw}", sale)
    return sale


def _sale_flaw(signed: OrderFacts, wanted: PlannedOrder, planner: OrderPlanner, needed: int) -> str:
    order, position = signed.order, planner.position
    assert isinstance(order, ProtectionOrder)
    assert position is not None
    assert wanted.token is not None
    debt = find_token(position.debts, order.token)
    if (lapse := _lapse(signed, planner)) and not lapse.startswith(_EXPIRES):
        return lapse
    if debt is None or 2 * debt.value < wanted.token.value:
        return f"does not repay {wanted.token.symbol}"
    if _is_below(signed.total_left, needed):
        return f"covers only {token_text(wanted.funds.asset, signed.total_left)}"
    if _is_below(order.below_ppm, position.on_chain(position.rule.unwind_below_ppm)):
        return f"acts only below {ratio(order.below_ppm)}"
    return lapse
