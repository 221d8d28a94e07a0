"""Send a deployment's transactions through a command's session."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from itertools import groupby

import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.codec import to_hex
from keeper.common.errors import LocalError, RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import ChainId
from keeper.transactions.calls import BatchCall, MinedCall
from keeper.transactions.sessions.session import Session

_EXTRA_WAIT_S = 510.0
"""With the sender's own wait, fifty blocks of the slowest chain."""
_POLL_S = 3.0
_EXTRA_GAS = 100_000
"""A call is estimated before the earlier ones are mined, which may leave it more to write."""


class SessionDeployer:
    """A `Deployer` that uses all endpoints, follows the fees, and resumes pending transactions.

    `on_mined` gets the newest block with its transactions, so that a later run can wait for it.
    """

    def __init__(
        self,
        session: Session,
        chain: ChainId,
        secret: bytes,
        on_mined: Callable[[int], None] = lambda _: None,
    ) -> None:
        self._on_mined = on_mined
        self._session, self.chain, self.rpc = session, chain, session.rpc(chain)
        sender = session.sender(chain, secret)
        self._sender = replace(sender, extra_wait_s=_EXTRA_WAIT_S, extra_gas=_EXTRA_GAS)
        self.address = sender.signer.address

    async def nonce(self) -> int:
        """Return the next nonce, including pending transactions."""
        return await self._session.read(self.chain, lambda on: on.pending_nonce(self.address))

    async def send(self, *calls: BatchCall) -> list[MinedCall]:
        """Send calls in order, and wait until all are mined.

        The calls of one contract wait for all earlier calls, which may create it. The estimate for
        an address without code would be that of a plain transfer.
        """
        mined: list[MinedCall] = []
        for _, group in groupby(calls, lambda call: call.to):
            mined += [
                MinedCall(to_hex(one.transaction), True, one.gas_used, one.block.number, None)
                for one in await self._sender.send(list(group))
            ]
            self._on_mined(mined[-1].block)
        return mined

    async def wait_for_block(self, number: int) -> None:
        """Wait until the endpoints have a block. `rpc` then reads no older one."""

        async def check(chain: EvmChain) -> None:
            if (head := (await chain.head()).ref.number) < number:
                detail = f"they are behind block {number}, which has a part of this deployment"
                raise RemoteFault("endpoints", Reason.MISSING_BLOCK, detail)
            self.rpc = self._session.rpc(self.chain, head)

        await self._session.read(self.chain, check)

    async def settle(self) -> None:
        """Send again what a reorg has undone, and wait until the key has no pending transaction.

        `rpc` then reads a block that has all of them.

        Raises:
            LocalError: some are still not mined.
        """

        async def is_settled(chain: EvmChain) -> bool:
            pending = await chain.pending_nonce(self.address)
            if pending in self._sender.mined:
                with suppress(RemoteFault):  # a node that only lags refuses them
                    await self._sender.resend_undone(pending)
                return False
            head = (await chain.head()).ref
            self.rpc = self._session.rpc(self.chain, head.number)
            return await chain.nonce(self.address, head) >= pending

        with trio.move_on_after(_EXTRA_WAIT_S):
            while not await self._session.read(self.chain, is_settled):  # noqa: ASYNC110 a poll
                await trio.sleep(_POLL_S)
            return
        raise LocalError(
            f"transactions of the deployer are not mined on chain {self.chain}",
            remedy="repeat the command to go on waiting",
        )
