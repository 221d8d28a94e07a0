"""Find an account's withdrawals that keepers have released and that wait in a vault's queue.

The vault has debited them, and shows one only by its leaf, which the release's receipt names.
"""

import time
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field
from functools import partial

from keeper.contracts import topic
from keeper.contracts.records.events import address_at, unsigned
from keeper.contracts.records.vault import WITHDRAW_REQUESTED_TOPIC
from keeper.flows.vault_limits import amount_text as amount_text
from keeper.flows.vault_limits import read_limits
from keeper.margin.withdrawal_limits import VaultLimits, can_queue
from keeper.settings.network import ChainSpec, Token
from keeper.trader.account.logs import AccountLogs
from keeper.trader.connection.session import Connection, hex_of
from keeper.trader.connection.waits import waits_on

MAX_RELEASES = 16
"""The newest releases whose receipts are read. Each took a finality period to request."""
RECHECK_S = 60
"""An empty queue is read again after this time, because the endpoint's events may have lagged."""


@dataclass(frozen=True, slots=True)
class QueuedRelease:
    """A release in the queue."""

    leaf: bytes
    token: Token
    amount: int
    transaction: bytes


@dataclass
class _EmptyQueues:
    """The time of each recent reading that found no release."""

    read_at: dict[Hashable, float] = field(default_factory=dict)


def polled_releases(
    logs: AccountLogs, chain: ChainSpec, vault: bytes, state: Hashable
) -> list[QueuedRelease]:
    """Return the queued releases to a caller that polls. Each release must change its `state`."""
    empty = logs.connection.memory(_EmptyQueues)
    now = time.monotonic()
    empty.read_at = {key: at for key, at in empty.read_at.items() if now - at < RECHECK_S}
    key = logs.connection.account, chain.id, vault, state
    if key in empty.read_at:
        return []
    releases = list(queued_releases(logs, chain, vault))
    if not releases:
        empty.read_at = empty.read_at | {key: now}  # another thread may be reading the old one
    return releases


def queued_releases(logs: AccountLogs, chain: ChainSpec, vault: bytes) -> Iterator[QueuedRelease]:
    """Yield the queued releases. No event is read if the lane keeps them below the hourly limit."""
    connection, account = logs.connection, logs.connection.account
    if not connection.read(chain.id, vault, "Vault", "request_nonce", account)[0]:
        return
    tokens = {
        token.address: token
        for token in chain.tokens
        if can_queue(limits_of(connection, chain, vault, token))
    }
    if not tokens:
        return
    releases = [
        log.transaction
        for log in logs.read(chain, chain.start_block).since(chain.start_block)
        if (log.address, log.topics[0]) == (vault, WITHDRAW_REQUESTED_TOPIC)
        and not unsigned(log.data, 0)
        and unsigned(log.data, 1)  # a cancellation has no receiver
    ]
    for transaction in dict.fromkeys(releases[-MAX_RELEASES:]):
        for log in connection.receipt(chain.id, hex_of(transaction)).logs:
            if log.address != vault or log.topics[:3:2] != (topic("Vault", "Queued"), account):
                continue
            leaf = log.topics[1]
            token = tokens.get(address_at(log.data, 0))
            # Word 5 of a queue's entry is its receiver, which is 0 for a transfer or no entry.
            if token and connection.read_word(chain.id, vault, "queued(bytes32)", leaf, index=5):
                yield QueuedRelease(leaf, token, unsigned(log.data, 1), transaction)


def limits_of(connection: Connection, chain: ChainSpec, vault: bytes, token: Token) -> VaultLimits:
    """Read the limits on a vault's payments of a token."""
    read = partial(
        read_limits,
        spec=connection.spec,
        chain=chain.with_vault(vault),
        token=token,
        waits=waits_on(connection, chain.id),
    )
    return connection.run(chain.id, read)
