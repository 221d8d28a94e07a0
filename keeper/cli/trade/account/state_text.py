"""Print the account that the client has read from the chains, and its history."""

from keeper.cli.common.output import format_expiry, print_rows, print_table
from keeper.common.amounts import dollars, format_units
from keeper.common.formatting import utc_time
from keeper.flows.client import MarginAccountState, TradeHistory
from keeper.settings.waits import wait_text


def _usd(uusd: int | None) -> str:
    return "unknown" if uusd is None else dollars(uusd)


def _price(price_e8: int | None) -> str:
    return dollars(price_e8 // 100) if price_e8 else "-"


def _health(ppm: int | None) -> str:
    return "-" if ppm is None else f"{ppm // 10_000 / 100:.2f}"  # 0.999 must not read as 1.00


def print_state(state: MarginAccountState) -> None:
    """Print the margin, balances, positions, credits and unfinalized events."""

    def usd(value: int | None) -> str:
        return "unknown: a price is missing" if value is None else dollars(value)

    unknown = state.keepers_health_unknown and f"unknown: {state.keepers_health_unknown}"
    rows = [
        ("account", "0x" + state.account.hex()),
        ("equity", usd(state.equity_uusd)),
        ("margin requirement", usd(state.requirement_uusd)),
        ("free collateral", usd(state.free_collateral_uusd)),
        ("health (liquidation below 1)", unknown or _health(state.keepers_health_ppm)),
    ]
    if state.health_ppm != state.keepers_health_ppm:
        rows.append(("health once all is final", _health(state.health_ppm)))
    rows += (
        [("in flight", f"unknown: {state.in_flight_unknown}")] if state.in_flight_unknown else []
    )
    rows += [
        ("not counted", f"recently realised results on chain {chain}: cannot read its final state")
        for chain in state.unread_chains
    ]
    if state.cover_unknown:
        rows.append(("pools' cover", f"unknown: {state.cover_unknown}"))
        rows.append(("margins", "the founding ones; no keeper has confirmed that they still apply"))
    rows += [("warning", text) for text in state.warnings]
    print_rows("Account, as this client estimates it", rows)
    balances = [
        (
            balance.chain,
            balance.token,
            format_units(balance.deposited, balance.decimals),
            format_units(balance.wallet, balance.decimals),
        )
        for balance in state.balances
    ]
    print_table(("chain", "token", "deposited", "in the wallet"), balances, "Balances")
    positions = [
        (
            position.chain,
            position.market,
            format_units(position.size, position.decimals),
            _price(position.entry_price_e8),
            _price(position.price_e8),
            _price(position.liquidation_price_e8),
            _usd(position.net_profit_uusd),
        )
        for position in state.positions
    ]
    if positions:
        columns = "chain", "market", "size", "entry", "price", "liquidation", "profit after fees"
        print_table(columns, positions, "Positions")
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


def print_history(history: TradeHistory) -> None:
    """Print the entries, and what is missing from them."""
    cells = [
        (
            utc_time(entry.time),
            entry.chain,
            f"{entry.kind} ({entry.note})" if entry.note else entry.kind,
            f"{format_units(entry.size, entry.decimals) if entry.size else ''} {entry.market}",
            _price(entry.price_e8),
            _usd(entry.fee_uusd),
            _usd(entry.realised_uusd),
        )
        for entry in history.entries
    ]
    if cells:
        print_table(("time", "chain", "event", "size", "price", "fee", "result"), cells, "History")
    if history.notes:
        print_rows("The history is incomplete", [("cause", note) for note in history.notes])
