"""Read the outcomes of liquidation tasks from one chain's `Awards` records.

Executed(task, account, keeper, rank, market, size, bonus, spent)   executed
NoShow(task, keeper, amount)                                   another keeper executed first
Voided(task)                                                   the account was healthy again
Alive(until)                                                   the keepers' last heartbeat
"""

from collections.abc import Iterator
from dataclasses import dataclass

from keeper.common.hashing import type_hash
from keeper.common.units import ChainId
from keeper.contracts.port import Records
from keeper.contracts.records.events import address, rows, unsigned
from keeper.settings.network import ChainSpec

EXECUTED_TOPIC = type_hash(
    "Executed(bytes32,bytes32,address,uint256,bytes32,uint256,uint256,uint256)"
)
NO_SHOW_TOPIC = type_hash("NoShow(bytes32,address,uint256)")
VOIDED_TOPIC = type_hash("Voided(bytes32)")
ALIVE_TOPIC = type_hash("Alive(uint64)")


def alive_until(records: Records, awards: bytes) -> int:
    """Return the end of the last heartbeat, or 0."""
    return unsigned(records.get(awards, ALIVE_TOPIC) or b"", 0)


@dataclass(frozen=True, slots=True)
class Execution:
    """An executed task; size in the market's units, bonus in µUSD, `spent` on gas in wei."""

    chain: ChainId
    task: bytes
    account: bytes
    keeper: bytes
    rank: int
    market: bytes
    size: int
    bonus: int
    spent: int


@dataclass(frozen=True, slots=True)
class NoShow:
    """A winner that did not execute, and the part of its bond that is at stake."""

    chain: ChainId
    task: bytes
    keeper: bytes
    amount: int


def executions(spec: ChainSpec, records: Records) -> Iterator[Execution]:
    """Yield the executed tasks, sorted by task."""
    for topics, data in rows(records, spec.contract("Awards"), EXECUTED_TOPIC, topics=3, words=5):
        yield execution_in(spec.id, topics, data)


def execution_in(chain: ChainId, topics: tuple[bytes, ...], data: bytes) -> Execution:
    """Read the indexed arguments and the data of an `Executed` event."""
    task, account, keeper = topics
    rank, *amounts = (unsigned(data, index) for index in (0, 2, 3, 4))
    return Execution(chain, task, account, address(keeper), rank, data[32:64], *amounts)


def closed_size(data: bytes) -> int:
    """Return the size in the data of an `Executed` event."""
    return unsigned(data, 2)


def price_due(price: int, closed: int, awarded: int) -> int:
    """Return the part of an award's price that a venue of version 5 takes for a closed size."""
    return price * closed // max(1, awarded)


def no_shows(spec: ChainSpec, records: Records) -> Iterator[NoShow]:
    """Yield the winners that did not execute, sorted by task."""
    for (task, keeper), data in rows(
        records, spec.contract("Awards"), NO_SHOW_TOPIC, topics=2, words=1
    ):
        yield NoShow(spec.id, task, address(keeper), unsigned(data, 0))
