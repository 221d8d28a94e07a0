"""The input of a backtest on orders: a user's choices, and the flow that a trial reads."""

from dataclasses import dataclass
from pathlib import Path

import msgspec

from keeper.common.routing_limits import RoutingLimits
from policies.api import Gas
from policies.data.orders import PastOrder

ONLY_ON_ORDERS = "--orders, --filling and --fee-ppm are for routing and filling policies"
FILLER, ROUTER = "filling policy", "routing policy"
"""The role of the keeper's own policy that is not the tested one. The others are rivals."""


@dataclass(frozen=True, slots=True)
class RoutingOptions:
    """A user's choices for a backtest on orders.

    Args:
        file: a table of orders; None: invented ones.
        filling: the filling policy beside a routing policy, optionally with `@setting=value`;
            empty: the home's, or the built-in one.
        fee_ppm: each order's fee as a share of its amount; None: the file's, or 0.2 %.
        limits: a keeper's home or keeper.toml, whose policies, settings, limits and bridges apply.
    """

    file: Path | str | None = None
    filling: str = ""
    fee_ppm: int | None = None
    limits: Path | str | None = None


class SimulatedBridge(msgspec.Struct, frozen=True):
    """A bridge that never fails. The defaults are those of `keeper bridge add cctp`."""

    name: str = "CCTP"
    ceiling_ppm: int = 1_400
    """The fee for which a transfer must allow."""
    fee_ppm: int = 100
    """The fee that the bridge takes."""
    fee_fixed: int = 0
    p95_s: int = 30
    security: int = 3
    is_attested: bool = True
    """Whether the keeper waits for the origin's finality, and then delivers the transfer itself."""
    chains: tuple[int, ...] = ()
    """The chains that it joins; none: all."""


class OrderFlow(msgspec.Struct, frozen=True):
    """Orders, oldest first, each chain's gas, and the terms on which a keeper moves its funds."""

    orders: tuple[PastOrder, ...]
    gas: tuple[Gas, ...]
    limits: RoutingLimits = RoutingLimits()
    bridges: tuple[SimulatedBridge, ...] = (SimulatedBridge(),)
    skips_rounds: bool = True
    """Whether idle rounds are left out. Without that, a day takes seconds."""

    @property
    def chains(self) -> tuple[int, ...]:
        """The chains on which the keepers hold funds."""
        return tuple(row.chain for row in self.gas)

    def save(self, path: Path) -> None:
        """Write the flow for `load`."""
        path.write_bytes(msgspec.msgpack.encode(self))


def load(path: Path | str) -> OrderFlow:
    """Return a saved flow."""
    return msgspec.msgpack.decode(Path(path).read_bytes(), type=OrderFlow)
