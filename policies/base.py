"""Base classes for short policies. Authors import them from `policies.api`.

    class Keen(LiquidationPolicy):
        def bid(self, quote, view):
            return quote.profit * 99 // 100

A subclass chooses a price or a balance. The checks, sizes, costs and steps are those of the
built-in policy of its kind, whose limits it inherits as settings. What it puts into the dictionary
`self.memory` is there at the next view, also after a restart.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from typing import Annotated, Any, ClassVar, Self, TypeVar, cast, get_type_hints

import msgspec

from keeper.common.units import PPM, symbol
from policies.closer import Closer, CloserConfig
from policies.filling import Filling, FillingConfig, OrderQuote, bid_on_orders
from policies.interface.decisions import Act, Decision
from policies.interface.policy import Manifest
from policies.interface.view import MarketView
from policies.lib.bids import Bid
from policies.lib.memory import WithMemory, store_memory_of
from policies.liquidation import TaskQuote, bid_on_tasks
from policies.routing import Routing, RoutingConfig, refill

_Config = TypeVar("_Config", bound=msgspec.Struct)


class _Declared(msgspec.Struct, frozen=True):
    """A setting in the body of a class: its annotated type and its default."""

    annotation: Any
    default: Any


def setting[Value: (bool, int, float, str)](
    default: Value, description: str, *, ge: float | None = None, le: float | None = None
) -> Value:
    """Declare a setting in the body of a policy's class. The policy reads it as `self.NAME`.

    It has the type of its default, and changes without a restart of the node.

    Args:
        default: the value unless the operator or a sweep gives another.
        description: what `keeper policy schema` shows.
        ge: the lowest value.
        le: the highest value.
    """
    meta = msgspec.Meta(
        ge=ge, le=le, description=description, extra_json_schema={"updatable": True}
    )
    return cast("Value", _Declared(Annotated[type(default), meta], default))


def _settings_of(config: type[msgspec.Struct], names: Iterable[str]) -> dict[str, _Declared]:
    hints, defaults = get_type_hints(config, include_extras=True), config()
    return {name: _Declared(hints[name], getattr(defaults, name)) for name in names}


def _struct(owner: str, settings: Mapping[str, _Declared], *bases: type) -> type[msgspec.Struct]:
    for name, declared in settings.items():
        try:
            msgspec.convert(declared.default, declared.annotation)
        except (msgspec.ValidationError, TypeError) as error:
            raise ValueError(f"the setting {name} of {owner} is invalid: {error}") from None
    fields = [(name, one.annotation, one.default) for name, one in settings.items()]
    return msgspec.defstruct(
        f"{owner}Config", fields, bases=bases or None, frozen=True, forbid_unknown_fields=True
    )


def _manifest_like(built_in: Manifest, without: Sequence[str]) -> Manifest:
    """Return a built-in policy's manifest, without the settings that a subclass replaces."""
    names = [name for name in built_in.config.__struct_fields__ if name not in without]
    config = _struct(built_in.kind.title(), _settings_of(built_in.config, names))
    return msgspec.structs.replace(built_in, config=config)


class _BasePolicy(WithMemory, ABC):
    """Derives a subclass's manifest from its settings and the keywords of its class statement.

    A class attribute with the name of an inherited setting changes that setting's default.
    """

    manifest: ClassVar[Manifest]

    def __init_subclass__(cls, **manifest_fields: Any) -> None:
        inherited, settings = cls.manifest.config, {}
        for name, value in vars(cls).items():
            if isinstance(value, _Declared):
                settings[name] = value
            elif name in inherited.__struct_fields__:
                settings[name] = _Declared(_settings_of(inherited, [name])[name].annotation, value)
        config = _struct(cls.__name__, settings, inherited) if settings else inherited
        cls.manifest = msgspec.structs.replace(cls.manifest, config=config, **manifest_fields)
        store_memory_of(cls)

    def __new__(cls, config: Any = None, *_: Any, **__: Any) -> Self:
        """Apply the settings, because a subclass's `__init__` need not call `super()`."""
        policy = super().__new__(cls)
        if isinstance(config, cls.manifest.config):
            _BasePolicy.__init__(policy, config)
        return policy

    def __init__(self, config: Any = None) -> None:
        self.config = config or self.manifest.config()
        vars(self).update(msgspec.structs.asdict(self.config))

    @abstractmethod
    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Return decisions on the view, and the state for the next one."""

    def _limits(self, built_in: type[_Config]) -> _Config:
        """Return the settings of a built-in policy, with this policy's values."""
        own = msgspec.structs.asdict(self.config)
        return built_in(**{name: own[name] for name in built_in.__struct_fields__ if name in own})


class LiquidationPolicy(_BasePolicy):
    """Bids for liquidations. A subclass implements `bid`."""

    manifest: ClassVar[Manifest] = _manifest_like(Closer.manifest, ("bid_share_ppm", "min_profit"))
    fixed_bids = setting(False, "Bid fixed amounts, instead of shares of a bonus that can change.")

    @abstractmethod
    def bid(self, quote: TaskQuote, view: MarketView) -> Bid:
        """Return the µUSD to bid for a task. A reason or None declines it.

        On a network, the bid keeps its share of the bonus: if the bonus doubles before the award,
        so does the bid. With the setting `fixed_bids`, a win costs at most this amount. Either bid
        is lowered to the bonus, and to what the free bond covers.
        """

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Return one decision per open task."""
        limits = self._limits(CloserConfig)
        decisions, state = bid_on_tasks(view, lambda quote: self.bid(quote, view), limits, state)
        if getattr(self.config, "fixed_bids", False):  # a subclass may have its own manifest
            decisions = [
                msgspec.structs.replace(one, fixed=True) if isinstance(one, Act) else one
                for one in decisions
            ]
        return decisions, state


class FillingPolicy(_BasePolicy):
    """Bids for cross-chain orders. A subclass implements `bid`."""

    manifest: ClassVar[Manifest] = _manifest_like(
        Filling.manifest, ("least_profit", "least_profit_ppm", "rescue_ppm")
    )

    @abstractmethod
    def bid(self, quote: OrderQuote, view: MarketView) -> Bid:
        """Return the rebate in µUSD to offer for an order. A reason or None declines it."""

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Return one decision per open order."""
        limits = self._limits(FillingConfig)
        return bid_on_orders(view, lambda quote: self.bid(quote, view), limits), state


class RoutingPolicy(_BasePolicy):
    """Moves this keeper's funds between chains. A subclass implements `targets`."""

    manifest: ClassVar[Manifest] = _manifest_like(
        Routing.manifest,
        ("floor", "weight_ppm", "holding_ppm_per_day", "reserve_ppm", "order_value"),
    )
    refill_ppm = setting(950_000, "Refill a balance below this share of its target.", ge=0, le=PPM)

    @abstractmethod
    def targets(self, view: MarketView) -> Mapping[tuple[int, Any], float]:
        """Return the amount to hold by (chain, asset), in the asset's smallest unit.

        An asset is its symbol, as text or as in the view. A balance without a target is spare.
        """

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Return one decision per balance that is too far below its target."""
        targets = {
            (chain, symbol(asset) if isinstance(asset, str) else asset): max(0, int(amount))
            for (chain, asset), amount in self.targets(view).items()
        }
        return refill(view, targets, self.refill_ppm, self._limits(RoutingConfig)), state
