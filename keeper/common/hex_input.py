"""Parse hex strings and addresses that users type or paste.

Funds sent to a mistyped address are lost, so a mixed-case address must have a valid ERC-55
checksum. A lower-case address has no checksum to verify.
"""

from keeper.common.errors import ConfigError


def read_bytes(text: object, size: int) -> bytes:
    """Parse exactly `size` bytes of hex. A 0x prefix and surrounding whitespace are optional.

    Raises:
        ValueError: the text is not hex of that length.
    """
    stripped = str(text).strip()
    try:
        raw = bytes.fromhex(stripped[2:] if stripped[:2] in ("0x", "0X") else stripped)
    except ValueError:
        raw = b""
    if len(raw) != size:
        raise ValueError(f"{str(text)[:80]!r} is not {size} bytes in hex")
    return raw


def read_address(text: object) -> bytes:
    """Return the 20 bytes of an address.

    Raises:
        ValueError: the address is malformed, is zero, or has a wrong checksum.
    """
    raw = read_any_address(text)
    if not any(raw):
        raise ValueError("the zero address is not allowed")
    return raw


def read_any_address(text: object) -> bytes:
    """Return the 20 bytes of an address. The zero address is allowed, to mean "none".

    Raises:
        ValueError: the address is malformed or has a wrong checksum.
    """
    # It is slow to import, and every command loads this module for `read_bytes`.
    from eth_utils.address import is_checksum_address, is_checksum_formatted_address

    stripped = str(text).strip()
    try:
        raw = read_bytes(stripped, 20)
    except ValueError:
        raise ValueError(
            f"{str(text)[:80]!r} is not an address: expected 0x and 40 hex digits"
        ) from None
    prefixed = "0x" + stripped[-40:]
    if is_checksum_formatted_address(prefixed) and not is_checksum_address(prefixed):
        raise ValueError(f"{stripped} has a typo: its ERC-55 checksum is wrong")
    return raw


def parse_address_option(text: str, where: str) -> bytes:
    """Parse an address into 20 bytes.

    Raises:
        ConfigError: it is malformed, is the zero address, or has a wrong checksum.
    """
    try:
        return read_address(text)
    except ValueError as error:
        raise ConfigError(str(error), where=where, remedy="copy it again from the wallet") from None
