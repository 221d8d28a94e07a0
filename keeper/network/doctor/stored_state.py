"""Check that this release can continue from the agreed state in a home."""

from contextlib import closing
from pathlib import Path

from keeper.common.errors import StoreError
from keeper.common.storage.store import Store
from keeper.node.doctor.finding import Finding, failure
from keeper.snapshot.archive import Archive
from keeper.snapshot.state import OutdatedError


def check_stored_state(database: Path) -> list[Finding]:
    """Return a failure if a later release has derived the newest state."""
    try:
        with closing(Store(database, read_only=True)) as store:
            Archive(store).newest_state()
    except OutdatedError as error:
        return [failure("release", error.what, error.remedy)]
    except StoreError:
        pass  # there is no state yet, or the check of the database names the damage
    return []
