"""Tell from the chains for how long keepers have shown no sign of life.

Running keepers renew the credit of each pool that has one, or send its venue a heartbeat. A pool
without credit needs neither, so its silence counts only if no keeper answers either.
"""

from keeper.contracts.records.positions import pool_account
from keeper.flows.vault_limits import delay_s
from keeper.settings.waits import wait_text
from keeper.trader.account.newest import read_venue
from keeper.trader.account.rates import read_pools
from keeper.trader.connection.session import Connection
from keeper.trader.connection.waits import waits_on

LONG_SILENCE_S = 3_600
"""A restart, an upgrade or a restored backup takes minutes."""


def silence_text(connection: Connection) -> str:
    """Say that keepers have been silent for long, or return an empty text."""
    silences = []
    has_credit = False
    for chain in connection.venues:
        pool = pool_account(connection.spec, chain.id)
        ((limit, _, alive_until, _),) = read_venue(connection, chain, "credit", pool)
        awards = chain.contract("Awards")
        if awards and connection.spec.contracts_on(chain.id).takes_heartbeats:
            (heartbeat,) = connection.read(chain.id, awards, "Awards", "alive_until")
            alive_until = max(alive_until, heartbeat)
        if alive_until:
            has_credit |= bool(limit)
            silence = connection.clock(chain.id) - alive_until
            silences.append(
                delay_s(connection.spec, chain, waits_on(connection, chain.id), silence)
            )
    silent_s = min(silences, default=0)
    if silent_s < LONG_SILENCE_S:
        return ""
    if not has_credit and not isinstance(read_pools(connection.spec.id, connection.api), str):
        return ""
    return f"the chains have shown no sign of the keepers for {wait_text(silent_s)}"
