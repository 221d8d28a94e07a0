"""Read an account's balances, positions and totals at a chain's final block.

Most endpoints of a rollup have pruned that block's state. The contracts log every new value, so a
value without a later event is the newest one, and any other is that of its last final event.
"""

from collections.abc import Sequence
from functools import partial

from keeper.chain.evm import codec
from keeper.chain.evm.client import EvmChain
from keeper.chain.log_ranges import LogSpan, query_logs
from keeper.chain.port import Log
from keeper.common.errors import UnreachableError
from keeper.contracts.records.events import signed, unsigned
from keeper.contracts.records.perps import FILLED_TOPIC, LOST_TOPIC, POSITION_TOPIC, REALISED_TOPIC
from keeper.contracts.records.vault import BALANCE_TOPIC
from keeper.flows.client.connection import Connection, hex_of
from keeper.flows.client.reader import LOG_SPAN
from keeper.settings.network import ChainSpec

MAX_QUERIES = 24
"""Log queries for one chain in one call. A free plan serves these within a few seconds."""
_MAX_SEARCHES = 256
"""Results that are remembered. Each is needed for one finality period."""
_GETTERS = {
    "balance_of": ("Vault", BALANCE_TOPIC, 1),
    "position": ("Perps", POSITION_TOPIC, 3),
    "realised": ("Perps", REALISED_TOPIC, 1),
    "lost": ("Perps", LOST_TOPIC, 1),
}
"""A view function → its contract, its event, and the number of values in both."""
_PREVIOUS: dict[Log, bytes | None] = {}


class FinalValues:
    """One reading of an account's final values in one contract."""

    def __init__(self, connection: Connection, chain: ChainSpec, address: bytes) -> None:
        self._connection, self._chain, self._address = connection, chain, address
        self._unfinal: list[Log] | None = None

    def read(self, getter: str, *keys: bytes) -> Sequence[int]:
        """Return the values of a view function, whose arguments are the account and `keys`.

        Raises:
            UnreachableError: neither the state nor the events show them.
            ConfigError: the contract is newer than the final block.
        """
        connection, chain, account = self._connection, self._chain.id, self._connection.account
        contract, event, count = _GETTERS[getter]

        def at_block(tag: str) -> Sequence[int]:
            values = connection.read_at(tag, chain, self._address, contract, getter, account, *keys)
            return values if count == 1 else tuple(values[0])

        if self._unfinal is None:
            try:
                return at_block("finalized")
            except UnreachableError:
                first = connection.final_head(chain).number + 1
                self._unfinal = connection.watch(chain, self._address, (None, account), first)()
        topics = event, account, *(key.rjust(32, b"\0") for key in keys)
        if not (change := next((log for log in self._unfinal if log.topics == topics), None)):
            return at_block("latest")
        data = self._previous(change)
        is_new = any(
            log.topics[0] == FILLED_TOPIC and unsigned(log.data, 0) == 1 for log in self._unfinal
        )
        # An endpoint without old events must not make the total of a lifetime look recent.
        if not (data or is_new or (data == b"" and keys)):
            raise UnreachableError(
                "the endpoint shows neither the final state nor the account's earlier events",
                where=f"chain {chain}",
                remedy=f"wait until its changes are final, or use --rpc {chain}=URL",
            )
        return [signed(data, word) if data else 0 for word in range(count)]

    def _previous(self, log: Log) -> bytes | None:
        """Return the data of the preceding such event: b"" for none, None if it is out of reach."""
        query = {"address": hex_of(log.address), "topics": [hex_of(word) for word in log.topics]}
        start, decode = self._chain.start_block, partial(codec.logs, self._chain.id)

        async def search(client: EvmChain) -> bytes | None:
            last, span = log.block.number - 1, LogSpan(LOG_SPAN)
            for _ in range(MAX_QUERIES):
                if last < start:
                    return b""
                first = max(start, last - span.blocks + 1)
                logs = await query_logs(client.endpoints, query, first, last, decode, span)
                if logs:
                    return list(logs)[-1].data
                last = last if logs is None else first - 1
            return None

        if len(_PREVIOUS) > _MAX_SEARCHES:
            _PREVIOUS.clear()
        if log not in _PREVIOUS:
            _PREVIOUS[log] = self._connection.run(self._chain.id, search)
        return _PREVIOUS.get(log)
