"""Hex as people type or paste it.

A mistyped address would take money to where nobody can fetch it, so capital letters are held
against the digits, as ERC-55 has it; an address in small letters says nothing to check.
"""

from eth_utils.address import is_checksum_address, is_checksum_formatted_address


def read_bytes(text: object, size: int) -> bytes:
    """Return so many bytes of hex, with or without 0x and blanks around it.

    Raises:
        ValueError: the text is something else.
    """
    plain = str(text).strip()
    try:
        raw = bytes.fromhex(plain[2:] if plain[:2] in ("0x", "0X") else plain)
    except ValueError:
        raw = b""
    if len(raw) != size:
        raise ValueError(f"{str(text)[:80]!r} is not {size} bytes in hex")
    return raw


def read_address(text: object) -> bytes:
    """Return the 20 bytes of an address.

    Raises:
        ValueError: it is none, or the zero address, or a letter of it was mistyped.
    """
    raw = read_any_address(text)
    if not any(raw):
        raise ValueError("the zero address is nobody's")
    return raw


def read_any_address(text: object) -> bytes:
    """Return the 20 bytes of an address, which may be zero where that means "none".

    Raises:
        ValueError: it is none, or a letter of it was mistyped.
    """
    plain = str(text).strip()
    try:
        raw = read_bytes(plain, 20)
    except ValueError:
        raise ValueError(f"{str(text)[:80]!r} is no address: 0x and 40 hex digits") from None
    said = "0x" + plain[-40:]
    if is_checksum_formatted_address(said) and not is_checksum_address(said):
        raise ValueError(f"{plain} has a typo: its capital letters do not fit its digits")
    return raw
