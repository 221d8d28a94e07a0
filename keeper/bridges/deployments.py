"""The base class of bridges that have a deployment on each chain.

An end is the bridge's contracts on one chain.
"""

from collections.abc import Iterable
from typing import Protocol

from keeper.bridges.port import Crossing, LaneTiming, crossings_between
from keeper.common.bridge_class import BridgeClass
from keeper.common.units import ChainId


class Deployment(Protocol):
    """A bridge's deployment on one chain."""

    @property
    def chain(self) -> ChainId:
        """The chain."""

    @property
    def token(self) -> bytes:
        """The asset's token there."""


class DeployedBridge[End: Deployment]:
    """One asset over two or more chains.

    Args:
        asset: its symbol.
        ends: its deployments.
        verifier: the party that secures the bridge, 32 bytes.
        timing: its advertised transfer times.
        security: its trust model.
    """

    def __init__(
        self,
        asset: bytes,
        ends: Iterable[End],
        verifier: bytes,
        timing: LaneTiming,
        security: BridgeClass,
    ) -> None:
        self.asset, self.verifier, self.timing, self.security = asset, verifier, timing, security
        self._deployments = {end.chain: end for end in sorted(ends, key=lambda end: end.chain)}

    @property
    def deployments(self) -> tuple[End, ...]:
        """Return all ends, by chain."""
        return tuple(self._deployments.values())

    def deployment(self, chain: ChainId) -> End:
        """Return the deployment on a chain.

        Raises:
            KeyError: the bridge has no deployment for this asset on the chain.
        """
        return self._deployments[chain]

    def crossings(self) -> tuple[Crossing, ...]:
        """Return every ordered pair of chains."""
        return crossings_between(self._deployments, self.asset)

    def tokens(self, crossing: Crossing) -> tuple[bytes, bytes]:
        """Return the token that leaves on the origin and the one that arrives."""
        origin, destination = self._pair(crossing)
        return origin.token, destination.token

    def _pair(self, crossing: Crossing) -> tuple[End, End]:
        return self._deployments[crossing.origin], self._deployments[crossing.destination]
