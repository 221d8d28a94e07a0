"""Bitcoin serialization: CompactSize integers, scripts and segwit addresses (BIP173, BIP350)."""

import hashlib
from typing import Final

from keeper.chain.bitcoin.networks import BitcoinNetwork

_CHARS: Final = "qpzry9x8gf2tvdw0s3jn54khce6mua7l"
_GENERATORS: Final = (0x3B6A57B2, 0x26508E6D, 0x1EA119FA, 0x3D4233DD, 0x2A1462B3)
_BECH32, _BECH32M = 1, 0x2BC830A3
OP_RETURN = 0x6A


class Reader:
    """Reads a byte string from the front.

    Every method raises ValueError if the bytes end too early.
    """

    def __init__(self, raw: bytes, at: int = 0) -> None:
        self.raw, self.at = raw, at

    def read(self, size: int) -> bytes:
        """Return the next bytes."""
        end = self.at + size
        if end > len(self.raw):
            raise ValueError("the data is truncated")
        chunk, self.at = self.raw[self.at : end], end
        return chunk

    def read_int(self, size: int) -> int:
        """Return a little-endian integer."""
        return int.from_bytes(self.read(size), "little")

    def read_compact_size(self) -> int:
        """Read a CompactSize integer."""
        first = self.read_int(1)
        return first if first < 253 else self.read_int(1 << first - 252)

    def read_prefixed(self) -> bytes:
        """Read bytes with a CompactSize length prefix."""
        return self.read(self.read_compact_size())


def compact_size(number: int) -> bytes:
    """Encode a CompactSize integer."""
    if number < 253:
        return bytes([number])
    size = 2 if number < 1 << 16 else 4 if number < 1 << 32 else 8
    return bytes([252 + size.bit_length() - 1]) + number.to_bytes(size, "little")


def length_prefixed(data: bytes) -> bytes:
    """Prefix bytes with their CompactSize length."""
    return compact_size(len(data)) + data


def tagged_hash(tag: str, data: bytes) -> bytes:
    """Return the tagged hash of BIP340."""
    head = hashlib.sha256(tag.encode()).digest()
    return hashlib.sha256(head + head + data).digest()


def script_number(number: int) -> bytes:
    """Return the script that pushes a positive number onto the stack."""
    if number <= 16:
        return bytes([0x50 + number])  # OP_1 to OP_16
    return length_prefixed(number.to_bytes(number.bit_length() // 8 + 1, "little"))


def pay_to_taproot(output_key: bytes) -> bytes:
    """Return the locking script of an x-only key."""
    return b"\x51\x20" + output_key


def pay_to_key_hash(key_hash: bytes) -> bytes:
    """Return the locking script of a 20-byte key hash (P2WPKH)."""
    return b"\x00\x14" + key_hash


def op_return_script(data: bytes) -> bytes:
    """Return the script of an OP_RETURN output with at most 80 bytes of data."""
    push = bytes([len(data)]) if len(data) < 76 else bytes([76, len(data)])  # OP_PUSHDATA1
    return bytes([OP_RETURN]) + push + data


def op_return_data(locking: bytes) -> bytes | None:
    """Return the data of an OP_RETURN output, or None for any other script."""
    if len(locking) < 2 or locking[0] != OP_RETURN:
        return None
    data = locking[3:] if locking[1] == 76 else locking[2:]
    return data if op_return_script(data) == locking else None


# ---- addresses


def _checksum(values: list[int]) -> int:
    check = 1
    for value in values:
        top, check = check >> 25, (check & 0x1FFFFFF) << 5 ^ value
        for bit, generator in enumerate(_GENERATORS):
            check ^= generator if top >> bit & 1 else 0
    return check


def _expand_prefix(prefix: str) -> list[int]:
    return [ord(c) >> 5 for c in prefix] + [0] + [ord(c) & 31 for c in prefix]


def address(network: BitcoinNetwork, locking: bytes) -> str:
    """Return the address of a segwit locking script.

    Raises:
        ValueError: the script is not a witness program.
    """
    version, program = locking[0] and locking[0] - 0x50, locking[2:]
    if not 0 <= version <= 16 or len(program) != locking[1] or not 2 <= len(program) <= 40:
        raise ValueError("this script has no address")
    bits = len(program) * 8
    pad = -bits % 5
    number = int.from_bytes(program, "big") << pad
    digits = [number >> shift & 31 for shift in range(bits + pad - 5, -1, -5)]
    data = [version, *digits]
    check = _checksum(_expand_prefix(network.prefix) + data + [0] * 6) ^ (
        _BECH32M if version else _BECH32
    )
    data += [check >> 5 * (5 - at) & 31 for at in range(6)]
    return network.prefix + "1" + "".join(_CHARS[digit] for digit in data)


def locking_script(network: BitcoinNetwork, text: str) -> bytes:
    """Return the locking script of a segwit address.

    Raises:
        ValueError: it is mistyped, of another network, or of another kind.
    """
    text = text.strip()
    prefix, _, digits = text.lower().rpartition("1")
    if prefix != network.prefix:
        raise ValueError(f"{text!r} is not a {network.name} address ({network.prefix}1…)")
    if text.lower() != text and text.upper() != text:
        raise ValueError("an address must not mix upper and lower case")
    data = [_CHARS.find(c) for c in digits]
    if -1 in data or len(data) < 8:
        raise ValueError(f"{text!r} is too short or has an invalid character")
    version, values = data[0], data[1:-6]
    if _checksum(_expand_prefix(prefix) + data) != (_BECH32M if version else _BECH32):
        raise ValueError(f"{text!r} is mistyped: its checksum is wrong")
    number = 0
    for value in values:
        number = number << 5 | value
    size, pad = divmod(len(values) * 5, 8)
    if pad > 4 or number & (1 << pad) - 1 or version > 16 or not 2 <= size <= 40:
        raise ValueError(f"{text!r} is not a valid segwit address")
    if version == 0 and size not in (20, 32):
        raise ValueError(f"{text!r} is not a valid segwit address")
    program = (number >> pad).to_bytes(size, "big")
    return bytes([version and version + 0x50, size]) + program
