"""Add the guard and the liquidators to a node, and name the accounts from which they send."""

from keeper.common.units import ChainId
from keeper.guard.node_service import GuardService
from keeper.guard.wiring import has_guarded_accounts
from keeper.liquidator.node_service import LiquidatorService
from keeper.node.services import ServiceHost, Services
from keeper.settings.config import Config
from keeper.transactions.request import SenderRole


def register_services(
    host: ServiceHost, services: Services, *, searches_loans: bool = True
) -> tuple[GuardService, LiquidatorService]:
    """Register both services. The liquidators skip guarded accounts, and pass on pushed prices.

    Raises:
        ConfigError: a setting of either cannot be used.
    """
    guarding = GuardService(host, searches_loans=searches_loans)
    guarding.register(services)
    liquidating = LiquidatorService(host, lambda: guarding.guard.owners, guarding.guard.wake)
    liquidating.register(services)
    return guarding, liquidating


def liquidator_chains(config: Config) -> set[ChainId]:
    """Return the chains on which the keeper runs a liquidator."""
    rows = config.venues.values() if config.mode_of("liquidation") != "off" else ()
    return {ChainId(row.get("chain", 0)) for row in rows if row.get("liquidate", True)}


def sender_roles(config: Config, chain: ChainId) -> tuple[SenderRole, ...]:
    """Return the accounts that a standalone keeper sends from on a chain.

    The guard sends from `SETTLEMENT`, which comes first, and the liquidator sends from `URGENT`.
    """
    if not has_guarded_accounts(config):
        return (SenderRole.URGENT,)
    liquidates = chain in liquidator_chains(config)
    return (SenderRole.SETTLEMENT, SenderRole.URGENT) if liquidates else (SenderRole.SETTLEMENT,)
