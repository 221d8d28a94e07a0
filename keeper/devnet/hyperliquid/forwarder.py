"""A stand-in for Circle's forwarding of CCTP transfers to Hyperliquid. It does no I/O.

CCTP burns USDC on the source chain, here in the mock contract `DevHookMessenger`. The burn's hook
data holds a header, the receiving address, and 0 for the perp balance or else the spot balance.
19 is the CCTP domain of Hyperliquid's chain, and `FORWARDER` is the address of Circle's forwarding
contract there.
"""

from decimal import Decimal
from typing import Any

from keeper.common.abi import decode_output, word
from keeper.common.hashing import type_hash
from keeper.devnet.hyperliquid.ledger import ExchangeLedger
from keeper.guard.adapters.hyperliquid_deposits import FORWARDER

BURNED_TOPIC = type_hash("Burned(uint256,uint32,bytes32,bytes32,uint256,bytes)")
FORWARD_FEE = 200_000
ALLOWANCE = 10_000_000
"""Whole USDC that are left for fast transfers."""
_HEADER = b"cctp-forward" + bytes(19) + b"\x18"


def fees(path: str, _: object = None) -> tuple[int, Any]:
    """Answer a request for the fees of a forwarded transfer, or for the fast allowance."""
    if "/v2/fastBurn/USDC/allowance" in path:
        return 200, {"allowance": ALLOWANCE}
    if "/19?forward=true" not in path:
        return 404, None
    forward = dict.fromkeys(("low", "med", "high"), FORWARD_FEE)
    levels = (1000, 1), (2000, 0)
    return 200, [
        {"finalityThreshold": at, "minimumFee": bps, "forwardFee": forward} for at, bps in levels
    ]


def forward(ledger: ExchangeLedger, event: bytes) -> None:
    """Credit a burn of `DevHookMessenger`. As with Circle, a wrong field loses the funds."""
    kinds = "uint256", "uint32", "bytes32", "bytes32", "uint256", "bytes"
    amount, domain, recipient, caller, max_fee, hook = decode_output(kinds, event)
    addressed = (domain, recipient, caller, hook[:32]) == (
        19,
        word(FORWARDER),
        word(FORWARDER),
        _HEADER,
    )
    if addressed and max_fee >= FORWARD_FEE + amount // 10_000:
        dex = "" if hook[52:56] == bytes(4) else "spot"
        ledger.deposit("0x" + hook[32:52].hex(), Decimal(amount - max_fee).scaleb(-6), dex)
