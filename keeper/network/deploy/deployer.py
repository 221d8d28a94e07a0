"""Send a deployment's transactions through a command's session."""

from dataclasses import replace
from itertools import groupby

from keeper.chain.evm.codec import to_hex
from keeper.common.units import ChainId
from keeper.transactions.calls import BatchCall, MinedCall
from keeper.transactions.session import Session

_EXTRA_WAIT_S = 510.0
"""With the sender's own wait, fifty blocks of the slowest chain."""
_EXTRA_GAS = 100_000
"""A call is estimated before the earlier ones are mined, which may leave it more to write."""


class SessionDeployer:
    """A `Deployer` that uses all endpoints, follows the fees, and sends nothing twice."""

    def __init__(self, session: Session, chain: ChainId, secret: bytes) -> None:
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
        return [
            MinedCall(to_hex(one.transaction), one.succeeded, one.gas_used, one.block.number, None)
            for _, group in groupby(calls, lambda call: call.to)
            for one in await self._sender.send(list(group))
        ]
