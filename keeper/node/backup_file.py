"""Encrypt the archive of a backup, so that only the keeper's password opens it.

    label │ length │ keys/operator.key │ the archive, encrypted to the home's public key

The password opens the operator key, from which the private key derives. Releases up to 0.7.0 wrote
the archive alone.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, cast

from keeper.common.crypto.encrypted_file import decrypt
from keeper.common.crypto.encrypted_stream import decrypting, encrypting
from keeper.common.errors import KeyFileError
from keeper.common.storage.files import read_file
from keeper.settings.config import Config
from keeper.settings.encryption_key import private_key, public_key
from keeper.settings.keys import OPERATOR_KEY_FILE

_LABEL = b"flowkeeper encrypted backup 1\n"
_LENGTH_BYTES = 2


@contextmanager
def create(path: Path, settings: Config) -> Iterator[IO[bytes]]:
    """Yield the stream into which to write a home's archive."""
    receiver = public_key(settings)
    key_file = read_file(settings.keys / OPERATOR_KEY_FILE)
    with path.open("wb") as file:
        file.write(_LABEL + len(key_file).to_bytes(_LENGTH_BYTES) + key_file)
        with encrypting(file, receiver) as stream:
            yield cast(IO[bytes], stream)


@contextmanager
def open_archive(path: Path, password: Callable[[], str]) -> Iterator[IO[bytes]]:
    """Yield the archive of a backup. `password` is called only if that is encrypted.

    Raises:
        KeyFileError: the password is wrong.
    """
    with path.open("rb") as file:
        if not file.peek(len(_LABEL)).startswith(_LABEL):
            yield file
            return
        file.read(len(_LABEL))
        key_file = file.read(int.from_bytes(file.read(_LENGTH_BYTES)))
        passphrase = password().encode()
        try:
            operator, _ = decrypt(key_file, passphrase)
        except KeyFileError as error:
            raise KeyFileError(
                "cannot read the backup: the password is wrong or the file is damaged",
                where=str(path),
                remedy="give the password that the keeper had when it created the backup",
            ) from error
        yield decrypting(file, private_key(operator))
