"""Add the guard and the liquidators to a node, and name the accounts from which they send.

Most members of a network use neither, so this module imports their code only where it is needed.
"""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING

import trio

from keeper.bridges.settings import bridges_of_home
from keeper.common.condition import Condition, Remedy, bad
from keeper.common.errors import StoreBlockedError, StoreError, first_error
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.node.services import ServiceHost, Services
from keeper.settings.config import Config
from keeper.transactions.request import SenderRole
from keeper.venues.settings import venues_on

if TYPE_CHECKING:
    from keeper.guard.node_service import GuardService
    from keeper.liquidator.node_service import LiquidatorService

POLL_S = 1.0
"""How often a member without a guard checks whether a command has added an account."""


def register_services(
    host: ServiceHost, services: Services, *, searches_loans: bool = True
) -> tuple[GuardService, LiquidatorService]:
    """Register both services. The liquidators skip guarded accounts, and pass on pushed prices.

    Raises:
        ConfigError: a setting of either cannot be used.
    """
    from keeper.guard.node_service import GuardService
    from keeper.liquidator.node_service import LiquidatorService

    guarding = GuardService(host, searches_loans=searches_loans)
    guarding.register(services)
    liquidating = LiquidatorService(host, lambda: guarding.guard.owners, guarding.guard.wake)
    liquidating.register(services)
    return guarding, liquidating


def register_when_used(host: ServiceHost, services: Services) -> None:
    """Register both services now if the home uses one, and otherwise when it gets an account.

    Raises:
        ConfigError: a setting of either cannot be used.
    """
    own = replace(services, tasks=[])  # it shares everything else with the node
    with _reporting_damage(host.config, services):
        if uses_services(host.config):
            register_services(host, own)
        else:  # a wrong section must fail the start, not the running member
            bridges_of_home(host.config)
            venues_on(host.chains, host.config.venues, str(host.config.home / "keeper.toml"))
        services.tasks.append(partial(_run_when_used, host, own))


def uses_services(config: Config) -> bool:
    """Return whether a home has work for the guard or a liquidator."""
    liquidates = any(row.get("liquidate", True) for row in config.venues.values())
    return liquidates or config.guard.serve_published or _guard_has_work(config)


async def _run_when_used(host: ServiceHost, services: Services) -> None:
    with _reporting_damage(host.config, services):
        if not services.tasks:
            while not _guard_has_work(host.config):  # noqa: ASYNC110 another process adds it
                await trio.sleep(POLL_S)
            for package in ("guard", "liquidator"):  # loading them would hold up the consensus
                await trio.to_thread.run_sync(import_module, f"keeper.{package}.node_service")
            register_services(host, services)
        await services.run()


@dataclass(frozen=True, slots=True)
class _Damage:
    error: StoreError

    def conditions(self) -> Iterator[Condition]:
        cause = f"the guard and the liquidator have stopped: {self.error.what} ({self.error.where})"
        step = Remedy("Stop the keeper, restore this file from a backup, and start it again.")
        yield bad("unwritten", "guard", cause, step)


@contextmanager
def _reporting_damage(config: Config, services: Services) -> Iterator[None]:
    """Turn damage to `guard.db` into an alert, because the committee still needs the member."""
    try:
        yield
    except (StoreError, ExceptionGroup) as raised:
        error = first_error(raised)
        if type(error) is not StoreError or error.where != str(config.home / "guard.db"):
            raise
        services.reporters.append(_Damage(error))


def _guard_has_work(config: Config) -> bool:
    """Return whether `guard.db` has an account, or an open rescue of one that was removed."""
    path = config.home / "guard.db"
    work = "SELECT 1 FROM guard_ward UNION ALL SELECT 1 FROM guard_rescue WHERE open LIMIT 1"
    if not path.exists():
        return False
    try:
        with closing(Store(path, read_only=True)) as store:
            has_tables = store.read("SELECT 1 FROM sqlite_master WHERE name = 'guard_ward'")
            return bool(has_tables and store.read(work))
    except StoreBlockedError:  # a command is creating it, or the disk is full
        return False
    except StoreError:  # the guard opens it for writing, and recovers it or reports the damage
        return True


def liquidator_chains(config: Config) -> set[ChainId]:
    """Return the chains on which the keeper runs a liquidator."""
    rows = config.venues.values() if config.mode_of("liquidation") != "off" else ()
    return {ChainId(row.get("chain", 0)) for row in rows if row.get("liquidate", True)}


def sender_roles(config: Config, chain: ChainId) -> tuple[SenderRole, ...]:
    """Return the accounts that a standalone keeper sends from on a chain.

    The guard sends from `SETTLEMENT`, which comes first, and the liquidator sends from `URGENT`.
    """
    from keeper.guard.wiring import has_guarded_accounts

    if not has_guarded_accounts(config):
        return (SenderRole.URGENT,)
    liquidates = chain in liquidator_chains(config)
    return (SenderRole.SETTLEMENT, SenderRole.URGENT) if liquidates else (SenderRole.SETTLEMENT,)
