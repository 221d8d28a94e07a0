"""Send many transactions from one key and wait for their receipts.

    calls ─▶ estimate gas ─▶ sign ─▶ one batch ─▶ receipts ─▶ the calls that depended on those

This is for a devnet's deployments and actors. It has one endpoint, replaces no fee and survives no
crash, so keepers and commands send through `keeper.transactions` instead. web3 reads the nonce and
makes the estimates. Batches use the RPC layer, which returns a result for each successful request.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from typing import TYPE_CHECKING, Any, cast

import trio
from eth_abi.abi import decode
from eth_utils.address import to_checksum_address

from keeper.chain.evm.codec import to_hex
from keeper.chain.rpc import Rpc, RpcError
from keeper.common.errors import LocalError, RemoteFault
from keeper.common.hashing import keccak
from keeper.common.text import printable
from keeper.common.units import ChainId, Wei
from keeper.settings.keys import address_of
from keeper.transactions.calls import BatchCall, MinedCall
from keeper.transactions.fees import FeeOffer, gas_limit
from keeper.transactions.signing.signer import Signer, UnsignedTransaction

if TYPE_CHECKING:
    from web3.eth import AsyncEth
    from web3.types import TxParams

POLL_S, POLL_DIVISOR = 0.1, 8
"""The pause between receipt queries is an eighth of the time waited so far, and at least POLL_S."""
RECEIPT_TIMEOUT_S = 30.0
"""The default timeout, which suits a local chain."""
MIN_MINED_PER_S = 50
"""A lower bound on the transactions that a local chain mines per second; it extends the timeout."""
_FIRST_RESEND_S = 2.0
"""Unmined transactions are sent again after this time, and then each time it has doubled."""
_ERROR_SELECTOR = keccak(b"Error(string)")[:4]
_FALLBACK_TIP_WEI = 10**9


class BatchSender:
    """One key on one chain. Concurrent callers send one after the other.

    `wait_s` is the timeout for the receipts of one batch.
    """

    def __init__(
        self, rpc: Rpc, chain: ChainId, secret: bytes, wait_s: float = RECEIPT_TIMEOUT_S
    ) -> None:
        self.rpc, self.chain, self._secret, self.wait_s = rpc, chain, secret, wait_s
        self._lock = trio.Lock()
        self.address = address_of(secret)

    @cached_property
    def _eth(self) -> AsyncEth:
        from keeper.chain.trio_web3 import plain_web3  # web3 is slow to import

        return plain_web3(self.rpc).eth

    @staticmethod
    def account(secret: bytes) -> bytes:
        """Return the account of a key."""
        return address_of(secret)

    async def nonce(self) -> int:
        """Return the next nonce, including pending transactions."""
        return await self._eth.get_transaction_count(to_checksum_address(self.address), "pending")

    async def sign(self, calls: Sequence[BatchCall]) -> list[str]:
        """Return raw transactions in nonce order.

        Raises:
            LocalError: the gas of a call cannot be estimated on the current state.
        """
        ready = await self._estimate_independent(calls)
        if len(ready) < len(calls):
            raise LocalError(
                f"cannot estimate the gas of call {len(ready) + 1} before earlier ones are mined",
                where=self.rpc.name,
            )
        return await self._signed(ready)

    async def _estimate_independent(self, calls: Sequence[BatchCall]) -> list[BatchCall]:
        """Return the first calls, with their gas limits, that do not have to wait for others.

        A call has to wait if it reverts on the current state, or if its contract does not exist
        yet: a call to an empty address succeeds, and its estimate is far too low.

        Estimates are for the pending block. web3's default is the latest, which rejects a call
        that is valid only from the next block's time or number.
        """
        if all(call.gas for call in calls):
            return list(calls)
        from web3.exceptions import ContractLogicError, Web3RPCError

        ready: list[BatchCall] = []
        block = await self.rpc.call("eth_getBlockByNumber", ["latest", False])
        for call in calls:
            if call.gas:
                ready.append(call)
                continue
            to = {"to": to_checksum_address(call.to)} if call.to else {}
            if ready and to and call.data and not await self._eth.get_code(to["to"]):
                break
            message = {
                "from": to_checksum_address(self.address),
                "data": call.data,
                "value": call.value,
            }
            try:
                estimate = await self._eth.estimate_gas(cast("TxParams", message | to), "pending")
            except (RpcError, ContractLogicError, Web3RPCError) as error:
                if ready:
                    break
                if isinstance(error, RpcError):  # the endpoint failed, not the call
                    raise
                description = f"a transaction reverted in simulation: {error.message}"
                raise LocalError(description, where=self.rpc.name) from error
            # The unmined transactions before a call may increase its gas. Unused gas is free.
            gas = max(call.min_gas, 2 * estimate if ready and call.to else estimate * 5 // 4)
            gas = gas_limit(estimate, gas)  # applies the cap on the gas of one transaction
            ready.append(replace(call, gas=max(estimate, min(gas, int(block["gasLimit"], 16)))))
        return ready

    async def _signed(self, calls: Sequence[BatchCall]) -> list[str]:
        return self.sign_from(await self.nonce(), calls, await _fee_offer(self.rpc))

    def sign_from(self, nonce: int, calls: Sequence[BatchCall], offer: FeeOffer) -> list[str]:
        """Return raw transactions from a nonce on. The calls must have gas limits."""
        return [self._sign(at, call, offer) for at, call in enumerate(calls, nonce)]

    def _sign(self, nonce: int, call: BatchCall, offer: FeeOffer) -> str:
        unsigned = UnsignedTransaction(
            self.chain, nonce, call.to or b"", call.data, call.value, call.gas, offer
        )
        return to_hex(Signer(self._secret).sign(unsigned)[1])

    async def send(self, *calls: BatchCall) -> list[MinedCall]:
        """Send and wait until all are mined.

        Raises:
            LocalError: one was refused, reverted, or is not mined in time.
        """
        mined: list[MinedCall] = []
        async with self._lock:  # concurrent callers would read the same nonce
            while len(mined) < len(calls):
                raws = await self._signed(await self._estimate_independent(calls[len(mined) :]))
                mined += await broadcast(self.rpc, raws, wait_s=self.wait_s)
        return mined


async def head_number(rpc: Rpc) -> int:
    """Return the number of a chain's newest block."""
    return int(await rpc.call("eth_blockNumber"), 16)


