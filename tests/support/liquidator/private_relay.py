"""A private relay that behaves as Flashbots Protect's documentation describes.

It keeps transactions out of the public pool, never mines one that would revert, and takes an empty
self-transfer as the withdrawal of its nonce. By its public source, it also refuses a nonce after a
gap, and answers bytes that it has seen with success, without forwarding them.
"""

from typing import Any

import trio
from eth_account import Account
from eth_account.typed_transactions.typed_transaction import TypedTransaction
from hexbytes import HexBytes

from keeper.chain.rpc import Rpc, RpcError
from keeper.common.hashing import keccak
from keeper.devnet.flaky_rpc.profile import load
from keeper.devnet.flaky_rpc.provider import Provider


class PrivateRelay(Provider):
    """Holds one transaction per nonce until `forward` is called. Serve it like any provider."""

    def __init__(self, chain: Rpc) -> None:
        super().__init__(load("unlimited"), chain)
        self.held: dict[int, tuple[str, dict[str, str]]] = {}
        self.failures = 0
        """This many further transactions get an internal error."""
        self._seen: set[str] = set()
        self._highest: dict[str, int] = {}

    async def answer(self, body: Any) -> tuple[int, Any]:
        """Take a transaction; pass other requests on."""
        call = body[0] if isinstance(body, list) else body
        if call["method"] != "eth_sendRawTransaction":
            return await super().answer(body)
        (raw,) = call["params"]
        error = "" if raw in self._seen else await self._take(raw)
        outcome: dict[str, Any] = {"result": "0x" + keccak(HexBytes(raw)).hex()}
        if error:
            outcome = {"error": {"code": -32603, "message": error}}
        response = {"jsonrpc": "2.0", "id": call["id"], **outcome}
        return 200, [response] if isinstance(body, list) else response

    async def _take(self, raw: str) -> str:
        """Hold a new transaction, or return the error."""
        self._seen.add(raw)
        fields = TypedTransaction.from_bytes(HexBytes(raw)).as_dict()
        sender, nonce = Account.recover_transaction(raw), fields["nonce"]
        await trio.sleep(0.02 / (1 + nonce % 4))  # its own node answers requests out of order
        (mined,) = await self.chain.batch([("eth_getTransactionCount", [sender, "latest"])])
        if nonce > max(int(mined, 16), self._highest.get(sender, 0)) + 1:
            return "invalid nonce"
        self._highest[sender] = max(nonce, self._highest.get(sender, 0))
        if self.failures:
            self.failures -= 1
            return "internal error"
        to, data = (HexBytes(fields[name]).to_0x_hex() for name in ("to", "data"))
        self.held[nonce] = raw, {"from": sender, "to": to, "data": data}
        if data == "0x":
            del self.held[nonce]
        return ""

    async def forward(self) -> None:
        """Give the chain the transactions that would succeed now and have the next nonce."""
        for nonce, (raw, message) in sorted(self.held.items()):
            ran, count = await self.chain.batch(
                [
                    ("eth_call", [message, "latest"]),
                    ("eth_getTransactionCount", [message["from"], "pending"]),
                ]
            )
            if not isinstance(ran, RpcError) and int(count, 16) == nonce:
                await self.chain.batch([("eth_sendRawTransaction", [raw])])
