"""Test whether an exchange would take the order that reduces a leg, without placing one.

Each test runs in a task of its own, and ends in one of three ways:

| result     | the leg                     | the test is repeated after |
| it passes  | can be reduced              | `PASSED_S`                 |
| a refusal  | cannot, for `REFUSAL_S`     | `RETRY_S`                  |
| no verdict | stays as it was             | `RETRY_S`                  |

A refusal therefore stops reductions only while the exchange keeps repeating it. A leg without a
recent pass has a warning, which lowers its group's status. The other side is then reduced by one
slice, and further only after this leg has followed.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass

import structlog
import trio

from keeper.common.errors import RemoteFault
from keeper.guard.margin.venue import VenueContext
from keeper.venues.exchanges.base import RETRY_S, Exchange, ExchangeOrder, OrderTest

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


@dataclass(slots=True)
class _TestState:
    """The last verdict, and the `error` of a later test. The times are on the monotonic clock.

    `verdict_at` is None until a live keeper has started the test.
    """

    refusal: str = ""
    verdict_at: float | None = None
    error: str = ""
    due_at: float = -math.inf

    def verdict(self, now: float) -> LegVerdict:
        if self.verdict_at is None:
            return LegVerdict()
        age_s = now - self.verdict_at
        if age_s < (REFUSAL_S if self.refusal else PASS_VALID_S):
            return LegVerdict(self.refusal)
        if self.refusal:
            return LegVerdict(warning=f"no order test has passed since a refusal ({self.refusal})")
        cause = f" ({self.error})" if self.error else ""
        return LegVerdict(warning=f"no order test has passed recently{cause}")


class OrderTests:
    """The tests of one API key. Only a live keeper sends them. Commands read its stored results."""

    def __init__(self, context: VenueContext, exchange: Exchange, key_id: str) -> None:
        self._context, self._exchange, self._key_id = context, exchange, key_id
        self._states: dict[str, _TestState] = {}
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
        for state in self._states.values():
            state.due_at = min(state.due_at, trio.current_time())

    async def verdicts(self, orders: Mapping[Leg, ExchangeOrder]) -> dict[Leg, LegVerdict]:
        """Start the tests that are due, and return the verdict of each leg that has tests."""
        now, states, late = trio.current_time(), [], []
        for leg, order in orders.items():
            for name, test in self._exchange.order_tests(order).items():
                key = f"test {self._key_id} {leg[0].hex()} {leg[1]} {name}"
                states.append((leg, state := self._state(key)))
                if self._context.live and state.verdict_at is None:
                    state.verdict_at = -math.inf
                    self._context.store.cache_response(key, 0, "")  # commands then warn too
                if self._context.live and self._nursery is not None and state.due_at <= now:
                    ended = trio.Event()
                    late += [ended] * (now - state.due_at > RETRY_S)
                    state.due_at = now + PASSED_S
                    self._nursery.start_soon(self._run_test, key, test, ended)
        with trio.move_on_after(LATE_TEST_WAIT_S):
            for ended in late:
                await ended.wait()
        verdicts: dict[Leg, LegVerdict] = {}
        for leg, state in states:
            old, new = verdicts.get(leg, LegVerdict()), state.verdict(now)
            warning = "; ".join(dict.fromkeys(filter(None, (old.warning, new.warning))))
            verdicts[leg] = LegVerdict(new.refusal or old.refusal, warning)
        return verdicts

    def _state(self, key: str) -> _TestState:
        if key not in self._states:
            state = self._states[key] = _TestState()
            if stored := self._context.store.cached_response(key):
                at, state.refusal = stored
                state.verdict_at = trio.current_time() - abs(self._context.clock() - at)
        return self._states[key]

    async def _run_test(self, key: str, test: OrderTest, ended: trio.Event) -> None:
        state, passed = self._states[key], False
        try:
            state.refusal = await test()
            state.verdict_at, state.error, passed = trio.current_time(), "", not state.refusal
            if state.refusal:  # the market's rules may have changed
                self._exchange.doubt("market")
            self._context.store.cache_response(key, self._context.clock(), state.refusal)
        except Exception as error:
            expected = isinstance(error, RemoteFault)
            state.error = error.detail if isinstance(error, RemoteFault) else "internal error"
            log.debug("order_untested", error=str(error), exc_info=not expected)
        if not passed:
            state.due_at = trio.current_time() + RETRY_S
        ended.set()
