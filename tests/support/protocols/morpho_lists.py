"""The answers of a stand-in for Morpho's API."""

from collections.abc import Sequence
from typing import Any


def morpho_lists(
    markets: Sequence[bytes] = (), vaults: Sequence[str] = (), pre_liquidations: Sequence[str] = ()
) -> dict[str, Any]:
    """Return a body that answers the query of any public list."""
    contracts = {"preLiquidations": {"items": [{"address": one} for one in pre_liquidations]}}
    return {
        "data": {
            "markets": {
                "items": [{"marketId": "0x" + market.hex()} | contracts for market in markets]
            },
            "vaults": {"items": []},
            "vaultV2s": {"items": [{"address": vault} for vault in vaults]},
        }
    }
