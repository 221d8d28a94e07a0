"""Read the current fees from the endpoints."""

from collections.abc import Sequence
from typing import Any

from keeper.chain.endpoints import Endpoints
from keeper.chain.evm import codec
from keeper.chain.evm.decoding import decoded, raised
from keeper.chain.port import Fees
from keeper.chain.rpc import Request, Rpc
from keeper.common.abi import calldata
from keeper.common.units import Wei

_FEE_BLOCKS = 5
_DATA_FEES = "0x420000000000000000000000000000000000000f"
_DATA_FEE_OF_OURS = "0x" + calldata("getL1FeeUpperBound(uint256)", 1_000).hex()
"""The OP stack's upper bound for publishing 1,000 bytes, the size of our longest transactions."""
REQUESTS: tuple[Request, ...] = (
    ("eth_feeHistory", [hex(_FEE_BLOCKS), "latest", [50]]),
    ("eth_maxPriorityFeePerGas", []),
    ("eth_call", [{"to": _DATA_FEES, "data": _DATA_FEE_OF_OURS}, "latest"]),
)


async def told(endpoints: Endpoints) -> Fees:
    """Return the next block's base fee and the usual tip, each as the endpoints' median."""

    async def fetch(rpc: Rpc) -> Fees:
        return decode(rpc, await rpc.batch(REQUESTS))

    return median([fees for _, fees in await endpoints.hear(fetch, endpoints.quorum)])


def median(answers: Sequence[Fees]) -> Fees:
    """Return the lower median of each fee.

    One of two or three endpoints can then not block a sender with a price above every cap. It
    cannot make the offer too low either, because `keeper.transactions.fees.cautious` applies the
    head's own base fee.
    """
    middle = (len(answers) - 1) // 2
    return Fees(
        sorted(fees.base for fees in answers)[middle],
        sorted(fees.tip for fees in answers)[middle],
        sorted(fees.data for fees in answers)[middle],
    )


def decode(rpc: Rpc, results: Sequence[Any]) -> Fees:
    """Return the fees from the results of `REQUESTS`.

    The tip is the median of the last blocks that were not empty, or else the endpoint's suggestion.
    The data fee oracle exists only on OP stack chains.
    """
    history, suggested, data = results
    raised(history)

    def read() -> Fees:
        try:
            used = history.get("gasUsedRatio") or [1] * _FEE_BLOCKS
            rows = zip(history.get("reward") or [], used, strict=False)
            tips = sorted(codec.quantity(row[0]) for row, share in rows if share)
            base = codec.quantity(history["baseFeePerGas"][-1])
        except (KeyError, IndexError, TypeError, AttributeError) as error:
            raise ValueError(f"fee history lacks a field: {error}") from error
        tip = tips[len(tips) // 2] if tips else 0
        if not tip and isinstance(suggested, str):
            tip = codec.quantity(suggested)
        known = isinstance(data, str) and len(data) == 2 + 64
        return Fees(Wei(base), Wei(tip), Wei(int(data, 16) if known else 0))

    return decoded(rpc, read)
