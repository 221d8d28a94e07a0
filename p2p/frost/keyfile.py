"""Store a committee member's FROST key share in an encrypted file.

The plaintext is [identifier, signing share, group key], and the tag is the group key's digest.
"""

from pathlib import Path
from typing import Any

import msgpack

from keeper.common.crypto.encrypted_file import (
    PRODUCTION_KDF_COST,
    TEST_KDF_COST,
    KdfCost,
    decrypt,
    encrypt,
    read_private,
    write_new,
)
from keeper.common.errors import KeyFileError
from p2p.frost.group import RandomBytes
from p2p.frost.keys import GroupKey, KeyShare
from p2p.frost.suite import Identifier

__all__ = [
    "PRODUCTION_KDF_COST",
    "TEST_KDF_COST",
    "decrypt",
    "encrypt",
    "load_key_share",
    "save_key_share",
    "write_new",
]


def save_key_share(
    path: Path,
    share: KeyShare,
    passphrase: bytes,
    random_bytes: RandomBytes,
    cost: KdfCost = PRODUCTION_KDF_COST,
) -> None:
    """Encrypt a key share into a new file.

    Raises:
        KeyFileError: the file already exists.
    """
    fields = [share.identifier, share.signing_share.reveal(), share.group.encode()]
    plaintext = bytes(msgpack.packb(fields))
    write_new(path, encrypt(plaintext, passphrase, share.group.digest(), random_bytes, cost))


def load_key_share(path: Path, passphrase: bytes) -> KeyShare:
    """Decrypt a key share and check it against its group key.

    Raises:
        KeyFileError: missing, readable by others, damaged, or the passphrase is wrong.
    """
    plaintext, tag = decrypt(read_private(path), passphrase, str(path))
    try:
        return _share_of(msgpack.unpackb(plaintext), tag)
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise KeyFileError(f"not a key share: {error}", where=str(path)) from error


def _share_of(fields: Any, tag: bytes) -> KeyShare:
    identifier, secret, raw = fields
    group = GroupKey.decode(raw)
    if group.digest() != tag:
        raise ValueError("the header names another group key")
    return KeyShare(Identifier(identifier), group.suite.group.secret(secret), group)
