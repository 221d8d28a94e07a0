"""Keep the page's previews, and run each confirmed intent once.

An intent is stored before its job starts. After a restart it waits until the trader resumes it,
because the trader may no longer want an old order.
"""

import threading
from collections.abc import Callable
from typing import Any

import msgspec
import structlog
import trio

from keeper.common.errors import ConfigError, FlowkeeperError
from keeper.common.timing.clock import CLOCK
from keeper.common.units import PPM
from keeper.snapshot.queries.outcomes import RequestState
from keeper.trader import Client, TraderIntent
from keeper.trader.intents.intent import FINAL_STATES, IntentStore
from keeper.trader.intents.steps import MonitorStep, PoolStep, TradeStep, WithdrawalStep, read_step
from keeper.trader.page.job import IntentJob
from keeper.web.wallet_queue import WalletQueue

log = structlog.get_logger(__name__)

PREVIEW_S = 60
"""The life of a preview's prices and fees. The page asks for a new preview much earlier."""
MAX_PREVIEWS = 64
"""Enough for a minute of typing in several tabs."""
MAX_JOBS = 12
"""Each job has a thread, and polls the chains."""
STATUS_S = 15.0
"""The pause between two updates of the intents that wait for others, such as keepers."""
MAX_ENDED = 20
"""The ended intents that the page lists. `keeper trade intent status` lists all."""


def _claims(intent: TraderIntent) -> set[object]:
    """Return what no two unfinished intents may share.

    A second withdrawal, credit request or approval on a chain would replace the first one. A close
    needs none of them, so only an equal close delays it. A protection with a moved limit would
    leave the earlier limit active.
    """
    steps = [read_step(record) for record in intent.steps]
    if intent.state == "waiting":  # it sends nothing more, and can wait for days
        return {"collateral"} if isinstance(steps[-1], WithdrawalStep) else set()
    claims: set[object] = {intent.goal}
    for step in steps:
        record = step.record
        if isinstance(step, MonitorStep):
            if exits := step.open_exits:
                limits = {"stop": exits.stop_e8, "take": exits.take_e8}
                claims |= {(name, exits.market) for name, limit in limits.items() if limit}
            claims |= {"health"} if step.terms.floor_ppm > PPM else set()
        elif isinstance(step, PoolStep) and step.progress.state is RequestState.ACCEPTED:
            continue
        elif record.action in ("withdraw", "lend") and record.state != "done":
            claims.add("collateral")  # keepers also drop a request to lend during a withdrawal
        elif record.state == "planned" and not (isinstance(step, TradeStep) and step.terms.close):
            claims.add((record.action, record.chain))
    return claims


