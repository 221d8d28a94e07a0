"""An endpoint with the limits of Alchemy's free plan on log ranges and compute units."""

from typing import Any

from keeper.devnet.flaky_rpc import profile
from tests.support.faults import clock
from tests.support.faults.anvil_client import NodeError
from tests.support.faults.services import Endpoint
from tests.support.faults.transport import HttpRequest

PLAN = profile.load("alchemy-free")


class FreePlanEndpoint(Endpoint):
    """Refuses the calls that exceed the plan."""

    log_range = PLAN.log_range
    _paid_until = 0.0
    _down_until = 0.0
    outage_after_send_s = 0.0
    """The time for which it fails after it has accepted the next transaction."""

    def execute(self, request: HttpRequest, call: Any, head: int) -> Any:
        """Return the result of one call, or raise `NodeError`."""
        if clock.now() < self._down_until:
            raise NodeError("service unavailable", -32603)
        if call["method"] == "eth_sendRawTransaction":
            self._down_until = clock.now() + self.outage_after_send_s
            self.outage_after_send_s = 0
        units = PLAN.price(call["method"])
        paid_until = max(self._paid_until, clock.now()) + units / PLAN.units_per_s
        if paid_until > clock.now() + PLAN.burst_s:
            code, text = PLAN.rate_error
            raise NodeError(text, code)
        self._paid_until = paid_until
        if call["method"] == "eth_getLogs":
            ends = (call["params"][0].get(name, "latest") for name in ("fromBlock", "toBlock"))
            first, last = (head if end == "latest" else int(end, 16) for end in ends)
            if (blocks := last - first + 1) > self.log_range:
                raise NodeError(f"range {blocks} exceeds limit of {self.log_range}", -32602)
        return super().execute(request, call, head)
