"""A devnet's progress output: one line per step, and a status line that updates in place.

    12.4 s  credit is certified and applied; positions are opened
    view 41 · 4 keepers up · 12 unhealthy accounts · 3 pending decisions

When the output is not a terminal, the status is printed as a line during long steps. With --json,
the same information is printed as JSON lines.
"""

import json
import sys
import time
from typing import Any

import trio
from rich.console import Console
from rich.status import Status

from keeper.common.formatting import count
from keeper.devnet.cluster import Cluster

SILENCE_S = 8.0
"""The time without output after which the status is printed, if it cannot update in place."""
OPEN_WORK = {
    "unhealthy": "unhealthy account",
    "tasks": "open task",
    "awards": "open award",
    "outstanding": "pending decision",
}
"""The counts that the status line shows unless they are 0, with their nouns."""


def status_line(status: dict[str, Any], keepers_up: int) -> str:
    """Return the newest view of a keeper's status, and the work that is open in it."""
    parts = [f"view {status['final_view']}", f"{count(keepers_up, 'keeper')} up"]
    if status["sealed_view"] < status["final_view"] - 1:  # a seal follows its view
        parts.insert(1, f"sealed up to view {status['sealed_view']}")
    parts += [count(status[key], noun) for key, noun in OPEN_WORK.items() if status.get(key)]
    return " · ".join(parts)


class Progress:
    """Prints steps and the status line."""

    def __init__(self, *, as_json: bool) -> None:
        self._as_json, self._began = as_json, time.monotonic()
        self._printed = self._began
        self.finished = False
        """Set after the scenario, so that a devnet started with --keep does not fill its log."""
        self._console = Console(stderr=as_json, highlight=False)
        self._status: Status | None = None
        if not as_json and self._console.is_terminal:
            self._status = self._console.status("starting")

    def __enter__(self) -> Progress:
        if self._status is not None:
            self._status.start()
        return self

    def __exit__(self, *_: object) -> None:
        if self._status is not None:
            self._status.stop()

    def announce(self, text: str) -> None:
        """Print one step."""
        self._printed = time.monotonic()
        elapsed = self._printed - self._began
        if self._as_json:
            self._line({"elapsed_s": round(elapsed, 1), "step": text})
        else:
            self._console.print(f"{elapsed:7.1f} s  {text}", soft_wrap=True)

    def _line(self, value: dict[str, Any]) -> None:
        sys.stdout.write(json.dumps(value) + "\n")
        sys.stdout.flush()

    async def watch(self, cluster: Cluster) -> None:
        """Update the status line once per second until cancelled."""
        last = -1
        while True:
            await trio.sleep(1.0)
            if not self._shows_status():
                continue
            statuses = [await keeper.status() for keeper in cluster.keepers]
            alive = [value for value in statuses if value is not None and "final_view" in value]
            if not alive:
                continue
            top = max(alive, key=lambda value: value["final_view"])
            if top["final_view"] == last:
                continue
            last = top["final_view"]
            self._show(top, len(alive))

    def _shows_status(self) -> bool:
        if self._as_json or self._status is not None:
            return True
        return time.monotonic() - self._printed >= SILENCE_S and not self.finished

    def _show(self, top: dict[str, Any], alive: int) -> None:
        if self._as_json:
            counts = {name: top.get(name, 0) for name in ("accounts", *OPEN_WORK)}
            self._line(
                {
                    "view": top["final_view"],
                    "sealed": top["sealed_view"],
                    "keepers": alive,
                    **counts,
                }
            )
            return
        text = status_line(top, alive)
        if self._status is not None:
            self._status.update(text)
        elif self._shows_status():
            self.announce(text)
