"""The interface of sale routes.

A `RouteSource` proposes routes for a pair of tokens. The liquidator and the guard's unwind
(repaying a loan by selling its collateral) quote them and sell along the best. A route's calls run
in a sandbox contract that holds only the collateral to sell, and the calling contract reverts if
the proceeds are too low. A package adds a source with an entry point in the group
`keeper.sale_routes` that names a `SourceFactory`.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from keeper.venues.block_reader import BlockReader
from keeper.venues.swaps.uniswap_v3 import Dex

ENTRY_POINT_GROUP = "keeper.sale_routes"


@dataclass(frozen=True, slots=True)
class Swap:
    """One call of a sale.

    Args:
        token: what the call spends. The rest goes to the keeper, or in an unwind to the borrower.
        target, data: the call.
        amount_at: the offset in `data` of a word that is overwritten with the sandbox's balance of
            `token`; 0 leaves the data unchanged.
        spender: may take the token during the call; `target` by default.
    """

    token: bytes
    target: bytes
    data: bytes
    amount_at: int = 0
    spender: bytes = b""


class Route(Protocol):
    """One way to turn one token into another."""

    @property
    def name(self) -> str:
        """A short name for the status."""
        ...

    async def quote(self, sizes: Sequence[int], reader: BlockReader) -> Sequence[int]:
        """Return the proceeds of selling each size, in rising order; 0 where it cannot be sold."""
        ...

    async def swaps(self, amount: int, sandbox: bytes, sender: bytes) -> Sequence[Swap]:
        """Return the calls that sell about `amount` and leave the proceeds in the sandbox.

        Args:
            amount: the expected amount of collateral. The real amount can differ slightly.
            sandbox: the contract that makes the calls.
            sender: the account that sends the transaction.
        """
        ...


class RouteSource(Protocol):
    """Finds routes."""

    async def find(
        self, sold: bytes, bought: bytes, size: int, reader: BlockReader
    ) -> Sequence[Route]:
        """Return the routes worth quoting for a sale of about this size."""
        ...


SourceFactory = Callable[[Dex, Mapping[str, Any]], RouteSource]
"""Makes a source from the venue's Uniswap deployment and the source's table in `routes`.

It raises `ValueError` for wrong settings, and must not use the network.
"""
