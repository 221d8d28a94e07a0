"""Send several calls in one transaction, through the public contract Multicall3.

    run the batch ─┬─ no output ─▶ the chain has no Multicall3
                   └─ leave out the calls that fail ─▶ send, each may fail ─▶ the receipt's leaves

The contracts take the kinds in `BATCHED_KINDS` from any sender and pay the sender nothing. They
catch no failure of an inner call, so a call that runs out of gas leaves its decision unused. The
transaction then still succeeds, and a node would estimate too little gas for it. The estimate is
therefore for the same batch in which no call may fail. It takes a node up to twenty runs, so later
batches only check that the same gas for each call is enough.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Protocol, runtime_checkable

import trio

from keeper.chain.evm.multicall import MULTICALL3
from keeper.chain.port import BlockRef, Call, Chain, Log, Simulation
from keeper.chain.rate_limit import Priority, priority
from keeper.common.abi import decode_output
from keeper.common.hashing import keccak
from keeper.common.text import printable
from keeper.common.units import ppm_ceil
from keeper.contracts.port import Call as ContractCall
from keeper.network.duties.used_leaves import leaves_in
from keeper.transactions.executor import Executor
from keeper.transactions.fees import MAX_GAS
from keeper.transactions.preparation import PreparedTransaction
from keeper.transactions.profiles import SETTLEMENT_PROFILE, TransactionProfile
from keeper.transactions.request import TaskOutcome

BATCHED_KINDS = frozenset({"Credit", "Release", "Transfer"})
"""The kinds that come in thousands, except awards: their rank follows from the sender."""
MAX_CALLS = 32
"""Calls in one batch: about 2 million gas and 25 kB. More would save less than 1 % of the gas.

Flood: each account with $100 can cause decisions and fills. None is dropped, and further ones take
another batch.
"""
GAS_PPM = 1_250_000
"""The gas limit as a share of what was enough. A payment costs more if it is queued by then."""
_RESERVE_PPM, _ESTIMATE_S = 1_200_000, 60.0
"""The gas that is tried for a call as a share of its estimate, and how long that estimate is used.
A rollup's estimate includes the fee for its data, which changes."""
LIFETIME_S = 120
"""A batch that is not mined in this time is made again, without the calls that are done."""
_AGGREGATE3 = keccak(b"aggregate3((address,bool,bytes)[])")[:4]
_ERROR = keccak(b"Error(string)")[:4]


@dataclass(frozen=True, slots=True)
class SentBatch:
    """The result of a batch.

    Args:
        refusals: position → revert reason of each call that was left out; "" if it gave none.
        outcome: of the transaction with the other calls; None if there was none.
        used: the leaves that the transaction has used.
        logs: those of the transaction.
        outputs: the simulated results of its calls.
    """

    refusals: dict[int, str]
    outcome: TaskOutcome | None = None
    used: frozenset[bytes] = frozenset()
    logs: Sequence[Log] = ()
    outputs: Sequence[bytes] = ()


def aggregate3(calls: Sequence[ContractCall], *, may_fail: bool) -> bytes:
    """Return the call data of a batch. A general ABI encoder takes thirty times as long."""
    offsets, rows, offset = [], [], 32 * len(calls)
    for call in calls:
        words = (int.from_bytes(call.to), may_fail, 96, len(call.data))
        rows.append(_words(*words) + call.data + bytes(-len(call.data) % 32))
        offsets.append(offset)
        offset += len(rows[-1])
    return b"".join((_AGGREGATE3, _words(32, len(calls), *offsets), *rows))


def _words(*numbers: int) -> bytes:
    return b"".join(number.to_bytes(32) for number in numbers)


def batch_results(output: bytes, count: int) -> Sequence[tuple[bool, bytes]]:
    """Return each call's success and output, or nothing if Multicall3 has not produced them."""
    try:
        (rows,) = decode_output(["(bool,bytes)[]"], output)
    except ValueError:
        return ()
    return rows if len(rows) == count else ()


def _reason(data: bytes) -> str:
    if data[:4] != _ERROR:
        return ""
    text = data[68 : 68 + min(int.from_bytes(data[36:68]), 200)]
    return f"execution reverted: {printable(text.decode(errors='replace'))}"


