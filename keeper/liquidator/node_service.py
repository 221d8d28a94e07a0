"""Run the liquidators in a node, and register their conditions and their part of the dashboard."""

from collections.abc import Callable, Collection, Iterator

import msgspec
import structlog

from keeper.common.condition import Condition
from keeper.common.errors import ConfigError
from keeper.common.json_object import Json
from keeper.liquidator.dashboard import venue_rows
from keeper.liquidator.manager import VenueManager, venue_condition
from keeper.liquidator.objects import UnopenedVenue
from keeper.node.api.objects import ServiceRows
from keeper.node.services import ServiceHost, Services
from keeper.settings.config import Config
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.accounts import account_of

log = structlog.get_logger(__name__)


class LiquidatorService:
    """The liquidators of one node.

    A wrong venue section must not leave loans unprotected. So while the node guards an account,
    it runs without liquidators and reports the cause.

    Args:
        guarded: returns the addresses that must not be liquidated.
        on_price: is called with a venue's name when one of its prices was pushed.

    Raises:
        ConfigError: the liquidators cannot be set up, and no account is guarded.
    """

    def __init__(
        self,
        host: ServiceHost,
        guarded: Callable[[], Collection[bytes]],
        on_price: Callable[[str], None],
    ) -> None:
        def manager_of(config: Config) -> VenueManager:
            return VenueManager(
                config,
                host.chains,
                host.store,
                host.executor,
                account_of(host.keys, SenderRole.URGENT),
                host.record,
                host.metrics,
                guarded,
                on_price,
            )

        self._not_started: list[Json[UnopenedVenue]] = []
        try:
            self.manager = manager_of(host.config)
        except ConfigError as error:
            if not guarded():
                raise
            log.error("liquidators_not_started", error=str(error))
            row = UnopenedVenue(venue="liquidators", error=f"not started: {error}")
            self._not_started.append(row.json())
            self.manager = manager_of(msgspec.structs.replace(host.config, venues={}))

    def register(self, services: Services) -> None:
        """Add the liquidators to a node."""
        services.tasks.append(self.manager.run)
        services.reporters.append(self)
        services.status["venues"] = self.status
        services.venues.append(lambda: venue_rows(self.status()))

    def status(self) -> ServiceRows:
        """Return the status of the liquidators, or the reason why they were not started."""
        return [*self.manager.status(), *self._not_started]

    def conditions(self) -> Iterator[Condition]:
        """Report each liquidator, and liquidators that could not be set up."""
        yield from map(venue_condition, self._not_started)
        yield from self.manager.conditions()
