"""Keep the owner's page open throughout a life, and compare each statement with the member's.

keepers_health_ppm   against the health by which the member judges the account at that time
health_ppm           against the member's health once those changes are final, at the same price
"""

import re
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any
from unittest.mock import patch

from keeper.common.errors import FlowkeeperError
from keeper.common.legs import LegKind
from keeper.common.units import PPM
from keeper.snapshot.competition.tasks import task_size
from keeper.snapshot.decisions import Context
from keeper.snapshot.reports import answers
from keeper.snapshot.reports.agreement import ENDANGERED_PPM
from keeper.trader import Client
from tests.support.faults import clock
from tests.support.trader_lives.checker import HEALTH_TOLERANCE, UNKNOWN_KEYS, Checker
from tests.support.trader_lives.owner import Owner
from tests.support.trader_lives.world import TICK_S, World

PAUSE_S = 3 * TICK_S
"""The page is read this often, if the account or the price has changed."""
GRACE_S = 5 * TICK_S
"""The member learns of an event after a block, a report and a sealed view."""
SAME_PRICE = 0.0004
_OPENING = re.compile(r"open: ([\d.]+) (\S+) on chain \d+ at \$([\d.]+)")


@dataclass(frozen=True, slots=True)
class Reading:
    """The result of `show`, with the counts of the account's changes, and the feeds' median."""

    time: float
    shown: Mapping[str, Any]
    changes: int
    price: float
    unfinal: int

    @property
    def is_marked(self) -> bool:
        """Whether it says that it counts a charge which is not final."""
        return any("charge" in text for text in self.shown["warnings"])


class Watcher:
    """Reads the account with one client, as the page does."""

    def __init__(self, world: World, owner: Owner, checker: Checker) -> None:
        self._world, self._owner, self._checker = world, owner, checker
        self._judged: list[tuple[float, float | None]] = []
        """The time of each view, and the health by which the member judged the account."""
        self.open_requests = 0
        """The loans and withdrawals in progress. `health_ppm` counts them only once served."""
        self.is_eager = False
        """Whether it also reads while neither the account nor the price changes."""
        self._unjudged: list[Reading] = []
        self._unfinal: list[Reading] = []

    async def run(self) -> None:
        """Watch until cancelled."""
        with self._recording_views():
            await self._owner.use(self._read_on)

    @contextmanager
    def _recording_views(self) -> Iterator[None]:
        def recorded(context: Context, skipped: Iterable[bytes], charges: answers.Charges) -> Any:
            self._judged.append((clock.now(), _health(context, self._owner.account, charges)))
            return answers.with_answers(context, skipped, charges)

        with patch.object(task_size, "with_answers", recorded):
            yield

    def _read_on(self, client: Client) -> None:
        last = None
        while True:
            time.sleep(PAUSE_S)
            self._compare_judged()
            if not (self._is_served() and self._checker.sizes()):
                continue
            began, state = clock.now(), self._state()
            if state == last and not self.is_eager:
                continue
            try:
                shown = client.show().json()
            except FlowkeeperError as error:
                is_excused = clock.now() > began + GRACE_S  # time was skipped
                self._checker.require(is_excused, "Truth", f"show fails: {error}")
                continue
            is_known = not any(shown.get(key) for key in UNKNOWN_KEYS)
            if is_known and self._is_served() and state == self._state():
                self._unjudged.append(reading := Reading(began, shown, *state))
                if began > self._world.answers_mined_at:  # otherwise it may have the older price
                    last = state
                    self._unfinal += [reading] * bool(reading.unfinal and not self.open_requests)

    def begin_request(self) -> None:
        """Note a loan or a withdrawal, which no earlier reading could foresee."""
        self.open_requests += 1
        self._unfinal = []

    def _is_served(self) -> bool:
        """Return whether honest keepers answer. `Life.compare` judges the other times."""
        is_honest = all(url.conduct == "honest" for url in self._world.urls)
        return is_honest and self._world.member.process is not None

    def _state(self) -> tuple[int, float, int]:
        checker = self._checker
        return checker.changes(), self._world.median_answer(), checker.changes(unfinal=True)

    def _compare_judged(self) -> None:
        while self._unjudged and self._unjudged[0].time + GRACE_S < clock.now():
            reading = self._unjudged.pop(0)
            near = [view for view in self._judged if abs(view[0] - reading.time) <= GRACE_S]
            truths = [health for _, health in near if health is not None]
            shown = reading.shown["keepers_health_ppm"]
            # Without a later view, the member was stopped before it could learn the same.
            is_known = truths and near[-1][0] >= reading.time + GRACE_S - 2 * TICK_S
            if not is_known or not (shown or len(truths) == len(near)):
                continue
            # Members report no answers of an account that is far from liquidation.
            is_unreported = reading.unfinal and max(truths) * PPM >= ENDANGERED_PPM
            if not (is_unreported and (not shown or shown > max(truths) * PPM)):
                self._compare("the page's keepers_health_ppm", reading, shown, *truths)
            elif _has_one_change(reading) and (final := reading.shown["health_ppm"]):
                bounds = *truths, final / PPM, max(truths) * _opening_factor(reading)
                self._compare("the page's keepers_health_ppm", reading, shown, *bounds)

    async def compare_final(self, health: float) -> list[tuple[Reading, float]]:
        """Judge the readings that promised the member's present health; return their errors.

        A loss that keepers have collected since in ether or coins has raised that health by the
        haircut, so such a reading only must not be higher.
        """
        legs = (await self._checker.sealed())["legs"]
        changes, price, unfinal = self._state()
        due = [
            one
            for one in self._unfinal
            if one.changes == changes - unfinal and abs(one.price / price - 1) <= SAME_PRICE
        ]
        self._unfinal = [one for one in self._unfinal if one.changes > changes - unfinal]
        for one in due:
            truths = (0, health) if _has_paid_since(one, legs) else (health,)
            self._compare("the page's health_ppm", one, one.shown["health_ppm"], *truths)
        return [(one, (one.shown["health_ppm"] or 0) / PPM / health - 1) for one in due]

    def _compare(self, name: str, reading: Reading, shown: int | None, *truths: float) -> None:
        if reading.is_marked and (shown or 0) / PPM < min(truths) * (1 - HEALTH_TOLERANCE):
            self._checker.note(f"{name} is lower than the member's, and is marked")
        else:
            source = f"{name} of {(clock.now() - reading.time) / 60:.1f} min ago"
            self._checker.compare_health(source, shown, *truths)