async def block_time(rpc: Rpc, tag: str = "latest") -> int:
    """Return the timestamp of a block."""
    return int((await rpc.call("eth_getBlockByNumber", [tag, False]))["timestamp"], 16)


async def _fee_offer(rpc: Rpc) -> FeeOffer:
    price, tip = await rpc.batch([("eth_gasPrice", ()), ("eth_maxPriorityFeePerGas", ())])
    if isinstance(price, RpcError):
        raise price
    tip = _FALLBACK_TIP_WEI if isinstance(tip, RpcError) else max(1, int(tip, 16))
    return FeeOffer(tip=Wei(tip), max_fee=Wei(2 * int(price, 16) + tip))


async def send_together(rpc: Rpc, sends: Sequence[tuple[BatchSender, Sequence[BatchCall]]]) -> None:
    """Send calls with gas limits from many keys, none of which has an unmined transaction.

    One request reads all nonces, because a busy local chain takes a second for each answer.
    """
    requests = [("eth_getTransactionCount", [to_hex(key.address), "latest"]) for key, _ in sends]
    offer, raws = await _fee_offer(rpc), list[str]()
    for (key, calls), nonce in zip(sends, await rpc.batch(requests), strict=True):
        if isinstance(nonce, RpcError):
            raise nonce
        raws += key.sign_from(int(nonce, 16), calls, offer)
    await broadcast(rpc, raws, wait_s=max(key.wait_s for key, _ in sends))


