"""Repeat a command's step while a service fails, so that the user need not start again.

    step fails ─▶ 1 s ─▶ the step again ─ fails ─▶ warning ─▶ pause ─▶ the step again
                                                      ▲                   │ fails
                                                      └─ budget left ─────┴─▶ the step's own error

A step is work that is safe to repeat. All steps of a command share one budget for their pauses.
No step waits for a chain that has never answered the command, for a host that accepts no
connection, or for a request that the service does not support. A repeat makes all requests of its
step again, so a step is repeated only when its last failed read works, or at the end.
"""

import math
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.provider_limits import NEEDS_COOLDOWN
from keeper.chain.rpc import Request, Rpc, RpcError
from keeper.common.errors import Failure, RemoteFault, UnreachableError
from keeper.common.formatting import chain_name
from keeper.common.reasons import Reason
from keeper.common.units import ChainId

PAUSES_S = (2, 8, 20, 32)
"""They outlast a limit per minute or the restart of a node, with few repeats."""
BUDGET_S = float(sum(PAUSES_S))
_FIRST_REPEAT_S = 1.0
"""Gateways fail a request now and then, so the first repeat needs no warning and no budget."""
_NO_PROBES = "eth_send", "eth_getBlockByHash"
"""A send has an effect, and a block that a reorg has removed never comes back."""
_NO_RESPONSE = (Failure.UNREACHABLE, Failure.UNANSWERED)
_VERDICTS = (Reason.REVERTED, Reason.TX_REFUSED)
"""The chain has judged the call or the transaction, so the service has not failed."""


def may_pass(fault: RemoteFault) -> bool:
    """Return whether the same request can succeed later."""
    return fault.failure is not Failure.UNSUPPORTED and fault.reason not in _VERDICTS


@dataclass(slots=True)
class _Requests:
    """The requests of one attempt at a step. Any of a chain's endpoints can serve a request."""

    asked: set[tuple[ChainId, str]] = field(default_factory=set)
    served: set[tuple[ChainId, str]] = field(default_factory=set)
    reads: list[dict[tuple[ChainId, str], Callable[[], Awaitable[Any]]]] = field(
        default_factory=list
    )
    """For each batch, the functions that make its requests again."""

    @property
    def failed_chains(self) -> set[ChainId]:
        return {chain for chain, _ in self.asked - self.served}

    async def still_fails(self) -> bool:
        """Probe the last failed batch, and return whether a read fails again."""
        failed = [batch for batch in self.reads if not batch.keys() <= self.served]
        if not failed or not self.served:  # the repeat itself is as cheap
            return False
        for key in [key for key in failed[-1] if key not in self.served]:
            try:
                await failed[-1][key]()
            except RemoteFault as fault:
                if isinstance(fault, RpcError) and fault.refusal not in (None, *NEEDS_COOLDOWN):
                    return False  # a repeat may ask for other blocks
            if key not in self.served:
                return True
        return False


_requests = ContextVar[_Requests | None]("requests_of_step", default=None)


