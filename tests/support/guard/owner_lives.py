"""Seeded lives of an owner who moves, withdraws, adds and rebuilds the legs of a guarded pair.

The whole guard runs against the stand-ins on virtual time. The judge reads only their ledgers, and
knows the owner's intent. An order is *called for* if a venue or the owner has closed a part of one
side for good, and the order brings the true net delta back towards its earlier value without
passing zero. After a sale by the owner, that holds only from the end of the grace period.

The keeper is stopped twice, for minutes to days, while the life goes on. The stand-ins enforce the
rate limits of a free account. The owner sees only the notifications. An open delta is *silent* if
the keeper has run for `NOTICE_S` with it, and no notification about it is outstanding. An
emergency is *hidden* if no new notification follows within that time: a danger of liquidation, or a
delta that has more than doubled since the last one.

The owner takes one of the notified steps literally, and after a sale that the guard could not see
also the step for that case. The owner does nothing else, and may ignore an alert for a while.
"""

import random
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path

import trio

from keeper.common.units import USD
from keeper.guard.dashboard.alerts import AccountConditions
from keeper.guard.margin.groups import GroupLeg, HedgeGroup
from keeper.guard.service import Guard
from keeper.node.monitoring.alert_tracker import AlertRaised, AlertTracker
from keeper.node.monitoring.conditions import Alert
from tests.support.exchanges.binance import StandInBinance
from tests.support.exchanges.hyperliquid import now
from tests.support.guard.pairs import KEEPER, LONG, SHORT, PairEnv
from tests.support.reach import recorder

GRACE_S, SETTLE_S, EVENTS = 15, 10, 6
"""The owner finishes each change in two steps within the grace period."""
KINDS = "delta", "uneven"
DANGER_KINDS = "floor", "funds", "limit"
SOLD = "Only if you have sold those coins"
SMALL_WITHDRAWAL = Decimal("0.7")
THIN_MARGIN = Decimal("0.062")
"""With this share of its value as margin, the short is below its trigger, and not yet reduced."""
NOTICE_S, STOPS_S = 30, (180, 3_600, 6 * 3_600, 3 * 86_400)
READING_AGE_S = 3
"""A notification describes the sizes of one of this many last seconds."""
BAND, PRICE, ZERO = Decimal("0.25"), Decimal(2_000), Decimal(0)


@dataclass
class Verdict:
    """The guard's orders in one life, those that were not called for, and those that it missed."""

    orders: int = 0
    uncalled: list[str] = field(default_factory=list)
    missed: list[str] = field(default_factory=list)
    silent: list[str] = field(default_factory=list)
    hidden: list[str] = field(default_factory=list)
    alerts_ignored: int = 0
    advice_followed: int = 0
    advice_failed: list[str] = field(default_factory=list)
    """The histories in which an alert outlasted its advice, or the advice enlarged the delta."""


