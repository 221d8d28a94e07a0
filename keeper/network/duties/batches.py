"""Send several sealed decisions in one transaction, through the public contract Multicall3.

    simulate, no call may fail ─┬─ no output ─▶ the chain has no Multicall3
                                ├─ reverts ───▶ find the calls that fail, leave them out, again
                                └─ gas ───────▶ send, each call may fail ─▶ the receipt's leaves

The contracts take the kinds in `BATCHED_KINDS` from any sender and pay the sender nothing. They
catch no failure of an inner call, so a call that runs out of gas leaves its decision unused. The
transaction then still succeeds, and a node would estimate too little gas for it. The gas limit
therefore comes from the same batch in which no call may fail.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from keeper.chain.evm.multicall import MULTICALL3
from keeper.chain.port import Call, Chain
from keeper.chain.rate_limit import Priority, priority
from keeper.common.abi import decode_output
from keeper.common.hashing import keccak
from keeper.common.text import printable
from keeper.common.units import ppm_ceil
from keeper.contracts.port import Call as ContractCall
from keeper.network.duties.used_leaves import leaves_in
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import SETTLEMENT_PROFILE
from keeper.transactions.request import TaskOutcome

BATCHED_KINDS = frozenset({"Credit", "Release", "Transfer"})
"""The kinds that come in thousands, except awards: their rank follows from the sender."""
MAX_CALLS = 32
"""Calls in one batch: about 2 million gas and 25 kB. More would save less than 1 % of the gas."""
GAS_PPM = 1_500_000
"""The gas limit as a share of the estimate. A payment costs more if it has to be queued by then."""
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
    """

    refusals: dict[int, str]
    outcome: TaskOutcome | None = None
    used: frozenset[bytes] = frozenset()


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


def _refusals(output: bytes, count: int) -> dict[int, str] | None:
    """Return the failures in a batch's output, or None if Multicall3 has not produced it."""
    try:
        (rows,) = decode_output(["(bool,bytes)[]"], output)
    except ValueError:
        return None
    failed = {at: _reason(data) for at, (succeeded, data) in enumerate(rows) if not succeeded}
    return failed if len(rows) == count else None


def _reason(data: bytes) -> str:
    if data[:4] != _ERROR:
        return ""
    text = data[68 : 68 + min(int.from_bytes(data[36:68]), 200)]
    return f"execution reverted: {printable(text.decode(errors='replace'))}"


async def send_batch(
    chain: Chain, executor: Executor, calls: Sequence[ContractCall]
) -> SentBatch | None:
    """Send the calls that would succeed, and wait until they are mined.

    Return None if the chain has no Multicall3, or if this keeper is not live.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    sender = executor.address(chain.id, SETTLEMENT_PROFILE.role)
    if sender is None:  # the keeper is not live
        return None
    refusals: dict[int, str] = {}
    with priority(Priority.EXECUTOR):
        head = await chain.head()
        strict = Call(MULTICALL3, aggregate3(calls, may_fail=False), sender)
        simulation = await chain.simulate(strict, head.ref)
        if not simulation.ok:
            lenient = replace(strict, data=aggregate3(calls, may_fail=True))
            output = (await chain.simulate(lenient, head.ref)).output
            refusals = _refusals(output, len(calls)) or {}
            calls = [call for at, call in enumerate(calls) if at not in refusals]
            if not (calls and refusals):
                return SentBatch(refusals)
            strict = replace(strict, data=aggregate3(calls, may_fail=False))
            simulation = await chain.simulate(strict, head.ref)
    if not simulation.ok:
        return SentBatch(refusals)
    if _refusals(simulation.output, len(calls)) != {}:
        return None
    call = ContractCall(chain.id, MULTICALL3, aggregate3(calls, may_fail=True))
    deadline = head.timestamp + LIFETIME_S
    key = keccak(b"batch" + _words(chain.id, deadline) + call.data)
    profile = replace(SETTLEMENT_PROFILE, cap_usd=SETTLEMENT_PROFILE.cap_usd * len(calls))
    request = profile.request(key, call, deadline, f"relay {len(calls)} decisions")
    request = replace(request, min_gas=ppm_ceil(simulation.gas, GAS_PPM))
    outcome = await executor.submit(request, wait_for_finality=False)
    receipt = None
    if outcome.succeeded:
        receipt = executor.mined_receipt(key) or await chain.receipt(outcome.transaction)
    used = frozenset(leaf for _, leaf in leaves_in(receipt.logs if receipt else ()))
    return SentBatch(refusals, outcome, used)
