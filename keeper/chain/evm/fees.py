"""Read the current gas fees from the RPC endpoints.

On a quiet chain, the fee history and the endpoint's suggestion repeat the keeper's own tips. A
sender that outbids them would double its tip with every transaction. The reader therefore
remembers the tips that were sent through its client, and leaves them out of the market's tip.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from statistics import median_high, median_low
from typing import Any

from keeper.chain.endpoints import Endpoints
from keeper.chain.evm import codec, rlp
from keeper.chain.evm.decoding import decoded, result_or_raise
from keeper.chain.port import QUOTED_BYTES, Fees, OperatorFee
from keeper.chain.rpc import Request, Rpc
from keeper.common.abi import calldata
from keeper.common.errors import RemoteFault
from keeper.common.schedule import Schedule
from keeper.common.units import PPM, Wei

_FEE_HISTORY_BLOCKS = 5
_FULL_BLOCK_RATIO = 0.9
"""The share of the gas limit from which a block may have left out transactions."""
_GAS_PRICE_ORACLE = "0x420000000000000000000000000000000000000f"


def _oracle_request(function: str, argument: int) -> Request:
    data = codec.to_hex(calldata(f"{function}(uint256)", argument))
    return "eth_call", [{"to": _GAS_PRICE_ORACLE, "data": data}, "latest"]


REQUESTS: tuple[Request, ...] = (
    ("eth_feeHistory", [hex(_FEE_HISTORY_BLOCKS), "latest", [50]]),
    ("eth_maxPriorityFeePerGas", []),
    _oracle_request("getL1FeeUpperBound", QUOTED_BYTES),
)
_OPERATOR_REQUESTS = tuple(_oracle_request("getOperatorFee", gas) for gas in (0, PPM))
"""The fee is linear in the gas. Only a chain with a data fee is asked, because calls are billed."""
SCHEDULE_CHECK_S = 3_600
"""The time between two checks of the gas schedule, and between two reads of the operator fee."""
_LATEST_BLOCK_REQUEST: Request = ("eth_getBlockByNumber", ["latest", False])
_MAX_OWN_TIPS = 256
"""The number of our own tips that are remembered. Five blocks of a quiet chain contain fewer."""
_ROUND_TIP_WEI = 1_000
"""Many senders choose a multiple of this as their tip, so such a tip does not identify ours."""


class FeeReader:
    """Reads one chain's fees, and periodically whether the Amsterdam fork's gas costs apply."""

    def __init__(self, endpoints: Endpoints) -> None:
        self._endpoints = endpoints
        self._amsterdam, self._checks = False, Schedule()
        self._operator, self._operator_reads = OperatorFee(), Schedule()
        self._market_tip: int | None = None
        self._own_tips: dict[int, int] = {}
        """A tip that this client sent → the lower market tip at that time. Newest last."""

    async def read(self) -> Fees:
        """Return the next block's base fee and the market tip, each as the endpoints' median."""
        endpoints, is_check_due = self._endpoints, self._checks.is_due(SCHEDULE_CHECK_S)
        requests = (*REQUESTS, _LATEST_BLOCK_REQUEST) if is_check_due else REQUESTS

        async def fetch(rpc: Rpc) -> tuple[Fees, Sequence[Any]]:
            results = await rpc.batch(requests)
            return self.decode(rpc, results[: len(REQUESTS)]), results[len(REQUESTS) :]

        answers = [answer for _, answer in await endpoints.all_answers(fetch, endpoints.quorum)]
        blocks = [block for _, rest in answers for block in rest if isinstance(block, dict)]
        if blocks:
            self._amsterdam = median_low(map(codec.is_amsterdam, blocks))
            self._checks.finish()
        if any(fees.data for fees, _ in answers) and self._operator_reads.is_due(SCHEDULE_CHECK_S):
            with suppress(RemoteFault):  # the last terms apply until the next read
                await self._read_operator_fee()
        return replace(self.combine([fees for fees, _ in answers]), amsterdam=self._amsterdam)

    async def _read_operator_fee(self) -> None:
        """Read its terms. Before the Isthmus fork, the oracle lacks the function and reverts."""

        async def fetch(rpc: Rpc) -> list[int]:
            results = await rpc.batch(_OPERATOR_REQUESTS)
            return decoded(rpc, lambda: list(map(_oracle_wei, results)))

        answers = await self._endpoints.all_answers(fetch, self._endpoints.quorum)
        constant, total = median_low((first, second) for _, (first, second) in answers)
        self._operator = OperatorFee(constant, max(0, total - constant))
        self._operator_reads.finish()

    def record_sent(self, raw: bytes) -> None:
        """Remember the tip of a signed EIP-1559 transaction if it outbids the market."""
        tip = _tip_of(raw)
        if self._market_tip is None or tip <= self._market_tip or tip % _ROUND_TIP_WEI == 0:
            return
        self._own_tips[tip] = self._own_tips.pop(tip, self._market_tip)
        if len(self._own_tips) > _MAX_OWN_TIPS:
            del self._own_tips[next(iter(self._own_tips))]

    def combine(self, answers: Sequence[Fees]) -> Fees:
        """Return the lower median of each fee, and remember its tip as the market's.

        A single false endpoint among two or three then cannot stop all sending by reporting a price
        above the fee caps. It cannot make the base fee too low either, because
        `keeper.transactions.fees.cautious_fees` also uses the base fee in the head's header.
        """
        self._market_tip = median_low(fees.tip for fees in answers)
        return Fees(
            median_low(fees.base for fees in answers),
            Wei(self._market_tip),
            median_low(fees.data for fees in answers),
            congested=any(fees.congested for fees in answers),
            operator=self._operator,
        )

    def decode(self, rpc: Rpc, results: Sequence[Any]) -> Fees:
        """Return the fees from the results of `REQUESTS`.

        The tip is the median of the last blocks that were not empty, or else the endpoint's
        suggestion. The data fee oracle exists only on OP stack chains.
        """
        history, suggested, data = results
        result_or_raise(history)

        def read() -> Fees:
            try:
                used = history.get("gasUsedRatio") or [1] * _FEE_HISTORY_BLOCKS
                rows = zip(history.get("reward") or [], used, strict=False)
                tips = [codec.quantity(row[0]) for row, share in rows if share]
                base = codec.quantity(history["baseFeePerGas"][-1])
            except (KeyError, IndexError, TypeError, AttributeError) as error:
                raise ValueError(f"fee history lacks a field: {error}") from error
            tip = self._median_of_others(tips)
            if not tip and isinstance(suggested, str):
                tip = self._median_of_others([codec.quantity(suggested)])
            has_space = all(
                isinstance(share, int | float) and share < _FULL_BLOCK_RATIO for share in used
            )
            return Fees(
                Wei(base),
                Wei(tip),
                Wei(_oracle_wei(data)),
                congested=not has_space,
            )

        return decoded(rpc, read)

    def _median_of_others(self, tips: Sequence[int]) -> int:
        """Return the median of other senders' tips, or else of the tips that ours outbid."""
        others = [tip for tip in tips if tip not in self._own_tips]
        return median_high(others or [self._own_tips[tip] for tip in tips] or [0])


def _oracle_wei(result: Any) -> int:
    """Return the oracle's answer, or 0 if the chain has no such function."""
    return int(result, 16) if isinstance(result, str) and len(result) == 2 + 64 else 0


def _tip_of(raw: bytes) -> int:
    """Return the tip of a signed EIP-1559 transaction, or 0 for anything else."""
    try:
        fields = rlp.decode(raw[1:]) if raw[:1] == b"\x02" else []
    except ValueError:
        return 0
    tip = fields[2] if len(fields) > 2 else None  # after the chain id and the nonce
    return int.from_bytes(tip, "big") if isinstance(tip, bytes) else 0
