"""Find a log without an endpoint's log index, and test whether a query returns it.

Receipts do not depend on that index. The query has a block range and an address, like those that
it tests, and all topics of the log, so that its answer is usually small.

    the log, or "too many results" ─▶ passed
    no log, or "unknown block" ─────▶ the endpoint does not count
    any other error ────────────────▶ the same, but only for `HOLD_S`

Outsiders choose a block's logs, and can cause errors with their size. After a failure, every second
test therefore uses another later block: an index that has reached it has the earlier ones too.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import structlog

from keeper.chain.evm import codec
from keeper.chain.evm.decoding import decoded, missing_block, result_or_raise
from keeper.chain.port import BlockRef, Log
from keeper.chain.provider_limits import NEEDS_COOLDOWN, QUERY_TIMEOUT, EndpointRefusal
from keeper.chain.rpc import Request, Rpc, RpcError
from keeper.common.errors import RemoteFault
from keeper.common.schedule import Schedule

log = structlog.get_logger(__name__)

HOLD_S, _MIN_FAILURES = 90.0, 4
"""After errors for this long and in this many tests, an endpoint's logs are accepted untested."""
_RECEIPT_BATCHES = slice(0, 2), slice(2, 6), slice(6, 16)
"""The transactions that are searched. A rollup's first has no log, and most others have one."""


@dataclass(slots=True)
class LogControl:
    """The tests of one endpoint's log index, with their failures since the last one that passed."""

    warning: str = ""
    _failures: int = 0
    _errors: Schedule = field(default_factory=Schedule)
    """The tests that ended in an error, since the last one that had a result."""

    async def run(
        self, rpc: Rpc, at: BlockRef, block: Any, newest: int, requests: Sequence[Request]
    ) -> tuple[tuple[Log, ...], list[Any]]:
        """Send requests that end with a log query, in one batch with a control query for `at`.

        `block` is that block's JSON, if it is known, and `newest` is the number of the head.

        Returns:
            The first logs of that block, and the answers. Either is empty after a tolerated error.

        Raises:
            RemoteFault: the endpoint's logs must not be used now.
        """
        known: tuple[Log, ...] = ()
        answers: list[Any] = []
        retry, moves_on = self._failures // 2, self._failures % 2 and newest > at.number
        try:
            try:
                known = await _first_logs(rpc, at, block)
            except RemoteFault as fault:
                if not moves_on or fault.retry_after_s:
                    raise
            wanted = known
            if moves_on:
                wanted = await _later_logs(rpc, at, at.number + 1 + retry % (newest - at.number))
            if not wanted:
                return (), await rpc.batch(requests)
            *checks, query = requests
            *blocks, control, logs = await rpc.batch([*checks, _control_query(wanted[0]), query])
            answers = [*blocks, logs]
            is_indexed = _shows_logs(rpc, at, control)
        except RemoteFault as fault:
            self._hold(rpc, at, fault)
            return known, answers
        self._failures = 0 if is_indexed else self._failures + 1
        self._errors.succeed()
        self.warning = ""
        if not is_indexed:
            raise missing_block(rpc, f"the endpoint omits a log of {wanted[0].block}")
        return known, answers

    def _hold(self, rpc: Rpc, at: BlockRef, fault: RemoteFault) -> None:
        """Raise for a test that ended in an error, or only warn once errors have lasted long."""
        if fault.retry_after_s:
            raise fault
        self._failures += 1
        self._errors.fail(fault.detail)
        if self._errors.failing_s < HOLD_S or self._failures < _MIN_FAILURES:
            if isinstance(fault, RpcError) and fault.refusal in NEEDS_COOLDOWN:
                raise fault
            # Unlike the cause, a missing block does not narrow the span.
            raise missing_block(rpc, f"the endpoint cannot confirm the logs of {at}") from fault
        if not self.warning:
            log.warning("logs_unconfirmed", endpoint=rpc.name, error=str(fault))
        self.warning = f"the logs of endpoint {rpc.name} are used unconfirmed: {fault.detail}"


def _shows_logs(rpc: Rpc, at: BlockRef, answer: Any) -> bool:
    if isinstance(answer, RpcError):
        if answer.refusal is EndpointRefusal.NO_BLOCK:
            return False
        if answer.refusal is EndpointRefusal.RESULTS and not QUERY_TIMEOUT.search(answer.message):
            return True
    return bool(decoded(rpc, partial(codec.logs, at.chain, result_or_raise(answer))))


async def _later_logs(rpc: Rpc, at: BlockRef, number: int) -> tuple[Log, ...]:
    """Return the first logs of a block after `at`. A block without any is an error."""
    block = await rpc.call("eth_getBlockByNumber", [hex(number), False])
    if block and (logs := await _first_logs(rpc, at, block)):
        return logs
    raise missing_block(rpc, f"the endpoint returns no log of block {number}")


async def _first_logs(rpc: Rpc, at: BlockRef, block: Any) -> tuple[Log, ...]:
    """Return the logs of a block's first transactions. `block` is its JSON, if that is known."""
    block = block or await rpc.call("eth_getBlockByHash", [codec.to_hex(at.hash), False])
    hashes = _list_in(rpc, at, block, "transactions")
    for part in _RECEIPT_BATCHES:
        requests = [("eth_getTransactionReceipt", [one]) for one in hashes[part]]
        receipts = await rpc.batch(requests) if requests else []
        entries = [entry for receipt in receipts for entry in _list_in(rpc, at, receipt, "logs")]
        if entries:
            return decoded(rpc, partial(codec.logs, at.chain, entries))
    return ()


def _control_query(known: Log) -> Request:
    """Return the narrowest range query that matches a log."""
    number, topics = hex(known.block.number), [[codec.to_hex(topic)] for topic in known.topics]
    where = {"fromBlock": number, "toBlock": number, "topics": topics}
    return "eth_getLogs", [codec.log_filter([known.address], ()) | where]


def _list_in(rpc: Rpc, at: BlockRef, answer: Any, field: str) -> list[Any]:
    found = answer.get(field) if isinstance(result_or_raise(answer), dict) else None
    if not isinstance(found, list):
        raise missing_block(rpc, f"the endpoint returns no {field} of {at}")
    return found
