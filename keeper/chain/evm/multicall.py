"""Run many calls on one endpoint with as few billed `eth_call`s as it allows.

Three methods are tried in order:

1. The deployless program of `aggregator.py`, placed by a state override. It comes first because it
   is the only method with a gas limit for each call inside one `eth_call`.
2. Multicall3 at its canonical address, for endpoints without state overrides. It is used for view
   functions only, because one call's writes would be visible to the next.
3. One `eth_call` per call.

A method that fails is repeated once. If plain calls work but its smallest request does not, the
endpoint lacks the method, and it is skipped for a growing time; a method that has worked must first
fail in two reads in a row. If the smallest request works, a large read is halved for a minute.
Otherwise only reads of the same functions skip the method, and the deployless program first gets
them in two halves.
"""

import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import structlog
import trio

from keeper.chain.evm import aggregator, codec
from keeper.chain.evm.aggregator import AggregationMode, CallStatus, Target
from keeper.chain.evm.decoding import decoded, missing_block, result_or_raise, simulation
from keeper.chain.port import BlockRef, Call, Simulation
from keeper.chain.provider_limits import EndpointRefusal
from keeper.chain.reads import READ_GAS, ReadResults
from keeper.chain.rpc import Request, Rpc, RpcError, malformed
from keeper.common.abi import calldata, decode_output
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.schedule import Backoff, Schedule
from keeper.common.text import printable
from keeper.common.units import BlockNumber, Timestamp, Wei, ceil_div

log = structlog.get_logger(__name__)

MULTICALL3 = bytes.fromhex("cA11bde05977b3631167028862bE2a173976CA11")
_ARB_BLOCK_NUMBER: Target = ((0x64).to_bytes(20), calldata("arbBlockNumber()"))
"""On Arbitrum the NUMBER opcode returns an L1 block number. The ArbSys precompile has its own."""
_PAYER = codec.to_hex(keccak(b"flowkeeper aggregator payer")[12:])
_OVERRIDES = {
    codec.to_hex(aggregator.ADDRESS): {"code": codec.to_hex(aggregator.CODE)},
    _PAYER: {"balance": hex(1 << 120)},
}
_FEE_FIELDS = {"maxFeePerGas": hex(10**15), "maxPriorityFeePerGas": "0x0"}
"""Nodes report a base fee of 0 to a call without fee fields, so the call has a funded sender."""
_MAX_CALLS, _MAX_INPUT_BYTES = 1_000, 100_000
"""Calls and input bytes of one `eth_call`, which keeps a request well below a megabyte."""
_MULTICALL3_CALLS = 100
"""Multicall3 fails as a whole at the gas cap. This many views of 250,000 gas fit into 30M."""
_ASSUMED_GAS, _ASSUMED_GAS_CAP = 30_000, 30_000_000
"""The gas of a call and the endpoint's gas cap, until they have been measured."""
_MIN_GAS_CAP = 1_000_000
"""Under a lower cap, the program's own reserve leaves too little gas for the calls."""
_MAX_GAS_ENTRIES = 10_000
"""Entries in the table of measured gas; untrusted markets can name any number of contracts."""
_FIRST_SKIP_S, _MAX_SKIP_S = 15.0, 3600.0
"""A temporary fault looks like a missing feature, so the first pause is short. It then doubles."""
_HALVED_S, _MIN_HALVED_CALLS = 60.0, 50
"""Requests are not made smaller than this, because the limit applies to all reads."""
_DEPLOYLESS, _IN_HALVES, _MIN_CALLS_TO_SPLIT = "deployless", "deployless in halves", 8
"""If only one read cannot be aggregated, two halves of it cost far less than its single calls."""
_OUTAGE = Backoff(15, 15)
"""After an endpoint has failed plain calls too, its errors are not examined for this long."""
_ERROR_SELECTOR = keccak(b"Error(string)")[:4]


