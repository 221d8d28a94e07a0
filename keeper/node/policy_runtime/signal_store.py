"""Keep the newest value of each outside signal in a file of the home.

    the operator's program ─▶ `keeper policy signal` ─▶ HOME/signals.json ─▶ view.signals

Only somebody who may write to the home can set a signal. The node reads the file, and never a
policy.
"""

import time
from pathlib import Path

import msgspec
import structlog

from keeper.common.storage.files import read_file, replace_file
from keeper.common.storage.locks import lock_file
from policies.api import Signal
from policies.signals import DatedValue, check_signal, signal_name

log = structlog.get_logger(__name__)

MAX_BYTES = 64 << 10
MAX_AHEAD_MS = 5_000
"""How far the clock of a signal's source may be ahead of this machine's."""


class SignalStore:
    """The signals of one home."""

    def __init__(self, home: Path | str) -> None:
        self._file = Path(home, "signals.json")
        self._error = ""

    def read(self) -> dict[str, DatedValue]:
        """Return the newest value of each signal.

        Raises:
            OSError: the file cannot be read.
            ValueError: it is damaged.
        """
        try:
            raw = read_file(self._file, MAX_BYTES)
            values = msgspec.json.decode(raw, type=dict[str, DatedValue])
            for name, dated in values.items():
                check_signal(name, dated, len(values))
        except FileNotFoundError:
            return {}
        except (msgspec.DecodeError, ValueError) as error:
            raise ValueError(f"{self._file} is damaged, so delete it: {error}") from error
        return values

    def put(self, name: str, value: float | None, at_ms: int | None = None) -> None:
        """Store a value with its time, by default now. None removes the signal.

        Raises:
            OSError: the file cannot be written.
            ValueError: a limit is exceeded, or the time is in the future or before the stored one.
        """
        with self._file.with_suffix(".lock").open("w") as lock:
            lock_file(lock, wait=True)
            values, name, now_ms = self.read(), signal_name(name), time.time_ns() // 10**6
            before = values.pop(name, None)
            if value is not None:
                values[name] = dated = DatedValue(now_ms if at_ms is None else at_ms, float(value))
                check_signal(name, dated, len(values))
                if dated.at_ms > now_ms + MAX_AHEAD_MS:
                    raise ValueError(f"the time of {name} is in the future")
                if before and at_ms is not None and at_ms < before.at_ms:
                    raise ValueError(f"{name} already has a newer value")
            elif before is None:
                raise ValueError(f"there is no signal {name}")
            replace_file(self._file, msgspec.json.encode(values))

    def signals_at(self, now_ms: int) -> tuple[Signal, ...]:
        """Return the signals for a view. A file that cannot be read gives none, and a warning."""
        try:
            values, self._error = self.read(), ""
        except (OSError, ValueError) as error:
            if self._error != str(error):
                log.warning("signals_not_read", error=str(error))
            values, self._error = {}, str(error)
        return tuple(dated.as_signal(name, now_ms) for name, dated in sorted(values.items()))
