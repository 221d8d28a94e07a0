"""Say in plain words what an order allows, and the most that it can cost. No I/O.

Every figure comes from the order that is signed, and none from the options that led to it.
"""

from collections.abc import Sequence
from datetime import UTC, datetime
from decimal import Decimal

from eth_utils.address import to_checksum_address

from keeper.bridges.quotes import amount_text
from keeper.common.amounts import approx_dollars
from keeper.common.formatting import chain_name, ratio, round_up
from keeper.common.units import USD
from keeper.guard.discovery.funds import FundsKind, OwnerFunds
from keeper.guard.orders.condition import stop_price_text
from keeper.guard.orders.model import (
    BridgeOrder,
    Order,
    OrderAction,
    ProtectionOrder,
    Source,
)
from keeper.guard.setup.intent import LoanIntent
from keeper.guard.setup.plan import OrderPlanner, PlannedOrder, number_text, place_of
from keeper.venues.loans.position import Position, TokenPosition

Rows = list[tuple[str, str]]
MAX_SHOWN_FUNDS = 12
"""Anyone can send an address worthless tokens."""


def token_text(token: TokenPosition, units: int) -> str:
    """Return an exact amount of a token, with thousands separators."""
    return f"{Decimal(amount_text(units, token.decimals)):,f} {token.symbol}"


def _percent(ppm: int) -> str:
    return f"{ppm / 10_000:g} %"


def publication_warnings(chosen: LoanIntent) -> list[str]:
    """Return the clause that a confirmation does not reach other people's keepers."""
    return [
        "other keepers apply a published stop loss to the loan at its last publication; `keeper"
        f" guard add` with --stop-loss {sale.stop_loss:f} publishes it for this loan"
        for sale in chosen.sales
        if sale.stop_loss and sale.terms.publish
    ]


def date_text(seconds: int) -> str:
    """Return the day of a unix time, in UTC."""
    return datetime.fromtimestamp(min(seconds, 253_402_300_799), UTC).date().isoformat()  # 9999


def funds_text(funds: OwnerFunds) -> str:
    """Return where some funds are, such as `USDC in the vault steakUSDC on Base`."""
    place = {
        FundsKind.TOKEN: "",
        FundsKind.NATIVE: f" wrapped from {funds.symbol}",
        FundsKind.A_TOKEN: " supplied to Aave",
        FundsKind.VAULT: f" in the vault {funds.symbol}",
    }
    return f"{funds.asset.symbol}{place[funds.kind]} on {chain_name(funds.chain)}"


def amounts_text(parts: Sequence[TokenPosition]) -> str:
    """Return a loan's debts or collaterals, such as `10 WETH and 0.5 cbBTC`."""
    return " and ".join(
        f"{number_text(Decimal(part.amount).scaleb(-part.decimals))} {part.symbol}"
        for part in parts
    )


def loan_row(position: Position) -> tuple[str, str]:
    """Return a loan's place, and its debt, collateral and health factor."""
    debts, collaterals = amounts_text(position.debts), amounts_text(position.collaterals)
    price = position.liquidation_price
    return (
        place_of(position),
        f"Owes {debts} against {collaterals}. The health factor is {ratio(position.health_ppm)}."
        + (f" It is liquidated with {price}." if price else ""),
    )


def funds_rows(planners: Sequence[OrderPlanner], used: Sequence[OwnerFunds]) -> Rows:
    """Return each of the owner's funds with its value, and whether an order uses or can use it."""
    rows = []
    for funds in planners[0].found.funds:
        if funds.asset.value < USD or funds.is_collateral:
            continue
        obstacles = [planner.obstacle(funds) for planner in planners]
        text = approx_dollars(funds.asset.value)
        if funds.value + USD <= funds.asset.value:
            text += f", of which {approx_dollars(funds.value)} can be withdrawn now"
        address = to_checksum_address(funds.token)
        if funds in used:
            text += f". Used below. Its contract is {address}."
            text += (
                " Anyone can send you shares: check that you chose it." if funds.may_be_gift else ""
            )
        elif all(obstacles):
            text += f". Cannot be used: {obstacles[0]}."
        else:
            text += f". Usable with --funds {funds.chain}:{address}"
        rows.append((funds_text(funds), text))
    return rows[:MAX_SHOWN_FUNDS]


