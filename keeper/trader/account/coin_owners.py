"""Tell from the hub alone that an account has never been able to deposit bitcoin.

A deposit address needs an exit key, which its owner registers as a withdrawal request for a token
that the hub does not list. Requests are numbered, so their events prove that there was no such one.
"""

from dataclasses import dataclass, field

from keeper.common.abi import word
from keeper.common.errors import FlowkeeperError
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.vault import WITHDRAW_REQUESTED_TOPIC
from keeper.trader.account.logs import AccountLogs
from keeper.trader.account.newest import Newest


@dataclass
class _CoinMemory:
    """Account → its number of requests in each of the hub's vaults, and the verdict for them."""

    verdicts: dict[bytes, tuple[dict[bytes, int], bool]] = field(default_factory=dict)


def may_hold_coins(logs: AccountLogs, newest: Newest) -> bool:
    """Return False if the network has no Bitcoin chain, or the account has no exit key."""
    connection = logs.connection
    hub = connection.spec.chain(connection.spec.hub)
    if not connection.spec.has_bitcoin_chain or hub.id in connection.skipped:
        return connection.spec.has_bitcoin_chain
    getter = "Vault", "request_nonce", connection.account
    counts = {at: int(connection.read(hub.id, at, *getter)[0]) for at in newest.vaults[hub.id]}
    if not any(counts.values()):
        return False
    verdicts = connection.memory(_CoinMemory).verdicts
    known, verdict = verdicts.get(connection.account, ({}, True))
    if known == counts:
        return verdict
    try:
        read = logs.read(hub, hub.start_block).since(0)
    except FlowkeeperError:
        return True
    listed = {word(token.address) for token in hub.tokens}
    requests = [
        log for log in read if log.topics[0] == WITHDRAW_REQUESTED_TOPIC and unsigned(log.data, 0)
    ]
    ordinary = {(log.address, unsigned(log.data, 2)) for log in requests if log.topics[2] in listed}
    verdict = len(ordinary) < sum(counts.values())
    # The endpoint's logs may lag, so a request without its event is looked for again.
    if not verdict or len(requests) > len(ordinary):
        verdicts[connection.account] = counts, verdict
    return verdict
