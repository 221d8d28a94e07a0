"""GMX's answers about a long of 10 ETH, with 1 ETH of collateral and $20 of fees."""

from typing import Any

from eth_abi.abi import encode

from keeper.common.hashing import keccak
from keeper.venues import gmx

OWNER, MARKET, WETH, USDC = ("0x" + digits * 20 for digits in ("11", "22", "33", "44"))
TOKENS = {WETH: ("ETH", 18, 2_000 * 10**12), USDC: ("USDC", 6, 10**24)}
_NUMBERS = (20_000 * 10**30, 10 * 10**18, 10**18, *[0] * 7)
OUTPUTS = {
    gmx.GET_POSITIONS: encode([gmx.POSITIONS], [[((OWNER, MARKET, WETH), _NUMBERS, (True,))]]),
    gmx.GET_MARKET: encode([gmx.MARKET], [(MARKET, WETH, WETH, USDC)]),
    gmx.IS_LIQUIDATABLE: encode(
        gmx.IS_LIQUIDATABLE_OUTPUT, [False, "", (1_980 * 10**30, 10**30, 200 * 10**30)]
    ),
}
"""The Reader's output by function. The position requires $200."""


def oracle_answer(path: str) -> Any:
    """Return the JSON of the oracle service."""
    if path == "/tokens":
        rows = [{"address": at, "symbol": row[0], "decimals": row[1]} for at, row in TOKENS.items()]
        return {"tokens": rows}
    return [
        {"tokenAddress": at, "minPrice": str(row[2]), "maxPrice": str(row[2])}
        for at, row in TOKENS.items()
    ]


def reader_code() -> str:
    """Return a contract that answers with `OUTPUTS`, which follow its code in blocks of 1 KiB."""
    _, second, third = (keccak(name.encode())[:4].hex() for name in OUTPUTS)
    code = bytes.fromhex(
        "5f3560e01c"  # the selector
        f"8063{second}14 9063{third}14 600202 01 600101"  # the number of its block
        "61040002 610400 90 5f39 6104005ff3"  # copy that block, and return it
    )
    return "0x" + b"".join(part.ljust(1024, b"\0") for part in (code, *OUTPUTS.values())).hex()
