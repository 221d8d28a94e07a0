"""Create and load a node's two private keys, which are encrypted with its password.

keys/operator.key   secp256k1: signs votes, chain reports, bids and transactions; its address
                    identifies the keeper on every chain
keys/identity.key   Ed25519 seed: the libp2p identity, which also decrypts the shares in a
                    ceremony's public record. A new home derives it from the operator key.
keys/share-E.key    the share of epoch E's threshold key (FROST), written by p2p.frost.keyfile
"""

import hmac
import json
import secrets
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any

from coincurve import PrivateKey

from keeper.common.crypto.encrypted_file import (
    PRODUCTION_KDF_COST,
    KdfCost,
    decrypt,
    encrypt,
    read_private,
    write_new,
)
from keeper.common.errors import KeyFileError
from keeper.common.hashing import keccak
from keeper.common.storage.files import read_json, read_text
from keeper.settings.config import Config
from keeper.settings.sections import SignerSection
from p2p.identity import peer_id_of

MAX_KDF_MEMORY = 2**30
"""The memory limit in bytes for decrypting a keystore: four times that of wallets."""
OPERATOR_KEY_FILE, IDENTITY_KEY_FILE = "operator.key", "identity.key"


@dataclass(frozen=True)
class Keys:
    """The decrypted keys. Secrets are excluded from `repr`."""

    operator: bytes = field(repr=False)
    identity: bytes = field(repr=False)
    signer: SignerSection = field(default_factory=SignerSection)
    """The accounts whose keys are held by a remote signer."""

    @cached_property  # each derivation is a multiplication on the curve
    def address(self) -> bytes:
        """The 20-byte operator address."""
        return address_of(self.operator)

    @property
    def peer_id(self) -> bytes:
        """The 38-byte libp2p peer id."""
        return peer_id_of(self.identity)


def address_of(secret: bytes) -> bytes:
    """Return the 20-byte EVM address of a secp256k1 secret."""
    public = PrivateKey(secret).public_key.format(compressed=False)
    return keccak(public[1:])[12:]


def identity_of(operator: bytes) -> bytes:
    """Return the identity seed of an operator key. The label must never change."""
    return hmac.digest(operator, b"flowkeeper identity", "sha256")


def read_secret(path: Path, password: Callable[[], str]) -> bytes:
    """Read a private key from a file with 64 hex digits or a version 3 Ethereum keystore.

    Args:
        path: the file, in any encoding that `read_text` supports.
        password: called once, if the file is a keystore.

    Raises:
        KeyFileError: the file has neither format, or the password is wrong.
    """
    try:
        text = read_text(path).strip().strip("\"'")
        if text.startswith("{"):
            return _decrypt_keystore(read_json(path), password())
        raw = bytes.fromhex(text.removeprefix("0x").removeprefix("0X"))
        if len(raw) != 32:
            raise ValueError("the key does not have 64 hex digits")
        PrivateKey(raw)
    except (OSError, ValueError, KeyError, TypeError) as error:
        cause = error.strerror if isinstance(error, OSError) else "invalid format or wrong password"
        raise KeyFileError(
            f"cannot read the key: {cause}",
            where=str(path),
            remedy="give 64 hex digits, or an Ethereum keystore (version 3) and its password",
        ) from None  # the cause may quote the key
    return raw


def new_keystore(password: str) -> tuple[bytes, bytes]:
    """Return a new private key, and the version 3 Ethereum keystore that holds it."""
    from eth_account import Account  # imported here because it takes half a second

    secret = PrivateKey().secret
    return secret, json.dumps(Account.encrypt(secret, password)).encode()


def _decrypt_keystore(keystore: Any, password: str) -> bytes:
    """Decrypt a keystore. Raise ValueError if the password is wrong."""
    kdf = keystore["crypto"]["kdfparams"]
    if int(kdf.get("n", 1)) * int(kdf.get("r", 1)) * 128 > MAX_KDF_MEMORY:
        raise ValueError("the keystore's key derivation needs too much memory")
    from eth_account import Account  # imported here because it takes half a second

    return bytes(Account.decrypt(keystore, password))


def create(
    folder: Path, password: str, work: KdfCost = PRODUCTION_KDF_COST, operator: bytes | None = None
) -> Keys:
    """Generate both keys and write them encrypted. Existing files are never replaced.

    Args:
        folder: the directory of the key files.
        password: encrypts the keys.
        work: the key derivation cost.
        operator: an existing operator key; None generates a new one.

    Raises:
        KeyFileError: a key file already exists, or the folder cannot be written.
    """
    for name in (OPERATOR_KEY_FILE, IDENTITY_KEY_FILE):
        if (folder / name).exists():
            raise KeyFileError(
                "the key file already exists",
                where=str(folder / name),
                remedy="keys are never overwritten: choose another home",
            )
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    operator = operator or PrivateKey().secret
    keys = Keys(operator, identity_of(operator))
    for name, secret in ((OPERATOR_KEY_FILE, keys.operator), (IDENTITY_KEY_FILE, keys.identity)):
        encrypted = encrypt(secret, password.encode(), name.encode(), secrets.token_bytes, work)
        write_new(folder / name, encrypted)
    return keys


def load_from_config(settings: Config) -> Keys:
    """Decrypt the keys in the keeper's data directory.

    Raises:
        ConfigError: there is no password.
        KeyFileError: see `load`.
    """
    return replace(load(settings.keys, settings.password()), signer=settings.remote_signer)


def load(folder: Path, password: str) -> Keys:
    """Decrypt both keys.

    Raises:
        KeyFileError: a file is missing, damaged, readable by others, or the password is wrong.
    """
    decrypted = []
    for name in (OPERATOR_KEY_FILE, IDENTITY_KEY_FILE):
        path = folder / name
        plaintext, tag = decrypt(read_private(path), password.encode(), str(path))
        if tag != name.encode() or len(plaintext) != 32:
            raise KeyFileError(
                f"this file is not an {name}", where=str(path), remedy="restore it from a backup"
            )
        decrypted.append(plaintext)
    operator, identity = decrypted
    return Keys(operator, identity)
