"""Where a node keeps its records: short files, one after the other, and room for so many."""

from collections.abc import Mapping
from pathlib import Path

import msgspec

from policies.records.format import Entry, RecordError, RecordWriter, Viewed


class RecordFolder:
    """A node's records: one file after the other, the oldest dropped when there are too many.

    record-000001.fkrec  record-000002.fkrec …      each is whole and can be read alone

    Files are short because a start reads the newest one whole: up to 25 ms of CPU a MB, while all
    else it does takes a second.
    """

    def __init__(
        self,
        folder: Path | str,
        head: Mapping[str, object],
        max_bytes: int = 2 << 20,
        keep: int = 1024,
    ) -> None:
        """Open the newest record of a folder, or the first.

        Args:
            folder: made if it is not there.
            head: facts for each record's head.
            max_bytes: a longer record is followed by a new one.
            keep: how many are kept, the open one included; a file that an earlier release made
                longer counts for as many as it is long.

        A newest record that is damaged before its end is left as it is, for whoever wants to look
        at it, and a new one begun: `damaged` says what is wrong with it.
        """
        self.folder, self._head = Path(folder), dict(head)
        self._max_bytes, self._keep = max_bytes, keep
        self.damaged = ""
        self._begun: set[str] = set()
        self.folder.mkdir(parents=True, exist_ok=True)
        files = self.files()
        newest = files[-1] if files else self._next(0)
        try:
            self._writer = RecordWriter(newest, self._head)
        except RecordError as error:
            self.damaged = str(error)
            self._writer = RecordWriter(self._next(_number(newest)), self._head)

    def files(self) -> list[Path]:
        """Return the records, oldest first."""
        return sorted(self.folder.glob("record-*.fkrec"))

    def _next(self, number: int) -> Path:
        return self.folder / f"record-{number + 1:06d}.fkrec"

    def append(self, entry: Entry) -> None:
        """Write one entry; start a new record first when this one is long enough."""
        if self._writer.size >= self._max_bytes:
            self._writer.close()
            self._writer = RecordWriter(self._next(_number(self._writer.path)), self._head)
            self._begun.clear()
            self._drop_oldest()
        if isinstance(entry, Viewed):
            if entry.desk in self._begun:
                entry = msgspec.structs.replace(entry, state=None)
            self._begun.add(entry.desk)
        self._writer.append(entry)

    def _drop_oldest(self) -> None:
        room = self._keep
        for file in reversed(self.files()):
            room -= max(1, file.stat().st_size // self._max_bytes)
            if room < 0:
                file.unlink()

    def gap(self) -> None:
        """Note that something was not written: the next view says its state again."""
        self._begun.clear()

    def close(self) -> None:
        """Close the open record; a second call does nothing."""
        self._writer.close()


def _number(path: Path) -> int:
    return int(path.stem.rpartition("-")[2])
