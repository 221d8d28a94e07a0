"""Wait out a service's outage in the middle of a command, so that the user need not start again.

    step fails ─▶ pause ─▶ only its failed request again ─ answered ─▶ the step again
                    ▲                  └ fails ─┬ after a minute ─▶ the step's own error
                    └───────────────────────────┘

A failed request causes no wait if its step succeeds in another way. Nor does a command wait before
any endpoint has answered it, or for a service that it has never been able to connect to.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TypeVar

import trio

from keeper.chain.rpc import HttpStatusError
from keeper.common.errors import RemoteFault, UnreachableError
from keeper.common.reasons import Reason

T = TypeVar("T")
PAUSES_S = (2, 8, 20, 32)
"""They outlast a limit per minute or the restart of a node, with few requests."""
_PROBE_S = 10
"""The time for one probe, which an endpoint's rate limiter would otherwise repeat for minutes."""
_MAX_REPEATS = 2
"""A step that keeps failing while its request is answered has another problem."""
_FINAL = (Reason.REVERTED, Reason.TX_REFUSED)


@dataclass(frozen=True, slots=True)
class FailedRequest:
    """A request that may succeed later. `probe` makes it again, and raises if it still fails."""

    service: str
    fault: RemoteFault
    probe: Callable[[], Awaitable[object]]
    is_search: bool = False
    """An endpoint may always refuse a search of its logs, and still serve all other requests."""

    @property
    def subject(self) -> str:
        """The service, or its logs, that a command gives up after waiting in vain."""
        return f"the logs of {self.service}" if self.is_search else self.service

    @property
    def retry_after_s(self) -> float:
        """The pause that the service has asked for, or 0."""
        return getattr(self.fault, "retry_after_s", None) or 0


@dataclass(slots=True)
class Outages:
    """The services that one command has reached or given up. `report` tells the user of a wait."""

    report: Callable[[str], None]
    answered: set[str] = field(default_factory=set)
    given_up: set[str] = field(default_factory=set)
    """A command waits in vain only once for each service."""

    def may_end(self, failed: FailedRequest) -> bool:
        """Return whether a failure is worth a wait."""
        fault = failed.fault
        has_no_connection = fault.reason is Reason.ENDPOINT_DOWN and not (
            isinstance(fault, HttpStatusError) or fault.retry_after_s or is_timeout(fault)
        )
        return (
            (failed.service in self.answered if has_no_connection else bool(self.answered))
            and self.given_up.isdisjoint((failed.service, failed.subject))
            and failed.retry_after_s <= max(PAUSES_S)
        )

    async def wait(self, failures: list[FailedRequest], pauses_s: Iterator[float]) -> bool:
        """Return whether one of a step's failed requests is answered before the pauses end."""
        newest = {failed.service: failed for failed in failures if self.may_end(failed)}
        ends_at = trio.current_time() + sum(PAUSES_S)
        for least_s in pauses_s if newest else ():
            pause_s = max(least_s, *(failed.retry_after_s for failed in newest.values()))
            causes = "; ".join(f"{name} fails: {one.fault}" for name, one in newest.items())
            self.report(f"warning: {causes}; trying again in {pause_s:.0f} s")
            await trio.sleep(pause_s)
            is_last = trio.current_time() >= ends_at
            for failed in newest.values():
                with suppress(RemoteFault), _set(_failures, []), trio.move_on_after(_PROBE_S):
                    await failed.probe()
                    return True
            if is_last:
                break
        self.given_up.update(failed.subject for failed in newest.values())
        return False


_outages = ContextVar[Outages | None]("outages", default=None)
_failures = ContextVar[list[FailedRequest] | None]("failed_requests", default=None)


@contextmanager
def _set(variable: ContextVar[T], value: T) -> Iterator[None]:
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)


@contextmanager
def waiting_out(outages: Outages | None) -> Iterator[None]:
    """Let `outlasting` wait within this context, unless `outages` is None."""
    with _set(_outages, outages):
        yield


def is_timeout(fault: RemoteFault) -> bool:
    """Return whether a request got no answer in time."""
    return fault.detail.startswith("no answer in") or "no answer within" in str(fault)


def failed_requests() -> list[FailedRequest]:
    """Return the list to which the running step's failed requests are added."""
    failures = _failures.get()
    return [] if failures is None else failures


async def outlasting(
    step: Callable[[], Awaitable[T]], has_gap: Callable[[T], object] = lambda _: False
) -> T:
    """Run a step that is safe to repeat, and again after an outage that failed it or left a gap."""
    outages, pauses_s = _outages.get(), iter(PAUSES_S)
    if outages is None:
        return await step()
    for _ in range(_MAX_REPEATS):
        failures: list[FailedRequest] = []
        try:
            with _set(_failures, failures):
                result = await step()
        except (RemoteFault, UnreachableError, ValueError) as error:
            is_final = isinstance(error, RemoteFault) and error.reason in _FINAL
            if is_final or not await outages.wait(failures, pauses_s):
                raise
        else:
            if not (has_gap(result) and await outages.wait(failures, pauses_s)):
                return result
    with _set(_failures, []):  # an enclosing step does not wait for these failures again
        return await step()
