"""Read the current gas fees from the RPC endpoints."""

import math
from collections.abc import Sequence
from dataclasses import replace
from statistics import median_low
from typing import Any

import trio

from keeper.chain.endpoints import Endpoints
from keeper.chain.evm import codec
from keeper.chain.evm.decoding import decoded, result_or_raise
from keeper.chain.port import Fees
from keeper.chain.rpc import Request, Rpc
from keeper.common.abi import calldata
from keeper.common.units import Wei

_FEE_BLOCKS = 5
_FULL = 0.9
"""The share of the gas limit from which a block may have left out transactions."""
_DATA_FEES = "0x420000000000000000000000000000000000000f"
_DATA_FEE_OF_OURS = "0x" + calldata("getL1FeeUpperBound(uint256)", 1_000).hex()
"""The OP stack's upper bound for publishing 1,000 bytes, the size of our longest transactions."""
REQUESTS: tuple[Request, ...] = (
    ("eth_feeHistory", [hex(_FEE_BLOCKS), "latest", [50]]),
    ("eth_maxPriorityFeePerGas", []),
    ("eth_call", [{"to": _DATA_FEES, "data": _DATA_FEE_OF_OURS}, "latest"]),
)
SCHEDULE_S = 3_600
"""The time between two checks of the gas schedule. Each is one billed call, in the same batch."""
_LATEST: Request = ("eth_getBlockByNumber", ["latest", False])


class FeeReader:
    """Reads one chain's fees, and periodically whether the Amsterdam fork's gas costs apply."""

    def __init__(self, endpoints: Endpoints) -> None:
        self._endpoints = endpoints
        self._amsterdam, self._checked_at = False, -math.inf

    async def read(self) -> Fees:
        """Return the next block's base fee and the usual tip, each as the endpoints' median."""
        now, endpoints = trio.current_time(), self._endpoints
        requests = (*REQUESTS, _LATEST) if now - self._checked_at >= SCHEDULE_S else REQUESTS

        async def fetch(rpc: Rpc) -> tuple[Fees, Sequence[Any]]:
            results = await rpc.batch(requests)
            return decode(rpc, results[: len(REQUESTS)]), results[len(REQUESTS) :]

        answers = [answer for _, answer in await endpoints.all_answers(fetch, endpoints.quorum)]
        blocks = [block for _, rest in answers for block in rest if isinstance(block, dict)]
        if blocks:
            self._amsterdam = median_low(map(codec.is_amsterdam, blocks))
            self._checked_at = now
        return replace(median([fees for fees, _ in answers]), amsterdam=self._amsterdam)


def median(answers: Sequence[Fees]) -> Fees:
    """Return the lower median of each fee.

    One of two or three endpoints can then not block a sender with a price above every cap. It
    cannot make the offer too low either, because `keeper.transactions.fees.cautious_fees` applies
    the head's own base fee.
    """
    middle = (len(answers) - 1) // 2
    return Fees(
        sorted(fees.base for fees in answers)[middle],
        sorted(fees.tip for fees in answers)[middle],
        sorted(fees.data for fees in answers)[middle],
        congested=any(fees.congested for fees in answers),
    )


def decode(rpc: Rpc, results: Sequence[Any]) -> Fees:
    """Return the fees from the results of `REQUESTS`.

    The tip is the median of the last blocks that were not empty, or else the endpoint's suggestion.
    The data fee oracle exists only on OP stack chains.
    """
    history, suggested, data = results
    result_or_raise(history)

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
        has_space = all(isinstance(share, int | float) and share < _FULL for share in used)
        return Fees(
            Wei(base), Wei(tip), Wei(int(data, 16) if known else 0), congested=not has_space
        )

    return decoded(rpc, read)
