"""Keep a bug in one component from ending the whole keeper: restart it, and raise an alert.

A `LocalError`, such as a full disk or a bad setting, still ends the node, because the supervisor or
the operator must resolve it.
"""

from collections.abc import Awaitable, Callable, Iterator

import structlog
import trio

from keeper.common.condition import Condition, bad, ok
from keeper.common.errors import LocalError, first_error
from keeper.common.timing.clock import CLOCK, Instant
from keeper.node.monitoring.conditions import REPORT_BUG

log = structlog.get_logger(__name__)


RESTART_S = 10.0
"""The delay before a failed component runs again. Its failure is reported for this long."""


class Restarter:
    """Runs named components, and records their unexpected exceptions."""

    def __init__(self) -> None:
        self._failures: dict[str, tuple[Instant, str]] = {}
        """The latest failure of each component, with its description."""

    async def run(
        self,
        name: str,
        run: Callable[[], Awaitable[None]],
        rebuild: Callable[[], None] = lambda: None,
    ) -> None:
        """Run a component until it returns, and restart it after an unexpected exception.

        Args:
            name: the component's name in logs and alerts.
            run: runs the component.
            rebuild: replaces a component whose state is invalid once its tasks were cancelled.
        """
        while True:
            try:
                await run()
                break
            except* LocalError:
                raise
            except* Exception as group:  # noqa: BLE001 it is logged and raises an alert
                self._record(name, group)
            await trio.sleep(RESTART_S)
            rebuild()

    def call[T](self, name: str, handler: Callable[[T], object], event: T) -> None:
        """Pass an event to a component. An unexpected exception does not reach the caller."""
        try:
            handler(event)
        except LocalError:
            raise
        except Exception as error:  # noqa: BLE001 it is logged and raises an alert
            if name not in self.failures():  # events arrive twice a second
                self._record(name, error)

    def _record(self, name: str, error: BaseException) -> None:
        log.error("component_failed", component=name, exc_info=error)
        text = f"the {name} failed and is retried: {first_error(error)!r}"[:400]
        self._failures[name] = CLOCK.now(), text

    def failures(self) -> dict[str, str]:
        """Return a description for each component that failed within the last `RESTART_S`."""
        return {
            name: text for name, (at, text) in self._failures.items() if CLOCK.age_s(at) < RESTART_S
        }

    def conditions(self) -> Iterator[Condition]:
        """Report each failed component."""
        yield ok("component")
        for name, text in self.failures().items():
            yield bad("component", name, text, REPORT_BUG)
