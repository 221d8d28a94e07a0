"""Estimate the realised profits and losses that keepers have not settled yet.

Only the keepers' ledger has the settled totals, so the client compares recent events:

    unsettled = results that are not final + recent final results − the transfers since those

Amounts are in µUSD. A transfer moves tokens between the account and a venue's pool, on any chain.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from keeper.chain.port import Log
from keeper.common.errors import UnreachableError
from keeper.common.units import ChainId
from keeper.contracts.records.events import GIVEN_TOPIC, address_at, signed, unsigned
from keeper.contracts.records.perps import REALISED_TOPIC
from keeper.contracts.records.positions import pool_account
from keeper.flows.client.connection import Connection
from keeper.flows.client.reader import Head
from keeper.settings.network import ChainSpec

SETTLEMENT_S = 900
"""A result that has been final for longer counts as settled. This bounds the logs to read."""
_FIRST_STEP_BLOCKS = 128


class Unsettled(NamedTuple):
    """An account's unsettled result at one venue, at the final block and at the head."""

    final: int
    head: int


def read_unsettled(
    connection: Connection,
    chain: ChainSpec,
    vaults: Mapping[ChainId, Sequence[bytes]],
    prices: Mapping[bytes, int],
) -> Unsettled:
    """Return the unsettled result at a chain's venue. `prices` value the transferred assets."""
    venue, final = connection.address(chain, "Perps"), connection.final_head(chain.id)
    first = _block_before(connection, chain, final, final.timestamp - SETTLEMENT_S)
    logs = connection.watch(chain.id, venue, (REALISED_TOPIC, connection.account), first)()
    if not logs:
        return Unsettled(0, 0)
    start = _total_before(connection, chain, logs[0])
    totals = [signed(log.data, 0) for log in logs]
    known = connection.realised_before[chain.id] = dict(zip(logs[1:], totals, strict=False))
    if start is not None:
        known[logs[0]] = start
    results = [total - known.get(log, total) for log, total in zip(logs, totals, strict=True)]
    final_count, due = sum(log.block.number <= final.number for log in logs), 0
    if final_count:
        since = connection.head(chain.id, logs[0].block.number).timestamp
        pool = pool_account(connection.spec, chain.id)
        due = still_due(results[:final_count], *_transfers(connection, pool, since, vaults, prices))
    return Unsettled(due, due + sum(results[final_count:]))


def still_due(results: Sequence[int], paid: int, received: int) -> int:
    """Return what the transfers leave of these results. Any excess has settled older results."""
    losses = min(0, sum(result for result in results if result < 0) + paid)
    gains = max(0, sum(result for result in results if result > 0) - received)
    return losses + gains


def _total_before(connection: Connection, chain: ChainSpec, log: Log) -> int | None:
    if log in (known := connection.realised_before.get(chain.id, {})):
        return known[log]
    block = hex(log.block.number - 1)
    try:
        (total,) = connection.read_at(
            block, chain.id, log.address, "Perps", "realised", connection.account
        )
    except UnreachableError:  # the endpoint has pruned that state, so this result is unknown
        return None
    return int(total)


def _transfers(
    connection: Connection,
    pool: bytes,
    since: int,
    vaults: Mapping[ChainId, Sequence[bytes]],
    prices: Mapping[bytes, int],
) -> tuple[int, int]:
    """Return what the account has paid to a pool since a time, and what it has received."""
    account = connection.account
    received = {pool: 0, account: 0}
    for chain in connection.chains:
        first = _block_before(connection, chain, connection.head(chain.id), since)
        tokens = {token.address: token for token in chain.tokens}
        logs = (
            log
            for vault in vaults[chain.id]
            for source, to in ((account, pool), (pool, account))
            for log in connection.watch(chain.id, vault, (GIVEN_TOPIC, None, to), first)()
            if log.data[32:64] == source
        )
        for log in logs:
            token = tokens.get(address_at(log.data, 2))
            if token and connection.head(chain.id, log.block.number).timestamp >= since:
                value = unsigned(log.data, 3) * prices.get(token.asset, 0)
                received[log.topics[2]] += value // 10 ** (token.decimals + 2)
    return received[pool], received[account]


def _block_before(connection: Connection, chain: ChainSpec, block: Head, time: int) -> int:
    """Go back from `block`, and return the number of a block before `time` or of the first one."""
    step = _FIRST_STEP_BLOCKS
    while block.timestamp >= time:
        if block.number - step <= chain.start_block:
            return chain.start_block
        block, step = connection.head(chain.id, block.number - step), 2 * step
    return block.number
