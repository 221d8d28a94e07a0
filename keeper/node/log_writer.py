"""Write log lines to stderr from a thread, and count the lines that cannot be written.

    line ─▶ queue ─▶ thread ─▶ stderr          full queue, full disk, no reader: dropped and counted

A blocked log must not delay a vote, and a closed log must not stop the keeper.
"""

import os
import queue
import threading
from types import TracebackType

from keeper.common.metrics import Metrics

MAX_QUEUED_LINES = 4096
"""Lines queued for a slow reader: minutes of a busy keeper, about a megabyte."""
SHUTDOWN_TIMEOUT_S = 1.0
"""The timeout for writing the last lines at shutdown."""


class LogWriter:
    """A log file object that never blocks and never raises. Use it in a `with` block."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._queue: queue.Queue[str | None] = queue.Queue(MAX_QUEUED_LINES)
        self._thread = threading.Thread(target=self._write_all, name="log", daemon=True)
        self.lost = 0

    def __enter__(self) -> LogWriter:
        self._thread.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            self._queue.put(None, timeout=SHUTDOWN_TIMEOUT_S)
        except queue.Full:
            return  # no reader: the thread ends with the process
        self._thread.join(SHUTDOWN_TIMEOUT_S)

    def export_metric(self, metrics: Metrics) -> None:
        """Export the number of lost lines as a metric."""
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
        reported = 0
        while (text := self._queue.get()) is not None:
            lost = self.lost  # lines dropped during this write are reported with the next one
            if lost > reported:
                text = f"{lost - reported} log lines were lost here\n{text}"
            try:
                self._write_whole(text.encode(errors="backslashreplace"))
                reported = lost
            except OSError:
                self.lost += 1

    def _write_whole(self, raw: bytes) -> None:
        while raw:
            raw = raw[os.write(self._descriptor, raw) :]
