"""Keep the addresses of a keeper's accounts in its home, so that reading needs no password.

`keys/addresses.json` holds nothing secret. It has a digest of the addresses and of the encrypted
key file that they were derived from, and is ignored if either has changed. The digest is no
signature, so it detects only mistakes. `keeper init` and every `keeper run` write the file.
"""

import json
from contextlib import suppress
from pathlib import Path

from eth_utils.address import to_checksum_address

from keeper.common.hashing import keccak
from keeper.common.hex_input import read_address
from keeper.settings import keys
from keeper.settings.config import Config
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address

ADDRESSES_FILE = "keys/addresses.json"


def remember_addresses(home: Path, own_keys: keys.Keys) -> None:
    """Write the file. Nothing depends on it, so a home that cannot be written is no error."""
    with suppress(OSError):
        addresses = {role: role_address(own_keys.operator, role) for role in SenderRole}
        value = {"digest": _digest(home, addresses)} | {
            role.value: to_checksum_address(address) for role, address in addresses.items()
        }
        (home / ADDRESSES_FILE).write_text(json.dumps(value, indent=2) + "\n", encoding="ascii")


def account_addresses(settings: Config) -> dict[SenderRole, bytes]:
    """Return the address of each role. The keys are decrypted only if the file cannot be used.

    Raises:
        ConfigError, KeyFileError: the keys are needed and cannot be opened.
    """
    local = _remembered(settings.home)
    if local is None:
        own_keys = keys.load_from_config(settings)
        remember_addresses(settings.home, own_keys)
        local = {role: role_address(own_keys.operator, role) for role in SenderRole}
    return {role: settings.signer.accounts.get(role.value) or local[role] for role in SenderRole}


def _remembered(home: Path) -> dict[SenderRole, bytes] | None:
    with suppress(OSError, ValueError, KeyError, TypeError):
        value = json.loads((home / ADDRESSES_FILE).read_bytes())
        addresses = {role: read_address(str(value[role.value])) for role in SenderRole}
        if value["digest"] == _digest(home, addresses):
            return addresses
    return None


def _digest(home: Path, addresses: dict[SenderRole, bytes]) -> str:
    key_file = (home / "keys" / keys.OPERATOR_KEY_FILE).read_bytes()
    return keccak(key_file + b"".join(addresses.values())).hex()
