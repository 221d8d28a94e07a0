"""A private relay that behaves as Flashbots Protect's documentation describes.

It keeps transactions out of the public pool, never mines one that would revert, and takes an empty
self-transfer as the withdrawal of its nonce.
"""

from typing import Any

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

    async def answer(self, body: Any) -> tuple[int, Any]:
        """Take a transaction; pass other requests on."""
        call = body[0] if isinstance(body, list) else body
        if call["method"] != "eth_sendRawTransaction":
            return await super().answer(body)
        (raw,) = call["params"]
        fields = TypedTransaction.from_bytes(HexBytes(raw)).as_dict()
        message = {
            "from": Account.recover_transaction(raw),
            "to": HexBytes(fields["to"]).to_0x_hex(),
            "data": HexBytes(fields["data"]).to_0x_hex(),
        }
        self.held[fields["nonce"]] = raw, message
        if message["data"] == "0x":
            del self.held[fields["nonce"]]
        response = {
            "jsonrpc": "2.0",
            "id": call["id"],
            "result": "0x" + keccak(HexBytes(raw)).hex(),
        }
        return 200, [response] if isinstance(body, list) else response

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
