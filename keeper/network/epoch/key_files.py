"""The files in which a home keeps each epoch's key.

keys/share-<epoch>.key is encrypted; recovery-<epoch>.bin and group-<epoch>.bin are public. They
are never overwritten: a reshare renames them. A record from a peer is stored as
recovery-<epoch>.copy-<number>.bin.
"""

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from keeper.common.crypto.encrypted_file import KdfCost
from keeper.common.errors import KeyFileError
from keeper.common.storage.files import read_text
from keeper.node.backed_up import is_backed_up
from p2p.frost import keyfile
from p2p.frost.keys import KeyShare
from p2p.frost.transcript import Recovery


@dataclass(frozen=True, slots=True)
class KeyFiles:
    """The files of one epoch's key in a home."""

    folder: Path
    epoch: int

    @property
    def share(self) -> Path:
        """The encrypted share."""
        return self.folder / f"share-{self.epoch}.key"

    @property
    def record(self) -> Path:
        """The public record of the ceremony."""
        return self.folder / f"recovery-{self.epoch}.bin"

    @property
    def group(self) -> Path:
        """The public group key, which a member that lost its share needs for a reshare."""
        return self.folder / f"group-{self.epoch}.bin"

    @property
    def addresses(self) -> Path:
        """The members' addresses from their cards, one per line; the node dials them."""
        return self.folder / f"addresses-{self.epoch}.txt"

    @property
    def paths(self) -> tuple[Path, Path, Path]:
        """The share, the record and the group key."""
        return self.share, self.record, self.group

    def read_record(self) -> Recovery | None:
        """Return the share's record, or None if it is missing or damaged."""
        with suppress(OSError, ValueError):
            return Recovery.decode(self.record.read_bytes())
        return None

    def records(self) -> list[Path]:
        """Return the epoch's records: that of the share, then the copies and the retired ones."""
        others = sorted(self.folder.glob(f"recovery-{self.epoch}.*.bin"))
        return [self.record, *others] if self.record.exists() else others

    def add_copy(self, recovery: Recovery) -> None:
        """Store a peer's record beside any other. Raises KeyFileError."""
        keyfile.write_new(_free_name(self.record, "copy"), recovery.encode())

    @classmethod
    def all(cls, folder: Path) -> Iterator[KeyFiles]:
        """Iterate over the epochs for which a folder has a share, in ascending order."""
        epochs = (path.stem.removeprefix("share-") for path in folder.glob("share-*.key"))
        for epoch in sorted(int(text) for text in epochs if text.isdigit()):
            yield cls(folder, epoch)

    def require_absent(self) -> None:
        """Refuse a ceremony whose result would overwrite files. Raises KeyFileError."""
        for path in self.paths:
            if path.exists():
                raise KeyFileError(
                    "this keeper already has a key for that epoch",
                    where=str(path),
                    remedy="keys are never overwritten: a new key needs a new epoch",
                )

    def save(self, share: KeyShare, recovery: Recovery, password: bytes, cost: KdfCost) -> None:
        """Write the encrypted share, then the public files. Raises KeyFileError."""
        keyfile.save_key_share(self.share, share, password, os.urandom, cost)
        keyfile.write_new(self.record, recovery.encode())
        keyfile.write_new(self.group, share.group.encode())

    def restore(self, share: KeyShare, recovery: Recovery, password: bytes) -> None:
        """Write a share that was lost, and the public files that are missing or damaged.

        Raises:
            KeyFileError: another share is there, or a file cannot be written.
        """
        if not self._has(share, password):
            keyfile.save_key_share(self.share, share, password, os.urandom)
        if self.read_record() is None:
            self._retire([self.record])
        for path, raw in ((self.record, recovery.encode()), (self.group, share.group.encode())):
            if not path.exists():
                keyfile.write_new(path, raw)

    def _has(self, share: KeyShare, password: bytes) -> bool:
        with suppress(KeyFileError):  # missing or damaged
            stored = keyfile.load_key_share(self.share, password)
            return stored.signing_share == share.signing_share
        return False

    def replace(
        self, share: KeyShare, recovery: Recovery, password: bytes, cost: KdfCost
    ) -> tuple[Path, ...]:
        """Write the new files to a staging folder, retire the old ones, and move the new ones in.

        Returns:
            The retired files, for the operator to delete once all members have reshared.

        Raises:
            KeyFileError: a file cannot be written.
        """
        fresh = KeyFiles(self.folder / "fresh", self.epoch)
        fresh.folder.mkdir(mode=0o700, exist_ok=True)
        retired = self._retire(fresh.paths)  # left by an interrupted attempt
        fresh.save(share, recovery, password, cost)
        retired += self._retire(self.paths)
        for new, path in zip(fresh.paths, self.paths, strict=True):
            new.rename(path)
        with suppress(OSError):  # the folder may hold other files
            fresh.folder.rmdir()
        return retired

    def _retire(self, paths: Iterable[Path]) -> tuple[Path, ...]:
        """Rename the existing files into this folder, and return their new paths."""
        return tuple(
            [path.rename(_free_name(self.folder / path.name)) for path in paths if path.exists()]
        )


def card_addresses(folder: Path) -> tuple[str, ...]:
    """Return the addresses from the cards of the newest key, if it was made from cards."""
    key_files = list(KeyFiles.all(folder))
    if not key_files or not key_files[-1].addresses.exists():
        return ()
    return tuple(read_text(key_files[-1].addresses).split())


def epochs_without_backup(folder: Path, current: int) -> list[int]:
    """Return the epochs, from the current one on, whose share no backup can restore."""
    epochs = []
    for files in KeyFiles.all(folder):
        with suppress(OSError):  # `committee status` reports a missing record
            if files.epoch >= current and not is_backed_up(folder, files.record.read_bytes()):
                epochs.append(files.epoch)
    return epochs


def _free_name(path: Path, label: str = "retired") -> Path:
    number = 1
    while (candidate := path.with_name(f"{path.stem}.{label}-{number}{path.suffix}")).exists():
        number += 1
    return candidate
