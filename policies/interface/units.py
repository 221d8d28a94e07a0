"""The units of money and rates, and the integer type for large amounts."""

USD = 1_000_000
"""One dollar in µUSD."""
PPM = 1_000_000
"""100 % in parts per million."""


class Wide(int):
    """An integer that may need up to 128 bits: 16 bytes, big endian, signed, on the wire."""

    __slots__ = ()
