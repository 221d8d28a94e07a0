"""`keeper doctor`: make each request to an endpoint a step, and report an outage that has ended.

An endpoint's refusal of a feature, such as old logs, causes no wait, because that refusal is the
result of a check.
"""

from collections.abc import Sequence
from typing import Any

from keeper.chain.rpc import RpcError, malformed
from keeper.common.errors import RemoteFault
from keeper.common.units import ChainId
from keeper.node.doctor.finding import Finding, warning
from keeper.transactions.sessions.session import Session

_BASIC_RESULTS = {
    "eth_call": str,
    "eth_estimateGas": str,
    "eth_feeHistory": dict,
    "eth_gasPrice": str,
    "eth_getBalance": str,
    "eth_getBlockByNumber": dict,
    "eth_getCode": str,
    "eth_getTransactionCount": str,
}
"""Every node serves these methods at its newest block, with a result of this type."""


class CheckedEndpoint:
    """The only endpoint of a session, so that neither failover nor the budget is shared."""

    def __init__(self, session: Session, chain: ChainId) -> None:
        self._session, self._chain, self._last_outage = session, chain, ""

    async def call(self, method: str, params: Sequence[Any]) -> Any:
        """Return the result of one call."""
        (endpoint,) = self._session.chain(self._chain).endpoints.health
        is_newest = not params or "latest" in params or "pending" in params
        expected = _BASIC_RESULTS.get(method) if is_newest else None
        faults: list[RemoteFault] = []

        async def request() -> Any:
            try:
                result = await endpoint.rpc.call(method, params)
                if expected and not isinstance(result, expected):
                    raise malformed(endpoint.rpc.name, f"no result of {method}")
            except RemoteFault as fault:
                if isinstance(fault, RpcError) and not (expected or fault.retry_after_s):
                    return fault
                faults.append(fault)
                raise
            return result

        result = await self._session.step(request, chain=self._chain)
        if isinstance(result, RpcError):
            raise result
        if faults:
            self._last_outage = f"{method} failed, and succeeded after a wait: {faults[0]}"
        return result

    def findings(self) -> list[Finding]:
        """Return a warning if an outage was waited out. One that lasts fails its own check."""
        if not self._last_outage:
            return []
        remedy = f"if this recurs, replace the endpoint in [chains.{self._chain}]"
        return [warning(f"chain_{self._chain}_outage", self._last_outage, remedy)]
