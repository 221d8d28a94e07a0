"""Declare every file and folder that Flowkeeper writes into a home, with what a backup does.

Backups read this table, and a test fails if the source names a file of a home that it lacks.
A pattern's `*` matches within one name. The row of a folder covers everything in it, and the first
row that matches applies.
"""

from enum import Enum, auto
from fnmatch import fnmatchcase


class Backup(Enum):
    """What a backup does with a file."""

    COPY = auto()
    DATABASE = auto()
    """It holds a consistent copy of this SQLite database."""
    SEPARATE = auto()
    """It leaves the file out, and tells the operator so."""
    SKIP = auto()
    """It leaves the file out, because a restored keeper does not need it."""


LOCK_FILE = "keeper.lock"
HOME_FILES = {
    "keeper.toml": Backup.COPY,
    "network.json": Backup.COPY,
    "under-way.json": Backup.COPY,  # the unmined transactions that commands have sent
    "margin-requests.json": Backup.COPY,  # the open withdrawals from the margin account
    "orders-*.json": Backup.COPY,  # orders of an unfinished set-up
    "unwind-order-*.json": Backup.COPY,
    "bridge-test-*.json": Backup.COPY,  # a test transfer in flight
    "trader": Backup.COPY,  # unconfirmed intents of `keeper trade`, and Bitcoin descriptors
    "policy-versions/*.request": Backup.SKIP,  # a swap in progress, which must not be repeated
    "policy-versions/*.answer": Backup.SKIP,
    "policy-versions/.*": Backup.SKIP,  # a copy in progress
    "policy-versions": Backup.COPY,  # the code that runs, the code before it, and pauses
    "approvals.json": Backup.COPY,  # the operator's part in the members' decisions
    "signals.json": Backup.COPY,  # the newest outside signals for policies
    "signals.lock": Backup.SKIP,
    "keys/operator.key": Backup.COPY,
    "keys/identity.key": Backup.COPY,
    "keys/share-*.key": Backup.COPY,
    "keys/recovery-*.bin": Backup.COPY,
    "keys/group-*.bin": Backup.COPY,
    "keys/addresses-*.txt": Backup.COPY,  # where the members of an epoch listen
    "keys/addresses.json": Backup.COPY,  # this keeper's accounts
    "keys/encryption.pub": Backup.COPY,  # to which backups are encrypted
    "keys/epoch-*.voted": Backup.COPY,
    "keys/coins.signed": Backup.COPY,
    "keys/backed-up": Backup.SKIP,  # what the last backup holds; each restore writes its own
    "keys/restored": Backup.SKIP,  # each restore writes its own
    "resume.request": Backup.SKIP,  # the operator's consent, until the member has read it
    "resume.answer": Backup.SKIP,
    "keys/imported": Backup.SKIP,  # `keys/restored` takes its place
    "keeper.db": Backup.DATABASE,
    "guard.db": Backup.DATABASE,
    "published.db": Backup.DATABASE,  # other people's orders, which a search may not find again
    "records": Backup.SEPARATE,  # up to 2 GiB, which a keeper does not need to run
    "admin.key": Backup.SEPARATE,  # of a devnet's joiner; the keeper's password does not protect it
    "*.db-*": Backup.SKIP,  # SQLite's journals
    LOCK_FILE: Backup.SKIP,
    "under-way.*.lock": Backup.SKIP,
    "keeper.log": Backup.SKIP,
    "reload.request": Backup.SKIP,
    "disk.reserve": Backup.SKIP,
    "network.json.new": Backup.SKIP,
    "keeper.toml.part": Backup.SKIP,  # of a restore in progress
    "tick": Backup.SKIP,  # the latest margin inputs, for `keeper audit risk`
    "lost+found": Backup.SKIP,  # of a home that is a file system's root
}


def backup_of(name: str) -> Backup | None:
    """Return what a backup does with a path within a home, or None if it is not declared."""
    parts = name.split("/")
    for pattern, backup in HOME_FILES.items():
        wanted = pattern.split("/")
        if len(parts) >= len(wanted) and all(map(fnmatchcase, parts, wanted, strict=False)):
            return backup
    return None
