"""Describe a chain for a browser wallet that does not know it (EIP-3085)."""

from collections.abc import Sequence
from typing import Any
from urllib.parse import urlsplit

from keeper.common.formatting import CHAINS, chain_name, title

_LOOPBACK = ("127.0.0.1", "localhost")


def chain_offer(chain: int, endpoints: Sequence[str]) -> dict[str, Any] | None:
    """Return the argument of `wallet_addEthereumChain`, or None if no endpoint suits a wallet."""
    url = next(filter(_suits_wallet, endpoints), None)
    if url is None:
        return None
    token = CHAINS[chain][1] if chain in CHAINS else "ETH"
    return {
        "chainId": hex(chain),
        "chainName": title(chain_name(chain)),
        "rpcUrls": [url],
        "nativeCurrency": {"name": token, "symbol": token, "decimals": 18},
    }


def _suits_wallet(url: str) -> bool:
    """Wallets accept plain HTTP only on loopback, and a browser refuses a URL with a password."""
    parts = urlsplit(url)
    is_local = parts.scheme == "http" and parts.hostname in _LOOPBACK
    return (parts.scheme == "https" or is_local) and parts.username is None
