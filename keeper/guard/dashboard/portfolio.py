"""The dashboard's portfolio: the guarded accounts, their net delta, and the groups' carry."""

from collections.abc import Iterator

from keeper.common.amounts import approx_dollars
from keeper.common.condition import Condition, Remedy, bad, ok, unknown
from keeper.common.formatting import count, duration, percent, short
from keeper.common.json_object import Json
from keeper.guard.margin.state import margin_account_of
from keeper.guard.portfolio import view
from keeper.guard.service import Guard
from keeper.node.dashboard.objects import (
    CarryPlot,
    FundingRow,
    HedgeRow,
    PortfolioRow,
    PortfolioSection,
)
from keeper.node.monitoring.alerts import Urgency
from keeper.venues.margin_account import net_delta

MAX_ROWS = 50
"""The page lists the accounts that are nearest to liquidation. The net delta covers all."""
PLOT_POINTS = 120


def carry_conditions(guard: Guard) -> Iterator[Condition]:
    """Report each group whose carry has been negative for longer than it allows."""
    for group in (status.group for status in guard.hedging.statuses):
        sample = guard.carry.samples.get(group.id)
        if sample and 0 < group.carry_alert_s <= sample.negative_s:
            yearly = approx_dollars(sample.history[-1][1], plus="+")
            lasted = duration(sample.negative_s)
            cause = f"its carry is {yearly} a year, and has been negative for {lasted}"
            close = Remedy("To see what closing it costs:", f"keeper guard close {group.id.hex()}")
            yield bad("carry", group.name, cause, close)
        else:
            yield (ok if sample else unknown)("carry", group.name)


def _carry_rows(guard: Guard) -> tuple[list[Json[FundingRow]], list[Json[CarryPlot]]]:
    """Return the legs' rates, and each group's net carry with its samples as (seconds, µUSD)."""
    funding, plots = [], []
    for group in (status.group for status in guard.hedging.statuses[:MAX_ROWS]):
        if (sample := guard.carry.current(group)) is None:
            continue
        funding += [
            FundingRow(
                id=f"{group.id.hex()} {at}",
                name=name,
                position=view.holding_text(holding),
                rate=view.rate_text(holding) or None,
                accrued=view.accrued_text(holding) or None,
            ).json()
            for at, (name, holding) in enumerate(sample.holdings)
        ]
        yearly = "unknown" if sample.yearly is None else approx_dollars(sample.yearly, plus="+")
        span = duration(sample.at_s - sample.history[0][0] if sample.history else 0)
        plots.append(
            CarryPlot(
                id=group.id.hex(),
                caption=f"Net carry a year of {group.name}: {yearly}. The plot covers {span}.",
                line=view.thinned(sample.history, PLOT_POINTS),
            ).json()
        )
    return funding, plots


def portfolio_section(guard: Guard) -> Json[PortfolioSection]:
    """Return the section from the accounts' latest states."""
    statuses = sorted(
        guard.statuses(),
        key=lambda status: status.planned.state.health_ppm if status.planned else 0,
    )
    accounts, rows = [], list[Json[PortfolioRow]]()
    for status in statuses:
        current = status.planned and not status.error  # `planned` is None before the first read
        account = margin_account_of(status.planned.state) if status.planned and current else None
        accounts += [account] if account else []
        if len(rows) == MAX_ROWS:
            continue
        name = f"{short(status.account.owner)} at {status.venue_name}"
        row = PortfolioRow(status.account.key.hex(), name, "unknown")
        if account and status.planned:
            row.positions = ", ".join(map(view.holding_text, account.holdings)) or "none"
            row.uusd = view.micro(account.equity)
            row.price = status.planned.state.liquidation_price or None
            row.down, row.up = (view.outcome_text(account, move) for move in view.MOVES)
        rows.append(row.json())
    deltas = ", ".join(
        view.size_text(size, name) for name, (size, _) in net_delta(accounts).items()
    )
    unread = len(statuses) - len(accounts)
    without = f", without {count(unread, 'unknown account')}" if unread else ""
    funding, plots = _carry_rows(guard)
    # A pair's `text` describes an open delta, which is critical (ACT). A side that could not be
    # reduced with the other (`cannot_reduce_reason`) is a warning (SOON).
    return PortfolioSection(
        caption=f"Net delta{without}: {deltas or 'none'}.",
        accounts=rows,
        funding=funding,
        carry=plots,
        pairs=[
            HedgeRow(
                id=hedge.group.id.hex(),
                name=hedge.group.name,
                state=Urgency.ACT
                if hedge.text
                else Urgency.SOON
                if hedge.cannot_reduce_reason
                else Urgency.FINE,
                label="open delta"
                if hedge.text
                else "degraded"
                if hedge.cannot_reduce_reason
                else "matched",
                uusd=hedge.delta,
                kept=f"{percent(hedge.group.matched_ppm)} of the declared size",
            ).json()
            for hedge in guard.hedging.statuses
        ],
    ).json()
