"""Derive the key pair to which a home's backups and API keys are encrypted.

The private key derives from the operator key. The public one is kept in `keys/encryption.pub`, so
that an unattended backup needs no password. That file ends with a digest of the key and of
`operator.key`, and is ignored if either has changed, because nobody could open such a backup.
"""

import hmac
from contextlib import suppress
from pathlib import Path

from nacl.public import PrivateKey, PublicKey

from keeper.common.hashing import keccak
from keeper.settings import keys
from keeper.settings.config import Config

PUBLIC_KEY_FILE = "keys/encryption.pub"


def private_key(operator: bytes) -> PrivateKey:
    """Return the private key of an operator key. The label must never change."""
    return PrivateKey(hmac.digest(operator, b"flowkeeper encryption", "sha256"))


def remember_public_key(home: Path, operator: bytes) -> None:
    """Write the file. The password can replace it, so a home that cannot be written is no error."""
    public = bytes(private_key(operator).public_key)
    with suppress(OSError):
        (home / PUBLIC_KEY_FILE).write_bytes(_content(home, public))


def public_key(settings: Config) -> PublicKey:
    """Return the public key. The operator key is decrypted only if the file cannot be used.

    Raises:
        ConfigError, KeyFileError: the operator key is needed and cannot be opened.
    """
    with suppress(OSError):
        stored = (settings.home / PUBLIC_KEY_FILE).read_bytes()
        if stored == _content(settings.home, stored[: PublicKey.SIZE]):
            return PublicKey(stored[: PublicKey.SIZE])
    operator = keys.load_from_config(settings).operator
    remember_public_key(settings.home, operator)
    return private_key(operator).public_key


def _content(home: Path, public: bytes) -> bytes:
    return public + keccak((home / "keys" / keys.OPERATOR_KEY_FILE).read_bytes() + public)
