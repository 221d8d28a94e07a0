"""Evidence is submitted again until a contract has judged it."""

from unittest.mock import AsyncMock, Mock

import pytest
import trio

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.contracts.port import Call
from keeper.network.duties.evidence import RETRY_DELAYS_S, EvidenceSubmitter
from keeper.network.duties.slashing import Slasher
from keeper.transactions.request import Status, TaskOutcome

SUCCEEDED, DROPPED = TaskOutcome(b"", Status.SUCCEEDED), TaskOutcome(b"", Status.DROPPED)
ALREADY_SLASHED = TaskOutcome(b"", Status.REFUSED, Reason.REVERTED)


@pytest.mark.parametrize(
    ("attempts", "result"),
    [
        ([RemoteFault("rpc", Reason.MISSING_BLOCK), DROPPED, SUCCEEDED], SUCCEEDED),
        ([ALREADY_SLASHED], ALREADY_SLASHED),
        ([DROPPED] * (len(RETRY_DELAYS_S) + 1), None),
    ],
)
async def test_only_inconclusive_attempts_are_repeated(attempts, result, autojump_clock):
    executor, call = Mock(submit=AsyncMock(side_effect=attempts)), Call(1, bytes(20), b"")
    submitter = EvidenceSubmitter(Store(":memory:"), executor, {1: Mock(time=0)})
    assert await submitter.submit(call, "member 2 equivocated") is result
    await submitter.resume()
    assert executor.submit.call_count == len(attempts)


async def test_evidence_is_submitted_after_a_restart(tmp_path, autojump_clock):
    call, watchers = Call(1, b"\7" * 20, b"two votes"), {1: Mock(time=0)}
    store, failing = Store(tmp_path / "keeper.db"), Mock(submit=AsyncMock(return_value=DROPPED))
    with trio.move_on_after(30):
        await EvidenceSubmitter(store, failing, watchers).submit(call, "member 2 equivocated")
    store.close()
    store, executor = Store(tmp_path / "keeper.db"), Mock(submit=AsyncMock(return_value=SUCCEEDED))
    for _ in range(2):
        with trio.move_on_after(30):
            await Slasher(Mock(), EvidenceSubmitter(store, executor, watchers)).run()
    store.close()
    ((request,), _) = executor.submit.call_args
    assert (executor.submit.call_count, request.to, request.data) == (1, call.to, call.data)
