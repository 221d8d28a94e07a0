"""Plan and store the orders for the keeper's own wallet, which need no signature."""

from collections.abc import Sequence
from dataclasses import replace

from keeper.bridges import known
from keeper.common.errors import ConfigError
from keeper.guard.discovery.funds import FundsKind, OwnerFunds
from keeper.guard.orders.model import ProtectionOrder, SignedProtectOrder, Source
from keeper.guard.orders.typed_data import digest
from keeper.guard.setup.difference import options_of
from keeper.guard.setup.facts import OwnerFacts
from keeper.guard.setup.intent import ChosenTerms
from keeper.guard.setup.plan import OrderPlanner, PlannedOrder
from keeper.guard.store import GuardStore

KEEPER_ORDER_DAYS = 3_650
"""These orders protect no funds from the keeper's key, so they need no renewal."""


def plan_keeper_orders(
    facts: OwnerFacts, texts: Sequence[str], slippage_ppm: int
) -> list[PlannedOrder]:
    """Return the orders for some `--keeper-funds`. The facts' signer is the keeper.

    Raises:
        ConfigError: one of them suits no account.
    """
    native = [
        replace(funds, kind=FundsKind.NATIVE, symbol=funds.symbol[1:])
        for funds in facts.found.funds
        if funds.symbol == "W" + (known.native_symbol(funds.chain) or "ETH")
    ]
    found = replace(facts.found, funds=[*facts.found.funds, *native])
    orders, refusals, usable = list[PlannedOrder](), dict[str, ConfigError](), set[str]()
    for loan in (loan for loan in facts.loans if not loan.is_repaid):
        total = KEEPER_ORDER_DAYS * loan.account.settings.daily_limit
        options = options_of(ChosenTerms(total, KEEPER_ORDER_DAYS, slippage_ppm), facts.keeper)
        planner = OrderPlanner(
            loan.account, options, loan.position, loan.loan, found, facts.keeper, (), facts.epochs,
            facts.now_s,
        )  # fmt: skip
        chosen: list[OwnerFunds] = []
        for text in texts:
            try:
                chosen += planner.chosen(text)
                usable.add(text)
            except ConfigError as error:
                refusals.setdefault(text, error)
        orders += map(planner.protection, dict.fromkeys(chosen))
    for text in sorted(refusals.keys() - usable):
        raise refusals[text]
    return list(filter(_needs_order, orders))


def _needs_order(planned: PlannedOrder) -> bool:
    """Return False for the keeper's balance of the debt's token, with which it repays directly."""
    order = planned.order
    assert isinstance(order, ProtectionOrder)
    return bool(order.swaps or order.action or order.terms.funds.source is not Source.TOKEN)


def save_keeper_orders(store: GuardStore, orders: Sequence[PlannedOrder]) -> None:
    """Store such orders in place of their accounts' earlier ones."""
    for account, keeper in {(one.account, one.order.terms.owner) for one in orders}:
        stored = store.signed_orders().get(account.key, ())
        earlier = [one.order for one in stored if one.order.terms.owner == keeper]
        store.remove_signed(account, *map(digest, earlier))
    for planned in orders:
        store.save_signed(planned.account, SignedProtectOrder(planned.order))
