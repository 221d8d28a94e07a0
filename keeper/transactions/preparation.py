"""Simulate requests and read the fees and the nonce for them, sharing reads between callers."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

import trio

from keeper.chain.port import Call, Chain, Simulation
from keeper.chain.preflight import Preflight, preflight
from keeper.chain.sequence import in_sequence
from keeper.common.errors import RemoteFault
from keeper.common.schedule import Backoff
from keeper.transactions.lifecycle import MAX_IN_FLIGHT
from keeper.transactions.request import TransactionRequest

_MAX_CONCURRENT_PREFLIGHTS = 2
"""The limit on one account's concurrent preflights. Later callers queue and share the next one."""
_BACKOFF = Backoff(0.5, 10)
"""From the second failed preflight of a function in a row, its callers get that fault without a
request for a pause that doubles. A preflight is ten calls or more, and callers retry at once."""
STALL_S = 15.0
"""A sender is stalled once a call has had no preflight, or a task has been overdue or has had an
obstacle, for this long."""


@dataclass(frozen=True, slots=True)
class PreparedTransaction:
    """The data that is needed to sign one request.

    Args:
        state: the head, the fees and the nonce.
        simulation: the request's simulation, or the fault that prevented it.
        done: the view call in the request's `effect` shows that it has already been executed.
        at: the trio time at which this was read.
        sequence_gas: the estimate for the request and its dependent calls together; 0 if it has
            none, or if they could not be estimated.
    """

    state: Preflight
    simulation: Simulation | RemoteFault
    done: bool
    at: float
    sequence_gas: int = 0


@dataclass(slots=True, eq=False)
class _PreparationRequest:
    request: TransactionRequest
    dependents: Sequence[TransactionRequest]
    result: PreparedTransaction | RemoteFault | None = None
    answered: trio.Event = field(default_factory=trio.Event)


@dataclass(frozen=True, slots=True)
class _FailedPreflights:
    """The preflights of one function that have failed in a row. The times are trio's."""

    fault: RemoteFault
    since: float
    last_at: float
    count: int

    @property
    def pause_s(self) -> float:
        return _BACKOFF.pause_s(self.count - 1) if self.count > 1 else 0

    def is_recent(self, now: float) -> bool:
        return now < self.last_at + self.pause_s + _BACKOFF.max_s


class Preparer:
    """Prepares the requests of one account on one chain."""

    def __init__(self, chain: Chain, sender: bytes) -> None:
        self._chain, self._sender = chain, sender
        self._queue: list[_PreparationRequest] = []
        self._slots = trio.Semaphore(_MAX_CONCURRENT_PREFLIGHTS)
        self._failures: dict[bytes, _FailedPreflights] = {}
        """By contract and selector."""

    @property
    def stall(self) -> str:
        """Return why a call that is still requested has long had no preflight, or nothing."""
        now = trio.current_time()
        for failed in self._failures.values():
            if failed.is_recent(now) and failed.last_at - failed.since >= STALL_S:
                return f"a transaction cannot be prepared: {failed.fault.detail}"
        return ""

    async def prepare_batch(
        self,
        requests: Sequence[TransactionRequest],
        dependents: Mapping[bytes, Sequence[TransactionRequest]] | None = None,
    ) -> tuple[Preflight, dict[bytes, PreparedTransaction]]:
        """Prepare these requests with one preflight.

        `dependents` maps a request's key to the calls that are sent directly after it.

        Raises:
            RemoteFault: the chain cannot be read.
        """
        # `in_sequence` combines calls into one that simulates them in order, by a state override.
        sequences = {
            request.key: in_sequence(self._sender, map(self._call, (request, *later)))
            for request in requests
            if (later := (dependents or {}).get(request.key))
        }
        calls = [*map(self._call, requests), *sequences.values()]
        effects = {
            request.key: request.effect for request in requests if request.effect is not None
        }
        views = [Call(effect.to, effect.data) for effect in effects.values()]
        state = await preflight(self._chain, self._sender, calls, views)
        gas = {  # a sequence's output is empty if the endpoint ignores state overrides
            key: estimate.gas
            for key, estimate in zip(sequences, state.simulations[len(requests) :], strict=True)
            if isinstance(estimate, Simulation) and estimate.ok and any(estimate.output)
        }
        state = replace(state, simulations=state.simulations[: len(requests)])
        done = {
            key
            for (key, effect), view in zip(effects.items(), state.views, strict=True)
            if view.ok and view.output == effect.expect
        }
        now = trio.current_time()
        return state, {
            request.key: PreparedTransaction(
                state, simulation, request.key in done, now, gas.get(request.key, 0)
            )
            for request, simulation in zip(requests, state.simulations, strict=True)
        }

    def _call(self, request: TransactionRequest) -> Call:
        return Call(request.to, request.data, self._sender, request.value)

    async def prepare(
        self, request: TransactionRequest, dependents: Sequence[TransactionRequest] = ()
    ) -> PreparedTransaction:
        """Prepare a request in one preflight with those of concurrent callers.

        Raises:
            RemoteFault: the chain cannot be read.
        """
        function, now = request.to + request.data[:4], trio.current_time()
        self._failures = {key: one for key, one in self._failures.items() if one.is_recent(now)}
        last = self._failures.get(function)
        if last is not None and now < last.last_at + last.pause_s:
            raise RemoteFault(last.fault.culprit, last.fault.reason, last.fault.detail)
        result = await self._in_turn(request, dependents)
        fault = result if isinstance(result, RemoteFault) else result.simulation
        if isinstance(fault, RemoteFault):
            since, count = (last.since, last.count + 1) if last else (now, 1)
            self._failures[function] = _FailedPreflights(fault, since, trio.current_time(), count)
        else:
            self._failures.pop(function, None)
        if isinstance(result, RemoteFault):
            raise result
        return result

    async def _in_turn(
        self, request: TransactionRequest, dependents: Sequence[TransactionRequest]
    ) -> PreparedTransaction | RemoteFault:
        while True:
            waiter = _PreparationRequest(request, dependents)
            self._queue.append(waiter)
            try:
                async with self._slots:
                    if waiter in self._queue:
                        await self._serve()
            finally:
                if waiter in self._queue:
                    self._queue.remove(waiter)
                    waiter.answered.set()
            await waiter.answered.wait()
            if waiter.result is not None:  # otherwise the task that served it was cancelled
                return waiter.result

    async def _serve(self) -> None:
        served, self._queue = self._queue[:MAX_IN_FLIGHT], self._queue[MAX_IN_FLIGHT:]
        try:
            dependents = {waiter.request.key: waiter.dependents for waiter in served}
            _, prepared = await self.prepare_batch(
                [waiter.request for waiter in served], dependents
            )
            for waiter in served:
                waiter.result = prepared[waiter.request.key]
        except RemoteFault as fault:
            for waiter in served:
                waiter.result = fault
        finally:
            for waiter in served:
                waiter.answered.set()
