"""Turn a loan's outlook into the bars and the sentence of its chart. No I/O."""

from decimal import Decimal
from typing import Any

from keeper.common.amounts import approx_dollars
from keeper.common.formatting import health, percent, sentence
from keeper.common.units import PPM
from keeper.guard.setup.outlook import Outlook

_SCALE = 3
"""A chart spans this many times the unguarded move, up to 100 %, unless a bar is longer."""


def price_text(outlook: Outlook, price: Decimal) -> str:
    """Return a price with as many decimals as today's needs for four digits."""
    number = f"{price:,.{max(3 - outlook.price.adjusted(), 0)}f}"
    return f"${number}" if outlook.unit == "USD" else number


def chart(outlook: Outlook) -> dict[str, Any]:
    """Return today's price, and a bar for each event. A `share` is a bar's length, from 0 to 1."""
    events: list[tuple[str, str, Decimal | None]] = []
    if outlook.acts_at is not None and outlook.acts_at != outlook.sells_at:
        events.append(("acts", "Guard acts", outlook.acts_at))
    if outlook.sells_at is not None:
        events.append(("sells", "Guard sells", outlook.sells_at))
    shown = {price_text(outlook, price) for kind, _, price in events if price and kind == "sells"}
    if outlook.stops_at is not None and price_text(outlook, outlook.stops_at) not in shown:
        events.append(("stops", "Stop loss sells", outlook.stops_at))
    events.append(("unguarded", "Liquidated without guard", outlook.liquidation_price))
    if outlook.acts_at is not None:
        events.append(("guarded", "Liquidated with guard", outlook.guarded_price))

    def move_ppm(price: Decimal) -> int:
        change = int((price / outlook.price - 1) * PPM) if outlook.price else 0
        return max(change if outlook.rises else -change, 0)

    moves = [move_ppm(price) for _, _, price in events if price is not None]
    span = max(min(_SCALE * move_ppm(outlook.liquidation_price), PPM), *moves, 1)
    sign = "+" if outlook.rises else "−"
    unit = "" if outlook.unit == "USD" else f" {outlook.unit}"
    marks = []
    for kind, label, price in events:
        mark = {"kind": kind, "label": label, "move": "", "share": 1.0}
        if price is None:
            mark |= {"price": "Repaid", "label": "before liquidation"}
        else:
            move = sign + percent(move_ppm(price)).replace(" ", "") if move_ppm(price) else "now"
            mark |= {"price": price_text(outlook, price), "move": move}
            mark["share"] = move_ppm(price) / span
        marks.append(mark)
    today = f"{outlook.symbol} today: {price_text(outlook, outlook.price)}{unit}"
    return {"today": today, "rises": outlook.rises, "marks": marks}


def outcome(outlook: Outlook) -> tuple[str, str]:
    """Return a state of the dashboard's icons, and a sentence on the guard's first rescue."""
    if outlook.acts_at is None:
        return "act", "Not protected. Choose funds or a sale."
    amount = approx_dollars(outlook.first_amount)
    if outlook.acts_at == outlook.sells_at and outlook.warnings:
        return "soon", sentence(outlook.warnings[0])
    if outlook.acts_at == outlook.sells_at:
        return "fine", f"The first sale repays {amount}."
    start = f"At a health factor of {health(outlook.trigger_ppm)}"
    target, needs = health(outlook.target_ppm), approx_dollars(outlook.full_rescue)
    if outlook.available < outlook.full_rescue:
        has = approx_dollars(outlook.available)
        return "soon", f"{start}, restoring {target} needs {needs}. Your choices allow {has}."
    if outlook.acts_at == outlook.price:
        return "soon", f"The guard acts at once, and uses {needs} to restore {target}."
    return "fine", f"{start}, the guard uses {needs} to restore {target}."
