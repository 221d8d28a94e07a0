"""Read the keeper that a backtest on orders judges from its keeper.toml."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import msgspec

from keeper.common.routing_limits import RoutingLimits
from keeper.common.sections import section_of
from keeper.common.storage.files import parse_toml, read_text
from keeper.common.units import PPM
from policies.api import Kind
from policies.backtest.routing.flow import SimulatedBridge
from policies.data.market_names import USD_ASSETS
from policies.sandbox.discovery import spec_of
from policies.sandbox.process import PolicySpec

_CCTP = SimulatedBridge()
_OPTIMISTIC = 1


class _BridgeSection(msgspec.Struct, frozen=True):
    kind: str
    asset: str = "USDC"
    fee_ppm: int = _CCTP.ceiling_ppm
    fee_fixed: int = 0
    p95_s: int = _CCTP.p95_s
    chains: dict[int, Any] = {}


class _KeeperToml(msgspec.Struct, frozen=True):
    policies: dict[str, str] | None = None
    policy: dict[str, Any] = {}
    routing: dict[str, Any] | None = None
    bridges: dict[str, _BridgeSection] | None = None


@dataclass(frozen=True, slots=True)
class JudgedKeeper:
    """A keeper's choices. The defaults are those of a newcomer to a devnet.

    Args:
        policies: the filling and the routing policy with their settings, if it runs them.
        settings: the sections `[policy.KIND]`.
        limits: the section `[routing]`.
        bridges: those that the backtest simulates.
        notes: sentences on the others.
    """

    policies: Mapping[Kind, PolicySpec]
    settings: Mapping[str, Any] = field(default_factory=dict)
    limits: RoutingLimits = field(default_factory=RoutingLimits)
    bridges: tuple[SimulatedBridge, ...] = (_CCTP,)
    notes: tuple[str, ...] = ()

    def configured(self, spec: PolicySpec, kind: Kind) -> PolicySpec:
        """Return a policy with the keeper's settings under its own, if the keeper runs it."""
        own = self.policies.get(kind) or spec_of(kind.value, self.settings.get(kind))
        if own.target != spec.target:
            return spec
        return replace(spec, config={**own.config, **spec.config})


def read_keeper(home: Path | str | None) -> JudgedKeeper:
    """Return the keeper of a home or of a keeper.toml, or the default one.

    A file without `[policies]` gets the built-in filler, and if it also has no bridges, CCTP.

    Raises:
        LookupError: it names an unknown policy.
        OSError: it cannot be read.
        ValueError: a section is invalid, or none concerns orders.
    """
    if home is None:
        return JudgedKeeper({Kind.FILLING: spec_of("filling")})
    path = Path(home, "keeper.toml") if Path(home).is_dir() else Path(home)
    try:
        file = msgspec.convert(parse_toml(read_text(path)), _KeeperToml, str_keys=True)
        if file == _KeeperToml():
            raise ValueError("it has no policies, no bridges and no section [routing]")
        names = {"filling": "filling"} if file.policies is None else file.policies
        policies = {
            kind: spec_of(names[kind], file.policy.get(kind), home=path.parent)
            for kind in (Kind.FILLING, Kind.ROUTING)
            if kind in names
        }
        limits = section_of(file.routing or {}, RoutingLimits)
        if file.policies is None and file.bridges is None:
            return JudgedKeeper(policies, file.policy, limits)
        bridges = {name: _simulated(name, one) for name, one in (file.bridges or {}).items()}
    except (ValueError, msgspec.ValidationError) as error:
        raise ValueError(f"{path}: {error}") from error
    notes = tuple(
        f"The bridge {name} is left out, because only dollars on CCTP and Across are simulated."
        for name, bridge in bridges.items()
        if bridge is None
    )
    return JudgedKeeper(policies, file.policy, limits, tuple(filter(None, bridges.values())), notes)


def _simulated(name: str, section: _BridgeSection) -> SimulatedBridge | None:
    if section.kind not in ("cctp", "across") or section.asset.upper() not in USD_ASSETS:
        return None
    least_ppm = _CCTP.fee_ppm if section.kind == "cctp" else 0
    if not (least_ppm <= section.fee_ppm < PPM and 0 < section.p95_s <= 86_400):
        raise ValueError(
            f"the bridge {name} needs a fee_ppm of at least {least_ppm}, and a p95_s of at most a"
            " day"
        )
    chains = tuple(sorted(section.chains))
    if section.kind == "cctp":
        return SimulatedBridge(ceiling_ppm=section.fee_ppm, p95_s=section.p95_s, chains=chains)
    return SimulatedBridge(  # a node offers Across's relayers the whole ceiling
        "Across", section.fee_ppm, section.fee_ppm, max(0, section.fee_fixed), section.p95_s,
        _OPTIMISTIC, is_attested=False, chains=chains,
    )  # fmt: skip