async def broadcast(
    rpc: Rpc, raws: Sequence[str], *, must_succeed: bool = True, wait_s: float = RECEIPT_TIMEOUT_S
) -> list[MinedCall]:
    """Send raw transactions in one batch and wait for every receipt.

    Unmined transactions are sent again, because a node may lose what it has accepted.

    Raises:
        LocalError: one was refused, is not mined in time, or reverted (if `must_succeed`).
    """
    hashes = await rpc.batch([("eth_sendRawTransaction", [raw]) for raw in raws])
    for answer in hashes:
        if isinstance(answer, RpcError):
            raise LocalError(f"a transaction was refused: {answer}", where=rpc.name)
    mined: dict[str, MinedCall] = {}
    wait_s += len(raws) / MIN_MINED_PER_S
    began, resend_s = trio.current_time(), _FIRST_RESEND_S
    with trio.move_on_after(wait_s):
        while len(mined) < len(hashes):
            missing = [hash_ for hash_ in hashes if hash_ not in mined]
            with suppress(RemoteFault):  # a provider's fault does not stop the transactions
                requests = [("eth_getTransactionReceipt", [tx_hash]) for tx_hash in missing]
                for tx_hash, receipt in zip(missing, await rpc.batch(requests), strict=True):
                    if isinstance(receipt, dict):
                        mined[tx_hash] = _mined_call(tx_hash, receipt)
                unmined = [
                    raw for raw, tx_hash in zip(raws, hashes, strict=True) if tx_hash not in mined
                ]
                if unmined and trio.current_time() - began >= resend_s:
                    resend_s *= 2
                    await resend(rpc, unmined)
            if len(mined) < len(hashes):
                await trio.sleep(max(POLL_S, (trio.current_time() - began) / POLL_DIVISOR))
    if len(mined) < len(hashes):
        raise LocalError(
            f"{len(hashes) - len(mined)} transactions were not mined in {wait_s:g} s",
            where=rpc.name,
            remedy="check that the chain produces blocks",
        )
    for sent in mined.values():
        if must_succeed and not sent.succeeded:
            reason = await revert_reason(rpc, sent.transaction)
            raise LocalError(f"transaction {sent.transaction} reverted: {reason}", where=rpc.name)
    return [mined[hash_] for hash_ in hashes]


async def resend(rpc: Rpc, raws: Sequence[str]) -> None:
    """Send transactions again, and recover from the two ways in which anvil loses them.

    When a block is full, anvil skips one transaction and discards the sender's next one. Sending it
    again is enough. And if a transaction's predecessor is mined while anvil is adding it to the
    pool, it waits in the queue for that predecessor forever, and has to be removed first.
    """
    requests = [("eth_sendRawTransaction", [raw]) for raw in raws]
    answers = await rpc.batch(requests)
    if not any(
        isinstance(answer, RpcError) and "already imported" in answer.message for answer in answers
    ):
        return
    pool = await rpc.call("txpool_content")
    hashes = {to_hex(keccak(bytes.fromhex(raw[2:]))) for raw in raws}
    for sender, queued in pool["queued"].items():
        if sender not in pool["pending"] and all(
            transaction["hash"] in hashes for transaction in queued.values()
        ):
            await rpc.call("anvil_removePoolTransactions", [sender])
    await rpc.batch(requests)


async def revert_reason(rpc: Rpc, transaction: str) -> str:
    """Return why a mined transaction failed: the contract's revert message, if it has one."""
    try:
        trace = await rpc.call("debug_traceTransaction", [transaction, {"tracer": "callTracer"}])
        output = bytes.fromhex((trace.get("output") or "0x")[2:])
    except (RemoteFault, ValueError, AttributeError) as error:
        return f"cannot be traced: {error}"
    if output[:4] == _ERROR_SELECTOR:
        (text,) = decode(("string",), output[4:])
        return printable(str(text))
    return str(trace.get("error") or f"0x{output.hex()}")


def _mined_call(transaction: str, receipt: dict[str, Any]) -> MinedCall:
    contract = receipt.get("contractAddress")
    return MinedCall(
        transaction,
        int(receipt["status"], 16) == 1,
        int(receipt["gasUsed"], 16),
        int(receipt["blockNumber"], 16),
        bytes.fromhex(contract[2:]) if contract else None,
    )
