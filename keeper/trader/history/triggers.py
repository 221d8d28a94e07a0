"""Tell from a venue's events which trigger placed an order, and which triggers an entry ended."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from keeper.chain.port import Log
from keeper.contracts.records.events import signed, unsigned
from keeper.contracts.records.perps import (
    FILLED_TOPIC,
    ORDERED_TOPIC,
    TRIGGER_SET_TOPIC,
    logged_trigger,
)
from keeper.contracts.triggers import Side, ordering_side
from keeper.trader.account.triggers import TriggerKind, kind_of, trigger_text
from keeper.trader.connection.errors import cause_of

NO_PRICE = "perps: feed unavailable"
_ENDED = "perps: no position", "perps: no trigger", "perps: the position changed"


@dataclass(frozen=True, slots=True)
class TriggerEvents:
    """The events that explain one fill, cancellation or liquidation.

    Args:
        ordered: the data of its order's `Ordered`, if that was read.
        ended: the side and the price of each trigger that it ended. An unread price is 0.
        placed: the same of each trigger that was set with its order.
    """

    ordered: bytes = b""
    ended: tuple[tuple[Side, int], ...] = ()
    placed: tuple[tuple[Side, int], ...] = ()

    def placed_by(self) -> TriggerKind | None:
        """Return the kind of the trigger that placed the order, if one did."""
        side = ordering_side(self.ordered) if self.ordered else None
        return None if side is None else kind_of(side, -signed(self.ordered, 2))

    def note(self, change: int | None, reason: str = "") -> str:
        """Return the note of a signed change of a position, or of a cancellation for a reason."""
        is_close = bool(self.ordered and unsigned(self.ordered, 3))
        held = -(change or 0)
        if self.ordered:
            held = -signed(self.ordered, 2) if is_close else signed(self.ordered, 2)
        ended = {kind_of(side, held): price for side, price in self.ended} if held else {}
        parts = [reason]
        if (own := self.placed_by()) and reason:
            has_ended = reason in _ENDED
            cause = "it had ended" if has_ended else f"{cause_of(reason)}; it can fire again"
            parts = [f"the close of {trigger_text(own)} was cancelled ({reason}): {cause}"]
        elif own:
            parts = [f"by {trigger_text(own, ended.pop(own, 0))}"]
        elif is_close and reason == NO_PRICE:
            parts.append("this close left the position open")
        elif reason and not self.ended:
            kept = (trigger_text(kind_of(side, held), price) for side, price in self.placed)
            parts += [f"{text}, which it set, stays" for text in kept]
        parts += [f"this ended {trigger_text(kind, price)}" for kind, price in ended.items()]
        if self.ended and not held:
            parts.append("this ended the position's triggers")
        return "; ".join(filter(None, parts))


def trigger_events(run: Sequence[Log], lasts: Sequence[Log]) -> Iterator[TriggerEvents]:
    """Yield the events of each entry in an unbroken range of blocks, given its last log."""
    places = {(log.transaction, log.position) for log in lasts}
    prices = dict[int, int]()
    orders = dict[int, TriggerEvents]()
    ended = list[tuple[Side, int]]()
    placed = list[tuple[Side, int]]()
    transaction = b""
    for log in run:
        if log.transaction != transaction:  # a removal by the owner belongs to no entry
            transaction = log.transaction
            ended.clear()
            placed.clear()
        if log.topics[0] == ORDERED_TOPIC:
            orders[unsigned(log.data, 0)] = TriggerEvents(log.data, placed=tuple(placed))
        elif log.topics[0] == TRIGGER_SET_TOPIC:
            slot, trigger = logged_trigger(log.topics, log.data)
            if trigger is None:
                ended.append((Side(slot % 2), prices.pop(slot, 0)))
            else:
                prices[slot] = trigger.price_e8
                placed.append((trigger.side, trigger.price_e8))
        elif (log.transaction, log.position) in places:
            is_order = log.topics[0] == FILLED_TOPIC
            order = orders.pop(unsigned(log.data, 0), None) if is_order else None
            yield replace(order or TriggerEvents(), ended=tuple(ended))
            ended.clear()
