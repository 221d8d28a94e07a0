"""Read an account's balances, positions and totals at a chain's final block.

Most endpoints of a rollup have pruned that block's state. The contracts log every new value, so a
value without a later event is the newest one, and any other is that of its last final event.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from keeper.chain.evm import codec
from keeper.chain.evm.client import EvmChain
from keeper.chain.log_ranges import LogSpan, query_logs
from keeper.chain.port import Log
from keeper.common.errors import ConfigError, FlowkeeperError, UnreachableError
from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId
from keeper.contracts.records.events import signed, unsigned
from keeper.contracts.records.perps import (
    CREDIT_SET_TOPIC,
    FILLED_TOPIC,
    LOST_TOPIC,
    POSITION_TOPIC,
    REALISED_TOPIC,
)
from keeper.contracts.records.vault import BALANCE_TOPIC
from keeper.settings.network import ChainSpec
from keeper.trader.account.newest import Newest, parameters, read_venue
from keeper.trader.account.sealed import Missing, SealedState, balance_key
from keeper.trader.connection.reader import LOG_SPAN, Head
from keeper.trader.connection.session import Connection, hex_of

MAX_QUERIES = 24
"""Log queries for one chain in one call. A free plan serves these within a few seconds."""
_MAX_SEARCHES = 256
"""Results that are remembered. Each is needed for one finality period."""
_GETTERS = {
    "balance_of": ("Vault", BALANCE_TOPIC, 1),
    "position": ("Perps", POSITION_TOPIC, 3),
    "realised": ("Perps", REALISED_TOPIC, 1),
    "lost": ("Perps", LOST_TOPIC, 1),
    "credit": ("Perps", CREDIT_SET_TOPIC, 3),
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


class _ChainState(NamedTuple):
    """An account's legs on one chain, the sum of its results there, and its unexpired credit."""

    legs: frozenset[Leg]
    realised: int = 0
    credit: int = 0


@dataclass
class _FinalMemory:
    """(account, chain) → its newest state, the final block, and its state there, as last read."""

    readings: dict[tuple[bytes, ChainId], tuple[_ChainState, int, _ChainState]] = field(
        default_factory=dict
    )


def read_final(connection: Connection, newest: Newest) -> SealedState:
    """Return the account at the final blocks. Where that is unknown, it has the newest legs."""
    cut = {}
    legs = list[Leg]()
    realised = {}
    causes = []
    limits = {}
    readings = connection.memory(_FinalMemory).readings
    for chain in connection.chains:
        held = frozenset(leg for leg in newest.legs if leg.chain == chain.id)
        place = chain.id, chain.contract("Perps") or b""
        now = _ChainState(held, newest.realised.get(chain.id, 0), newest.credits.get(place, 0))
        try:
            key = connection.account, chain.id
            before, read_at, final = readings.get(key, (None, -1, now))
            read_head = partial(connection.final_head, chain.id)
            is_at_rest = before == now == final
            head = (
                connection.seldom(("final", chain.id, now), read_head)
                if is_at_rest
                else read_head()
            )
            block = cut[chain.id] = head.number
            # Nothing is read again until the account or, while it lags, the final block changes.
            if before != now or (final != now and read_at != block):
                final = _final_state(
                    connection, chain, head, now, has_traded=chain.id in newest.traded
                )
                readings[key] = now, block, final
            held, realised[chain.id], limits[place] = final
        except FlowkeeperError as error:
            causes.append(str(error))
        legs += held
    return SealedState(
        keeper="",
        cut=cut,
        legs=tuple(sorted(legs, key=lambda leg: leg.key)),
        balances={balance_key(leg): leg.size for leg in legs if leg.kind is LegKind.COLLATERAL},
        realised=realised,
        credits={place: limit for place, limit in limits.items() if limit},
        parameters=parameters(connection),
        unknown={Missing.FINAL_STATE: "; ".join(causes)} if causes else {},
    )


def _final_state(
    connection: Connection, chain: ChainSpec, head: Head, now: _ChainState, *, has_traded: bool
) -> _ChainState:
    """Return a chain's final state. A balance that has fallen since stays lower, as decided."""
    legs = []
    realised = 0
    credit = 0
    tokens = {token.asset: token.address for token in chain.tokens}
    try:
        for leg in now.legs:
            if leg.kind is LegKind.COLLATERAL:
                vault = FinalValues(connection, chain, leg.venue)
                (balance,) = vault.read("balance_of", tokens[leg.market])
                legs.append(Leg(chain.id, leg.venue, leg.market, leg.kind, min(balance, leg.size)))
        if has_traded:
            venue = connection.address(chain, "Perps")
            final = FinalValues(connection, chain, venue)
            (realised,) = final.read("realised")
            for market in read_venue(connection, chain, "markets")[0]:
                size, quote, funding = final.read("position", market)
                legs.append(Leg(chain.id, venue, market, LegKind.PERP, size, quote, funding))
            with suppress(UnreachableError):  # it decides only a credit's spare and expected wait
                limit, _, expiry, *_ = final.read("credit")
                credit = (
                    limit if connection.spec.clock(head.number, head.timestamp) <= expiry else 0
                )
    except ConfigError:  # the contracts are newer than the final block
        return _ChainState(frozenset())
    return _ChainState(frozenset(leg for leg in legs if leg.size), realised, credit)
