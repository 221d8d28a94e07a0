"""The file format that Safe's Transaction Builder imports."""

from typing import Any

from keeper.common.timing.clock import CLOCK


def safe_batch(
    chain: int, safe: str, title: str, transactions: list[dict[str, Any]]
) -> dict[str, Any]:
    """Return one chain's file. A transaction has `to`, `data`, and `value` as decimal text."""
    return {
        "version": "1.0",
        "chainId": str(chain),
        "createdAt": CLOCK.unix_ms(),
        "meta": {"name": title, "createdFromSafeAddress": safe},
        "transactions": transactions,
    }
