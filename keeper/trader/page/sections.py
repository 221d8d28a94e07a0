"""Read the page's data from the chains. All tabs share the reads, which pause while none asks."""

import math
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from typing import Any

import structlog
import trio

from keeper.common.errors import FlowkeeperError
from keeper.common.formatting import chain_name
from keeper.common.timing.clock import CLOCK
from keeper.trader import Client
from keeper.trader.history.fills import MAX_ENTRIES
from keeper.trader.page.exit_plan import exit_notices
from keeper.trader.page.prices import VenuePrices

log = structlog.get_logger(__name__)

POLL_S, SLOW_POLL_S = 3.0, 10.0
"""The pause between two reads of the account or the prices, and of the other sections."""
EXIT_POLL_S = 60.0
"""An exit takes days, and its state is also read after each action."""
IDLE_S = 10.0
"""The reads pause when no tab has asked for this long."""
MAX_HEAD_AGE_S = 60
"""With an older newest block, an endpoint lags or its chain has halted. Ethereum takes 12 s."""
MAX_SHOWN = 50
"""The entries of the history on the page."""


@dataclass
class _PolledSection:
    """The last result of a blocking read. Its age counts from the start of that read."""

    read: Callable[[], object]
    pause_s: float
    value: object = None
    error: str = ""
    read_at: float | None = None
    due: trio.Event = field(default_factory=trio.Event)

    async def update(self) -> None:
        began, self.due = CLOCK.unix(), trio.Event()  # this clock also runs while a laptop sleeps
        try:
            self.value = await trio.to_thread.run_sync(  # type: ignore[call-arg]
                self.read, abandon_on_cancel=True
            )
            self.read_at, self.error = began, ""
        except FlowkeeperError as error:
            self.error = str(error)
        except Exception:  # a failed read must not end the account's protection
            log.exception("page_read_failed")
            self.error = "an internal error, which the terminal shows"

    def json(self) -> dict[str, Any]:
        age_s = None if self.read_at is None else abs(CLOCK.unix() - self.read_at)
        return {"value": self.value, "error": self.error, "age_s": age_s}


class PageSections:
    """The account, its history, the pools, lagging chains, the exit, and each venue's prices."""

    def __init__(self, client: Client) -> None:
        self._client, self._asked_at = client, -math.inf
        self._sections = {
            "account": _PolledSection(lambda: client.show().json(), POLL_S),
            "history": _PolledSection(lambda: asdict(client.history(MAX_SHOWN)), SLOW_POLL_S),
            "pools": _PolledSection(self._pools, SLOW_POLL_S),
            "exit": _PolledSection(lambda: exit_notices(client), EXIT_POLL_S),
            "lags": _PolledSection(self._lags, SLOW_POLL_S),
        }
        for chain in client.connection.venues:
            prices = VenuePrices(client.connection, chain)
            self._sections[f"prices {chain.id}"] = _PolledSection(prices.read, POLL_S)

    async def run(self) -> None:
        """Keep the sections current until cancelled."""
        async with trio.open_nursery() as nursery:
            for section in self._sections.values():
                nursery.start_soon(self._poll, section)

    def refresh(self) -> None:
        """Read every section again at once."""
        for section in self._sections.values():
            section.due.set()

    def json(self) -> dict[str, Any]:
        """Return each section's value, age and error."""
        if self._is_idle():
            self.refresh()
        self._asked_at = trio.current_time()
        return {name: section.json() for name, section in self._sections.items()}

    async def export(self) -> dict[str, object]:
        """Return the history as CSV, and the notes on what it lacks."""
        history = await trio.to_thread.run_sync(self._client.history, MAX_ENTRIES)
        return {"csv": history.csv(), "notes": history.notes}

    def _is_idle(self) -> bool:
        return trio.current_time() - self._asked_at > IDLE_S

    async def _poll(self, section: _PolledSection) -> None:
        while True:
            await section.update()
            with trio.move_on_after(math.inf if self._is_idle() else section.pause_s):
                await section.due.wait()

    def _pools(self) -> list[dict[str, Any]]:
        return [dict(pool.json()) for pool in self._client.pools(own=True)]

    def _lags(self) -> list[str]:
        connection = self._client.connection
        return [
            f"the newest known block of {chain_name(chain.id)} is {age_s:,} s old"
            for chain in connection.chains
            if (age_s := CLOCK.unix_s() - connection.head(chain.id).timestamp) > MAX_HEAD_AGE_S
        ]
