"""Ask the bridges that take less than their ceiling for their current fees."""

from collections.abc import Sequence

import trio

from keeper.bridges.port import Bridge, Crossing
from keeper.bridges.services import Fetch, MeteredBridge, fetch_json

REFRESH_S, RETRY_S = 600.0, 30.0


class ExpectedFees:
    """The last fee that each lane's service has named. No round waits for a service."""

    def __init__(self, lanes: Sequence[tuple[Bridge, Crossing]], fetch: Fetch = fetch_json) -> None:
        self._lanes, self._fetch = lanes, fetch
        self._ppm: dict[tuple[bytes, Crossing], int] = {}
        self._due_at = dict.fromkeys(range(len(lanes)), -float("inf"))

    def ppm_of(self, bridge: bytes, crossing: Crossing) -> int | None:
        """Return the fee of a lane by its bridge's address, or None if only a ceiling is known."""
        return self._ppm.get((bridge, crossing))

    def refresh(self, nursery: trio.Nursery) -> None:
        """Start the requests that are due."""
        for at, (bridge, crossing) in enumerate(self._lanes):
            if isinstance(bridge, MeteredBridge) and self._due_at[at] <= trio.current_time():
                self._due_at[at] = trio.current_time() + RETRY_S
                nursery.start_soon(self._read, at, bridge, (bridge.address(crossing), crossing))

    async def _read(self, at: int, bridge: MeteredBridge, lane: tuple[bytes, Crossing]) -> None:
        if (ppm := await bridge.current_fee_ppm(lane[1], self._fetch)) is not None:
            self._ppm[lane], self._due_at[at] = ppm, trio.current_time() + REFRESH_S
