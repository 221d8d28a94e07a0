"""Seeded runs of the whole guard service under faults, judged by what the chains show.

Each run draws loans, funds, a falling price and some faults; every fourth has unwind orders. The
faults then end, and the run goes on until everything has settled. `FORMER_FAULTS` puts known
defects back, to show that the invariants detect them.
"""

import random
import sys
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial
from typing import Any
from unittest.mock import patch

import structlog
import trio
import trio.testing

from keeper.common.formatting import short
from keeper.common.units import PPM
from keeper.guard import history, service
from keeper.guard.formatting import USD
from keeper.guard.lending import LendingChain
from keeper.guard.protection import Protection, ProtectionState, assess
from keeper.guard.rescue import AUTO, GuardSettings, RescueMethod, RescueState
from keeper.node.monitoring.alerts import ALERT_KINDS, Urgency
from keeper.transactions.request import Intent, TaskState
from tests.support.guard_memory_chains import GWEI, GuardEnv, PersistentStore, now

FAULTY_S, MAX_SETTLE_S, ALERT_S = 50, 400, 30
FAULTS = (
    "reorg", "lost", "superseded", "stuck", "outage", "frozen", "bridge", "spike", "restart",
    "owner_repays", "owner_borrows", "withdrawal", "deposit", "recovery",
)  # fmt: skip