def renewal_rows(
    new: Sequence[Order],
    ending: Sequence[Order],
    sales: Sequence[Order],
    held: Sequence[OwnerFunds],
) -> Rows:
    """Return the funds and executors that only `ending` orders have, and when `sales` expire."""

    def taken(order: Order) -> tuple[int, bytes]:
        return order.terms.chain, order.terms.funds.approved_token

    names, rows = {(int(funds.chain), funds.token): funds_text(funds) for funds in held}, {}
    for order in ending:
        chain, token = taken(order)
        if (chain, token) not in map(taken, new):
            option = f"{chain}:{to_checksum_address(token)}"
            rows[names.get((chain, token), option)] = (
                f"No new order uses these funds. To keep them, also name them: --funds {option}"
            )
        # A bridge order names its executors even if the protection orders allow anyone.
        alike = [one.terms for one in new if type(one) is type(order)] or [o.terms for o in new]
        for executor in order.terms.executors:
            if not all(terms.allows(executor) for terms in alike):
                address = to_checksum_address(executor)
                rows[f"The keeper {address}"] = (
                    f"The new orders leave it out. To keep it, repeat with --executor {address}"
                )
        if not order.terms.executors and all(terms.executors for terms in alike):
            rows["Other keepers"] = (
                "Anyone could use the earlier orders. To keep that, repeat with --publish or"
                " --executor anyone"
            )
        if len(order.terms.executors) != 1:
            rows["Copies of the earlier orders"] = (
                "They stop working. Give other keepers the new ones with `keeper guard export`."
            )
    if sales:
        rows["Sales of collateral"] = (
            "Earlier orders to sell stay valid with their own costs, and are not renewed. The"
            f" first expires on {date_text(min(order.terms.until for order in sales))}."
        )
    return list(rows.items())


def order_title(planned: PlannedOrder) -> str:
    """Return what an order does, in a few words."""
    order, funds = planned.order, funds_text(planned.funds)
    if isinstance(order, BridgeOrder):
        return f"bridge {funds}"
    if order.terms.funds.source is Source.COLLATERAL:
        return f"sell the collateral {funds}{' at a stop loss' if order.stop_price else ''}"
    return f"{'add collateral' if order.action is OrderAction.SUPPLY else 'repay'} with {funds}"


def max_cost(planned: PlannedOrder) -> int:
    """Return the most that an order's fees and slippage can cost, in µUSD at today's price."""
    return planned.funds.asset.value_of(planned.order.max_cost)


def order_rows(planned: PlannedOrder, keeper: bytes) -> Rows:
    """Return an order's terms. `keeper` is this keeper's guard account."""
    order, asset = planned.order, planned.funds.asset
    terms, limits = order.terms, order.terms.limits
    executors = [
        f"this keeper ({to_checksum_address(keeper)})"
        if one == keeper
        else to_checksum_address(one)
        for one in terms.executors
    ]
    total = f"{token_text(asset, limits.total)} in all"
    has_daily = limits.daily < limits.total
    daily = f"{token_text(asset, limits.daily)} within 24 hours and " if has_daily else ""
    return [
        ("Allows", _action_text(planned)),
        ("When", _condition_text(planned)),
        ("Limit", f"{daily}{total}, until {date_text(terms.until)}."),
        ("Who may use it", f"Only {' and '.join(executors)}." if executors else "Anyone."),
        ("The most it can cost", _cost_text(planned)),
    ]


def _action_text(planned: PlannedOrder) -> str:
    order, token, funds = planned.order, planned.token, funds_text(planned.funds)
    if token is None or isinstance(order, BridgeOrder):
        return f"Moves your {funds} to {planned.destination}. It can reach no other address."
    if order.action is OrderAction.SUPPLY:
        return f"Adds your {funds} to your collateral at {planned.destination}."
    debt = f"your {token.symbol} debt at {planned.destination}"
    if order.action is OrderAction.CLOSE:
        return f"Sells your {funds} collateral, repays all of {debt}, and pays you the rest."
    if order.terms.funds.source is Source.COLLATERAL:
        return f"Sells part of your {funds} collateral to repay {debt}, as a last resort."
    return f"{'Sells' if order.swaps else 'Takes'} your {funds} to repay {debt}."


def _condition_text(planned: PlannedOrder) -> str:
    order, asset, token = planned.order, planned.funds.asset, planned.token
    if token is None or isinstance(order, BridgeOrder):
        text = "Whenever the keeper decides, because that chain cannot see your position."
    elif order.stop_price:
        text = f"Only while the oracle prices {stop_price_text(order, asset, token)}."
    else:
        text = (
            f"Only while the health factor is below {ratio(order.below_ppm)}."
            f" It cannot lift it above {ratio(order.above_ppm)}."
        )
    if order.terms.funds.source is Source.SHARES:
        text += " It stops if the vault's shares fall below their signed minimum price."
    return text


def _cost_text(planned: PlannedOrder) -> str:
    order, limits = planned.order, planned.order.terms.limits
    parts = []
    if limits.fee_cap_ppm:
        fee = _percent(limits.fee_ppm)
        if limits.fee_fixed:
            fixed = token_text(planned.token or planned.funds.asset, limits.fee_fixed)
            fee = f"{fixed} plus {fee}, and never more than {_percent(limits.fee_cap_ppm)},"
        parts.append(f"fees of at most {fee} of each use")
    if slippage := _slippage(order):
        parts.append(f"sales at up to {_percent(slippage)} below the oracle's price")
    if not parts:
        return "Nothing: it pays no fee and sells nothing."
    amount = token_text(planned.funds.asset, round_up(order.max_cost))
    return (
        f"{amount} ({approx_dollars(max_cost(planned))}),"
        f" even if a keeper's key is stolen: {', and '.join(parts)}."
    )


def _slippage(order: Order) -> int:
    return order.slippage_ppm if isinstance(order, ProtectionOrder) and order.swaps else 0
