"""A borrower's wallet, which answers what a command prints or asks on its page."""

import io
import json
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import trio
from eth_account import Account

from tests.support.faults import clock
from tests.support.faults.anvil_client import NodeError
from tests.support.faults.chain import GWEI, SignedTransaction, WorldChain
from tests.support.faults.transport import Network
from tests.support.pages.browser_wallet import signer

CONFIRM_S = 8.0
"""A Safe's other owners confirm a transaction after this time."""
Request = Mapping[str, Any]


def is_mined(chain: WorldChain, transaction: str) -> bool:
    """Return whether a chain has the receipt of a transaction hash."""
    chain.advance()
    head = chain.number_at(clock.now())
    return bool(chain.answer("eth_getTransactionReceipt", [transaction], head))


@dataclass
class Wallet:
    """The wallet of an account with a key. It has an endpoint of its own, which never fails."""

    account: str
    key: bytes
    chains: Mapping[int, WorldChain]
    sent: dict[SignedTransaction, WorldChain] = field(default_factory=dict)
    signatures: list[str] = field(default_factory=list)
    """Those for the last printed requests."""
    _hashes: dict[str, str] = field(default_factory=dict)

    async def answer(self, request: Request) -> str:
        """Sign or send. A transaction that the wallet shows as pending is not sent again."""
        if "typed_data" in request:
            return "0x" + signer(self.key)(request["typed_data"]).hex()
        name = f"{request['chain']} {request['transaction']}"
        while not self._is_pending(request):
            with suppress(NodeError):
                self._hashes[name] = self._send(request)
                break
            await trio.sleep(2)
        return self._hashes[name]

    def _last(self, request: Request) -> tuple[WorldChain, str]:
        name = f"{request['chain']} {request.get('transaction')}"
        return self.chains[int(request["chain"], 16)], self._hashes.get(name, "")

    def _is_pending(self, request: Request) -> bool:
        chain, name = self._last(request)
        chain.advance()
        return any(one.hash == name for one in chain.pool.values())

    def has_sent(self, request: Request) -> bool:
        """Return whether the wallet shows a request's transaction as pending or mined."""
        chain, name = self._last(request)
        return bool(name) and (self._is_pending(request) or is_mined(chain, name))

    def _send(self, request: Request) -> str:
        chain, sender = self._last(request)[0], self.account.lower()
        nonce = chain.nonce(sender) + sum(account == sender for account, _ in chain.pool)
        fields = {"chainId": chain.id, "nonce": nonce, "gas": 6_000_000, **request["transaction"]}
        fields |= {"maxFeePerGas": 150 * GWEI, "maxPriorityFeePerGas": chain.rules.tip}
        raw = Account.sign_transaction(fields, self.key).raw_transaction
        self.sent[signed := SignedTransaction.decode("0x" + raw.hex())] = chain
        return chain.accept(signed)

    async def follow(self, requests: Sequence[Request]) -> None:
        """Answer printed requests and wait for the receipts. The user remembers what was sent."""
        self.signatures = [await self.answer(one) for one in requests if "typed_data" in one]
        for request in requests:
            if "transaction" in request and not self.has_sent(request):
                await self.answer(request)
        while any(map(self._is_pending, requests)):  # noqa: ASYNC110 the chain has no event
            await trio.sleep(1)

    async def visit_all(self, network: Network, output: io.StringIO) -> None:
        """Visit each address that a command prints, until cancelled."""
        visited = 0
        while True:
            await trio.sleep(0.5)
            for found in re.findall(r"continue at \S+", output.getvalue())[visited:]:
                visited += 1
                await self.visit(network, io.StringIO(found))

    async def visit(self, network: Network, output: io.StringIO) -> None:
        """Open the address that a command prints, and make the requests of its page.

        The user presses the button again after an error, or if the wallet has lost a transaction.
        """
        while not (url := re.search(r"continue at \S+#(\S+)", output.getvalue())):  # noqa: ASYNC110
            await trio.sleep(0.5)
        query = f"?token={url[1]}"
        page = await network.get(f"/page.json{query}")
        while page and page["stage"] != "signing":
            if page["stage"] == "deciding":
                await network.get(f"/decide{query}", json.dumps(page["form"]["choices"]).encode())
            await trio.sleep(0.5)
            page = await network.get(f"/page.json{query}")
        while page and (progress := await network.get(f"/progress.json{query}")):
            left = [at for at, step in enumerate(progress) if step["state"] != "done"]
            if not left:
                await network.get(f"/close{query}", b"{}")
                return
            for at in left if page["queued"] else left[:1]:
                request = page["requests"][at]
                is_lost = "transaction" in request and not self.has_sent(request)
                if progress[at]["state"] == "open" or is_lost:
                    body = f'{{"index": {at}, "answer": "{await self.answer(request)}"}}'
                    await network.get(f"/answer{query}", body.encode())
            await trio.sleep(1)


@dataclass
class SafeWallet(Wallet):
    """A Safe. It answers with a hash that no chain will know, and its owners confirm later."""

    executed: list[str] = field(default_factory=list)
    """The chain, the function and the recipient of each transaction."""
    _queue: list[tuple[float, Request]] = field(default_factory=list)

    def _is_pending(self, request: Request) -> bool:
        return any(request.get("transaction") == one["transaction"] for _, one in self._queue)

    def has_sent(self, request: Request) -> bool:
        """Return whether the Safe has queued a request's transaction. Those survive a reorg."""
        return bool(self._last(request)[1])

    def _send(self, request: Request) -> str:
        self._queue.append((clock.now() + CONFIRM_S, request))
        return "0x" + "ab" * 32

    async def confirm(self) -> None:
        """Execute the queued transactions when they are due, until cancelled."""
        while True:
            await trio.sleep(1)
            while self._queue and self._queue[0][0] <= clock.now():
                chain, sent = self._last(self._queue[0][1])[0], self._queue[0][1]["transaction"]
                if chain.halted:
                    break
                chain.send(self.account, sent["to"], sent["data"], wei=int(sent["value"], 16))
                self.executed.append(f"{sent['data'][:10]} to {sent['to']} on {chain.id}")
                await trio.sleep(chain.rules.block_ms / 1000)
                del self._queue[0]
