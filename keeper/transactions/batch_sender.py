"""A funded key on one chain: sends many transactions at once, waits for their receipts.

    calls ─▶ nonces in order ─▶ signed ─▶ one batch ─▶ receipts, asked for ever more slowly

For deploying and for a scenario's traders. A keeper's own transactions go through the executor,
which survives crashes; this does not.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import rlp
import trio
from eth_abi.abi import decode
from eth_account import Account
from eth_utils.address import to_checksum_address

from keeper.chain.rpc import Rpc, RpcError
from keeper.common.errors import LocalError, RemoteFault
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.settings.keys import address_of

POLL_S, PART = 0.1, 8
"""Until the first look for a receipt; the later ones come after an eighth of the time that passed:
a provider is not asked a hundred times in the time of one block."""
RECEIPT_S = 30.0
"""A local chain that mines none of so few for so long is dead."""
A_SECOND = 50
"""Transactions that a local chain certainly mines in a second: a great batch takes longer."""
GAS_LIMIT = 6_000_000
_ERROR = keccak(b"Error(string)")[:4]
"""How a contract's revert text begins."""


@dataclass(frozen=True, slots=True)
class MinedCall:
    """One mined transaction."""

    transaction: str
    succeeded: bool
    gas_used: int
    block: int
    contract: bytes | None


@dataclass(frozen=True, slots=True)
class BatchCall:
    """One transaction wanted: recipient (None deploys), data, value, gas limit.

    `least` is gas that it may need although an estimate says less: what others do may come first.
    """

    to: bytes | None
    data: bytes = b""
    value: int = 0
    gas: int = GAS_LIMIT
    least: int = 0


def created(deployer: bytes, nonce: int) -> bytes:
    """Return the address of the contract that a deployer's transaction `nonce` creates."""
    return keccak(rlp.encode([deployer, nonce]))[12:]


class BatchSender:
    """One key on one chain; tasks that share it send one after the other.

    It waits `wait_s` for its transactions.
    """

    def __init__(self, rpc: Rpc, chain: ChainId, secret: bytes, wait_s: float = RECEIPT_S) -> None:
        self.rpc, self.chain, self._secret, self._wait_s = rpc, chain, secret, wait_s
        self._turn = trio.Lock()
        self.address = address_of(secret)

    @staticmethod
    def account(secret: bytes) -> bytes:
        """Return the account of a key."""
        return address_of(secret)

    async def nonce(self) -> int:
        """Return the next nonce, pending transactions counted."""
        answer = await self.rpc.call(
            "eth_getTransactionCount", ["0x" + self.address.hex(), "pending"]
        )
        return int(answer, 16)

    async def sign(self, sends: Sequence[BatchCall]) -> list[str]:
        """Return raw transactions in nonce order."""
        first = await self.nonce()
        asked = [("eth_gasPrice", ()), ("eth_maxPriorityFeePerGas", ())]
        price, tip = await self.rpc.batch(asked)
        if isinstance(price, RpcError):
            raise price
        tip = 10**9 if isinstance(tip, RpcError) else max(1, int(tip, 16))
        fees = 2 * int(price, 16) + tip, tip
        return [self._sign(first + at, send, fees) for at, send in enumerate(sends)]

    def _sign(self, nonce: int, send: BatchCall, fees: tuple[int, int]) -> str:
        fields: dict[str, Any] = {
            "chainId": self.chain,
            "nonce": nonce,
            "gas": send.gas,
            "maxFeePerGas": fees[0],
            "maxPriorityFeePerGas": fees[1],
            "value": send.value,
            "data": "0x" + send.data.hex(),
            "type": 2,
        }
        if send.to is not None:
            fields["to"] = to_checksum_address(send.to)
        return "0x" + bytes(Account.sign_transaction(fields, self._secret).raw_transaction).hex()

    async def send(self, *sends: BatchCall) -> list[MinedCall]:
        """Send and wait until all are mined.

        Raises:
            LocalError: one was refused, reverted, or is not mined in time.
        """
        async with self._turn:  # two that ask for the next nonce at once get the same one
            return await broadcast(self.rpc, await self.sign(sends), wait_s=self._wait_s)


async def broadcast(
    rpc: Rpc, raws: Sequence[str], *, must_succeed: bool = True, wait_s: float = RECEIPT_S
) -> list[MinedCall]:
    """Send raw transactions in one batch and wait for every receipt.

    Raises:
        LocalError: one was refused, is not mined in time, or reverted (if `must_succeed`).
    """
    hashes = await rpc.batch([("eth_sendRawTransaction", [raw]) for raw in raws])
    for answer in hashes:
        if isinstance(answer, RpcError):
            raise LocalError(f"a transaction was refused: {answer}", where=rpc.name)
    mined: dict[str, MinedCall] = {}
    wait_s += len(raws) / A_SECOND
    began = trio.current_time()
    with trio.move_on_after(wait_s):
        while len(mined) < len(hashes):
            missing = [hash_ for hash_ in hashes if hash_ not in mined]
            with suppress(RemoteFault):  # they are on their way, whoever does not answer now
                asked = [("eth_getTransactionReceipt", [each]) for each in missing]
                for each, receipt in zip(missing, await rpc.batch(asked), strict=True):
                    if isinstance(receipt, dict):
                        mined[each] = _sent(each, receipt)
            if len(mined) < len(hashes):
                await trio.sleep(max(POLL_S, (trio.current_time() - began) / PART))
    if len(mined) < len(hashes):
        raise LocalError(
            f"{len(hashes) - len(mined)} transactions were not mined in {wait_s:g} s",
            where=rpc.name,
            remedy="is the chain running?",
        )
    for sent in mined.values():
        if must_succeed and not sent.succeeded:
            why = await revert_reason(rpc, sent.transaction)
            raise LocalError(f"transaction {sent.transaction} reverted: {why}", where=rpc.name)
    return [mined[hash_] for hash_ in hashes]


async def revert_reason(rpc: Rpc, transaction: str) -> str:
    """Return why a mined transaction failed, in the contract's words where it gives any."""
    try:
        trace = await rpc.call("debug_traceTransaction", [transaction, {"tracer": "callTracer"}])
        output = bytes.fromhex((trace.get("output") or "0x")[2:])
    except (RemoteFault, ValueError, AttributeError) as error:
        return f"cannot be traced: {error}"
    if output[:4] == _ERROR:
        (text,) = decode(("string",), output[4:])
        return str(text)
    return str(trace.get("error") or f"0x{output.hex()}")


def _sent(transaction: str, receipt: dict[str, Any]) -> MinedCall:
    contract = receipt.get("contractAddress")
    return MinedCall(
        transaction,
        int(receipt["status"], 16) == 1,
        int(receipt["gasUsed"], 16),
        int(receipt["blockNumber"], 16),
        bytes.fromhex(contract[2:]) if contract else None,
    )