@dataclass(slots=True)
class _Job:
    """One read in progress.

    A target is a contract with call data, or an account with None for its native balance. `results`
    maps its index to its result. STATIC mode forbids writes, and ISOLATED undoes each call's. `gas`
    is the limit of each call, and `tag` the JSON-RPC block parameter.
    """

    rpc: Rpc
    targets: list[Target]
    mode: AggregationMode
    gas: int
    tag: Any
    results: dict[int, Simulation]
    block: tuple[int, int, int] | None = None
    """Number, timestamp and base fee."""

    def missing(self) -> list[int]:
        return [index for index in range(len(self.targets)) if index not in self.results]

    def accepts(self, number: int, timestamp: int, base_fee: int) -> bool:
        """Pin the block to the first answer's; return whether an answer is from that block."""
        if max(number, timestamp) >= 1 << 63:
            raise ValueError(f"block number {number} or timestamp {timestamp} is too large")
        if self.block is None:
            self.block = number, timestamp, base_fee
            self.tag = hex(number) if self.tag == "latest" else self.tag
        return self.block[0] == number


_Method = Callable[[_Job, list[int]], Awaitable[None]]


class Multicaller:
    """The aggregated reads of one chain, with its endpoints' known limits."""

    def __init__(self) -> None:
        self._skipped: dict[tuple[Rpc, str, int | None], tuple[float, float]] = {}
        """(endpoint, method, a hash of a read's functions or None for all reads) → (end of the time
        in which it is skipped, length of that time)."""
        self._working: set[tuple[Rpc, str]] = set()
        """The endpoints and methods whose last read succeeded."""
        self._outages = defaultdict[Rpc, Schedule](partial(Schedule, _OUTAGE))
        self._halved: dict[Rpc, tuple[int, float]] = {}
        """Endpoint → the calls in one request after a failure, and when that limit ends."""
        self._gas_caps: dict[Rpc, int] = {}
        self._average_gas: dict[bytes, int] = {}
        """Mode, contract and selector → average gas used, for sizing the requests."""

    async def read(
        self,
        rpc: Rpc,
        calls: Sequence[Call],
        at: BlockRef | int | None,
        accounts: Sequence[bytes],
        gas: int,
    ) -> ReadResults:
        """Return views and balances at a block, or at the endpoint's latest one."""
        job = _job(rpc, calls, at, AggregationMode.STATIC, gas)
        job.targets += [(account, None) for account in accounts]
        await self._run(job, calls)
        if job.block is None:
            await _read_block(job)
        assert job.block is not None
        results = [job.results[index] for index in range(len(job.targets))]
        balances = tuple([Wei(int.from_bytes(result.output)) for result in results[len(calls) :]])
        number, timestamp, base_fee = job.block
        block = BlockNumber(number), Timestamp(timestamp), Wei(base_fee)
        return ReadResults(*block, tuple(results[: len(calls)]), balances)

    async def calls(
        self, rpc: Rpc, calls: Sequence[Call], at: BlockRef, gas: int
    ) -> tuple[Simulation, ...]:
        """Return the result of each call, run in isolation on the state of a block."""
        job = _job(rpc, calls, at, AggregationMode.ISOLATED, gas)
        await self._run(job, calls)
        return tuple([job.results[index] for index in range(len(calls))])

    async def _run(self, job: _Job, calls: Sequence[Call]) -> None:
        # A call with a sender, a value or a code override must be sent alone.
        not_aggregable = {at for at, call in enumerate(calls) if call != Call(call.to, call.data)}
        methods: list[tuple[str, _Method]] = [(_DEPLOYLESS, self._deployless)]
        if len(calls) - len(not_aggregable) >= _MIN_CALLS_TO_SPLIT:
            methods.append((_IN_HALVES, partial(self._deployless, parts=2)))
        if job.mode is AggregationMode.STATIC:
            methods.append(("multicall3", _multicall3))
        elif len(calls) - len(not_aggregable) < 2:
            methods = []
        for name, method in methods:
            if await self._try(name, method, job, calls, not_aggregable):
                break
        await _individually(job, calls, job.missing())

    async def _try(
        self, name: str, method: _Method, job: _Job, calls: Sequence[Call], alone: Collection[int]
    ) -> bool:
        """Run a method unless it is skipped, and return whether the read needs no other method."""
        rpc, now = job.rpc, trio.current_time()
        functions = hash(frozenset(call.data[:4] for call in calls)) if self._skipped else None
        keys = (rpc, name, None), (rpc, name, functions)
        skips = [self._skipped[key] for key in keys if key in self._skipped]
        is_unsupported = name == _IN_HALVES and (rpc, _DEPLOYLESS, None) in self._skipped
        if is_unsupported or any(now < until for until, _ in skips):
            return False
        outage = self._outages[rpc]
        is_down = not outage.is_due()
        error = await _failure(method, job, alone)
        if error is not None and is_down:
            raise error
        if error is None or await _failure(method, job, alone) is None:
            for key in keys:
                self._skipped.pop(key, None)
            outage.succeed()
            self._working.add((rpc, name))
            return True
        try:
            await _individually(job, calls, job.missing()[:1])
        except RemoteFault as fault:  # the method was not the cause
            outage.fail(str(fault))
            raise
        is_complete = all(index in alone for index in job.missing())
        probe = _Job(rpc, [(bytes(20), b"")], job.mode, job.gas, job.tag, {})
        functions = hash(frozenset(call.data[:4] for call in calls))
        if await _failure(method, probe, ()) is None:
            half = ceil_div(min(len(job.missing()), self._max_calls(rpc)), 2)
            if half >= _MIN_HALVED_CALLS:
                self._halved[rpc] = half, trio.current_time() + _HALVED_S
            if not is_complete and await _failure(method, job, alone) is None:
                return True
        elif (rpc, name) not in self._working:
            functions = None
        self._working.discard((rpc, name))
        pause_s = min(_MAX_SKIP_S, max([_FIRST_SKIP_S, *(2 * pause for _, pause in skips)]))
        if is_complete and functions is not None and not skips:
            pause_s = 0.0  # it had no last attempt, so the next read of these functions decides
        else:
            (log.info if any(pause for _, pause in skips) else log.warning)(
                "aggregation_unsupported", endpoint=rpc.name, method=name, why=error.detail
            )
        if len(self._skipped) >= _MAX_GAS_ENTRIES:
            self._skipped.clear()
        self._skipped[rpc, name, functions] = trio.current_time() + pause_s, pause_s
        return is_complete

    def _max_calls(self, rpc: Rpc) -> int:
        calls, until = self._halved.get(rpc, (_MAX_CALLS, math.inf))
        return calls if trio.current_time() < until else _MAX_CALLS

    async def _deployless(self, job: _Job, waiting: list[int], parts: int = 1) -> None:
        """Read until every target has run. One that exceeds its size or gas stays missing."""
        prefix = [_ARB_BLOCK_NUMBER] if job.mode is AggregationMode.STATIC else []
        while True:
            chunks, gas = self._chunks(job, waiting, parts), self._call_gas(job)
            requests = [
                _deployless_call(job, prefix + [job.targets[i] for i in c], gas) for c in chunks
            ]
            remaining: list[int] = []
            for chunk, answer in zip(chunks, await job.rpc.batch(requests), strict=True):
                output = aggregator.decode(codec.data(result_or_raise(answer)))
                if output.rows or output.available_gas >= _MIN_GAS_CAP:
                    self._gas_caps[job.rpc] = output.available_gas
                rows = output.rows[len(prefix) :]
                if len(output.rows) < len(prefix) or len(rows) > len(chunk):
                    raise ValueError(f"{len(output.rows)} results for {len(chunk)} calls")
                number = (
                    _own_block_number(output.number, output.rows[0][2]) if prefix else output.number
                )
                if not job.accepts(number, output.timestamp, output.base_fee):
                    rows = []
                remaining += chunk[len(rows) :]
                for index, (status, used, data) in zip(chunk, rows, strict=False):
                    self._record_gas(job, index, used)
                    may_lack_gas = gas < job.gas and 8 * used > 7 * gas
                    if status is not CallStatus.TOO_LARGE and not may_lack_gas:
                        job.results[index] = _result(status is CallStatus.SUCCEEDED, data)
            if not remaining or len(remaining) == len(waiting):
                return  # done, or no progress because the gas cap is too low
            waiting = remaining

    def _call_gas(self, job: _Job) -> int:
        """Return each call's gas limit. That of a view is lowered to fit under a low gas cap."""
        cap = self._gas_caps.get(job.rpc, _ASSUMED_GAS_CAP)
        fits = aggregator.required_gas(job.gas) < cap
        return job.gas if fits or job.mode is not AggregationMode.STATIC else min(job.gas, cap // 4)

    def _chunks(self, job: _Job, indexes: Sequence[int], parts: int) -> list[list[int]]:
        """Split targets into `parts` or more groups that are expected to fit into one call each."""
        cap = self._gas_caps.get(job.rpc, _ASSUMED_GAS_CAP)
        budget = (cap - aggregator.required_gas(self._call_gas(job))) * 9 // 10
        if budget <= 0:  # smaller requests do not help under a cap that allows no call
            budget = _ASSUMED_GAS_CAP
        chunks: list[list[int]] = [[]]
        gas, size, max_calls = 0, 0, min(self._max_calls(job.rpc), ceil_div(len(indexes), parts))
        for index in indexes:
            cost = self._average_gas.get(_gas_key(job, index), _ASSUMED_GAS)
            length = 23 + len(job.targets[index][1] or b"")  # address 20, length field 3
            gas, size = gas + cost, size + length
            if chunks[-1] and (
                gas > budget or size > _MAX_INPUT_BYTES or len(chunks[-1]) >= max_calls
            ):
                chunks.append([])
                gas, size = cost, length
            chunks[-1].append(index)
        return chunks

    def _record_gas(self, job: _Job, index: int, used: int) -> None:
        if len(self._average_gas) >= _MAX_GAS_ENTRIES:
            self._average_gas.clear()
        key = _gas_key(job, index)
        self._average_gas[key] = (7 * self._average_gas.get(key, used) + used) // 8


def _job(
    rpc: Rpc, calls: Sequence[Call], at: BlockRef | int | None, mode: AggregationMode, gas: int
) -> _Job:
    tag = "latest" if at is None else hex(at) if isinstance(at, int) else codec.block_parameter(at)
    return _Job(rpc, [(call.to, call.data) for call in calls], mode, gas, tag, {})


def _gas_key(job: _Job, index: int) -> bytes:
    to, data = job.targets[index]
    return bytes([job.mode]) + (b"" if data is None else to + data[:4])


def _deployless_call(job: _Job, targets: Sequence[Target], gas: int) -> Request:
    data = codec.to_hex(aggregator.encode(targets, job.mode, gas))
    message = {"from": _PAYER, "to": codec.to_hex(aggregator.ADDRESS), "data": data, **_FEE_FIELDS}
    return "eth_call", [message, job.tag, _OVERRIDES]


async def _failure(method: _Method, job: _Job, alone: Collection[int]) -> RemoteFault | None:
    """Run a method on the missing targets, and return its error. A known limit is raised."""
    try:
        await method(job, [index for index in job.missing() if index not in alone])
    except ValueError as error:
        return malformed(job.rpc.name, str(error))
    except RpcError as error:
        if error.refusal not in (None, EndpointRefusal.METHOD) or error.retry_after_s:
            raise
        return error
    return None


async def _multicall3(job: _Job, waiting: list[int]) -> None:
    """Read through Multicall3. A failure without data stays missing, and is repeated alone.

    Multicall3 has no gas limit per call, so such a failure may be caused by an earlier call that
    used up the gas.
    """
    views = ("getBlockNumber()", "getCurrentBlockTimestamp()", "getBasefee()")
    prefix = [_ARB_BLOCK_NUMBER, *((MULTICALL3, calldata(view)) for view in views)]
    size = _MULTICALL3_CALLS
    chunks = [waiting[at : at + size] for at in range(0, max(len(waiting), 1), size)]
    requests: list[Request] = []
    for chunk in chunks:
        calls = [
            (MULTICALL3, True, calldata("getEthBalance(address)", to))
            if data is None
            else (to, True, data)
            for to, data in prefix + [job.targets[index] for index in chunk]
        ]
        data = calldata("aggregate3((address,bool,bytes)[])", calls)
        requests.append(("eth_call", [codec.message(Call(MULTICALL3, data)), job.tag]))
    for chunk, answer in zip(chunks, await job.rpc.batch(requests), strict=True):
        if isinstance(answer, RpcError) and answer.reason is Reason.REVERTED:
            continue  # out of gas as a whole
        (rows,) = decode_output(["(bool,bytes)[]"], codec.data(result_or_raise(answer)))
        arbitrum, *block = (data for _, data in rows[: len(prefix)])
        number, timestamp, base_fee = (int.from_bytes(data) for data in block)
        if job.accepts(_own_block_number(number, arbitrum), timestamp, base_fee):
            for index, (ok, data) in zip(chunk, rows[len(prefix) :], strict=True):
                if ok or data:
                    job.results[index] = _result(ok, data)


async def _individually(job: _Job, calls: Sequence[Call], indexes: Sequence[int]) -> None:
    if not indexes:
        return
    if job.tag == "latest":
        await _read_block(job)
    requests: list[Request] = []
    for index in indexes:
        if index >= len(calls):
            requests.append(("eth_getBalance", [codec.to_hex(job.targets[index][0]), job.tag]))
            continue
        params = codec.execution(calls[index], job.tag)
        # A larger limit is left to the endpoint, which may refuse one above its own cap.
        if job.mode is AggregationMode.STATIC or job.gas <= READ_GAS:
            params[0]["gas"] = hex(job.gas)
        requests.append(("eth_call", params))
    for index, answer in zip(indexes, await job.rpc.batch(requests), strict=True):
        job.results[index] = (simulation if index < len(calls) else _balance)(job.rpc, answer)


def _balance(rpc: Rpc, answer: Any) -> Simulation:
    return Simulation(
        True, decoded(rpc, lambda: codec.quantity(result_or_raise(answer))).to_bytes(32)
    )


async def _read_block(job: _Job) -> None:
    if isinstance(job.tag, dict):
        block = await job.rpc.call("eth_getBlockByHash", [job.tag["blockHash"], False])
    else:
        block = await job.rpc.call("eth_getBlockByNumber", [job.tag, False])
    if not isinstance(block, dict):
        raise missing_block(job.rpc, job.tag)
    fields = block.get("number"), block.get("timestamp"), block.get("baseFeePerGas") or "0x0"
    decoded(job.rpc, lambda: job.accepts(*[codec.quantity(field) for field in fields]))


def _own_block_number(number: int, arbitrum: bytes) -> int:
    return int.from_bytes(arbitrum) if len(arbitrum) == 32 else number


def _result(ok: bool, data: bytes) -> Simulation:
    if ok:
        return Simulation(True, data)
    reason = "execution reverted" if data else "execution reverted without data, or ran out of gas"
    if data[:4] == _ERROR_SELECTOR:
        text = data[68 : 68 + min(int.from_bytes(data[36:68]), 500)]
        reason += f": {printable(text.decode(errors='replace'))}"
    return Simulation(ok=False, output=data, reason=reason)
