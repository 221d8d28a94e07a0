"""Apply the options of `keeper guard add` to an intent. No I/O."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from decimal import Decimal

from msgspec.structs import replace

from keeper.common.errors import ConfigError
from keeper.guard.setup.adoption import Options, with_options
from keeper.guard.setup.difference import OrderPlan, plan_orders
from keeper.guard.setup.facts import LoanFacts, OwnerFacts
from keeper.guard.setup.intent import AUTO_FUNDS, ChosenSale, ChosenTerms, Intent, LoanIntent

NONE = "none"
"""As the value of `--funds`, `--sell` or `--stop-loss`, it withdraws the earlier choice."""


@dataclass(frozen=True, slots=True)
class IntentEdit:
    """The options of one run that signs. None and an empty text leave a choice as it is.

    Args:
        funds, sell, stop_loss, daily_limit: the new choices. A stop loss of 0 withdraws it.
        terms: the options for the terms of the orders.
        renews: a setting that the orders for funds depend on is given.
    """

    funds: tuple[str, ...] | None = None
    sell: str = ""
    stop_loss: Decimal | None = None
    daily_limit: int | None = None
    terms: Options = field(default_factory=dict)
    renews: bool = False

    @property
    def is_about_sales(self) -> bool:
        """Whether it adds or withdraws a sale."""
        return bool(self.sell) or self.stop_loss is not None

    @property
    def _adds_sale(self) -> bool:
        return bool(self.stop_loss) or self.sell not in ("", NONE)

    def renewed(self, venues: Sequence[str]) -> Sequence[str]:
        """Return the venues whose orders for funds it replaces, even by equal ones."""
        is_given = self.terms or self.renews or self.daily_limit is not None
        return venues if self.funds is not None or (is_given and not self.is_about_sales) else ()

    def plan(self, facts: OwnerFacts, venues: Sequence[str]) -> OrderPlan:
        """Return the plan after it is applied to some venues, or raise `ConfigError`."""
        return plan_orders(self.apply(facts.intent, facts, venues), facts, self.renewed(venues))

    def apply(self, intent: Intent, facts: OwnerFacts, venues: Sequence[str]) -> Intent:
        """Return an intent with these options for some venues.

        Raises:
            ConfigError: the sale suits none of them, or a stop loss suits several.
        """
        sold = {o.account.venue: self._sold(o) for o in facts.loans if o.account.venue in venues}
        selling = sum(map(bool, sold.values()))
        if self._adds_sale and (not selling or (self.stop_loss and selling > 1)):
            raise ConfigError(
                "a stop loss is for one loan"
                if selling
                else f"no loan has the collateral {self.sell!r}",
                where="--sell, --stop-loss",
                remedy="`keeper guard explain` shows the collateral; --venue selects a loan",
            )
        return intent.with_loans({at: self._edited(intent.of(at), one) for at, one in sold.items()})

    def for_later_loans(self, default: LoanIntent) -> LoanIntent:
        """Return the choices for later loans with these options. A stop loss is for one loan."""
        return self._edited(default, self.sell if self._adds_sale and not self.stop_loss else "")

    def _sold(self, loan: LoanFacts) -> str:
        """Return the symbol of the loan's collateral that a new sale names, if there is one."""
        if not self._adds_sale or loan.position is None or loan.is_repaid:
            return ""
        symbols = (part.symbol for part in loan.position.collaterals)
        return next((one for one in symbols if self.sell.lower() in ("", NONE, one.lower())), "")

    def _edited(self, chosen: LoanIntent, sold: str) -> LoanIntent:
        if self.daily_limit is not None:
            chosen = replace(chosen, daily_limit=self.daily_limit)
        if self.funds is not None:
            chosen = replace(chosen, funds=self.funds)
        elif not (self.is_about_sales or chosen.has_orders or chosen.epochs):
            chosen = replace(chosen, funds=(AUTO_FUNDS,))
        if self.funds or not self.is_about_sales:
            chosen = replace(chosen, terms=with_options(chosen.terms, self.terms))
        sales = [
            sale
            for sale in chosen.sales
            if not (self.stop_loss == 0 if sale.stop_loss else self.sell == NONE)
        ]
        if sold:
            earlier = chosen.sales[-1].terms if chosen.sales else ChosenTerms()
            terms = chosen.terms if self.funds else earlier
            if self.stop_loss and terms.anyone:  # a stop loss must name its executors
                terms = replace(terms, anyone=False, publish=False)
            terms = with_options(terms, self.terms)
            job = sold.lower(), bool(self.stop_loss)
            sales = [one for one in sales if (one.collateral.lower(), bool(one.stop_loss)) != job]
            sales = [one for one in sales if not (one.suspended and self.stop_loss)]
            sales.append(ChosenSale(sold, self.stop_loss or Decimal(0), terms))
        elif not (chosen.funds or self.is_about_sales):
            sales = [replace(one, terms=with_options(one.terms, self.terms)) for one in sales]
        return replace(chosen, sales=tuple(sales))