@runtime_checkable
class LimitedCalls(Protocol):
    """A chain that can run a call with a gas limit."""

    async def call_within(self, call: Call, at: BlockRef, gas: int) -> Simulation:
        """Run one call at a block, as a transaction with this gas limit would."""


class ChainBatches:
    """Sends the batches of one chain. The profile's fee cap applies to each call."""

    def __init__(
        self,
        chain: Chain,
        executor: Executor,
        profile: TransactionProfile = SETTLEMENT_PROFILE,
        why: str = "",
    ) -> None:
        self._profile, self._why = profile, why
        self._chain, self._executor = chain, executor
        self._gas_per_call: dict[frozenset[bytes], tuple[int, float]] = {}
        """The functions of a batch → the gas for each of its calls, and until when it is tried."""

    async def send(self, calls: Sequence[ContractCall], preparing: int = 0) -> SentBatch | None:
        """Send the calls that would succeed, and wait until they are mined.

        The first `preparing` calls only enable the others, and are not sent without one of those.
        Return None if the chain has no Multicall3, or if this keeper is not live.

        Raises:
            RemoteFault: the chain cannot be read.
        """
        chain, role = self._chain, self._profile.role
        sender = self._executor.address(chain.id, role)
        with priority(Priority.EXECUTOR):
            state = await self._executor.signing_state(chain.id, role)
            if sender is None or state is None or not isinstance(chain, LimitedCalls):
                return None
            functions, head = frozenset(call.data[:4] for call in calls), state.head.ref
            batch = Call(MULTICALL3, aggregate3(calls, may_fail=True), sender)
            per_call, until = self._gas_per_call.get(functions, (0, 0.0))
            gas = per_call * len(calls) if per_call and trio.current_time() < until else MAX_GAS
            while True:
                ran = await chain.call_within(batch, head, gas)
                results = batch_results(ran.output, len(calls)) if ran.ok else ()
                refusals = {at: _reason(data) for at, (ok, data) in enumerate(results) if not ok}
                if gas == MAX_GAS or (results and all(refusals.values())):
                    break
                gas = MAX_GAS  # a call that runs out of gas gives no reason
            if not results:
                return None if ran.ok else SentBatch({})
            if all(at in refusals for at in range(preparing, len(calls))):
                return SentBatch(refusals)
            calls = [call for at, call in enumerate(calls) if at not in refusals]
            if gas == MAX_GAS:
                strict = replace(batch, data=aggregate3(calls, may_fail=False))
                if not (estimate := await chain.simulate(strict, head)).ok:
                    return SentBatch(refusals)
                gas = ppm_ceil(estimate.gas, _RESERVE_PPM)
                self._gas_per_call[functions] = gas // len(calls), trio.current_time() + _ESTIMATE_S
        simulation = Simulation(ok=True, output=b"", gas=gas)
        prepared = PreparedTransaction(state, simulation, done=False, at=trio.current_time())
        sent = await self._submit(calls, prepared, ppm_ceil(gas, GAS_PPM), refusals)
        return replace(sent, outputs=[data for ok, data in results if ok])

    async def _submit(
        self,
        calls: Sequence[ContractCall],
        prepared: PreparedTransaction,
        gas: int,
        refusals: dict[int, str],
    ) -> SentBatch:
        chain, executor = self._chain, self._executor
        call = ContractCall(chain.id, MULTICALL3, aggregate3(calls, may_fail=True))
        deadline = prepared.state.head.timestamp + LIFETIME_S
        key = keccak(b"batch" + _words(chain.id, deadline) + call.data)
        profile = self._profile.for_calls(len(calls))
        request = profile.request(key, call, deadline, self._why or f"relay {len(calls)} decisions")
        outcome = await executor.submit(
            replace(request, min_gas=gas), wait_for_finality=False, assumed=prepared
        )
        receipt = None
        if outcome.succeeded:
            receipt = executor.mined_receipt(key) or await chain.receipt(outcome.transaction)
        logs = receipt.logs if receipt else ()
        return SentBatch(refusals, outcome, frozenset(leaf for _, leaf in leaves_in(logs)), logs)
