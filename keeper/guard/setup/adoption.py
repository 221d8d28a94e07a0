"""Complete a stored intent from what else a home knows. No I/O.

Release 0.3 stored a command's options instead of an intent, and a second keeper has only copies of
the orders. An order that is in use always counts as the owner's choice.
"""

from collections.abc import Collection, Mapping, Sequence
from decimal import Decimal
from typing import Any

from msgspec.structs import replace

from keeper.common.hex_input import parse_address_option
from keeper.common.units import USD
from keeper.guard.history import DAY_S
from keeper.guard.orders.model import PRICE_SCALE, Order, ProtectionOrder
from keeper.guard.setup.facts import LoanFacts, OwnerFacts, is_sale
from keeper.guard.setup.intent import AUTO_FUNDS, ChosenSale, ChosenTerms, Intent, LoanIntent
from keeper.venues.loans.position import TokenPosition, find_token

ANYONE = "anyone"
MIN_DAYS, MAX_DAYS = 8, 3_650
Options = Mapping[str, Any]
"""Options of `keeper guard add`, by the names of its parameters."""


def with_options(terms: ChosenTerms, options: Options) -> ChosenTerms:
    """Return terms with the given options. Either of `executors` and `publish` replaces both."""
    fields = {
        "total": ("total", USD), "days": ("days", 1), "slippage": ("slippage_ppm", 1),
        "fee": ("fee_ppm", 1), "fixed_fee": ("fixed_fee", USD),
    }  # fmt: skip
    given = {field: options[key] * unit for key, (field, unit) in fields.items() if key in options}
    if options.keys() & {"executors", "publish"}:
        texts, publish = options.get("executors", ()), bool(options.get("publish"))
        named = [text for text in texts if text.strip().lower() != ANYONE]
        given |= {
            "executors": tuple(parse_address_option(text, "--executor") for text in named),
            "anyone": len(named) < len(texts) or (publish and not texts),
            "publish": publish,
        }
    return replace(terms, **given)


def from_options(owner: bytes, daily_limit: int, options: Options) -> LoanIntent:
    """Return the choices of an account without an intent, from the options of its funds' orders."""
    epochs = tuple((owner, chain, epoch) for chain, epoch in options.get("epochs", ()))
    funds = tuple(options.get("funds") or [AUTO_FUNDS]) if epochs else ()
    return LoanIntent(funds, with_options(ChosenTerms(), options), (), daily_limit, epochs=epochs)


def adopted(
    facts: OwnerFacts, sale_options: Mapping[str, Options], drafted: Collection[Order] = ()
) -> Intent:
    """Return the facts' intent without revoked choices, and with those that only orders show.

    Args:
        facts: with the stored intent.
        sale_options: by venue, the options that release 0.3 stored for sales.
        drafted: the orders of an unfinished set-up, which show only a part of its funds.
    """
    intent, signed_in = facts.intent, (facts.signer, facts.epochs)
    loans = {venue: one.unless_revoked(*signed_in) for venue, one in intent.loans.items()}
    default = intent.default.unless_revoked(*signed_in)
    for loan in facts.loans:
        if (venue := loan.account.venue) not in loans:
            continue
        orders = [
            one.order
            for one in loan.signed
            if one.order.terms.epoch >= facts.epochs.get(one.order.terms.chain, 0)
        ]
        funding = [order for order in orders if not is_sale(order) and order not in drafted]
        chosen = _with_funds(loans[venue], facts, loan, funding)
        for order in reversed(orders):
            if isinstance(order, ProtectionOrder) and is_sale(order):
                chosen = _with_sale(chosen, facts, loan, order, sale_options.get(venue))
        loans[venue] = chosen if chosen == loans[venue] else chosen.signed_in(*signed_in)
        if loan.is_repaid and not default.has_orders:  # the loan may have moved
            default = replace(loans[venue].without_stop_loss(), daily_limit=default.daily_limit)
    return replace(intent, default=default, loans=loans)


def _with_funds(
    chosen: LoanIntent, facts: OwnerFacts, loan: LoanFacts, orders: Sequence[Order]
) -> LoanIntent:
    if chosen.funds or not orders:
        return chosen
    names = (f"{one.terms.chain}:0x{one.terms.funds.approved_token.hex()}" for one in orders)
    terms, limits = _terms_of(orders, facts, loan), orders[-1].terms.limits
    total = loan.account.settings.daily_limit * limits.total // max(limits.daily, 1)
    is_default = abs(limits.total - 3 * limits.daily) * 100 <= limits.total
    terms = terms if is_default else replace(terms, total=total)
    return replace(chosen, funds=tuple(dict.fromkeys(names)), terms=terms)


def _with_sale(
    chosen: LoanIntent,
    facts: OwnerFacts,
    loan: LoanFacts,
    order: ProtectionOrder,
    options: Options | None,
) -> LoanIntent:
    sold, debt = (_token(facts, loan, token) for token in (order.terms.funds.asset, order.token))
    sales = [sale for sale in chosen.sales if not (sale.suspended and order.stop_price)]
    known = [(sale.collateral.lower(), bool(sale.stop_loss)) for sale in sales]
    if not (sold and debt) or (sold.symbol.lower(), bool(order.stop_price)) in known:
        return chosen
    price = (Decimal(order.stop_price) / PRICE_SCALE).scaleb(sold.decimals - debt.decimals)
    terms = with_options(ChosenTerms(), options) if options else _terms_of([order], facts, loan)
    return replace(chosen, sales=(*sales, ChosenSale(sold.symbol, price, terms, order.token)))


def _token(facts: OwnerFacts, loan: LoanFacts, token: bytes) -> TokenPosition | None:
    if (position := loan.position) is None:
        return None
    held = [funds.asset for funds in facts.found.funds if funds.chain == position.chain]
    return find_token([*position.debts, *position.collaterals, *held], token)


def _terms_of(orders: Sequence[Order], facts: OwnerFacts, loan: LoanFacts) -> ChosenTerms:
    """Return the terms of signed orders. A bridge order's fees include the bridge's own."""
    named = dict.fromkeys(one for order in orders[-1:] for one in order.terms.executors)
    terms = ChosenTerms(executors=tuple(one for one in named if one != facts.keeper))
    days = (orders[-1].terms.until - orders[-1].terms.salt) // DAY_S  # the salt is the plan's time
    terms = replace(terms, days=days) if MIN_DAYS <= days <= MAX_DAYS else terms
    for order in orders:
        if isinstance(order, ProtectionOrder):
            token, limits = _token(facts, loan, order.token), order.terms.limits
            terms = replace(
                terms, anyone=not order.terms.executors, fee_ppm=limits.fee_ppm,
                fixed_fee=token.value_of(limits.fee_fixed) if token else None,
                slippage_ppm=order.slippage_ppm or terms.slippage_ppm,
            )  # fmt: skip
    return terms