def _has_paid_since(reading: Reading, legs: Sequence[Mapping[str, Any]]) -> bool:
    """Return whether the member's legs hold less ether or fewer coins than a reading."""
    rows = (*reading.shown["balances"], *reading.shown["coins"])
    return any(
        sum(leg["size"] for leg in legs if leg["market"] == token)
        < sum(row["deposited"] for row in rows if row["token"] == token) * (1 - SAME_PRICE)
        for token in ("WETH", "BTC")
    )


def _has_one_change(reading: Reading) -> bool:
    """Return whether `health_ppm` bounds the keepers' health, which omits changes that lower it."""
    kinds = [event["kind"] for event in reading.shown["in_flight"]]
    changes = [kind for kind in kinds if kind not in ("credit", "order")]
    return changes in (["deposit"], ["trade"]) and not reading.shown["requests"]


def _opening_factor(reading: Reading) -> float:
    """Return the factor by which an unfinal opening's gain can raise the keepers' health.

    Members count that gain, and not the opening's margin.
    """
    shown, gain = reading.shown, 0.0
    prices = {held["market"]: held["price_e8"] / 10**8 for held in shown["positions"]}
    for event in shown["in_flight"]:
        if found := _OPENING.match(event["text"].replace(",", "")):
            size, market, price = found.groups()
            gain += float(size) * abs(prices[market] - float(price)) * PPM
    return shown["equity_uusd"] / max(shown["equity_uusd"] - gain, 1) if gain else 1


def _health(context: Context, account: bytes, charges: answers.Charges) -> float | None:
    """Return the health with the reported answers, which the rules count once it is below 1."""
    book = context.book
    if keys := [key for key in context.unfinalized.facts if key[2] == account in context.legs]:
        legs = answers._answered(context, account, keys, charges)
        book = answers._improved(book, {account: legs})
    held = book.legs.get(account, ())
    if not any(leg.kind is LegKind.PERP and leg.size for leg in held):
        return None
    return context.engine.margin(context.engine.rows(held)).health_ppm / PPM
