"""Read the page's data from the chains. All tabs share the reads, which pause while none asks."""

import math
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from typing import Any

import structlog
import trio

from keeper.common.errors import FlowkeeperError
from keeper.common.timing.clock import CLOCK
from keeper.common.units import ChainId
from keeper.trader import Client
from keeper.trader.account.figure_text import offer_text
from keeper.trader.connection.waits import waits_on
from keeper.trader.history.fills import MAX_ENTRIES
from keeper.trader.notices import profit_text
from keeper.trader.page.exit_plan import exit_notices
from keeper.trader.page.liveness import SILENT_S, ChainPulse, keepers_problem
from keeper.trader.page.prices import VenuePrices
from keeper.trader.page.shared_reads import SharedConnection

log = structlog.get_logger(__name__)

POLL_S, SLOW_POLL_S = 3.0, 10.0
"""The time between two reads of the account or the prices, and of the other sections."""
EXIT_POLL_S = 60.0
"""An exit takes days, and its state is also read after each action."""
KEEPER_POLL_S = 1.0
IDLE_S = 10.0
"""The reads pause when no tab has asked for this long."""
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
    """The account, its history, the pools, the exit, each venue's prices, and what has stopped.

    A poll of a chain wakes its prices, and the last chain's poll wakes the account.
    """

    def __init__(self, client: Client) -> None:
        self._shared = SharedConnection.of(client.connection)
        self._exporter, self._client = client, client.through(self._shared)
        self._asked_at, self._has_acted = -math.inf, True
        self._texts: dict[str, object] = {}
        self._holdings: object = None
        self._keepers_problem, self._keepers_at = "", -math.inf
        self._pulses = [
            ChainPulse(
                chain, waits_on(self._shared, chain.id).final_s / max(1, chain.finality_depth)
            )
            for chain in self._shared.chains
        ]
        self._polling: set[ChainId] = set()
        self._poll_now = trio.Event()
        self._sections = {
            "account": _PolledSection(self._account, math.inf),
            "history": _PolledSection(self._history, SLOW_POLL_S),
            "pools": _PolledSection(self._pools, SLOW_POLL_S),
            "exit": _PolledSection(lambda: exit_notices(self._client), EXIT_POLL_S),
        }
        for chain in self._shared.venues:
            prices = VenuePrices(self._shared, chain)
            self._sections[f"prices {chain.id}"] = _PolledSection(prices.read, math.inf)

    async def run(self) -> None:
        """Keep the sections current until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch_keepers)
            for pulse in self._pulses:
                nursery.start_soon(self._poll_chain, pulse)
            for section in self._sections.values():
                nursery.start_soon(self._poll, section)

    def refresh(self) -> None:
        """Read every section again at once."""
        self._shared.forget()
        self._has_acted = True
        self._poll_now.set()
        self._poll_now = trio.Event()

    def json(self) -> dict[str, Any]:
        """Return the `sections`, the amounts to offer, and why the page is not live."""
        if self._is_idle():
            self.refresh()
        self._asked_at = trio.current_time()
        is_watched = trio.current_time() - self._keepers_at <= SILENT_S
        return {
            "sections": {name: section.json() for name, section in self._sections.items()},
            "texts": self._texts,
            "stopped_chains": [text for pulse in self._pulses if (text := pulse.problem())],
            "keepers_problem": self._keepers_problem if is_watched else None,
        }

    async def export(self) -> dict[str, object]:
        """Return the history as CSV, and the notes on what it lacks."""
        history = await trio.to_thread.run_sync(self._exporter.history, MAX_ENTRIES)
        notes = [*history.notes, *filter(None, [history.totals_unknown])]
        if MAX_ENTRIES in (len(history.entries), len(history.movements)):
            notes.append(f"it has only the last {MAX_ENTRIES:,} trades and movements")
        return {"csv": history.csv(), "notes": notes}

    def _is_idle(self) -> bool:
        return trio.current_time() - self._asked_at > IDLE_S

    async def _pause(self, due: trio.Event, until: float) -> None:
        with trio.move_on_at(math.inf if self._is_idle() else until):
            await due.wait()

    async def _watch_keepers(self) -> None:
        while True:
            due, began = self._poll_now, trio.current_time()
            self._keepers_problem = await keepers_problem(self._exporter.api)
            self._keepers_at = trio.current_time()
            await self._pause(due, began + KEEPER_POLL_S)

    async def _poll_chain(self, pulse: ChainPulse) -> None:
        chain = pulse.chain.id
        reading = _PolledSection(lambda: pulse.note(self._shared.poll(chain)), POLL_S)
        while True:
            due = self._poll_now
            self._polling.add(chain)
            await reading.update()
            if prices := self._sections.get(f"prices {chain}"):
                prices.due.set()
            if due is self._poll_now:  # otherwise an action has ended meanwhile
                self._polling.discard(chain)
                self._wake_sections()
            await self._pause(due, (trio.current_time() // POLL_S + 1) * POLL_S)

    def _wake_sections(self) -> None:
        if not self._polling:
            for name in self._sections if self._has_acted else ["account"]:
                self._sections[name].due.set()
            self._has_acted = False

    async def _poll(self, section: _PolledSection) -> None:
        await section.due.wait()
        while True:
            holdings = self._holdings
            await section.update()
            if section is self._sections["account"] and holdings != self._holdings:
                self._sections["history"].due.set()
            await self._pause(section.due, trio.current_time() + section.pause_s)

    def _account(self) -> dict[str, Any]:
        state = self._client.show()
        self._holdings = (
            [one.size for one in state.positions],
            [one.deposited for one in state.balances],
        )
        self._texts = {
            "profit": profit_text(state),
            "balances": {
                f"{one.chain} {one.token}": {
                    "wallet": offer_text(one.wallet, one.decimals),
                    "withdrawable": offer_text(one.withdrawable, one.decimals),
                }
                for one in state.balances
            },
        }
        return state.json()

    def _history(self) -> dict[str, Any]:
        history = self._client.history(MAX_SHOWN)
        return asdict(history) | {"total_rows": history.totals and history.totals.rows()}

    def _pools(self) -> list[dict[str, Any]]:
        return [dict(pool.json()) for pool in self._client.pools(own=True)]
