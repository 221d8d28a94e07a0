"""Compare the sentences of a keeper's events with the logs of the chains."""

import re
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

from keeper.common.hashing import type_hash

EXECUTED = "Executed(bytes32,bytes32,address,uint256,bytes32,uint256,uint256,uint256)"
EXECUTED_FILTER = ["0x" + type_hash(EXECUTED).hex()]
SIZE_DECIMALS = 8
_EXECUTION = re.compile(r"(Your keeper|Keeper \S+) (liquidated|closed nothing of) (0x\S+)")
_FIGURES = re.compile(r"It closed ([\d,.]+) \S+.*, for a bonus of \$([\d,]+\.\d\d)")
_EARNED = re.compile(
    r"Earned \$([\d,]+\.\d\d) for a liquidation, after a price of \$([\d,]+\.\d\d)"
)

Event = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class ExecutedLog:
    """An `Executed` log, whose IDs are hex texts."""

    task: str
    account: str
    keeper: str
    transaction: str
    block: int
    size: int
    bonus: int

    @staticmethod
    def of(log: Mapping[str, Any]) -> ExecutedLog:
        """Read a row of `eth_getLogs`."""
        _, task, account, keeper = log["topics"]
        size, bonus = (int(log["data"][at : at + 64], 16) for at in (130, 194))
        block = int(log["blockNumber"], 16)
        sent = log["transactionHash"]
        return ExecutedLog(task, account, "0x" + keeper[-40:], sent, block, size, bonus)


async def all_events(get: Callable[[str], Awaitable[Any]]) -> list[Event]:
    """Return the dashboard's whole history, the newest first."""
    events: list[Event] = []
    while page := await get(f"/history?before={events[-1]['id'] if events else 0}"):
        if not page["rows"]:
            break
        events += page["rows"]
    return events


def execution_events(events: Iterable[Event]) -> list[Event]:
    """Return the events that tell of an executed award."""
    return [event for event in events if _EXECUTION.fullmatch(event["text"])]


def false_sentences(events: Iterable[Event], logs: Sequence[ExecutedLog], me: str) -> Iterator[str]:
    """Yield how each event of an execution differs from the chain. `me` is the keeper's address."""
    told = Counter[ExecutedLog]()
    for event in execution_events(events):
        sent = next((one["value"] for one in event["facts"] if one["name"] == "Transaction"), "")
        log = next(
            (at for at in logs if (at.transaction, at.account) == (sent, event["account"])), None
        )
        told.update([log] if log else [])
        if log is None or told[log] > 1:
            yield f"{event['text']!r} has no log of its own in the transaction {sent!r}"
        elif not _is_true(event, log, me):
            yield f"{event['text']!r}, {event['why']!r} differs from {log}"


def _is_true(event: Event, log: ExecutedLog, me: str) -> bool:
    keeper = "Your keeper" if log.keeper == me else f"Keeper {_short(log.keeper)}"
    verb = "liquidated" if log.size else "closed nothing of"
    figures, earned = _FIGURES.search(event["why"]), _EARNED.search(event["why"])
    size, bonus = Decimal(log.size).scaleb(-SIZE_DECIMALS), Decimal(log.bonus).scaleb(-6)
    cent = Decimal("0.01")
    return (
        event["text"] == f"{keeper} {verb} {_short(log.account)}"
        and (event["state"] == "fine") is (log.keeper == me and log.size > 0)
        and not (
            figures and (_number(figures[1]) != size or abs(_number(figures[2]) - bonus) >= cent)
        )
        and not (earned and abs(_number(earned[1]) + _number(earned[2]) - bonus) >= cent)
    )


def _number(text: str) -> Decimal:
    return Decimal(text.replace(",", ""))


def _short(identity: str) -> str:
    return f"{identity[:6]}…{identity[-4:]}"
