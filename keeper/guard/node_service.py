"""Run the guard in a node, and register its conditions and its part of the dashboard."""

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from keeper.common.condition import Remedy
from keeper.common.errors import ConfigError, LocalError
from keeper.common.formatting import count
from keeper.guard.background import TICK_S
from keeper.guard.dashboard.sections import GuardDashboard
from keeper.guard.wiring import build_guard
from keeper.node.api.objects import ServiceRows
from keeper.node.monitoring.alerts import Urgency
from keeper.node.monitoring.notifier import send, setup_steps
from keeper.node.reload import is_reloading
from keeper.node.services import ServiceHost, Services
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.accounts import account_of

if TYPE_CHECKING:
    from keeper.guard.orders.funding.published import PublishedOrderService

SHUTDOWN_TIMEOUT_S = 4.0
"""How long a shutdown waits for its message."""


class GuardService:
    """The guard of one node.

    Args:
        searches_loans: whether it looks for new loans of the guarded addresses.

    Raises:
        ConfigError: a bridge section is invalid.
    """

    def __init__(self, host: ServiceHost, *, searches_loans: bool) -> None:
        self._host, self._searches_loans = host, searches_loans
        account = account_of(host.keys, SenderRole.SETTLEMENT)
        self.guard = build_guard(host.config, host.chains, host.executor, account, host.metrics)
        self.dashboard = GuardDashboard(self.guard, host.events, self._announce)
        self._published: PublishedOrderService | None = None

    def register(self, services: Services) -> None:
        """Add the guard to a node."""
        services.resources.callback(self.guard.close)
        services.tasks += (self.guard.run, self._watch_intents, self._announce_stop)
        if self._host.config.guard.serve_published:
            services.tasks.append(self._serve_published_orders)
        services.reporters.append(self.dashboard)
        services.status |= {
            "guards": lambda: [*self.guard.status()],
            "served": self._served_rows,
        }
        services.sections.append(self.dashboard)
        services.accounts.insert(0, self.dashboard)  # the operator's own accounts come first
        services.sentences.append(self.dashboard.status_sentence)
        services.setup_steps.append(self._setup_steps)
        services.after_outage.append(self.guard.journal.store_unsaved)

    def _announce(self, title: str, body: str, urgency: Urgency) -> None:
        self._host.notifier.announce(f"{self._host.name()}: {title}", body, urgency)

    def _setup_steps(self) -> Sequence[Remedy]:
        return setup_steps(self._host.config.notify) if self.guard.owners else ()

    def _served_rows(self) -> ServiceRows:
        return [*self._published.guard.status()] if self._published else []

    async def _watch_intents(self) -> None:
        """Follow the loans of the guarded addresses, once there is one."""
        while not self.guard.owners:  # noqa: ASYNC110 another process adds them
            await trio.sleep(TICK_S)
        from keeper.guard.setup.watch import IntentWatch  # other keepers do not load its code

        watch = IntentWatch(self._host.config.home, self.guard, self._host.chains)
        self.dashboard.intents = watch
        await watch.run(searches=self._searches_loans)

    async def _serve_published_orders(self) -> None:
        """Execute other people's published orders."""
        from keeper.guard.orders.funding.published import PublishedOrderService

        host = self._host

        async def serve() -> None:
            sender = account_of(host.keys, SenderRole.URGENT)
            try:
                self._published = PublishedOrderService(
                    host.config, host.chains, host.executor, sender, lambda: self.guard.owners
                )
            except LocalError as error:  # it must not stop the keeper, which guards its own loans
                raise ValueError(str(error)) from error
            self.dashboard.published = self._published
            await self._published.run()

        await host.restarter.run("service for published orders", serve)

    async def _announce_stop(self) -> None:
        """Wait until cancelled, and then announce that the guard has stopped.

        A keeper that crashes or loses power cannot send this. Only the heartbeat covers that case.
        """
        urls = self._host.config.notify.urls
        try:
            await trio.sleep_forever()
        finally:
            if urls and self.guard.sends and not is_reloading():
                title = f"{self._host.name()}: The guard has stopped"
                accounts = count(len(self.guard.accounts), "account is", "accounts are")
                body = f"{accounts} unprotected until the keeper runs again."
                with trio.move_on_after(SHUTDOWN_TIMEOUT_S) as scope, suppress(ConfigError):
                    scope.shield = True
                    await trio.to_thread.run_sync(  # type: ignore[call-arg]  # older stubs
                        send, urls, title, body, "failure", abandon_on_cancel=True
                    )
