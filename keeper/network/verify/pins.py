"""Check the pins of a plan's Bitcoin-family chains before the network is deployed.

A daemon is a full node.
"""

from keeper.common.errors import ConfigError, RemoteFault
from keeper.network.deploy.ledger_plan import LedgerPlan


async def checked_pin_text(ledger: LedgerPlan) -> str:
    """Check the pin against every daemon in the plan, and describe the result.

    Raises:
        ConfigError: a daemon does not confirm the pin.
    """
    from keeper.chain.bitcoin.client import network_of  # slow import, needed only with Bitcoin
    from keeper.chain.bitcoin.daemons import trusted_headers

    spec = ledger.spec
    if not spec.start_block:
        return "none: keepers start at the genesis block"
    if not ledger.rpc:
        return (
            f"{spec.pin} is NOT CHECKED, and keepers cannot start with a wrong pin. To check it,"
            f' add rpc = ["http://USER:PASSWORD@HOST:PORT"] to [chains.{spec.id}]'
        )
    for url in ledger.rpc:
        try:
            await trusted_headers(network_of(spec), [url], spec.start_block, spec.pin)
        except RemoteFault as fault:
            raise ConfigError(
                f"the pin is not confirmed: {fault}",
                where=f"[chains.{spec.id}]",
                remedy="correct start_block, pin or rpc in the plan",
            ) from fault
    return f"{spec.pin} is block {spec.start_block:,} on every daemon of the plan"
