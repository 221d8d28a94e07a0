"""The input of a routing backtest: a user's choices, and the flow that a policy's process reads."""

from dataclasses import dataclass
from pathlib import Path

import msgspec

from keeper.common.files import parse_toml, read_text
from keeper.common.routing_limits import RoutingLimits
from keeper.common.sections import section_of
from policies.data.orders import PastOrder

ONLY_ON_ORDERS = "--orders, --filling, --fee-ppm and --home are for routing and filling policies"


@dataclass(frozen=True, slots=True)
class RoutingOptions:
    """A user's choices for a routing backtest.

    Args:
        file: a table of orders; None: invented ones.
        filling: the name of the filling policy, optionally with `@setting=value`.
        fee_ppm: each order's fee as a share of its amount; None: the file's, or 0.2 %.
        limits: a keeper.toml whose `[routing]` and CCTP section apply; None: the defaults.
    """

    file: Path | str | None = None
    filling: str = ""
    fee_ppm: int | None = None
    limits: Path | str | None = None


class SimulatedBridge(msgspec.Struct, frozen=True):
    """CCTP between all chains. The defaults are those of `keeper bridge add cctp`."""

    ceiling_ppm: int = 1_400
    """The fee that policies see, because a transfer must allow for it."""
    fee_ppm: int = 100
    """The fee that Circle takes."""
    p95_s: int = 30


class OrderFlow(msgspec.Struct, frozen=True):
    """Orders, oldest first, and the terms on which a keeper moves its funds."""

    orders: tuple[PastOrder, ...]
    chains: tuple[int, ...]
    limits: RoutingLimits = RoutingLimits()
    bridge: SimulatedBridge = SimulatedBridge()
    skips_rounds: bool = True
    """Whether rounds become rarer while nothing happens. Without that, a day takes seconds."""

    def save(self, path: Path) -> None:
        """Write the flow for `load`."""
        path.write_bytes(msgspec.msgpack.encode(self))


def load(path: Path | str) -> OrderFlow:
    """Return a saved flow."""
    return msgspec.msgpack.decode(Path(path).read_bytes(), type=OrderFlow)


def read_limits(path: Path) -> tuple[RoutingLimits, SimulatedBridge]:
    """Return the section `[routing]` of a keeper.toml, and the terms of its CCTP bridge.

    Raises:
        OSError: it cannot be read.
        ValueError: it has neither section, or one is invalid.
    """
    try:
        file = parse_toml(read_text(path))
        sections = msgspec.convert(file.get("bridges", {}), dict[str, dict[str, object]])
        cctp = next((row for row in sections.values() if row.get("kind") == "cctp"), {})
        if "routing" not in file and not cctp:
            raise ValueError("it has neither the section [routing] nor a CCTP bridge")
        usual = SimulatedBridge()
        ceiling_ppm = msgspec.convert(cctp.get("fee_ppm", usual.ceiling_ppm), int)
        p95_s = msgspec.convert(cctp.get("p95_s", usual.p95_s), int)
        if not (usual.fee_ppm <= ceiling_ppm < 1_000_000 and 0 < p95_s <= 86_400):
            raise ValueError(
                f"the backtest needs a bridge with a fee_ppm of at least {usual.fee_ppm}, which is"
                " Circle's fee, and a p95_s of at most a day"
            )
        limits = section_of(msgspec.convert(file.get("routing", {}), dict), RoutingLimits)
    except (ValueError, msgspec.ValidationError) as error:
        raise ValueError(f"{path}: {error}") from error
    return limits, SimulatedBridge(ceiling_ppm, usual.fee_ppm, p95_s)