class Life:
    """Coins or a perpetual on Binance hedge a short on Hyperliquid. Sizes are signed ETH."""

    def __init__(self, seed: int, home: Path, grace_s: int = GRACE_S) -> None:
        self._rng, self._grace_s, self.verdict = random.Random(seed), grace_s, Verdict()
        self._env, self._binance = PairEnv(), StandInBinance(now)
        self._env.home, self._env.others = home, [self._binance]
        self._binance.cash, self._binance.pooled = Decimal(10**7), True
        self._long = self._rng.choice(("coins", "binance"))
        self._history: list[str] = []
        self._due, self._due_at, self._settle_s = ZERO, 0.0, 0
        self._guard: Guard | None = None
        recorder.watch_product()
        self._conditions, self._tracker = AccountConditions(), AlertTracker()
        self._notified: dict[str, Alert] = {}
        self._has_alert, self._silent_s = False, 0
        self._cold = ZERO
        self._has_sold = False
        self._recent_deltas: deque[Decimal] = deque(maxlen=READING_AGE_S)
        self._declared: dict[str, Decimal] = {}
        self._told_delta = ZERO
        self._hidden_s = 0
        self._is_danger_notified = False
        self._known: dict[str, Decimal] = {}

    def _sizes(self) -> dict[str, Decimal]:
        binance, env = self._binance, self._env
        return {
            "coins": binance.wallet["ETH"], "earn": binance.wallet["LDETH"],
            "margin": binance.coins["ETH"], "binance": binance.size("ETH"),
            "short": env.size(SHORT), "other address": env.size(LONG), "cold": self._cold,
        }  # fmt: skip

    def _judge(self) -> None:
        """Take every change that the owner and the venues did not make for an order."""
        for place, size in self._sizes().items():
            if change := size - self._known[place]:
                self.verdict.orders += 1
                is_due = change * self._due > 0 and trio.current_time() >= self._due_at
                if not is_due or abs(change) > abs(self._due) + BAND:
                    self.verdict.uncalled.append(f"{change:+} at {place} after {self._history}")
                self._due -= change if is_due else 0
        self._known = self._sizes()

    def _delta(self) -> Decimal:
        """Return the true net size, less the one that the owner had at the declaration."""
        return sum(self._known.values(), ZERO) - sum(self._declared.values(), ZERO)

    def _notify(self, guard: Guard) -> None:
        """Deliver one second's notifications, and count the time of a silent or hidden delta."""
        conditions = self._conditions.step(now(), guard.statuses(), KEEPER, live=True)
        self._recent_deltas.append(abs(self._delta()))
        self._has_alert = any(row.kind in KINDS and row.cause for row in conditions)
        for message in self._tracker.step(now(), conditions):
            self._notified.pop(message.alert.key, None)
            if message.alert.kind in DANGER_KINDS:
                self._is_danger_notified = isinstance(message, AlertRaised)
            elif isinstance(message, AlertRaised) and message.alert.kind in KINDS:
                self._notified[message.alert.key] = message.alert
                told = message.alert.uusd / PRICE / USD
                self._told_delta = min(self._recent_deltas, key=lambda size: abs(size - told))
        is_hidden = abs(self._delta()) > 2 * (self._told_delta + BAND)
        self._hidden_s = self._hidden_s + 1 if is_hidden else 0
        if self._hidden_s == NOTICE_S:
            self.verdict.hidden.append(f"{self._delta():+} after {self._history}")
        is_silent = abs(self._delta()) > 2 * BAND and not (self._notified and self._has_alert)
        self._silent_s = self._silent_s + 1 if is_silent else 0
        if self._silent_s == NOTICE_S:
            self.verdict.silent.append(f"{self._delta():+} after {self._history}")

    async def _wait(self, seconds: float) -> None:
        for _ in range(int(seconds)):
            await trio.sleep(1)
            self._judge()
            if self._guard:
                self._notify(self._guard)

    def _change(self, place: str, size: Decimal, *, is_trade: bool = True) -> None:
        binance = self._binance
        if place in ("short", "other address"):
            self._env.exchange.trade(SHORT if place == "short" else LONG, "ETH", size, PRICE)
        elif place == "binance" and size < 0:
            binance.close("ETH", -size)
        elif place == "binance":
            binance.open("ETH", binance.size("ETH") + size)
        elif place == "cold":
            self._cold += size
        elif place == "coins" and is_trade:
            binance.trade_coins("ETH", size)
            self._has_sold |= size < 0 and self._guard is None  # the guard may not see its fill
        else:
            balances = binance.coins if place == "margin" else binance.wallet
            balances["LDETH" if place == "earn" else "ETH"] += size
        self._history.append(f"{size:+} {place}")
        self._known = self._sizes()

    async def _in_two_steps(self, *steps: tuple[str, Decimal], is_trade: bool = True) -> None:
        first, second = self._rng.sample(steps, 2)
        self._change(*first, is_trade=is_trade)
        await self._wait(self._rng.randrange(GRACE_S - 2))
        self._change(*second, is_trade=is_trade)

    def _part(self, size: Decimal, most: str = "1") -> Decimal:
        return round(size * Decimal(self._rng.choice(("0.1", "0.3", "0.6", most))), 1)

    def _side(self) -> tuple[str, int]:
        return self._rng.choice(((self._long, 1), ("short", -1)))

    async def _move(self) -> None:
        place, _ = self._side()
        to = self._rng.choice(("earn", "margin")) if place == "coins" else "other address"
        back = self._known[to] * self._known[place] > 0 and self._rng.random() < 0.5
        size = -self._known[to] if back else self._part(self._known[place])
        if size and self._known[to] * self._known[place] >= 0:
            await self._in_two_steps((place, -size), (to, size), is_trade=False)

    async def _withdraw(self) -> None:
        """Send coins to a wallet that the guard does not know."""
        if places := [place for place in ("coins", "earn", "margin") if self._known[place]]:
            size = self._part(self._known[place := self._rng.choice(places)])
            size = self._rng.choice((size, min(size, SMALL_WITHDRAWAL)))
            self._change(place, -size, is_trade=False)
            if abs(self._delta()) > BAND:  # otherwise the owner has removed a surplus
                self._change("cold", size)
            else:
                self._has_sold = True

    async def _change_outside(self) -> None:
        """Trade at another guarded address."""
        if self._known[place := "other address"]:
            await self._lose(place, lambda size: self._change(place, -size), GRACE_S)
        else:
            self._change(place, self._part(Decimal(20)))

    async def _follow_advice(self) -> None:
        """Take one of the steps in the newest notification."""
        if not all((self._notified, self._has_alert)):
            return
        alert = list(self._notified.values())[-1]
        advice = " ".join(f"{step.text} {step.command}" for step in alert.steps)
        steps: dict[str, Callable[[], None]] = {
            "Restore the": self._restore,
            "Only then reduce the larger side": self._match,
        }
        long = self._known[self._long]
        short = -self._known["short"]
        if min(long, short) > 0 and (abs(long - short) <= BAND or "sides are equal" not in advice):
            steps["declare the pair again"] = self._declare
        words = self._rng.choice([words for words in steps if words in advice])
        before = abs(self._delta())
        self._history.append(f"advice: {words}")
        if steps[words] in (self._restore, self._match):
            self._return_holdings()
        steps[words]()
        await self._wait(GRACE_S)
        if self._has_sold and self._has_alert and SOLD in advice:
            self._confirm_sale(advice.partition(SOLD)[2])
        await self._wait(SETTLE_S)
        self.verdict.advice_followed += 1
        if self._has_alert or abs(self._delta()) > before + BAND:
            self.verdict.advice_failed.append(str(self._history))

    def _return_holdings(self) -> None:
        """Bring everything outside the pair back to its size at the declaration."""
        for place in ("cold", "earn", "margin", "other address"):
            if size := self._known[place] - self._declared[place]:
                self._change(place, -size)
                if place != "other address" and size > 0:
                    self._change("coins", size, is_trade=False)

    def _trade_to(self, long: Decimal, short: Decimal) -> None:
        for place, wanted in ((self._long, long), ("short", short)):
            if change := wanted - self._known[place]:
                self._change(place, change)

    def _restore(self) -> None:
        self._trade_to(self._declared[self._long], self._declared["short"])

    def _match(self) -> None:
        size = min(self._known[self._long], -self._known["short"])
        self._trade_to(size, -size)

    def _confirm_sale(self, step: str) -> None:
        assert self._guard is not None
        (status,) = self._guard.hedging.statuses
        assert f"keeper guard confirm {status.group.id.hex()}" in step
        self._history.append("advice: confirm the sale")
        with suppress(ValueError):  # the command refuses, so the alert outlasts its advice
            self._env.confirm_sale(status)
        self._has_sold = False

    async def _lose_margin(self) -> None:
        """Take the short below its trigger for a while. The guard has no funds for it."""
        if self._known["short"] > -1:
            return
        self._history.append("thin margin")
        cash = self._env.exchange.traders[SHORT].cash
        ample = cash[""]
        cash[""] = -self._known["short"] * PRICE * THIN_MARGIN
        await self._wait(NOTICE_S)
        if not self._is_danger_notified:
            self.verdict.hidden.append(f"danger after {self._history}")
        cash[""] = ample

    async def _add_to_one_side(self) -> None:
        place, sign = self._side()
        self._change(place, sign * self._part(Decimal(20)))

    async def _resize(self) -> None:
        smaller = min(self._known[self._long], -self._known["short"])
        if size := self._part(self._rng.choice((Decimal(40), -smaller)), "0.8"):
            await self._in_two_steps((self._long, size), ("short", -size))

    async def _rebuild(self) -> None:
        """Close everything, and open the pair again at another size."""
        held = [(place, -size) for place, size in self._known.items() if size]
        self._has_sold |= any(self._known[place] for place in ("cold", "earn", "margin"))
        for step in self._rng.sample(held, len(held)):
            self._change(*step)
            await self._wait(self._rng.randrange((GRACE_S - 2) // len(held) + 1))
        await self._wait(self._rng.choice((0, 4, 25)))
        size = Decimal(self._rng.randrange(20, 90))
        await self._in_two_steps((self._long, size), ("short", -size))

    async def _lose(self, place: str, close: Callable[[Decimal], None], wait_s: int) -> None:
        if not (size := self._part(self._known[place], "0.8")):
            return
        before = self._delta()
        close(size)
        self._known = self._sizes()
        after = before - size
        target = ZERO if before * after < 0 else min(before, after, key=abs)
        self._due = target - after
        self._due_at = trio.current_time() + wait_s
        self._settle_s = wait_s + SETTLE_S + 4 * bool(wait_s)

    async def _settle(self) -> None:
        """Wait for the order that is due."""
        await self._wait(self._settle_s)
        follower = self._known["short" if self._due > 0 else self._long]
        if min(abs(self._due), abs(follower)) > 2 * BAND:
            self.verdict.missed.append(f"{self._due:+} after {self._history}")
        self._due, self._settle_s = ZERO, 0
        await self._wait(self._rng.choice((SETTLE_S, NOTICE_S)))

    async def _after_event(self) -> None:
        await self._settle()
        if self._cold or (self._has_alert and self._rng.random() < 0.3):
            await self._wait(GRACE_S)
            if self._rng.random() < 0.5:
                await self._follow_advice()
            else:
                self.verdict.alerts_ignored += 1
            await self._rng.choice((self._be_deleveraged, self._sell, self._lose_margin))()
            await self._settle()
            await self._wait(GRACE_S)
            await self._follow_advice()

    async def _sell(self) -> None:
        place, _ = self._side()
        await self._lose(place, lambda size: self._change(place, -size), GRACE_S)

    async def _be_deleveraged(self) -> None:
        place = self._side()[0] if self._long == "binance" else "short"

        def close(size: Decimal) -> None:
            self._history.append(f"{-size:+} {place} by force")
            if place == "short":
                self._env.exchange.deleverage(SHORT, "ETH", -size)
            else:
                self._binance.deleverage("ETH", size)

        await self._lose(place, close, 0)

    async def _open(self) -> None:
        env, size = self._env, Decimal(50)
        for user in (SHORT, LONG):
            env.exchange.deposit(user, 10**7)
        await env.approve(SHORT)
        self._change(self._long, size)
        self._change("short", -size)
        self._declare()

    def _declare(self) -> None:
        """Declare the legs at their present sizes, as `keeper guard pair` does."""
        self._declared = dict(self._known)
        self._has_sold = False
        env = self._env
        spot, perps = env.guard(SHORT, "binance/spot"), env.guard(SHORT, "binance")
        account, _ = spot if self._long == "coins" else perps, env.guard(LONG)
        legs = (
            GroupLeg(account.key, account.venue, self._known[self._long], spot=account is spot),
            GroupLeg(env.guard(SHORT).key, "hyperliquid", self._known["short"]),
        )
        band = int(BAND * PRICE) * USD
        group = HedgeGroup(
            self._rng.randbytes(8), "ETH", legs, band, one_sided=False, grace_s=self._grace_s,
            counted_s=int(now()),
        )  # fmt: skip
        env.margin.replace_groups([group], env.margin.groups())

    async def live(self) -> Verdict:
        """Play the events, two of them while the keeper is stopped."""
        await self._open()
        events: list[Callable[[], Awaitable[None]]] = [
            self._move, self._move, self._add_to_one_side, self._resize, self._rebuild, self._sell,
            self._be_deleveraged, self._withdraw, self._change_outside,
        ]  # fmt: skip
        first = self._rng.randrange(EVENTS - 1)
        for run, count in enumerate((first, EVENTS - 2 - first, 0)):
            if run:
                self._history.append(f"stop for {(stop_s := self._rng.choice(STOPS_S))} s")
                await trio.sleep(stop_s / 2)
                await self._rng.choice(events)()
                await trio.sleep(stop_s / 2)
                self._history.append("start")
                self._settle_s = NOTICE_S  # an old forced fill is no longer listed, and has to wait
            self._tracker = AlertTracker(self._notified.values(), now())
            async with self._env.running() as self._guard:
                await (self._after_event() if run else self._wait(4))
                for _ in range(count):
                    await self._rng.choice(events)()
                    await self._after_event()
            self._guard, self._silent_s = None, 0
            self._hidden_s = 0
        self._env.store.database.close()
        return self.verdict