class Steps:
    """The steps of one command. `report` tells the user of a wait."""

    def __init__(self, report: Callable[[str], None]) -> None:
        self.answered: set[ChainId] = set()
        """The chains that have served a request. A gateway serves `eth_chainId` without a node."""
        self.waits_for_errors_after: float = math.inf
        """How many chains must have served until any chain's error response counts as an answer."""
        self._silent: set[ChainId] = set()
        """The chains that have served nothing, although a step has asked them twice."""
        self._report, self._left_s, self._waited_until = report, BUDGET_S, -math.inf
        self._given_up: list[BaseException] = []
        """The errors of steps that have ended. An enclosing step does not repeat for them."""

    async def run[T](
        self,
        work: Callable[[], Awaitable[T]],
        has_gap: Callable[[T], object] = lambda _: False,
        *,
        chain: ChainId | None = None,
        waits: bool = True,
    ) -> T:
        """Return the result of a step.

        Args:
            work: the step.
            has_gap: whether a result lacks a part. The step is then repeated if a request failed.
            chain: the chain that the step reads, if it is only one.
            waits: whether to go on after the first repeat.
        """
        wait, failed, is_repeat = self.waiter(), set[ChainId](), False

        async def pauses(cause: object, fault: RemoteFault | None) -> bool:
            nonlocal is_repeat
            is_cooling_down = is_repeat and not requests.asked
            if not (may_pass(fault) if fault else requests.failed_chains or is_cooling_down):
                return False
            if fault and (fault.retry_after_s or 0) > BUDGET_S:
                return False
            failed.update(requests.failed_chains if chain is None else [chain])
            has_answered = bool(self.answered & failed) or self._has_responded(fault)
            is_hopeless = bool(failed & self._silent) or (
                fault is not None and fault.failure is Failure.UNREACHABLE
            )
            if (is_hopeless and not has_answered) or self._is_spent:
                return False
            if not is_repeat:
                is_repeat = True
                await trio.sleep(_FIRST_REPEAT_S)
                return True
            self._silent |= failed - self.answered
            names = " and ".join(map(chain_name, sorted(failed)))
            is_worth_waiting = waits and (has_answered if failed else bool(self.answered))
            text = f"{names} fails: {cause}" if names else str(cause)
            return is_worth_waiting and await wait(text)

        async def repeats(cause: object, fault: RemoteFault | None) -> bool:
            goes_on = is_paused = await pauses(cause, fault)
            is_reorg = fault is not None and fault.reason is Reason.MISSING_BLOCK
            while is_paused and not is_reorg and await requests.still_fails():
                is_paused = await pauses(cause, fault)
            return goes_on

        while True:
            token = _requests.set(requests := _Requests())
            try:
                result = await work()
            except (RemoteFault, UnreachableError, ValueError) as error:
                causes = list(_causes(error))
                fault = next((one for one in causes if isinstance(one, RemoteFault)), None)
                is_new = not any(one in self._given_up for one in causes)
                if not (is_new and await repeats(fault or error, fault)):
                    self._given_up.append(error)
                    raise
            else:
                if not (has_gap(result) and await repeats("a request was not served", None)):
                    return result
            finally:
                _requests.reset(token)

    def waiter(self) -> Callable[[str], Awaitable[bool]]:
        """Return a function that reports a cause and makes the next pause of one outage.

        It returns False instead once the budget is spent. The time between its calls is spent too,
        and outages at the same time spend it only once.
        """
        pauses_s, began = iter(PAUSES_S), math.inf

        async def wait(cause: str) -> bool:
            nonlocal began
            now = trio.current_time()
            began = min(began, now)
            self._spend(began, now)
            pause_s = min(next(pauses_s, 0), self._waited_until + self._left_s - now)
            if pause_s < _FIRST_REPEAT_S:
                return False
            self._spend(now, now + pause_s)
            self._report(f"warning: {cause}; trying again in {pause_s:.0f} s")
            await trio.sleep(pause_s)
            return True

        return wait

    def _has_responded(self, fault: RemoteFault | None) -> bool:
        is_response = fault is not None and fault.failure not in _NO_RESPONSE
        return is_response and len(self.answered) >= self.waits_for_errors_after

    @property
    def _is_spent(self) -> bool:
        return self._left_s < _FIRST_REPEAT_S and self._waited_until < trio.current_time()

    def _spend(self, since: float, until: float) -> None:
        self._left_s -= max(0.0, until - max(since, self._waited_until))
        self._waited_until = max(self._waited_until, until)


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    while error is not None:
        yield error
        error = error.__cause__


def _is_answer(method: str, result: Any) -> bool:
    """Return False for an empty result that the method cannot have."""
    if result is None:
        return method.startswith("eth_getTransaction")
    return result != [] or method in ("eth_getLogs", "eth_getBlockReceipts")


class WatchedEndpoint:
    """An endpoint that tells `Steps` which requests it has served. It repeats nothing."""

    def __init__(self, rpc: Rpc, chain: EvmChain, answered: set[ChainId]) -> None:
        self.name, self.run, self.aclose = rpc.name, rpc.run, rpc.aclose
        self._rpc, self._chain, self._answered = rpc, chain.id, answered
        self._endpoints = chain.endpoints

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        """Return the result of one call."""

        async def send() -> list[Any]:
            try:
                return [await self._rpc.call(method, params)]
            except RemoteFault as fault:
                return [fault]

        (result,) = await self._watch([(method, params)], send)
        if isinstance(result, RemoteFault):
            raise result
        return result

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        """Return results in order; a failed one is its `RpcError`."""
        return await self._watch(requests, lambda: self._rpc.batch(requests))

    async def _watch(
        self, requests: Sequence[Request], send: Callable[[], Awaitable[list[Any]]]
    ) -> list[Any]:
        step = _requests.get() or _Requests()
        keys = [(self._chain, repr(request)) for request in requests]
        step.asked.update(keys)
        if not any(method.startswith(_NO_PROBES) for method, _ in requests):
            again = (partial(self._endpoints.call, *request) for request in requests)
            step.reads.append(dict(zip(keys, again, strict=True)))
        results = await send()
        for key, (method, _), result in zip(keys, requests, results, strict=True):
            if isinstance(result, RemoteFault):
                if not may_pass(result):
                    step.served.add(key)
            elif _is_answer(method, result):
                step.served.add(key)
                if method != "eth_chainId":
                    self._answered.add(self._chain)
        return results
