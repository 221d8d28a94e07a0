"""A Bitcoin daemon on virtual time, with a mempool and a block every ten minutes."""

from collections import Counter
from typing import Any

from msgspec import json

from keeper.chain.bitcoin.encoding import Reader
from keeper.chain.bitcoin.transactions import BitcoinOutput, Outpoint, Transaction, read_transaction
from keeper.chain.rpc import RpcError
from keeper.devnet.chains import free_port
from tests.support.bitcoin.daemon import NETWORK, FakeDaemon
from tests.support.bitcoin.model import outsider
from tests.support.faults import clock
from tests.support.faults.transport import HttpReply, HttpRequest

MAX_MINED = 14
"""Of a longer time without requests, only the last part gets blocks."""


class LazyDaemon(FakeDaemon):
    """Mines every transaction in the next block. `received` has the satoshis by locking script."""

    def __init__(self) -> None:
        super().__init__()
        self.port = free_port()
        self.url = f"http://user:password@127.0.0.1:{self.port}"
        self.received = Counter[bytes]()
        self._mempool: dict[Outpoint, Transaction] = {}
        self._spent = set[Outpoint]()
        self._mined_at = 0

    def pay(self, locking: bytes, satoshis: int) -> None:
        """Send coins from outside the network."""
        self._catch_up()
        source = outsider(len(self.blocks))
        self._mempool[source.outpoint] = Transaction((source,), (BitcoinOutput(satoshis, locking),))

    def _catch_up(self) -> None:
        now, spacing_s = int(clock.now()), NETWORK.spacing_s
        self._mined_at = max(self._mined_at, now - MAX_MINED * spacing_s)
        while self._mined_at + spacing_s <= now:
            self._mined_at += spacing_s
            transactions = [transaction.signed(()) for transaction in self._mempool.values()]
            self._mempool.clear()
            for transaction in transactions:
                self._spent.update(source.outpoint for source in transaction.inputs)
                for output in transaction.outputs:
                    self.received[output.locking] += output.value
            self.mine(*transactions, time=self._mined_at)

    def answer(self, request: HttpRequest) -> HttpReply:
        """Answer a request or a batch."""
        self._catch_up()
        body = json.decode(request.body)
        is_batch = isinstance(body, list)
        return HttpReply(json.encode(list(map(self._one, body)) if is_batch else self._one(body)))

    def _one(self, call: dict[str, Any]) -> dict[str, Any]:
        try:
            return {"id": call["id"], "result": self._result(call["method"], call["params"])}
        except RpcError as error:
            return {"id": call["id"], "error": {"code": error.code, "message": error.message}}

    def _result(self, method: str, params: list[Any]) -> Any:
        if method == "sendrawtransaction":
            transaction = read_transaction(Reader(bytes.fromhex(params[0])))[0]
            self._mempool[transaction.inputs[0].outpoint] = transaction
            return transaction.txid[::-1].hex()
        if method == "getmempoolentry":
            if all(one.txid[::-1].hex() != params[0] for one in self._mempool.values()):
                raise RpcError(self.name, -5, "Transaction not in mempool")
            return {}
        if method == "gettxout":
            is_spent = Outpoint(bytes.fromhex(params[0])[::-1], params[1]) in self._spent
            return None if is_spent else {}
        try:
            self.call(method, params).send(None)  # it never waits
        except StopIteration as done:
            return done.value
        raise AssertionError(f"{method} has waited")
