"""Keccak-256, using the fastest installed backend, which is selected at import.

    tiny-keccak   ~0.36 µs for 64 bytes      safe-pysha3  ~0.86 µs      pycryptodome  ~5.2 µs

`BACKEND` is the name of the selected backend, and `keeper doctor` shows it. A backend must pass a
known-answer test, so a broken wheel is never used.
"""

from collections.abc import Callable, Sequence

_EMPTY_INPUT_HASH = bytes.fromhex(
    "c5d2460186f7233c927e7db2dcc703c0e500b653ca82273b7bfad8045d85a470"
)


def _tiny() -> Callable[[bytes], bytes]:
    import tiny_keccak

    return tiny_keccak.keccak256


def _pysha3() -> Callable[[bytes], bytes]:
    import sha3

    return lambda data: sha3.keccak_256(data).digest()


def _pycryptodome() -> Callable[[bytes], bytes]:
    from Crypto.Hash import keccak as crypto_keccak

    return lambda data: crypto_keccak.new(digest_bits=256, data=data).digest()


def _choose() -> tuple[str, Callable[[bytes], bytes]]:
    for name, load in (
        ("tiny-keccak", _tiny),
        ("safe-pysha3", _pysha3),
        ("pycryptodome", _pycryptodome),
    ):
        try:
            function = load()
        except ImportError:
            continue
        if function(b"") == _EMPTY_INPUT_HASH:
            return name, function
    raise ImportError("no working keccak-256: install tiny-keccak, safe-pysha3 or pycryptodome")


BACKEND, keccak = _choose()


def abi_encode(types: Sequence[str], values: Sequence[object]) -> bytes:
    """Return abi.encode(values)."""
    if words := _words(types, values):
        return words
    from eth_abi.abi import encode  # slow to import, and most commands only hash

    return encode(types, values)


def abi_hash(types: Sequence[str], values: Sequence[object]) -> bytes:
    """Return keccak(abi.encode(values)), 32 bytes."""
    return keccak(abi_encode(types, values))


_SIZES = range(8, 257, 8)
_BOUNDS = {f"uint{bits}": 1 << bits for bits in _SIZES}
_BOUNDS |= {f"int{bits}": 1 << bits - 1 for bits in _SIZES}


def _words(types: Sequence[str], values: Sequence[object]) -> bytes | None:
    """ABI-encode simple one-word values, about six times faster than eth-abi.

    Return None for anything else. The caller then uses eth-abi, which also reports invalid values.
    """
    words = []
    for kind, value in zip(types, values, strict=False):
        if type(value) is int and 0 <= value < _BOUNDS.get(kind, 0):
            words.append(value.to_bytes(32, "big"))
        elif type(value) is bytes and (kind, len(value)) in (("bytes32", 32), ("address", 20)):
            words.append(value.rjust(32, b"\0"))
        else:
            return None
    return b"".join(words) if len(types) == len(values) else None


def type_hash(type_string: str) -> bytes:
    """Return keccak of a struct's type string, as EIP-712 does."""
    return keccak(type_string.encode())


def leaf_hash(type_string: str, types: Sequence[str], values: Sequence[object]) -> bytes:
    """Return the double-keccak leaf of a typed struct, as OpenZeppelin's StandardMerkleTree."""
    return keccak(abi_hash(("bytes32", *types), (type_hash(type_string), *values)))
