"""How often a sender polls its chain while nothing changes."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from keeper.chain.head_age import HeadAge
from keeper.chain.port import Level
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.transactions.broadcaster import TaskBroadcaster
from keeper.transactions.fees import FeeSchedule
from keeper.transactions.observer import SenderObserver
from keeper.transactions.progress import SenderProgress
from keeper.transactions.request import SenderRole
from keeper.transactions.signed_tasks import SignedTasks
from keeper.transactions.worker import SenderWorker
from tests.support.protocols.stub_lenders import KEEPER, StubChain
from tests.unit.transactions.pending_task import FACTS, FIRST, NONCE, SENT_AT, TASK


class LaggingChain(StubChain):
    """A chain whose final block is some blocks behind its head."""

    def __init__(self, blocks, block_s):
        super().__init__()
        self.final, self.final_reads = self.header, 0
        for _ in range(blocks):
            self.mine(block_s)

    async def head(self, level=None):
        self.final_reads += level is Level.FINAL
        return self.final if level is Level.FINAL else self.header


@pytest.mark.parametrize(
    ("blocks", "block_s", "reads"), [(30, 2, 2), (64, 12, 2), (29, 12, 4), (59, 1, 4)]
)
async def test_a_final_block_30_blocks_and_a_minute_behind_is_read_every_30_seconds(
    mock_clock, blocks, block_s, reads
):
    chain = LaggingChain(blocks, block_s)
    observer = SenderObserver(chain, KEEPER)
    for _ in range(4):
        assert await observer.heads() == (chain.header, chain.final)
        mock_clock.jump(10)
    assert chain.final_reads == reads


@pytest.fixture
def worker_on(monkeypatch, nursery):
    """Start a sender with one signed task, whose ledger is read without a thread."""

    async def inline(function, *arguments):
        return function(*arguments)

    def start(chain, observe):
        ledger, signer = Mock(open_tasks=lambda *_: [TASK]), Mock(address=KEEPER)
        worker = SenderWorker(
            chain, SenderRole.URGENT, signer, FeeSchedule(), ledger, AsyncMock(), Mock(), 0.5
        )
        worker.observer.observe = observe
        nursery.start_soon(worker.run)
        return worker

    monkeypatch.setattr(trio.to_thread, "run_sync", inline)
    return start


@pytest.mark.parametrize(
    ("all_mined", "blocks", "pauses"),
    [
        (True, 64, [0.5, 1, 50, 60]),
        (True, 1, [0.5, 1, 2, 2]),
        (False, 64, [0.5, 1, 2, 2]),
    ],
)
async def test_polling_slows_to_a_minute_only_while_mined_tasks_wait_for_slow_finality(
    mock_clock, worker_on, all_mined, blocks, pauses
):
    facts = replace(FACTS, nonce=NONCE + all_mined)
    mock_clock.jump(100)
    worker = worker_on(LaggingChain(blocks, 12), AsyncMock(return_value=[(TASK, facts)]))

    async def rounds_after(seconds):
        mock_clock.jump(seconds)
        await wait_all_tasks_blocked()
        return worker.rounds

    await rounds_after(0)
    for unchanged_s, pause in zip((0, 8, 400, 1_000), pauses, strict=True):
        worker.wake.set()
        rounds = await rounds_after(100 + unchanged_s - trio.current_time())
        assert (await rounds_after(pause - 0.125), await rounds_after(0.125)) == (
            rounds,
            rounds + 1,
        )


async def test_a_stale_head_before_the_signing_is_the_only_read_of_most_rounds(
    mock_clock, worker_on
):
    chain, observed = LaggingChain(0, 2), []

    async def observe(*_):
        observed.append(SENT_AT - chain.number)
        return []

    chain.number, chain.head_age = SENT_AT - 16, HeadAge(32, "it lags")
    worker_on(chain, observe)
    for _ in range(18):
        await wait_all_tasks_blocked()
        chain.mine()
        mock_clock.jump(2)
    assert observed == [16, 15, 14, 12, 8, 3, 0, -1]


@pytest.mark.parametrize(
    ("answer", "nonces"),
    [("HTTP status 503", [5]), ("nonce too low", [5, 6, 7]), ("", [5, 6, 7])],
)
async def test_only_the_first_nonce_is_resent_while_the_endpoints_stay_down(answer, nonces):
    chain, signer, sent = LaggingChain(0, 2), SimpleNamespace(address=KEEPER), []
    progress, fees = SenderProgress(chain.id, SenderRole.URGENT, KEEPER, Mock()), FeeSchedule()
    signed = SignedTasks(TaskBroadcaster(chain, signer, fees, None, progress, fees))
    tasks = [
        replace(TASK, nonce=nonce, attempts=(replace(FIRST, hash=bytes([nonce]), raw=nonce),))
        for nonce in range(NONCE, NONCE + 3)
    ]

    async def resend(error):
        async def submit(raw):
            sent.append(raw)
            if error:
                raise RemoteFault("endpoints", Reason.ENDPOINT_DOWN, error)

        sent.clear()
        chain.submit, chain.balances = submit, AsyncMock(return_value=[10**18])
        await signed.advance([(it, replace(FACTS, known=False)) for it in tasks], chain.header)
        return sent

    assert await resend("HTTP status 503") == [5, 6, 7]
    assert await resend(answer) == nonces
