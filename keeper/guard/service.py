"""The guard at work: looks at every account in each block, and does what `decision.py` says.

    head ─▶ healths ─▶ position, means, what is under way ─▶ decide ─▶ Rescue on disk
                                              ▲                             │
                                              └──────── execution.py ◀────────┘

Everything of one account is read at the same blocks. A transaction that fails ends its rescue; the
next look decides anew. In any mode but live nothing is sent: what would have been is told once for
each danger, and kept in the history.
"""

import secrets
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

import structlog
import trio

from keeper.bridges.port import Bridge
from keeper.chain.port import BlockRef, Chain
from keeper.common.aligned_sleep import rest
from keeper.common.errors import RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.units import ChainId
from keeper.guard.adapters.aave_v3 import GuardedMarket
from keeper.guard.decision import (
    USD,
    FundingSource,
    PendingActions,
    RescueMethod,
    StepChoice,
    decide,
    ratio,
)
from keeper.guard.execution import RescueExecutor
from keeper.guard.funding import GasPrices, GuardFunding, PreparedSource
from keeper.guard.position import Position, after_fall
from keeper.guard.rescue import (
    LIFE_S,
    GuardedAccount,
    Rescue,
    RescueState,
    departing,
    going,
    promised,
    resting,
    stuck,
    took_s,
)
from keeper.guard.store import GuardStore
from keeper.guard.volatility import Volatility, position_pace
from keeper.transactions.executor import Executor
from keeper.transactions.request import Mode

log = structlog.get_logger(__name__)

POLL_S = 0.5
PAST_S = 600
"""Between two readings of past prices."""
CALM_S = 30.0
"""Between two whole looks at an account whose health is far above where anything begins."""
FAR_PPM = 1_300_000
"""How far, in parts of the health at which the guard begins."""
COSTS_S = 30.0
"""Between two readings of gas prices."""
LATE = "funds over it are late, and it gets no more until they come"
LEAVING = "other funds are just leaving there over it"
MOST_FEE = 300 * USD
"""Most that one transaction may cost in gas, whatever is at stake."""
FALLS_PPM = (100_000, 200_000, 300_000)


@dataclass(slots=True)
class KnownAccount:
    """What is known of one account since this keeper's start."""

    pace: Volatility = field(default_factory=Volatility)
    past_s: int = -PAST_S
    looked: float = -CALM_S
    position: Position | None = None
    choice: StepChoice = StepChoice("it was not looked at yet")  # noqa: RUF009 frozen
    going: PendingActions = PendingActions()  # noqa: RUF009 frozen
    told: RescueMethod | None = None
    trouble: str = ""


@dataclass(frozen=True, slots=True)
class GuardedVenue:
    """A venue under guard, and the Uniswap v3 router through whose pools collateral is sold."""

    market: GuardedMarket
    router: bytes = b""


@dataclass(frozen=True, slots=True)
class Explained:
    """What is known of an account: its position, its means, and the choice now and at falls.

    Args:
        position, pace, means: as they are.
        now: what would be done now, if nothing were under way.
        falls: (fall of the collateral against the debt in ppm, health then, choice then).
        account: where the keeper's funds for it are, on every chain.
    """

    position: Position
    pace: Volatility
    means: tuple[FundingSource, ...]
    now: StepChoice
    falls: tuple[tuple[int, int, StepChoice], ...]
    account: bytes