class Run:
    """One run. `violations` names the invariants that it broke."""

    def __init__(self, seed: int) -> None:
        self._rng = rng = random.Random(seed)
        settings = [
            GuardSettings(
                rng.choice((PPM, 1_250_000)),
                rng.choice((AUTO, 1_500_000, 1_600_000)),
                rng.choice((1_500, 4_000, 10_000)) * USD,
            )
            for _ in range(rng.choice((1, 1, 2, 3)))
        ]
        here, there = rng.choice((0, 1_000, 20_000)), rng.choice((0, 3_000, 20_000, 20_000))
        self.env = GuardEnv(here, there, settings, helper=rng.random() < 0.5)
        self.faults = rng.sample(FAULTS, rng.randint(1, 4))
        if seed % 4 == 1:  # a wide order leaves it to the guard not to sell twice
            for account in self.env.accounts:
                limits = rng.choice(((1_100_000, 1_200_000), (2 * PPM, 4 * PPM)))
                self.env.allow_unwinding(account, *limits)
        self.injected: Counter[str] = Counter()
        self.violations: set[str] = set()
        self._liquidatable_since: dict[bytes, float] = {}
        self.env.on_repaid, self.env.planned = self._check_repayment, self._check_transfer
        self.env.on_unwound, self.env.each_block = self._check_unwind, self._check

    async def play(self) -> None:
        """Inject the faults while the price falls, wait for the end, and check the accounts."""
        async with self.env.run() as env:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._fall)
                for fault in self.faults:
                    nursery.start_soon(self._inject, fault)
            env.kill_at = -1
            with trio.move_on_after(MAX_SETTLE_S):
                await trio.sleep(6)
                while not env.running or env.guard.journal.open():  # noqa: ASYNC110 mock clock
                    await trio.sleep(2)
            self._reconcile()

    async def _fall(self) -> None:
        for _ in range(3):
            await trio.sleep(self._rng.uniform(1, FAULTY_S / 3))
            self.env.price = int(self.env.price * self._rng.uniform(0.8, 0.95))

    async def _inject(self, fault: str) -> None:
        """Inject a fault, in most runs while a transaction is in flight."""
        rng, env = self._rng, self.env
        chain = rng.choice((env.home, env.home, env.away))
        owner, length = rng.choice(env.accounts).owner, rng.uniform(4, 60)
        with trio.move_on_after(rng.uniform(1, FAULTY_S) if rng.random() < 0.3 else FAULTY_S):
            while not (chain.blocks[-1].mined if fault == "reorg" else chain.mempool):  # noqa: ASYNC110 mock clock
                await trio.sleep(1)
        self.injected[fault] += 1
        switches: dict[str, tuple[object, str, object]] = {
            "stuck": (chain, "congested", True),
            "outage": (chain, "down", True),
            "frozen": (chain, "frozen_at", len(chain.blocks) - 1),
            "bridge": (env, "service_status", 404),
            "spike": (chain, "gas_price", rng.choice((50, 3_000)) * GWEI),
        }
        if fault in switches:
            with patch.object(*switches[fault]):
                await trio.sleep(length * (2 if fault == "bridge" else 1))
        elif fault == "reorg":
            await trio.sleep(rng.uniform(0, 3))
            chain.reorg(rng.randint(1, 4))
            env.ledger_blind_until = now() + rng.uniform(0, 12)
        elif fault == "lost":
            chain.mempool, env.ledger_blind_until = [], now() + length / 4
        elif fault == "superseded":
            env.executor.supersede(chain)
        elif fault == "restart":
            env.kill_at, env.downtime_s = env.steps + rng.randint(1, 12), rng.uniform(0, 20)
            await trio.sleep(10)
        elif fault == "recovery":
            env.price = env.price * 5 // 4
        elif fault in ("withdrawal", "deposit"):
            chain.state["funds"] = chain.state["funds"] + 5_000 * USD if fault == "deposit" else 0
        else:
            env.home.state["debt", owner] //= 10
            env.home.state["debt", owner] *= 7 if fault == "owner_repays" else 11

    def _check_repayment(self, owner: bytes, health_after: int) -> None:
        """A repayment above the highest possible target has paid for a danger twice."""
        settings = next(account.settings for account in self.env.accounts if account.owner == owner)
        self._check_health(health_after, max(settings.target_ppm, 1_350_000))

    def _check_unwind(self, health_after: int) -> None:
        """A sale above the level that unwinding restores has answered a danger twice."""
        self._check_health(health_after, 1_150_000)

    def _check_health(self, health_after: int, target_ppm: int) -> None:
        # These raise the health factor after the decision; the helper only checks the trigger.
        excused = {"owner_repays", "recovery"} & set(self.injected)
        excused |= {"owner_borrows"} & set(self.injected) if self.injected["reorg"] else set()
        if health_after > target_ppm + 2_000 and not excused:
            self.violations.add("paid twice")

    def _check_transfer(self, intent: Intent) -> None:
        """An account gets no second transfer while the bridge still holds its first."""
        if intent.data[:1] != b"B" or self.injected["reorg"]:
            return
        accounts = self._transfer_accounts()
        for key in self.env.burns():
            in_transit = ("mint", key) not in self.env.home.state
            if in_transit and accounts.get(key) == accounts.get(intent.key):
                self.violations.add("paid twice")

    def _transfer_accounts(self) -> dict[bytes, bytes]:
        rescues = self.env.guard.journal.rescues.values()
        return {
            rescue.key(len(rescue.sends) - 1): rescue.account
            for rescue in rescues
            if rescue.crossing
        }

    def _check(self) -> None:
        env = self.env
        burns = env.burns()
        accounts = self._transfer_accounts() if burns else {}
        for account in env.accounts:
            own = {key: units for key, units in burns.items() if accounts.get(key) == account.key}
            in_transit = sum(
                units for key, units in own.items() if ("mint", key) not in env.home.state
            )
            # A reorg can put a delivered transfer back in transit for a moment.
            spent = env.repaid(account.owner) + (0 if self.injected["reorg"] else in_transit)
            if max(spent, sum(own.values())) > account.settings.daily_limit + 10:
                self.violations.add("limit exceeded")
            if env.health(account.owner) >= PPM:
                self._liquidatable_since.pop(account.owner, None)
            else:
                self._liquidatable_since.setdefault(account.owner, now())
            if env.running:
                self._check_alerts(account.owner, account.key)

    def _check_alerts(self, owner: bytes, key: bytes) -> None:
        env = self.env
        since, pending = [self._liquidatable_since.get(owner, now())], False
        for rescue in env.guard.journal.open():
            name = rescue.key(len(rescue.sends) - 1)
            task = env.executor.tasks.get(name)
            if rescue.account != key or task is None or rescue.delivered:
                continue
            unmined = task.state is TaskState.SENT and not env.chains[task.intent.chain].find(name)
            in_transit = name in env.burns() and ("mint", name) not in env.home.state
            if (unmined or in_transit) and not self.injected["reorg"]:
                pending |= now() - rescue.began_s > 4
                since.append(history.due_s(rescue))
        status = env.guard.status_of(key)
        assert status is not None
        if pending and status.protection.state is ProtectionState.PROTECTED:
            self.violations.add("green in danger")
        if now() - max(min(since), env.up_since) > ALERT_S:
            urgent = [
                name for name in env.raised() if ALERT_KINDS[name.split()[0]].urgency is Urgency.ACT
            ]
            if not any(name.endswith(short(owner)) for name in urgent):
                self.violations.add("no alert")
            if env.verdict is Urgency.FINE:
                self.violations.add("green in danger")

    def _reconcile(self) -> None:
        """The stored rescues explain every unit that left the keeper, and none is still open."""
        env = self.env
        rescues = env.rescues()
        done = [rescue for rescue in rescues if rescue.state is RescueState.DONE]
        repaid = sum(rescue.amount for rescue in done if rescue.method is RescueMethod.REPAY)
        sent = sum(
            rescue.amount + rescue.fee for rescue in done if rescue.method is RescueMethod.TRANSFER
        )
        sold = sum(rescue.amount for rescue in done if rescue.method is RescueMethod.UNWIND)
        if (
            any(rescue.state is RescueState.OPEN for rescue in rescues)
            or repaid != sum(env.repaid(account.owner) for account in env.accounts)
            or sold != env.unwound()
            or sent != sum(env.burns().values())
            or any(("mint", key) not in env.home.state for key in env.burns())
        ):
            self.violations.add("money unaccounted")


