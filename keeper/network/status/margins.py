"""Serve `/margins`: each account's equity and margin requirements, with its owner's public key.

The values are those of the latest sealed view. `keeper trade solvency` builds its anonymous proofs
of solvency from them. A client that requests all accounts does not reveal which one is its own. The
response is built on demand in short steps, and a large one is kept for a few seconds.
"""

from collections.abc import Callable

import trio

from keeper.flows.standing.margin_table import json_parts
from keeper.network.status.owner_keys import OwnerKeyStore
from keeper.network.status.snapshots import SnapshotRoutes
from keeper.web.server import Response

KEPT_BYTES_PER_S = 500_000
"""A response is kept for one second per this size: the table of 20,000 accounts for ten."""


class MarginsRoute:
    """The `/margins` route.

    Args:
        owners: the known public keys.
        snapshots: returns the latest snapshots; None while there is no committee.
    """

    def __init__(
        self, owners: OwnerKeyStore, snapshots: Callable[[], SnapshotRoutes | None]
    ) -> None:
        self._owners, self._snapshots = owners, snapshots
        self._response, self._kept_until = Response(b""), 0.0
        self._building = trio.Lock()

    async def route(self, _: str) -> Response:
        """Return the response."""
        async with self._building:
            if trio.current_time() >= self._kept_until:
                self._response = await self._build()
                kept_s = len(self._response.body) / KEPT_BYTES_PER_S
                self._kept_until = trio.current_time() + kept_s
            return self._response

    async def _build(self) -> Response:
        snapshots = self._snapshots()
        margins = None if snapshots is None else snapshots.sealed_margins()
        if margins is None:
            return Response(b'{"error": "no view with margins is sealed here yet"}', 404)
        parts = []
        for part in json_parts(*margins, self._owners.owners):
            parts.append(part.encode())
            await trio.lowlevel.checkpoint()
        return Response(b"".join(parts))
