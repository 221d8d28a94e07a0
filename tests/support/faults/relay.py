"""A private relay, with the rules of Flashbots Protect's documentation and of its `rpc-endpoint`.

MEV Blocker's `/noreverts` endpoint also hides transactions, and leaves out those that revert.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from msgspec import json

from tests.support.faults.anvil_client import NodeError
from tests.support.faults.chain import SignedTransaction, WorldChain
from tests.support.faults.services import Endpoint, Tamper
from tests.support.faults.transport import HttpReply, HttpRequest

EXPIRY_BLOCKS = 25
_SEND = "eth_sendRawTransaction"


class Relay(Endpoint):
    """Offers transactions to the chain's blocks, and passes other calls to a public node.

    No node's pool or pending nonce shows them. The relay checks neither fees nor the balance. A
    transaction is not included if it reverts or has no tip, and is dropped after `EXPIRY_BLOCKS`.
    """

    def __init__(self, name: str, chain: WorldChain) -> None:
        super().__init__(name, chain)
        self.leaked = ""
        """A transaction other than a cancellation that was sent to a public endpoint."""
        self._held: dict[SignedTransaction, int] = {}
        """Transaction → the number of blocks at which it expires."""
        self._last_nonces: dict[str, int] = {}
        chain.relayed = self._offers

    def watch_public(self, request: HttpRequest) -> None:
        """Look for a leak in a request to a public endpoint."""
        for _, call in self.calls(request) if _SEND.encode() in request.body else ():
            sent = call["method"] == _SEND and SignedTransaction.decode(call["params"][0])
            if sent and not _cancels(sent):
                self.leaked = sent.hash

    def answer(
        self, request: HttpRequest, calls: Sequence[Any], tampers: Sequence[Tamper]
    ) -> HttpReply:
        """Answer one call. Batches are not supported."""
        if type(json.decode(request.body)) is list:
            return HttpReply(b"", 400)

        def relayed(call: Any, execute: Callable[[], Any]) -> Any:
            is_send = call["method"] == _SEND
            return tampers[0](call, partial(self._take, call["params"][0]) if is_send else execute)

        return super().answer(request, calls, [relayed])

    def _take(self, raw: str) -> str:
        sent = SignedTransaction.decode(raw)
        if _cancels(sent):
            held = [one for one in self._offers() if one.sender == sent.sender]
            for one in (withdrawn := [one for one in held if one.nonce == sent.nonce]):
                del self._held[one]
            return sent.hash if withdrawn else self.chain.accept(sent)
        mined = self.chain.nonce(sent.sender)
        last = max(mined, self._last_nonces.get(sent.sender, 0))
        if not mined <= sent.nonce <= last + 1:
            raise NodeError("invalid nonce", -32603)
        self._last_nonces[sent.sender] = max(last, sent.nonce)
        if sent not in self._offers():  # a repetition does not postpone the expiry
            self._held[sent] = len(self.chain.blocks) + EXPIRY_BLOCKS
        return sent.hash

    def _offers(self) -> list[SignedTransaction]:
        """Return the transactions by their tip. A replacement does not remove the one before it."""
        now = len(self.chain.blocks)
        self._held = {one: expiry for one, expiry in self._held.items() if now < expiry}
        return sorted((one for one in self._held if one.tip), key=lambda one: -one.tip)


def _cancels(sent: SignedTransaction) -> bool:
    return sent.to == sent.sender and not sent.data
