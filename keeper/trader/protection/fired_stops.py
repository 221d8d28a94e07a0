"""Recognize that a venue's trigger is closing the position that `protect` would close."""

import time

from keeper.common.units import PPM
from keeper.trader.account.order_queue import read_queue
from keeper.trader.account.state import MarginAccountState
from keeper.trader.connection.session import Connection
from keeper.trader.connection.waits import fill_s
from keeper.trader.intents.steps import MonitorStep

OVERDUE_S = 60
"""A close that takes this much longer than one at a quiet feed no longer counts as protection."""


class FiredStops:
    """Follows the fired triggers of a protection's positions."""

    def __init__(self, connection: Connection, step: MonitorStep) -> None:
        self._connection = connection
        self._step = step
        self._first_seen: float | None = None

    def closing_text(self, state: MarginAccountState) -> str:
        """Name the triggers if they close all positions in full and in time, or return no text."""
        exits = self._step.open_exits
        texts = []
        for position in exits.positions(state) if exits else ():
            fired = [one for one in position.triggers if one.is_fired and one.share_ppm == PPM]
            chain = self._connection.chain(position.chain)
            if not fired or read_queue(self._connection, chain).stalled:
                return ""
            if self._first_seen is None:
                self._first_seen = time.monotonic()
            if time.monotonic() - self._first_seen > fill_s(self._connection, chain) + OVERDUE_S:
                return ""
            texts.append(f"{fired[0]} is closing the position")
        return "; ".join(texts)
