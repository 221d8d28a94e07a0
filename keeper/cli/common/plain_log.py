"""Write a keeper's wins, losses and income as sentences, for a person who watches its terminal."""

from collections.abc import Mapping
from typing import Any

import structlog
from structlog.typing import EventDict, Processor, WrappedLogger

from keeper.common.amounts import truncated_dollars
from keeper.common.formatting import sentence
from keeper.common.text import printable
from keeper.node.income.sentences import income_text
from policies.records.losses import Loss, loss_text

_SUBJECTS = {"liquidation": "liquidation", "filling": "order", "protection": "duty"}
_ATTEMPTS = {"award_run": "The liquidation", "order_delivery": "The delivery"}


def plain_renderer(other: Processor) -> Processor:
    """Return a renderer that leaves the events without a sentence to another."""

    def render(logger: WrappedLogger, level: str, event: EventDict) -> Any:
        if _is_routine(event):
            raise structlog.DropEvent
        text = _sentence(event)
        return (
            printable(f"{event['timestamp'][11:19]} {text}")
            if text
            else other(logger, level, event)
        )

    return render


def _is_routine(event: Mapping[str, Any]) -> bool:
    """Return whether an event is a step that the line of its result makes redundant."""
    if event["event"] == "lane_waits":  # a repeated broadcast of a transaction that is mined
        return "nonce too low" in event["error"]
    return event["event"] in (*_ATTEMPTS, "task_closed") and event["status"] == "succeeded"


def _sentence(event: Mapping[str, Any]) -> str:
    steps = f" {event['bid_steps']}" if "bid_steps" in event else ""
    match event:
        case {"event": "auction_won", "kind": kind, "task": task, "price_usd": price}:
            return f"Won {_SUBJECTS.get(kind, kind)} {task} at a price of ${price}.{steps}"
        case {"event": "auction_lost", "kind": kind, "task": task, "cause": cause}:
            own, best = event["bid_usd"], event["winning_bid_usd"]
            bids = f" with ${own} against ${best}" if own and best else ""
            why = loss_text(Loss(cause), tied=event.get("tied", False))
            return f"Lost {_SUBJECTS.get(kind, kind)} {task}{bids}. {why}.{steps}"
        case {"event": "award_ended", "kind": kind, "task": task, "outcome": outcome}:
            subject = f"{_SUBJECTS.get(kind, kind)} {task}"
            return f"The award of {subject} ended as {outcome}: {event['cause']}."
        case {"event": "race_lost", "order": order, "status": status}:
            cost = ", and paid gas for a reverted fill" if status == "reverted" else ""
            return f"Lost the race for early order {order[:12]}{cost}."
        case {"event": "early_fills_off", "why": why, "remedy": remedy}:
            return f"{sentence(why)} {sentence(remedy)}"
        case {"event": "income_booked"}:
            return f"{_income_text(event)} Net so far: {truncated_dollars(event['net_uusd'])}."
        case {"event": name, "status": status, "detail": detail} if name in _ATTEMPTS:
            return sentence(f"{_ATTEMPTS[name]} did not succeed: {detail or status}")
    return ""


def _income_text(event: Mapping[str, Any]) -> str:
    if event["cancelled"]:
        return f"A reorg has undone one of the {event['kind'].replace('_', ' ')}."
    return income_text(*(event[key] for key in ("kind", "chain", "uusd", "gwei", "price_uusd")))
