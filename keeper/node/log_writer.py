"""Log lines on their way to stderr: a thread writes them, and what cannot be written is counted.

    line ─▶ queue ─▶ thread ─▶ stderr          full queue, full disk, no reader: dropped and counted

A log that stands still must hold up no vote, and one that is gone must not end the keeper.
"""

import os
import queue
import threading
from types import TracebackType

from keeper.common.metrics import Metrics

QUEUE = 4096
"""Lines that wait for a slow reader: minutes of a busy keeper, about a megabyte."""
END_S = 1.0
"""How long the last lines may take."""


class LogWriter:
    """A file to write lines to that never blocks and never fails; use it in a `with` block."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._queue: queue.Queue[str | None] = queue.Queue(QUEUE)
        self._thread = threading.Thread(target=self._write_all, name="log", daemon=True)
        self.lost = 0

    def __enter__(self) -> "LogWriter":
        self._thread.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            self._queue.put(None, timeout=END_S)
        except queue.Full:
            return  # nobody reads: the thread ends with the process
        self._thread.join(END_S)

    def count_in(self, metrics: Metrics) -> None:
        """Show the loss as a metric."""
        lost = metrics.gauge("keeper_log_lost_lines", "Log lines that could not be written.")
        lost.set_function(lambda: self.lost)

    def write(self, text: str) -> int:
        """Queue some text."""
        try:
            self._queue.put_nowait(text)
        except queue.Full:
            self.lost += 1
        return len(text)

    def flush(self) -> None:
        """Do nothing: the thread writes as soon as it can."""

    def _write_all(self) -> None:
        told = 0
        while (text := self._queue.get()) is not None:
            if self.lost > told:
                text = f"{self.lost - told} log lines were lost here\n{text}"
            try:
                self._write_whole(text.encode(errors="backslashreplace"))
                told = self.lost
            except OSError:
                self.lost += 1

    def _write_whole(self, raw: bytes) -> None:
        while raw:
            raw = raw[os.write(self._descriptor, raw) :]
