"""Look up transactions by hash: their receipts, and the public keys that signed them."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from keeper.chain.endpoints import Endpoints, was_refused
from keeper.chain.evm import codec
from keeper.chain.evm.decoding import decoded, result_or_raise
from keeper.chain.evm.sender_recovery import signer_key
from keeper.chain.port import (
    Header,
    IncompleteReceipts,
    Receipt,
)
from keeper.chain.provider_limits import EndpointRefusal
from keeper.chain.rpc import Rpc
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import ChainId


class TransactionReader:
    """Reads one chain. `final_at` returns the known final header at a height, or None."""

    def __init__(
        self, chain: ChainId, endpoints: Endpoints, final_at: Callable[[int], Header | None]
    ) -> None:
        self._chain, self._endpoints, self._final_at = chain, endpoints, final_at

    async def receipts(self, transactions: Sequence[bytes]) -> tuple[Receipt | None, ...]:
        """Return each transaction's receipt according to a quorum, or None if it is not mined.

        Raises:
            IncompleteReceipts: too many endpoints are still indexing transactions.
        """
        if not transactions:
            return ()
        requests = [
            ("eth_getTransactionReceipt", [codec.to_hex(transaction)])
            for transaction in transactions
        ]

        async def fetch(read: Callable[[Any], Any], rpc: Rpc) -> tuple[Receipt | None, ...]:
            results = [read(answer) for answer in await rpc.batch(requests)]
            return tuple(
                [self._receipt(rpc, *pair) for pair in zip(transactions, results, strict=True)]
            )

        try:
            return await self._endpoints.agree(partial(fetch, result_or_raise))
        except RemoteFault as fault:
            if not was_refused(fault, EndpointRefusal.INDEXING):
                raise
            found = await self._endpoints.agree(partial(fetch, _result_if_indexed))
            if all(found):
                return found
            raise IncompleteReceipts(found, fault.detail) from fault

    def _receipt(self, rpc: Rpc, transaction: bytes, result: Any) -> Receipt | None:
        if result is None or (isinstance(result, dict) and result.get("blockHash") is None):
            return None
        receipt = decoded(rpc, lambda: codec.receipt(self._chain, result))
        if receipt.transaction != transaction:
            raise RemoteFault(rpc.name, Reason.ENDPOINT_LIED, "another transaction's receipt")
        final = self._final_at(receipt.block.number)
        if final is not None and final.ref != receipt.block:
            raise RemoteFault(rpc.name, Reason.ENDPOINT_LIED, f"{receipt.block} is not final")
        return receipt

    async def signers(self, transactions: Sequence[bytes]) -> tuple[bytes | None, ...]:
        """Return the public key that signed each, from any endpoint. The caller must verify it."""
        if not transactions:
            return ()
        requests = [
            ("eth_getTransactionByHash", [codec.to_hex(transaction)])
            for transaction in transactions
        ]

        async def fetch(rpc: Rpc) -> tuple[bytes | None, ...]:
            results = [result_or_raise(answer) for answer in await rpc.batch(requests)]
            return decoded(
                rpc, lambda: tuple([None if row is None else signer_key(row) for row in results])
            )

        # All endpoints are asked, because one may lack new or old transactions.
        answers = await self._endpoints.all_answers(fetch)
        columns = zip(*[keys for _, keys in answers], strict=True)
        return tuple([next((key for key in column if key), None) for column in columns])


def _result_if_indexed(answer: Any) -> Any:
    return None if was_refused(answer, EndpointRefusal.INDEXING) else result_or_raise(answer)
