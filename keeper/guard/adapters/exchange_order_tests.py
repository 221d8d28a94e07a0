"""Test whether an exchange would take the order that reduces a leg, without placing one.

Each test runs in a task of its own, and ends in one of three ways:

| result     | the leg                     | the test is repeated after |
| it passes  | can be reduced              | `PASSED_S`                 |
| a refusal  | cannot, for `REFUSAL_S`     | `DOUBTED_S`                |
| no verdict | stays as it was             | `DOUBTED_S`                |

A refusal therefore stops reductions only while the exchange keeps repeating it. A leg without a
recent pass has a warning, which lowers its group's status. The other side is then reduced by one
slice, and further only after this leg has followed.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial

import structlog
import trio

from keeper.common.errors import RemoteFault, UnreachableError
from keeper.common.observed import Observed
from keeper.common.schedule import Backoff
from keeper.guard.margin.venue import VenueContext
from keeper.venues.exchanges.base import DOUBTED_S, Exchange, ExchangeOrder, OrderTest

log = structlog.get_logger(__name__)

PASSED_S, REFUSAL_S = 300, 60
PASS_VALID_S = PASSED_S + 25
"""How long a pass counts. One lost answer and its retry fit into the difference."""
LATE_TEST_WAIT_S = 1
"""How long a reading waits for tests that are late, such as the first after a start or an outage.
The other side of a group could otherwise be reduced on that reading. It waits for no other test."""
Leg = tuple[bytes, str]
"""An account's key, and the id of the source that reduces it."""


@dataclass(frozen=True, slots=True)
class LegVerdict:
    """Why a leg cannot be reduced, and why it is not known that it can. Both may be empty."""

    refusal: str = ""
    warning: str = ""


def _verdict(result: Observed[str]) -> LegVerdict:
    """Return what follows from a test's last result, which is a refusal or an empty string."""
    if (refusal := result.value) is None:  # no live keeper has started the test
        return LegVerdict()
    if result.age_s < (REFUSAL_S if refusal else PASS_VALID_S):
        return LegVerdict(refusal)
    if refusal:
        return LegVerdict(warning=f"no order test has passed since a refusal ({refusal})")
    cause = f" ({result.schedule.failure})" if result.schedule.failure else ""
    return LegVerdict(warning=f"no order test has passed recently{cause}")


class OrderTests:
    """The tests of one API key. Only a live keeper sends them. Commands read its stored results."""

    def __init__(self, context: VenueContext, exchange: Exchange, key_id: str) -> None:
        self._context, self._exchange, self._key_id = context, exchange, key_id
        self._tests: dict[str, OrderTest] = {}
        self._results: dict[str, Observed[str]] = {}
        self._nursery: trio.Nursery | None = None

    async def run(self) -> None:
        """Let `verdicts` start tests, until cancelled."""
        try:
            async with trio.open_nursery() as self._nursery:
                await trio.sleep_forever()
        finally:
            self._nursery = None

    def repeat(self) -> None:
        """Have the next reading start all tests."""
        for result in self._results.values():
            result.doubt()

    async def verdicts(self, orders: Mapping[Leg, ExchangeOrder]) -> dict[Leg, LegVerdict]:
        """Start the tests that are due, and return the verdict of each leg that has tests."""
        results, late = [], []
        for leg, order in orders.items():
            for name, test in self._exchange.order_tests(order).items():
                key = f"test {self._key_id} {leg[0].hex()} {leg[1]} {name}"
                self._tests[key] = test
                results.append((leg, result := self._result(key)))
                every_s = DOUBTED_S if result.value or result.schedule.failure else PASSED_S
                if self._context.live and self._nursery and result.schedule.is_due(every_s):
                    ended = trio.Event()
                    late += [ended] * (result.schedule.idle_s > every_s + DOUBTED_S)
                    self._nursery.start_soon(_refresh, result, every_s, ended)
        with trio.move_on_after(LATE_TEST_WAIT_S):
            for ended in late:
                await ended.wait()
        verdicts: dict[Leg, LegVerdict] = {}
        for leg, result in results:
            old, new = verdicts.get(leg, LegVerdict()), _verdict(result)
            warning = "; ".join(dict.fromkeys(filter(None, (old.warning, new.warning))))
            verdicts[leg] = LegVerdict(new.refusal or old.refusal, warning)
        return verdicts

    def _result(self, key: str) -> Observed[str]:
        if key not in self._results:
            store, now_s = self._context.store, self._context.clock()
            if self._context.live and store.cached_response(key) is None:
                store.cache_response(key, 0, "")  # an old pass, so commands warn too
            result = self._results[key] = Observed(
                partial(self._run_test, key), retry=Backoff(DOUBTED_S, DOUBTED_S)
            )
            refusal, age_s = store.recall(key, now_s)
            if refusal is not None or self._context.live:  # the disk may be full
                result.restore(refusal or "", min(age_s, now_s))
                result.doubt()
        return self._results[key]

    async def _run_test(self, key: str) -> str:
        try:
            refusal = await self._tests[key]()
        except Exception as error:
            expected = isinstance(error, RemoteFault)
            log.debug("order_untested", error=str(error), exc_info=not expected)
            cause = error.detail if isinstance(error, RemoteFault) else "internal error"
            raise UnreachableError(cause) from error
        if refusal:  # the market's rules may have changed
            self._exchange.doubt("market")
        self._context.store.cache_response(key, self._context.clock(), refusal)
        return refusal


async def _refresh(result: Observed[str], every_s: float, ended: trio.Event) -> None:
    await result.refresh(every_s)
    ended.set()