class Guard:
    """Guards accounts with one keeper's funds.

    Args:
        book: accounts, orders, rescues.
        places: venues by the name of their section.
        purse: the funds.
        bridges: over which they move.
        chains: all that these join.
        executor: sends.
        metrics: the instruments.
        clock: unix seconds.
    """

    def __init__(
        self,
        book: GuardStore,
        places: Mapping[str, GuardedVenue],
        purse: GuardFunding,
        bridges: tuple[Bridge, ...],
        chains: Mapping[ChainId, Chain],
        executor: Executor,
        metrics: Metrics,
        *,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._book, self._places, self._purse = book, places, purse
        self._chains, self._mode, self._clock = chains, executor.mode, clock
        self._under_way = RescueExecutor(
            book, bridges, chains, executor, self._fee_cap, metrics, clock=clock
        )
        self._seen: dict[bytes, KnownAccount] = {}
        self._heads: dict[str, BlockRef] = {}
        self._read: tuple[int, int] | None = None
        """The version of the book that these are of."""
        self._wards: list[GuardedAccount] = []
        self._left: list[Rescue] = []
        self._costs = GasPrices({}, {})
        self._costs_at = -COSTS_S
        self._health = metrics.gauge(
            "keeper_guard_health", "Health of an account under guard.", ("account", "venue")
        )

    def place(self, venue: str) -> GuardedVenue:
        """Return a venue.

        Raises:
            ValueError: `keeper.toml` has no such section that can be guarded.
        """
        try:
            return self._places[venue]
        except KeyError:
            raise ValueError(f"keeper.toml has no [venues.{venue}] that can be guarded") from None

    def _has(self, venue: str) -> bool:
        try:
            return self.place(venue) is not None
        except ValueError:
            return False

    async def run(self) -> None:
        """Guard until cancelled."""
        try:
            async with trio.open_nursery() as nursery:
                while True:
                    await self.round(nursery)
                    await rest(POLL_S)
        finally:
            self.close()

    def close(self) -> None:
        """Close what it keeps on disk."""
        self._book.close()

    async def round(self, nursery: trio.Nursery) -> None:
        """Look once at every venue that has a new block."""
        version = self._book.version()
        if version != self._read:
            before, self._wards = self._wards, await trio.to_thread.run_sync(self._book.wards)
            for gone in {_labels(ward) for ward in before} - {_labels(one) for one in self._wards}:
                self._health.remove(*gone)
            known = {ward.key for ward in self._wards if self._has(ward.venue)}
            open_ones = [one for one in self._book.rescues() if one.state is RescueState.OPEN]
            self._left = [one for one in open_ones if one.ward not in known]
            self._read = version
        await self._follow(self._left, nursery)
        for name in dict.fromkeys(ward.venue for ward in self._wards):
            wards = [ward for ward in self._wards if ward.venue == name]
            try:
                await self._venue(name, wards, nursery)
            except (RemoteFault, ValueError) as fault:
                for ward in wards:
                    self._trouble(ward, str(fault))
                if isinstance(fault, ValueError):  # the chain answers: what is under way goes on
                    begun = [rescue for ward in wards for rescue in self._open(ward)]
                    await self._follow(begun, nursery)

    async def _follow(self, rescues: list[Rescue], nursery: trio.Nursery) -> None:
        """Follow what was begun for accounts that are guarded no longer, or cannot be judged."""
        for rescue in rescues:
            there = rescue.crossing.destination if rescue.crossing else rescue.sends[-1].chain
            if there in self._chains:  # else until its endpoints are in keeper.toml again
                with suppress(RemoteFault):
                    head = (await self._chains[there].head()).ref
                    await self._under_way.follow(rescue, head, nursery)

    async def _venue(self, name: str, wards: list[GuardedAccount], nursery: trio.Nursery) -> None:
        place = self.place(name)
        head = (await place.market.chain.head()).ref
        if head == self._heads.get(name):
            return
        await self._read_costs(place, head)
        healths = await place.market.healths([ward.owner for ward in wards], head)
        missed = False
        for health, ward in sorted(zip(healths, wards, strict=True), key=lambda one: one[0]):
            seen = self._seen.setdefault(ward.key, KnownAccount())
            self._health.labels(*_labels(ward)).set(health / 10**6)
            far = health >= max(seen.choice.begin_ppm, 10**6) * FAR_PPM // 10**6
            if far and trio.current_time() - seen.looked < CALM_S and not self._open(ward):
                continue
            try:
                await self._look(ward, place, head, nursery)
            except (RemoteFault, ValueError) as fault:
                self._trouble(ward, str(fault))
                missed |= isinstance(fault, RemoteFault)
                continue
            seen.looked, seen.trouble = trio.current_time(), ""
        if not missed:  # else it is looked at again, and not only in the next block
            self._heads[name] = head

    def _open(self, ward: GuardedAccount) -> list[Rescue]:
        return [rescue for rescue in self._book.rescues(ward) if rescue.state is RescueState.OPEN]

    def _trouble(self, ward: GuardedAccount, text: str) -> None:
        seen = self._seen.setdefault(ward.key, KnownAccount())
        if seen.trouble != text:
            log.warning("guard_waits", account="0x" + ward.owner.hex(), error=text)
        seen.trouble = text

    # one account

    async def _look(
        self, ward: GuardedAccount, place: GuardedVenue, head: BlockRef, nursery: trio.Nursery
    ) -> None:
        seen = self._seen[ward.key]
        for rescue in self._open(ward):
            await self._under_way.follow(rescue, head, nursery)
        position, ready = await self._study(ward, place, head)
        seen.going = going(self._book.rescues(ward), self._under_way.where, int(self._clock()))
        means = [one.means for one in ready]
        seen.choice = decide(ward.wish, position, seen.pace, means, seen.going)
        if seen.choice.means is None:
            if position.health_ppm >= seen.choice.begin_ppm:
                seen.told = None
            return
        chosen = ready[means.index(seen.choice.means)]
        await self._begin(ward, position, seen, chosen, nursery)

    async def _study(
        self, ward: GuardedAccount, place: GuardedVenue, head: BlockRef
    ) -> tuple[Position, list[PreparedSource]]:
        """Return a position as it is at a block, and what could lower its debts."""
        seen, now_s = self._seen[ward.key], int(self._clock())
        seen.position = position = await place.market.position(ward.owner, head, now_s)
        if now_s - seen.past_s >= PAST_S:
            parts = (*position.debts, *position.collaterals)
            past = await place.market.past([part.token for part in parts], head)
            seen.pace, seen.past_s = position_pace(position, past), now_s
        everybody = self._book.rescues()
        ready = await self._purse.means(
            ward, position, place.market, self._book.order(ward), place.router, self._costs,
            promised(everybody, self._under_way.where, now_s),
        )  # fmt: skip
        mine = [rescue for rescue in everybody if rescue.ward == ward.key]
        rests = {way: resting(mine, way, now_s) for way in RescueMethod}
        late = dict.fromkeys(stuck(everybody, self._under_way.where, now_s), LATE)
        leaving = departing(everybody, self._under_way.where, now_s)
        return position, [
            replace(
                one,
                means=replace(
                    one.means,
                    rests=one.means.rests
                    or late.get(one.bridge)
                    or (LEAVING if one.leaves in leaving else rests[one.means.way]),
                    seconds=max(one.means.seconds, took_s(everybody, one.bridge, one.crossing)),
                ),
            )
            for one in ready
        ]

    async def explain(self, ward: GuardedAccount) -> Explained:
        """Return what is known of an account, and what would be done at lower prices.

        Raises:
            RemoteFault: a chain cannot be asked.
            ValueError: there is no such venue, or its contracts are others.
        """
        place = self.place(ward.venue)
        head = (await place.market.chain.head()).ref
        seen = self._seen.setdefault(ward.key, KnownAccount())
        await self._read_costs(place, head)
        position, ready = await self._study(ward, place, head)
        means, falls = [one.means for one in ready], []
        for fall in FALLS_PPM:
            lower = replace(position, health_ppm=after_fall(position.health_ppm, fall))
            choice = decide(ward.wish, lower, seen.pace, means, PendingActions())
            falls.append((fall, lower.health_ppm, choice))
        now = decide(ward.wish, position, seen.pace, means, PendingActions())
        account = self._purse.account
        return Explained(position, seen.pace, tuple(means), now, tuple(falls), account)

    async def _begin(
        self,
        ward: GuardedAccount,
        position: Position,
        seen: KnownAccount,
        ready: PreparedSource,
        nursery: trio.Nursery,
    ) -> None:
        """Write a rescue down, then send it; outside live mode, tell it once."""
        choice, live = seen.choice, self._mode is Mode.LIVE
        if not live and seen.told is ready.means.way:
            return
        sends = await ready.sends(choice.amount)
        there = sends[0].chain
        one = Rescue(
            secrets.token_bytes(32), ward.key, ready.means.way, choice.amount,
            position.health_ppm, choice.why, int(self._clock()), ready.means.seconds, sends,
            (await self._chains[there].head()).timestamp + LIFE_S,
            self._fee_cap(there, position.at_stake), ready.bridge, ready.crossing, ready.works,
            ready.place[1] if ready.place else b"",
        )  # fmt: skip
        account = "0x" + ward.owner.hex()
        log.info("guard", account=account, mode=self._mode.value, why=choice.why)
        if not live:
            seen.told = ready.means.way
            said = f"mode {self._mode.value}: nothing was sent"
            one = one.ended(RescueState.TOLD, one.began_s, said)
        await trio.to_thread.run_sync(self._book.put, one)
        if live:
            self._under_way.begin(one, nursery, new=True)

    # what gas costs

    def _fee_cap(self, chain: ChainId, value: int) -> int:
        """Return the most wei that a transaction may cost for which so many µUSD are at stake."""
        return self._costs.wei(chain, min(value, MOST_FEE))

    async def _read_costs(self, place: GuardedVenue, head: BlockRef) -> None:
        """Read now and then what gas costs on all chains, and coins where a venue tells that."""
        fresh = trio.current_time() - self._costs_at < COSTS_S
        if fresh and head.chain in self._costs.coins:
            return
        self._costs_at, prices = trio.current_time(), dict(self._costs.prices)
        coins = {**self._costs.coins, head.chain: await place.market.coin_price(head)}
        others = {one.market.chain.id: one.market for one in self._places.values()}
        for chain, port in self._chains.items():
            with suppress(RemoteFault, ValueError):  # the price before goes on
                market = await port.fees()
                prices[chain] = market.base + market.tip
                if chain != head.chain and chain in others:
                    coins[chain] = await others[chain].coin_price((await port.head()).ref)
        self._costs = GasPrices(prices, coins)

    # telling

    @property
    def account(self) -> bytes:
        """Where the funds for rescues are, on every chain."""
        return self._purse.account

    def watched(self) -> list[tuple[GuardedAccount, KnownAccount]]:
        """Return every account under guard, with what is known of it."""
        return [(ward, self._seen.get(ward.key, KnownAccount())) for ward in self._wards]

    def rescues(self) -> list[Rescue]:
        """Return what was done for all accounts, oldest first."""
        return self._book.rescues()

    def status(self) -> list[dict[str, Any]]:
        """Return what /status shows of every account."""
        return [self._row(ward) for ward in self._wards]

    def _row(self, ward: GuardedAccount) -> dict[str, Any]:
        seen = self._seen.get(ward.key, KnownAccount())
        health = seen.position.health_ppm if seen.position else None
        return {
            "account": ward.owner,
            "venue": ward.venue,
            "health": None if health is None else ratio(health),
            "begins_at": ratio(seen.choice.begin_ppm),
            "holds_s": seen.pace.holds_s(health) if health else None,
            "says": seen.choice.why,
            "advice": seen.position.advice if seen.position else "",
            "open": [rescue.why for rescue in self._open(ward)],
            "trouble": seen.trouble,
        }


def _labels(ward: GuardedAccount) -> tuple[str, str]:
    """Return how Prometheus tells an account from others."""
    return "0x" + ward.owner.hex(), ward.venue
