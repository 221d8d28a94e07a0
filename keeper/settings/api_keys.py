"""Read an exchange's API key from its file, and encrypt the files that lie in a home.

The operator writes the key as plain TOML. A keeper that starts replaces that text by a sealed box
for the home's key. Files outside the home stay as they are, because other programs may read them.
"""

from collections.abc import Callable
from pathlib import Path

import structlog
from nacl.exceptions import CryptoError
from nacl.public import SealedBox

from keeper.common.crypto.encrypted_file import read_private
from keeper.common.errors import KeyFileError
from keeper.common.storage.files import decode_text, parse_toml, replace_file
from keeper.settings import config, keys
from keeper.settings.encryption_key import private_key

log = structlog.get_logger(__name__)

_REMEDY = 'write the lines api_key = "…" and secret = "…", and for OKX password = "…"'
_ENCRYPTED_FILE = """\
# Only the keeper of this home can read this API key. To change it, replace this file's text.
encrypted = "{}"
"""


def read_api_key(path: Path, operator_key: Callable[[], bytes] | None = None) -> dict[str, str]:
    """Return an exchange's credentials from a file that only its owner can read.

    Args:
        path: the file.
        operator_key: called if the file is encrypted. By default, the keys of the home in which
            the file lies are opened.

    Raises:
        ConfigError: the file is encrypted, and there is no password.
        KeyFileError: it is missing, other users can read it, or it has other content.
    """
    path = path.expanduser()
    values = _parse(read_private(path))
    if "encrypted" in values:
        try:
            operator = operator_key() if operator_key else _operator_key_around(path)
            box = bytes.fromhex(values["encrypted"])
            values = _parse(SealedBox(private_key(operator)).decrypt(box))
        except CryptoError, ValueError:
            cause = "this API key is damaged, or encrypted for another home"
            raise KeyFileError(cause, where=str(path), remedy=_REMEDY) from None
    if not _is_api_key(values):
        raise KeyFileError("this is not an API key file", where=str(path), remedy=_REMEDY)
    return values


def encrypt_api_keys(settings: config.Config, operator: bytes) -> None:
    """Encrypt the plain API keys in a home. A failure is logged, and stops nothing."""
    names = (section.get("api_key_file") for section in settings.exchanges.values())
    for name in filter(None, names):
        path = (settings.home / Path(str(name)).expanduser()).resolve()
        try:
            raw = read_private(path)
            if path.is_relative_to(settings.home.resolve()) and _is_api_key(_parse(raw)):
                box = SealedBox(private_key(operator).public_key).encrypt(raw)
                replace_file(path, _ENCRYPTED_FILE.format(box.hex()).encode(), 0o600)
        except (KeyFileError, OSError) as error:
            log.warning("api_key_not_encrypted", file=str(path), error=str(error))


def _parse(raw: bytes) -> dict[str, str]:
    try:
        values = parse_toml(decode_text(raw))
    except ValueError:
        return {}  # the parser's message could quote the secret
    return {name: str(value).strip() for name, value in values.items()}


def _is_api_key(values: dict[str, str]) -> bool:
    return values.keys() - {"password"} == {"api_key", "secret"}


def _operator_key_around(path: Path) -> bytes:
    for folder in path.resolve().parents:
        if (folder / "keeper.toml").exists():
            return keys.load_from_config(config.load(folder)).operator
    raise ValueError("the file lies in no home")
