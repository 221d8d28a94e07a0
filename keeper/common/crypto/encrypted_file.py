"""Encrypt a secret with a passphrase, and store it in a file with mode 0600.

    ┌ header: label, version, argon2id cost, salt, nonce, tag   (authenticated, readable)
    └ XChaCha20-Poly1305(key = argon2id(passphrase, salt), plaintext)

The file is created atomically (written to a temporary name, synced, then linked). An existing file
is never replaced, because an overwritten key is gone.
"""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgpack
import nacl.bindings as sodium
from nacl.exceptions import CryptoError
from nacl.pwhash import argon2id

from keeper.common.errors import KeyFileError
from keeper.common.storage.files import read_file, replace_file

_LABEL: Final = "flowkeeper sealed file"
_VERSION: Final = 1
_NONCE_SIZE: Final = sodium.crypto_aead_xchacha20poly1305_ietf_NPUBBYTES
_MAX_OPERATIONS: Final = 16
_MAX_MEMORY: Final = 2**31
_BOM: Final = b"\xef\xbb\xbf"
"""A password file's byte-order mark, which release 0.1.0 included in the passphrase."""


@dataclass(frozen=True, slots=True)
class KdfCost:
    """The argon2id cost of one guess of the passphrase."""

    operations: int
    memory: int


PRODUCTION_KDF_COST: Final = KdfCost(argon2id.OPSLIMIT_MODERATE, argon2id.MEMLIMIT_MODERATE)
"""About 0.7 s and 256 MiB a guess."""
TEST_KDF_COST: Final = KdfCost(argon2id.OPSLIMIT_MIN, argon2id.MEMLIMIT_MIN)
"""For devnets and tests, whose keys protect nothing."""


def _header(cost: KdfCost, salt: bytes, nonce: bytes, tag: bytes) -> bytes:
    fields = [_LABEL, _VERSION, cost.operations, cost.memory, salt, nonce, tag]
    return bytes(msgpack.packb(fields))


def _key(passphrase: bytes, cost: KdfCost, salt: bytes) -> bytes:
    return bytes(argon2id.kdf(32, passphrase, salt, cost.operations, cost.memory))


def encrypt(
    plaintext: bytes,
    passphrase: bytes,
    tag: bytes,
    random_bytes: Callable[[int], bytes],
    cost: KdfCost = PRODUCTION_KDF_COST,
) -> bytes:
    """Return the bytes of an encrypted file. `tag` is authenticated but not encrypted."""
    salt, nonce = random_bytes(argon2id.SALTBYTES), random_bytes(_NONCE_SIZE)
    header = _header(cost, salt, nonce, tag)
    box = sodium.crypto_aead_xchacha20poly1305_ietf_encrypt(
        plaintext, header, nonce, _key(passphrase, cost, salt)
    )
    return bytes(msgpack.packb([header, box]))


def decrypt(raw: bytes, passphrase: bytes, where: str = "") -> tuple[bytes, bytes]:
    """Decrypt a file and return (plaintext, tag).

    Raises:
        KeyFileError: not an encrypted key file, damaged, or the passphrase is wrong.
    """
    try:
        header, box = msgpack.unpackb(raw)
        label, version, operations, memory, salt, nonce, tag = msgpack.unpackb(header)
        if label != _LABEL or version != _VERSION:
            raise ValueError("another format")
        if not (0 < operations <= _MAX_OPERATIONS and 0 < memory <= _MAX_MEMORY):
            raise ValueError("its key derivation cost is out of range")
        key = _key(passphrase, KdfCost(operations, memory), salt)
    except (ValueError, TypeError, msgpack.UnpackException, CryptoError) as error:
        raise KeyFileError(
            f"not an encrypted key file: {error}", where=where, remedy="restore it from a backup"
        ) from error
    try:
        plaintext = sodium.crypto_aead_xchacha20poly1305_ietf_decrypt(box, header, nonce, key)
    except (CryptoError, TypeError, ValueError) as error:
        if not passphrase.startswith(_BOM):
            return decrypt(raw, _BOM + passphrase, where)
        raise KeyFileError(
            "the password is wrong or the file is damaged",
            where=where,
            remedy="try the password again, or restore the file from a backup",
        ) from error
    return bytes(plaintext), bytes(tag)


def write_new(path: Path, raw: bytes) -> None:
    """Atomically and durably create a file with mode 0600.

    Raises:
        KeyFileError: the path already exists, or the folder cannot be written.
    """
    try:
        replace_file(path, raw, 0o600, exclusive=True)
    except FileExistsError as error:
        raise KeyFileError(
            "the key file already exists",
            where=str(path),
            remedy="keys are never overwritten: choose another home or move the file away",
        ) from error
    except OSError as error:
        raise KeyFileError(f"cannot write the key file: {error}", where=str(path)) from error


def read_private(path: Path) -> bytes:
    """Return the bytes of a file that only its owner can read.

    Raises:
        KeyFileError: it is missing, or others may read it.
    """
    try:
        if path.stat().st_mode & 0o077:
            raise KeyFileError(
                "others may read this key file", where=str(path), remedy=f"chmod 600 {path}"
            )
        return read_file(path)
    except (OSError, ValueError) as error:
        raise KeyFileError(f"cannot read the key file: {error}", where=str(path)) from error