def play(seed: int) -> Run:
    """Play one run; the seed also fixes the order in which trio runs its tasks."""
    scheduler: Any = sys.modules["trio._core._run"]

    async def main() -> Run:
        run = Run(seed)
        await run.play()
        return run

    with (
        patch.object(scheduler, "_ALLOW_DETERMINISTIC_SCHEDULING", True),
        structlog.testing.capture_logs(),
    ):
        scheduler._r.seed(seed)
        return trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


async def _trust_the_ledger(self: LendingChain, rescues: Any) -> set[bytes]:
    return {rescue.id for rescue in rescues}


def _forget_spending(*args: Any) -> history.Usage:
    return replace(history.usage_of(*args), spent=0, unused=0)


def _pending_is_fine(*args: Any, **options: Any) -> Protection:
    protection = assess(*args, **options)
    return Protection(ProtectionState.PROTECTED, "") if protection.deadline_s else protection


FORMER_FAULTS: dict[str, tuple[str, Callable[[], AbstractContextManager[Any]]]] = {
    "reorg_pays_twice": (
        "paid twice",
        partial(patch.object, LendingChain, "confirm", _trust_the_ledger),
    ),
    "stuck_bridge_gets_more": (
        "paid twice",
        partial(patch.object, service, "route_health", lambda *_: history.RouteHealth({}, {})),
    ),
    "limit_ignores_spending": (
        "limit exceeded",
        partial(patch.object, service, "usage_of", _forget_spending),
    ),
    "pending_hides_danger": (
        "no alert",
        partial(patch.object, service, "assess", _pending_is_fine),
    ),
    "rescues_not_stored": (
        "money unaccounted",
        partial(patch.object, PersistentStore, "save", lambda *_: None),
    ),
}
"""By name: the invariant that a defect breaks, and the patch that puts it into the guard."""


def first_detection(name: str, seeds: range) -> int | None:
    """Return the first seed whose run detects a former fault."""
    invariant, patched = FORMER_FAULTS[name]
    with patched():
        return next((seed for seed in seeds if invariant in play(seed).violations), None)
