"""A trader that runs an earlier release's client in its own process, on its parent's virtual time.

Start it with `_baseline.started`. It may import only what that release has.
"""

import json
import time
from collections.abc import Callable
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener

from greenlet import getcurrent, greenlet

from keeper.trader import Client


class ReleasedTrader:
    """Protects an account of anvil's. Each method returns the next pause in seconds, or None."""

    def __init__(self, network: str, owner: str, rpc: dict[int, str], folder: str) -> None:
        self._rpc, self._now = rpc, time.time()
        self._command = greenlet()
        clocks: dict[str, Callable[..., Any]] = {
            "time": lambda: self._now,
            "monotonic": lambda: self._now,
            "sleep": lambda seconds: getcurrent().parent.switch(seconds),
        }
        vars(time).update(clocks)
        self._client = Client(network, address=owner, wallet=self._send, rpc=rpc, state_dir=folder)

    def protect(self, now: float, level: str, duration: str) -> float | None:
        """Begin `protect --reduce`."""

        def run() -> None:
            self._client.execute(
                self._client.plan_protection(level, reduce=True, duration=duration)
            )

        self._command = greenlet(run)
        return self.resume(now)

    def resume(self, now: float) -> float | None:
        """Continue after a pause."""
        self._now = now
        pause: float | None = self._command.switch()
        return pause

    def _send(self, transaction: dict[str, Any], _: str) -> str:
        fields = {key: transaction[key] for key in ("from", "to", "data")} | {"gas": hex(10**6)}
        call = {"jsonrpc": "2.0", "id": 1, "method": "eth_sendTransaction", "params": [fields]}
        request = Request(self._rpc[transaction["chainId"]], json.dumps(call).encode())
        with build_opener(ProxyHandler({})).open(request) as response:
            return str(json.load(response)["result"])
