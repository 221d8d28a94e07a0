"""Name a token of a keeper's wallet."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class WalletToken:
    """An ERC-20 token."""

    address: bytes
    symbol: str
    decimals: int


NATIVE = WalletToken(b"", "native", 18)
