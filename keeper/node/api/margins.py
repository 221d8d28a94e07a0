"""`/margins`: every margin of the newest sealed view, with the keys of the owners.

Whoever asks for one account names it; whoever takes all of them tells nothing. The answer is made
once a view, and only when somebody asks.
"""

from collections.abc import Callable

from keeper.flows.standing.margin_table import sheet_text
from keeper.node.api.owner_keys import OwnerKeyStore
from keeper.node.api.snapshots import SnapshotRoutes
from keeper.web.server import Response


class MarginsRoute:
    """The route.

    Args:
        owners: whose keys are known.
        shown: the certified snapshots; None while there is no committee.
    """

    def __init__(self, owners: OwnerKeyStore, shown: Callable[[], SnapshotRoutes | None]) -> None:
        self._owners, self._shown = owners, shown
        self._made: tuple[object, Response] | None = None

    def route(self, _: str) -> Response:
        """Return the answer."""
        shown = self._shown()
        sealed = None if shown is None else shown.sealed
        if self._made is None or self._made[0] is not sealed:
            sheet = None if shown is None else shown.sheet(self._owners.owners)
            if sheet is None:
                return Response(b'{"error": "no view with margins is sealed here yet"}', 404)
            self._made = (sealed, Response(sheet_text(sheet).encode()))
        return self._made[1]