class IntentJobs:
    """One account's intents. A refused call raises `ConfigError`. `on_end` follows each job."""

    def __init__(self, client: Client, wallet: WalletQueue, on_end: Callable[[], None]) -> None:
        self._client, self._wallet, self._on_end = client, wallet, on_end
        self._store = IntentStore(client.state_dir / "intents")
        self._nonce_locks = {chain.id: threading.Lock() for chain in client.connection.chains}
        self._previews: dict[str, TraderIntent] = {}
        self._jobs: dict[str, IntentJob] = {}
        self._interruptions: dict[str, str] = {}
        self._loaded: dict[str, TraderIntent] = {}

    async def run(self, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
        """Run the jobs until cancelled."""
        async with trio.open_nursery() as self._nursery:
            task_status.started()
            while True:
                await self._update_waiting()
                await trio.sleep(STATUS_S)

    async def _update_waiting(self) -> None:
        for intent in self.unfinished():
            if intent.state == "waiting" and intent.id not in self._jobs:
                await self._update(intent.id)

    async def _update(self, name: str) -> None:
        try:
            await trio.to_thread.run_sync(  # type: ignore[call-arg]
                self._client.status, name, abandon_on_cancel=True
            )
        except FlowkeeperError as error:
            log.debug("page_status_failed", intent=name, error=str(error))
        except Exception:  # one intent must not end the others, which may protect the account
            log.exception("page_intent_failed", intent=name)

    def offer(self, intent: TraderIntent) -> None:
        """Keep a preview for `confirm`."""
        self._check_conflicts(intent)
        self._previews[intent.id] = intent
        if len(self._previews) > MAX_PREVIEWS:
            del self._previews[next(iter(self._previews))]

    def confirm(self, name: str) -> None:
        """Store a preview and run it. A second confirmation does nothing."""
        if self._store.ids(name):
            return
        intent = self._previews.get(name)
        if intent is None or CLOCK.unix_s() - intent.created > PREVIEW_S:
            raise ConfigError("this preview is out of date, so nothing was sent")
        self._check_conflicts(intent)
        self._store.save(intent)
        self._previews.clear()  # they assume the account as it was before this intent
        self.resume(name)

    def resume(self, name: str) -> None:
        """Run the remaining steps of a stored intent, unless they are running."""
        if name in self._jobs or self._store.load(name).state in FINAL_STATES:
            return
        if len(self._jobs) >= MAX_JOBS:
            raise ConfigError(f"{MAX_JOBS} actions are running", remedy="resume this one later")
        self._interruptions.pop(name, None)
        self._jobs[name] = IntentJob(self._client, name, self._wallet, self._nonce_locks)
        self._nursery.start_soon(self._follow, name)

    def stop(self, name: str, cause: str) -> None:
        """Interrupt an intent's job. Transactions that were sent still take effect."""
        if name in self._jobs:
            self._jobs[name].stop(cause or "you stopped it")

    def unfinished(self) -> list[TraderIntent]:
        """Return the intents that are running, waiting or interrupted."""
        return [intent for intent in self._intents() if intent.state not in FINAL_STATES]

    def json(self) -> list[dict[str, Any]]:
        """Return the unfinished intents, and then the last ended ones."""
        unfinished, ended = list[dict[str, Any]](), list[TraderIntent]()
        for intent in self._intents():
            if intent.state in FINAL_STATES:
                ended.append(intent)
            else:
                unfinished.append(msgspec.to_builtins(intent) | self._progress(intent))
        return [*unfinished, *msgspec.to_builtins(ended[:MAX_ENDED])]

    def _progress(self, intent: TraderIntent) -> dict[str, Any]:
        """Return an unfinished intent's state. The stored one stays "running" after a kill."""
        if job := self._jobs.get(intent.id):
            lines = intent.detail if intent.kind == "protect" else "", job.line
            detail = "; ".join(dict.fromkeys(filter(None, lines)))
            running = {"state": "running", "detail": detail, "buttons": ["stop"]}
            if job.is_signing:
                running |= {"condition": "signing", "buttons": ["stop", "forget"]}
            return running
        if intent.state == "waiting":
            # A running job can fill an order that keepers leave, and renew a request for all.
            can_help = intent.steps[-1].action in ("trade", "withdraw")
            return {"buttons": ["resume", "discard"] if can_help else ["discard"]}
        with self._store.lock(intent.id) as locked:
            if not locked:
                return {"state": "running", "detail": f"in another command: {intent.detail}"}
        return {
            "state": "interrupted",
            "condition": "",
            "detail": self._interruptions.get(intent.id, "the command that ran it has ended"),
            "buttons": ["resume", "discard"],
        }

    def _intents(self) -> list[TraderIntent]:
        """Return the account's stored intents, newest first. An ended one is read only once."""
        index, known, self._loaded = self._client.connection.index, self._loaded, {}
        for name in self._store.ids():
            try:
                has_ended = name in known and known[name].state in FINAL_STATES
                self._loaded[name] = known[name] if has_ended else self._store.load(name)
                if self._loaded[name].state not in FINAL_STATES:
                    _claims(self._loaded[name])  # a damaged step must not refuse every preview
            except ConfigError as error:
                self._loaded[name] = TraderIntent(
                    "",
                    f"intent {name}",
                    [],
                    state="failed",
                    detail=str(error),
                    index=index,
                    id=name,
                )
        own = (intent for intent in self._loaded.values() if intent.index == index)
        return sorted(own, key=lambda intent: -intent.created)

    def _check_conflicts(self, intent: TraderIntent) -> None:
        for other in self.unfinished():
            if _claims(other) & _claims(intent):
                raise ConfigError(
                    f"an earlier action has not ended: {other.goal}",
                    remedy="to replace it, stop and discard it under In flight"
                    if other.kind == "protect"
                    else "wait for it, or resume or discard it under In flight",
                )

    async def _follow(self, name: str) -> None:
        if cause := await self._jobs[name].run():
            self._interruptions[name] = cause
            await self._update(name)  # a sent order or request goes on without its job
        del self._jobs[name]
        self._on_end()
