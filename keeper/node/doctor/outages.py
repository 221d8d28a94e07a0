"""`keeper doctor`: wait out an endpoint's outage in the middle of the checks, and report it.

Each request is a step of `outlasting`. An endpoint that has not served a block causes no wait. Nor
does its refusal of a feature, such as old logs, because that refusal is the result of a check.
"""

from collections.abc import Callable, Sequence
from typing import Any

from keeper.chain.rpc import Rpc, RpcError
from keeper.common.errors import RemoteFault
from keeper.common.units import ChainId
from keeper.guard.outages import FailedRequest, Outages, failed_requests, outlasting, waiting_out
from keeper.guard.retries import RESULT_TYPES, is_unsupported, outage_in
from keeper.node.doctor.finding import Finding, warning

_SERVICE = "an endpoint"
"""Its name in messages. The fault that follows it has the URL."""


class CheckedEndpoint:
    """One endpoint, without failover to the others. `report` tells the user of a wait."""

    def __init__(self, rpc: Rpc, report: Callable[[str], None]) -> None:
        self._rpc, self._outages = rpc, Outages(report)
        self._last_outage = ""

    async def call(self, method: str, params: Sequence[Any]) -> Any:
        """Return the result of one call."""
        faults: list[RemoteFault] = []

        async def request() -> Any:
            try:
                result = await self._rpc.call(method, params)
            except RemoteFault as error:
                result = error
            if fault := self._outage_in(method, params, result):
                faults.append(fault)
                failed_requests().append(FailedRequest(_SERVICE, fault, request))
                raise fault
            if isinstance(result, RemoteFault):
                raise result
            return result

        with waiting_out(self._outages):
            result = await outlasting(request)
        if method == "eth_getBlockByNumber":  # a gateway answers `eth_chainId` without its node
            self._outages.answered.add(_SERVICE)
        if faults:
            self._last_outage = f"{method} failed, and succeeded after a wait: {faults[0]}"
        return result

    def _outage_in(self, method: str, params: Sequence[Any], result: Any) -> RemoteFault | None:
        fault = result if isinstance(result, RemoteFault) else None
        if getattr(fault, "retry_after_s", None):
            return fault
        if method not in RESULT_TYPES or (fault and is_unsupported(fault)):
            return None
        if method == "eth_gasPrice" or "latest" in params or "pending" in params:
            return outage_in([(method, params)], [result], self._rpc.name)  # all nodes serve these
        return None if isinstance(fault, RpcError) else fault

    def findings(self, chain: ChainId) -> list[Finding]:
        """Return a warning if an outage was waited out. One that lasts fails its own check."""
        if not self._last_outage:
            return []
        remedy = f"if this recurs, replace the endpoint in [chains.{chain}]"
        return [warning(f"chain_{chain}_outage", self._last_outage, remedy)]
