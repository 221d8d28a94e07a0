"""Record that a home's keys may have signed in an earlier home, whose database is lost.

    backup restore ──────────────────────────────────────────────────┐
    init --operator-key ─▶ keys/imported ─┬─ the keeper has a seat ──┴─▶ keys/restored, coins.signed
                                          └─ this home posts the key's bond ─▶ no marker

A member with `keys/restored` casts no vote that could conflict with one of the earlier home. With
`keys/coins.signed`, it signs no Bitcoin payment that spends an output from before the loss.
"""

from pathlib import Path

from keeper.common.storage.files import replace_file
from keeper.common.timing.clock import CLOCK
from keeper.transactions.bitcoin_lock import SIGNED_MARKER_FILE

RESTORED_FILE = "restored"
"""File in `keys` that holds the Unix time at which the home was restored."""
IMPORTED_FILE = "imported"


def mark_restored(keys: Path) -> None:
    """Record that the keys may have signed votes and payments until now."""
    _write(keys / RESTORED_FILE, f"{CLOCK.unix_s()}\n")
    _write(keys / SIGNED_MARKER_FILE, "these keys may have signed payments\n")


def restored_at(keys: Path) -> int | None:
    """Return the Unix time at which the home was restored, or None if it never was."""
    path = keys / RESTORED_FILE
    return int(path.read_text()) if path.exists() else None


def mark_imported(keys: Path) -> None:
    """Record that the keys come from elsewhere, where they may have had a seat."""
    _write(keys / IMPORTED_FILE, "these keys may have voted in another home\n")


def clear_imported(keys: Path) -> None:
    """Remove that record, because the keys are known to have no seat."""
    (keys / IMPORTED_FILE).unlink(missing_ok=True)


def mark_restored_if_imported(keys: Path) -> None:
    """Treat imported keys as restored ones. A member calls this before it signs anything."""
    if (keys / IMPORTED_FILE).exists():
        mark_restored(keys)
        clear_imported(keys)


def _write(path: Path, text: str) -> None:
    path.parent.mkdir(mode=0o700, exist_ok=True)
    replace_file(path, text.encode(), 0o600)
