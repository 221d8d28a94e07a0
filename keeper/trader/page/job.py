"""Run one intent of the page in a thread, which the trader can stop."""

import threading
from collections.abc import Awaitable, Callable, Mapping, Sequence
from copy import copy
from dataclasses import dataclass, fields
from typing import Any

import structlog
import trio

from keeper.chain.evm import codec
from keeper.chain.evm.client import EvmChain
from keeper.common.errors import FlowkeeperError
from keeper.common.formatting import chain_name
from keeper.common.units import ChainId
from keeper.trader import Client
from keeper.trader.connection.session import Connection, ContractCall, MinedTransaction
from keeper.trader.page.wallet_chains import chain_offer
from keeper.web.wallet_queue import WalletQueue

log = structlog.get_logger(__name__)


class _JobStopped(BaseException):
    """Like `KeyboardInterrupt`, it passes the client's handlers and leaves the intent resumable."""


@dataclass(kw_only=True)
class _JobConnection(Connection):
    """A connection that ends at its next request once `stopped` is set."""

    stopped: threading.Event
    nonce_locks: Mapping[ChainId, threading.Lock]

    def run[T](self, chain: ChainId, work: Callable[[EvmChain], Awaitable[T]]) -> T:
        if self.stopped.is_set():
            raise _JobStopped
        return super().run(chain, work)

    def run_on_all[T](self, work: Callable[[Mapping[ChainId, EvmChain]], Awaitable[T]]) -> T:
        if self.stopped.is_set():
            raise _JobStopped
        return super().run_on_all(work)

    def _transact(
        self, chain: ChainId, calls: Sequence[ContractCall], description: str
    ) -> list[MinedTransaction]:
        if self.wallet:  # it chooses the nonces
            return super()._transact(chain, calls, description)
        with self.nonce_locks[chain]:
            return super()._transact(chain, calls, description)


class _SentSearch:
    """Finds a wallet's transaction in new blocks, because a reload loses the wallet's answer."""

    def __init__(self, connection: Connection, transaction: Mapping[str, Any]) -> None:
        self._connection, self._transaction = connection, transaction
        self._chain = ChainId(transaction["chainId"])
        self._block, self._nonce = self._position()

    def _position(self) -> tuple[int, int]:
        block = self._connection.head(self._chain).number
        params = "eth_getTransactionCount", self._transaction["from"], hex(block)
        return block, self._connection.request(self._chain, *params, decode=codec.count)

    def _match(self, block: Any) -> bytes | None:
        sender, data = self._transaction["from"].lower(), self._transaction["data"][2:]
        own = (sent for sent in block["transactions"] if sent["from"].lower() == sender)
        return next((codec.data(sent["hash"]) for sent in own if data in sent["input"]), None)

    def poll(self) -> bytes | None:
        """Return its hash once it is mined. Blocks are read only if the owner's nonce has risen."""
        block, nonce = self._position()
        for number in range(self._block + 1, block + 1) if nonce > self._nonce else ():
            params = "eth_getBlockByNumber", hex(number), True
            if found := self._connection.request(self._chain, *params, decode=self._match):
                return found
        self._block, self._nonce = max((block, nonce), (self._block, self._nonce))
        return None


class IntentJob:
    """One run of a stored intent. `line` is its latest progress, which `is_signing` classifies.

    Jobs share `nonce_locks`, so that they never sign two transactions with one nonce.
    """

    def __init__(
        self,
        client: Client,
        intent_id: str,
        wallet: WalletQueue,
        nonce_locks: Mapping[ChainId, threading.Lock],
    ) -> None:
        self.line = self._cause = ""
        self.is_signing = False
        self._id, self._wallet, self._shared = intent_id, wallet, client.connection
        self._stopped, self._asking = threading.Event(), trio.CancelScope()
        values = {field.name: getattr(self._shared, field.name) for field in fields(Connection)}
        values |= {"progress": self._report, "wallet": self._shared.wallet and self._send}
        self._client = copy(client)
        self._client.connection = _JobConnection(
            **values, stopped=self._stopped, nonce_locks=nonce_locks
        )

    async def run(self) -> str:
        """Return why the intent was interrupted, or no text if it has ended."""
        try:
            await trio.to_thread.run_sync(  # type: ignore[call-arg]
                self._client.execute, self._id, abandon_on_cancel=True
            )
        except _JobStopped:
            return self._cause
        except FlowkeeperError as error:
            return str(error)
        except Exception:  # one intent must not end the others, which may protect the account
            log.exception("page_intent_failed", intent=self._id)
            return "an internal error, which the terminal shows"
        finally:
            self.stop("the command has ended")
        return ""

    def stop(self, cause: str) -> None:
        """Make the thread end before its next request."""
        self._cause, self.line = cause, "stopping"
        self.is_signing = False
        self._stopped.set()
        self._asking.cancel()

    def _report(self, line: str) -> None:
        self.line = line
        self.is_signing = False
        self._shared.progress(line)

    def _send(self, transaction: dict[str, Any], description: str) -> bytes:
        search = _SentSearch(self._shared, transaction)
        self.line = f"confirm in your wallet: {description}"
        self.is_signing = True
        if sent := trio.from_thread.run(self._ask, transaction, search):
            return sent
        raise _JobStopped

    async def _ask(self, transaction: dict[str, Any], search: _SentSearch) -> bytes | None:
        sent = None

        async def check(answer: bytes | None) -> bool:
            nonlocal sent
            sent = answer or await trio.to_thread.run_sync(  # type: ignore[call-arg]
                search.poll, abandon_on_cancel=True
            )
            return sent is not None

        chain, value = transaction["chainId"], hex(transaction.get("value", 0))
        request = {
            "intent": self._id,
            "chain": hex(chain),
            "chain_name": chain_name(chain),
            "chain_offer": chain_offer(chain, self._shared.endpoints[chain]),
            "transaction": {"to": transaction["to"], "data": transaction["data"], "value": value},
        }
        if not self._stopped.is_set():
            with trio.CancelScope() as self._asking:
                await self._wallet.ask(request, check)
        return sent
