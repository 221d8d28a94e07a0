"""What could be liquidated at a time, and who won it: read from a node's record.

A node writes down a view whenever something could be liquidated, and every seal. So a time without
such a view, and with seals, was one with nothing to liquidate.
"""

import math
from collections import deque
from pathlib import Path
from typing import Any

from keeper.node.dashboard.formatting import count, health, short
from policies.api import MarketView
from policies.records.format import Awarded, RecordError, RecordReader, Sealed, Viewed, files_in

LATELY_MS = 10_000
"""A view or a seal this old is news no longer."""
AWARDS_MS = 60_000
"""How long before the time awards are told: a round and its execution take less."""
MOST = 10
"""Positions and awards that are told."""


def liquidations_at(folder: Path, at_ms: int) -> dict[str, Any]:
    """Return an answer in words, with the positions and awards behind it.

    Args:
        folder: of the node's records.
        at_ms: unix milliseconds.
    """
    past = LiquidationHistory(at_ms)
    try:
        files = files_in(folder) if folder.is_dir() else []
    except RecordError:
        files = []
    places = reversed(range(len(files)))
    first = next((n for n in places if _began_ms(files[n]) <= at_ms - AWARDS_MS), 0)
    for file in files[first:]:
        if not past.read(file):
            break
    return past.answer()


def _began_ms(file: Path) -> float:
    """Return when the first seal of a record came."""
    seals = (entry.at_ms for entry in RecordReader(file) if isinstance(entry, Sealed))
    return next(seals, math.inf)


class LiquidationHistory:
    """The newest of everything up to a time."""

    def __init__(self, at_ms: int) -> None:
        self._at_ms = at_ms
        self._sealed_ms = 0
        """When the last seal up to the time came; 0 before there is one."""
        self._now = 0
        """The time that the files read so far end at."""
        self._seen: MarketView | None = None
        self._awards = deque[tuple[int, Awarded]](maxlen=MOST)

    def read(self, file: Path) -> bool:
        """Take a record's entries up to the time; return whether the next may have more."""
        now = self._now
        for entry in RecordReader(file):
            match entry:
                case Sealed():
                    now = entry.at_ms
                    if now <= self._at_ms:
                        self._sealed_ms = now
                case Viewed(desk=""):
                    now = entry.view.now_ms
                    if now <= self._at_ms:
                        self._seen = entry.view
                case Awarded() if now <= self._at_ms:
                    self._awards.append((now, entry))
            if now > self._at_ms + LATELY_MS:  # entries of one moment come in no strict order
                return False
        self._now = now
        return True

    def answer(self) -> dict[str, Any]:
        """Return what is known of the time."""
        if not self._sealed_ms or self._at_ms - self._sealed_ms > LATELY_MS:
            return {"answer": "This keeper wrote nothing down then."}
        won = [
            {"winner": short(one.ranks[0]), "price_uusd": one.price, "view": one.view}
            for at, one in self._awards
            if self._at_ms - at <= AWARDS_MS
        ]
        seen = self._seen
        if seen is None or self._at_ms - seen.now_ms > LATELY_MS:
            said, positions = "Nothing could be liquidated: no account was below its limit.", []
        else:
            ppm = {account.account: account.health_ppm for account in seen.accounts}
            positions = [
                {
                    "account": "0x" + task.account.hex(),
                    "chain": task.chain,
                    "health": health(ppm[task.account]) if task.account in ppm else None,
                }
                for task in seen.tasks[:MOST]
            ]
            said = f"{count(len(seen.tasks), 'position')} could be liquidated, or nearly."
        said += f" {count(len(won), 'award')} in the minute before."
        return {"answer": said, "positions": positions, "awards": won}
