"""An executor on a simulated chain, which a test drives block by block."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

import trio
import trio.lowlevel

from keeper.chain.finality import DepthFinality
from keeper.chain.simulated import CallFrame, Reverted, SimulatedChain
from keeper.common.storage.store import Store
from keeper.common.units import BlockNumber, ChainId, Wei
from keeper.devnet.chains import mnemonic_key
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import Mode, SenderRole, TaskState, TransactionRequest
from keeper.transactions.signing.signer import Signer
from tests.support.blocks import in_background
from tests.support.chains.chain_ports import ECHO, ETH, echo

CHAIN = ChainId(7)
SIGNERS = {lane: Signer(mnemonic_key(index)) for index, lane in enumerate(SenderRole)}
FUSED = bytes.fromhex("fe" * 20)
"""A contract that works when simulated before block 6 and reverts from then on."""


def fused(frame: CallFrame) -> bytes:
    if frame.state.storage.get((FUSED, 1)):
        raise Reverted
    return b""


class Rig:
    """One executor over one simulated chain, driven block by block."""

    def __init__(self, store: Store, chain: SimulatedChain, executor: Executor) -> None:
        self.ledger, self.chain, self.executor = TransactionLedger(store), chain, executor

    async def settle(self) -> None:
        """Let every sender poll the current chain state twice."""
        for _ in range(2):
            self.executor.poke(CHAIN)
            for worker in list(self.executor._workers.values()):
                rounds = worker.rounds
                while worker.rounds < rounds + 1:
                    self.executor.poke(CHAIN)
                    await trio.lowlevel.checkpoint()

    async def block(self, count: int = 1) -> None:
        for _ in range(count):
            self.chain.mine()
            await self.settle()

    def state(self, request: TransactionRequest) -> TaskState | None:
        task = self.ledger.task(request.key)
        return None if task is None else task.state

    async def until(self, state: TaskState, *requests: TransactionRequest) -> None:
        while any(self.state(request) is not state for request in requests):
            await self.settle()

    async def sent(self, request: TransactionRequest):
        await self.until(TaskState.SENT, request)
        return self.ledger.task(request.key)

    async def send(self, nursery: trio.Nursery, request: TransactionRequest):
        """Submit a request in the background, and return its task once that is sent."""
        nursery.start_soon(self.executor.submit, request)
        return await self.sent(request)


@asynccontextmanager
async def rig(
    mode: Mode = Mode.LIVE, store: Store | None = None, *, limit_s: float = 20, **options: Any
) -> AsyncIterator[Rig]:
    """Run an executor, which takes the `options`."""
    own = store or Store(":memory:")
    chain = SimulatedChain(
        CHAIN,
        DepthFinality(2),
        balances={signer.address: 100 * ETH for signer in SIGNERS.values()},
        contracts={ECHO: echo, FUSED: fused},
    )
    chain.mine(2)
    keys = {(CHAIN, role): (lambda i=i: mnemonic_key(i)) for i, role in enumerate(SenderRole)}
    executor = Executor(TransactionLedger(own), {CHAIN: chain}, mode, keys, poll_s=60, **options)
    async with in_background(executor.run):
        with trio.fail_after(limit_s):
            yield Rig(own, chain, executor)
    if store is None:
        own.close()


def make_request(
    number: int, role: SenderRole = SenderRole.URGENT, **changes: object
) -> TransactionRequest:
    base = TransactionRequest(
        number.to_bytes(32, "big"), CHAIN, role, ECHO, number.to_bytes(32, "big"),
        BlockNumber(1_000), Wei(ETH),
    )  # fmt: skip
    return replace(base, **changes)  # type: ignore[arg-type]  # fields by name
