"""Print the account that the client has read from the chains, and its history."""

from collections.abc import Callable, Sequence

from keeper.cli.common.output import format_expiry, print_rows, print_table
from keeper.common.amounts import dollars, dollars_down, format_units
from keeper.common.formatting import rate_text, utc_time
from keeper.common.timing.clock import CLOCK
from keeper.common.units import ChainId
from keeper.settings.waits import wait_text
from keeper.snapshot.queries.objects import AccountRequest, CoinPayment
from keeper.snapshot.queries.outcomes import RequestKind, RequestState
from keeper.trader import MarginAccountState, PerpPosition, TradeHistory
from keeper.trader.account.figure_text import health_text, offer_text
from keeper.trader.account.figures import OPEN_STATES
from keeper.trader.account.sealed import unknown_parts
from keeper.trader.account.triggers import TRIGGER_NAMES
from keeper.trader.notices import profit_text

REFUSED_S = 7 * 86_400
"""The time for which a refused request is listed."""
COIN_DECIMALS = 8


def _usd(uusd: int | None) -> str:
    return "unknown" if uusd is None else dollars(uusd)


def _price(price_e8: int | None) -> str:
    return dollars(price_e8 // 100) if price_e8 else "-"


def _profit(position: PerpPosition) -> str:
    if position.total_profit_uusd is not None:
        return dollars(position.total_profit_uusd + position.spread_uusd)
    if position.net_profit_uusd is not None:
        return f"{dollars(position.net_profit_uusd)} before the borrowing fee"
    return "unknown"


def _health(ppm: int | None) -> str:
    return "-" if ppm is None else health_text(ppm)


def print_state(state: MarginAccountState) -> None:
    """Print the margin, balances, positions, credits and unfinalized events."""

    def usd(value: int | None, text: Callable[[int], str] = dollars_down) -> str:
        return "unknown: a price is missing" if value is None else text(value)

    unknown = state.keepers_health_unknown and f"unknown: {state.keepers_health_unknown}"
    rows = [
        ("account", "0x" + state.account.hex()),
        ("equity", usd(state.equity_uusd)),
        ("margin requirement", usd(state.requirement_uusd, dollars)),
        ("free collateral", usd(state.free_collateral_uusd)),
        ("lendable", dollars_down(state.lendable_uusd)),
        ("health (liquidation below 1)", unknown or _health(state.keepers_health_ppm)),
    ]
    if state.health_ppm != state.keepers_health_ppm:
        label = "health without bitcoin" if "coins" in state.unknown else "health once all is final"
        rows.append((label, _health(state.health_ppm)))
    if state.health_after_requests_ppm is not None:
        rows.append(("health after open requests", _health(state.health_after_requests_ppm)))
    rows += (
        [("in flight", f"unknown: {state.in_flight_unknown}")] if state.in_flight_unknown else []
    )
    rows += [
        ("not counted", f"recently realised results on chain {chain}: cannot read its final state")
        for chain in state.unread_chains
    ]
    if state.total_profit_uusd is not None:
        rows.append(("profit after all costs", profit_text(state)))
    elif state.positions and "debts" not in state.unknown:
        rows.append(("profit after all costs", f"unknown: {state.total_profit_unknown}"))
    rows += [("unknown", part) for part in unknown_parts(state.unknown)]
    rows += [("warning", text) for text in state.warnings]
    print_rows("Account", rows)
    balances = [
        (
            balance.chain,
            balance.token,
            format_units(balance.deposited, balance.decimals),
            "-" if balance in state.coins else offer_text(balance.wallet, balance.decimals),
            offer_text(balance.withdrawable, balance.decimals),
        )
        for balance in (*state.balances, *state.coins)
    ]
    columns: Sequence[str] = "chain", "token", "deposited", "in the wallet", "withdrawable"
    print_table(columns, balances, "Balances")
    positions = [
        (
            position.chain,
            position.market,
            format_units(position.size, position.decimals),
            _price(position.entry_price_e8),
            _price(position.price_e8),
            _price(position.liquidation_price_e8),
            _profit(position),
        )
        for position in state.positions
    ]
    if positions:
        columns = "chain", "market", "size", "entry", "price", "liquidation", "profit after fees"
        print_table(columns, positions, "Positions")
    _print_triggers(state)
    venues = [
        (
            venue.chain,
            dollars(venue.credit_uusd),
            format_expiry(venue.credit_expiry) if venue.credit_uusd else "-",
            venue.pending_orders,
        )
        for venue in state.venues
        if venue.credit_uusd or venue.pending_orders
    ]
    if venues:
        print_table(("chain", "credit", "valid until", "pending orders"), venues, "Venues")
    events = [(event.chain, event.text, wait_text(event.final_in_s)) for event in state.in_flight]
    if events:
        print_table(("chain", "event", "final in"), events, "In flight")
    loans = [
        (loan.chain, *map(dollars, (loan.yours_uusd, loan.leaving_uusd, loan.joining_uusd)))
        for loan in state.loans
    ]
    if loans:
        print_table(("chain", "your share", "leaving", "joining"), loans, "Liquidity pools")
    _print_requests(state)
    print_coin_payments(state.coin_payments)


def _print_triggers(state: MarginAccountState) -> None:
    rows = [
        (
            trigger.chain,
            trigger.market,
            TRIGGER_NAMES[trigger.kind],
            _price(trigger.price_e8),
            rate_text(trigger.share_ppm),
            "NOT CONFIRMED" if trigger.watcher == "unconfirmed" else trigger.watcher,
        )
        for position in state.positions
        for trigger in position.triggers
    ]
    if rows:
        columns = "chain", "market", "trigger", "price", "closes", "watched by"
        print_table(columns, rows, "Stops, which guarantee no price")


def _print_requests(state: MarginAccountState) -> None:
    """Print the open requests, and those that keepers have refused recently."""
    decimals = {(row.chain, row.token): row.decimals for row in (*state.balances, *state.coins)}

    def amount(request: AccountRequest, units: int) -> str:
        if request.kind is RequestKind.WITHDRAW:
            places = decimals.get((ChainId(request.chain), request.token), 0)
            return f"{format_units(units, places)} {request.token}"
        return rate_text(units) if request.kind is RequestKind.LEAVE else dollars(units)

    rows = [
        (
            request.chain,
            f"{request.kind} {amount(request, request.amount)}",
            f"{request.state}: {request.cause}" if request.cause else request.state,
            "-" if request.servable is None else amount(request, request.servable),
        )
        for request in state.requests
        if request.state in OPEN_STATES
        or (request.state is RequestState.REFUSED and CLOCK.unix_s() < request.time + REFUSED_S)
    ]
    if rows:
        print_table(("chain", "request", "state", "would be served"), rows, "Requests")


def print_coin_payments(payments: Sequence[CoinPayment]) -> None:
    """Print each transaction in full, with which its payee can follow it or pay for it."""
    for payment in payments:
        raised = f"; keepers raise it if block {payment.raise_at} is final without it"
        rate = f"{format_units(payment.fee_rate, 3)} sat/vB{raised if payment.raise_at else ''}"
        rows = [
            ("amount", format_units(payment.amount, COIN_DECIMALS)),
            ("transaction", payment.transaction),
            ("fee rate", rate),
        ]
        print_rows(f"Payment on chain {payment.chain} that is not final", rows)


def print_history(history: TradeHistory) -> None:
    """Print the entries, the movements and the totals, and what is missing from them."""
    cells = [
        (
            utc_time(entry.time),
            entry.chain,
            f"{entry.kind} ({entry.note})" if entry.note else entry.kind,
            f"{format_units(entry.size, entry.decimals) if entry.size else ''} {entry.market}",
            f"{_price(entry.price_e8)} {entry.pricing}".rstrip(),
            _usd(entry.fee_uusd),
            _usd(entry.realised_uusd),
        )
        for entry in history.entries
    ]
    if history.liquidation:
        print_rows("Liquidation", [("the last one", history.liquidation)])
    if cells:
        print_table(("time", "chain", "event", "size", "price", "fee", "result"), cells, "History")
    movements = [
        (
            utc_time(row.time),
            row.chain,
            f"{row.kind} ({detail})" if (detail := row.purpose or row.note) else row.kind,
            f"{format_units(row.amount, row.decimals)} {row.token}",
            dollars(row.discount_uusd) if row.discount_uusd else "-",
        )
        for row in history.movements
    ]
    if movements:
        print_table(("time", "chain", "movement", "amount", "discount"), movements, "Movements")
    if history.totals and (cells or history.totals.pools_uusd is not None):
        print_rows("Profit without the open positions", history.totals.rows())
    elif cells and history.totals_unknown:
        print_rows("Profit without the open positions", [("unknown", history.totals_unknown)])
    if history.notes:
        print_rows("The history is incomplete", [("cause", note) for note in history.notes])
