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

    _paid_until = 0.0

    def execute(self, request: HttpRequest, call: Any, head: int) -> Any:
        """Return the result of one call, or raise `NodeError`."""
        units = PLAN.price(call["method"])
        paid_until = max(self._paid_until, clock.now()) + units / PLAN.units_per_s
        if paid_until > clock.now() + PLAN.burst_s:
            code, text = PLAN.rate_error
            raise NodeError(text, code)
        self._paid_until = paid_until
        if call["method"] == "eth_getLogs":
            ends = (call["params"][0].get(name, "latest") for name in ("fromBlock", "toBlock"))
            first, last = (head if end == "latest" else int(end, 16) for end in ends)
            if (blocks := last - first + 1) > PLAN.log_range:
                raise NodeError(f"range {blocks} exceeds limit of {PLAN.log_range}", -32602)
        return super().execute(request, call, head)
