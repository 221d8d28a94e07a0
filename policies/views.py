"""Define the view and the schedule of each kind of policy.

    snapshot, block or simulator ─▶ MarketView ─▶ ViewFeed.next ─▶ the policy

The node, `check`, backtests and replays all pass their views through a `ViewFeed`. It removes the
fields that a node does not fill for the policy's kind, and adds the past prices that the manifest
asks for. A policy is called on every view, whether or not it holds work, but not more often than
its kind's `min_interval_ms`.
"""

from collections import deque
from collections.abc import Collection, Iterable, Mapping
from types import MappingProxyType

import msgspec

from policies.interface.frames import Ready
from policies.interface.policy import Kind
from policies.interface.view import MAX_HISTORY, MarketView, PastPrices
from policies.signals import SignalHistory

DEFAULT_STEP_MS = 60_000
"""The sampling step of prices while the policy asks for no history, so that a later one is warm."""
MAX_SAMPLED_MARKETS = 64
"""Markets with a history. Together they add at most 1.7 MB to a view."""
Sample = tuple[int, tuple[tuple[bytes, int], ...]]
"""(time in ms, (market, price) of every market)."""

_ALL = frozenset(MarketView.__struct_fields__)
_COMMON = frozenset(
    {"view", "now_ms", "seed", "prices", "gas", "breakers", "heads", "history", "signals"}
)
_BONDS = frozenset({"bond_free", "bond", "rival_bonds", "lock_ms"})
_EMPTY = MarketView(0, 0, 0)


class ViewDefinition(msgspec.Struct, frozen=True):
    """The views of one kind of policy.

    Args:
        fields: the fields of `MarketView` that a node fills.
        label: names these views in a node's record.
        min_interval_ms: the shortest time between two calls; 0: none.
    """

    fields: frozenset[str]
    label: str
    min_interval_ms: int = 0


DEFINITIONS: Mapping[Kind, ViewDefinition] = MappingProxyType(
    {
        Kind.LIQUIDATION: ViewDefinition(
            _COMMON | _BONDS | {"tasks", "accounts", "inventory", "depth", "auctions"}, ""
        ),
        Kind.DELEVERAGE: ViewDefinition(_COMMON | {"accounts", "inventory"}, "own"),
        # A round reads every bridge, and a transfer takes longer than this.
        Kind.ROUTING: ViewDefinition(
            _COMMON | {"inventory", "bridges", "orders", "accounts", "duties"}, "funds", 5_000
        ),
        Kind.FILLING: ViewDefinition(
            _COMMON | {"orders", "early_orders", "inventory", "bridges", "auctions"}, "orders"
        ),
        # A round reads the credit and the funding of every venue.
        Kind.HEDGING: ViewDefinition(
            _COMMON | {"venues", "accounts", "inventory"}, "hedging", 2_000
        ),
        Kind.PROTECTION: ViewDefinition(
            _COMMON | {"duties", "inventory", "bridges", "bond_free"}, "duties"
        ),
        Kind.OBSERVER: ViewDefinition(_ALL, ""),
    }
)
NOT_IN_NETWORK = frozenset({"depth"})
"""The network's own venues trade at the oracle's price, so they have no price impact."""
NOT_ON_VENUES = _BONDS | {"breakers", "auctions"}
"""A third-party venue has none of the network's bonds, circuit breakers and auctions."""


def unfilled(kind: Kind, names: Iterable[str], absent: Collection[str] = ()) -> str:
    """Return a sentence about the names that a node does not fill, or an empty string.

    `absent` are fields of the kind that the place where the policy runs does not have.
    """
    filled = DEFINITIONS[kind].fields.difference(absent)
    missing = [name for name in names if name not in filled]
    if not missing:
        return ""
    return (
        f"a {kind} policy gets no {', '.join(map(repr, missing))}{' here' if absent else ''};"
        f" its views hold {', '.join(sorted(filled))}"
    )


def has_work(view: MarketView) -> bool:
    """Return whether a view holds a task, an order or a duty in auction."""
    orders = view.orders or view.early_orders
    return bool(view.tasks or orders or any(duty.auctioned for duty in view.duties))


class ViewFeed:
    """Turns a sequence of views into those that one policy receives.

    The history holds the first prices seen in each step of the clock. A step without a view has no
    entry, so an outage shows as a gap in the times.
    """

    def __init__(self, ready: Ready | None = None, samples: Iterable[Sample] = ()) -> None:
        self.samples = deque(samples, maxlen=MAX_HISTORY)
        self.signals: SignalHistory | None = None
        """A backtest's outside signals. A node's views and recorded ones bring their own."""
        self._blank: dict[str, object] = {}
        self._points = self._interval_ms = 0
        self._step_ms = DEFAULT_STEP_MS
        self._history: tuple[PastPrices, ...] | None = None
        self._called_ms: int | None = None
        self._behind_since: int | None = None
        """The step since which the views are older than the newest sample."""
        if ready is not None:
            self.configure(ready)

    def configure(self, ready: Ready) -> None:
        """Serve the policy that has sent this description of itself."""
        definition = DEFINITIONS[ready.kind]
        self._blank = {name: getattr(_EMPTY, name) for name in _ALL - definition.fields}
        self._interval_ms, self._points = definition.min_interval_ms, ready.history
        self._step_ms = ready.history_step_s * 1000 if ready.history else DEFAULT_STEP_MS
        self._history = None

    def is_due(self, now_ms: int) -> bool:
        """Return whether a node would call the policy at this time. Only simulators need to ask."""
        return self._called_ms is None or now_ms - self._called_ms >= self._interval_ms

    def observe(self, at_ms: int, prices: Iterable[tuple[bytes, int]]) -> None:
        """Keep prices if they are the first of their step."""
        self._drop_future_samples(at_ms)
        if self.samples and at_ms // self._step_ms <= self.samples[-1][0] // self._step_ms:
            return
        if known := sorted({market: price for market, price in prices if price > 0}.items()):
            self.samples.append((at_ms, tuple(known[:MAX_SAMPLED_MARKETS])))
            self._history = None

    def _drop_future_samples(self, at_ms: int) -> None:
        """Drop samples that a wrong clock has dated ahead. One old view alone drops nothing."""
        step = at_ms // self._step_ms
        if not self.samples or step >= self.samples[-1][0] // self._step_ms:
            self._behind_since = None
        elif self._behind_since is None or step <= self._behind_since:
            self._behind_since = step
        else:
            while self.samples and self.samples[-1][0] > at_ms:
                self.samples.pop()
            self._behind_since = self._history = None

    def next(self, view: MarketView) -> MarketView:
        """Return a view as the policy receives it. A recorded view's history replaces this one."""
        if view.history:
            self._restore(view.history)
        self.observe(view.now_ms, ((price.market, price.price) for price in view.prices))
        self._called_ms = view.now_ms
        return self.preview(view)

    def preview(self, view: MarketView) -> MarketView:
        """Return a view as the policy would receive it, without adding it to the history."""
        if self._history is None:
            self._history = self._resampled()
        signals = self.signals.signals_at(view.now_ms) if self.signals else view.signals
        return msgspec.structs.replace(view, history=self._history, signals=signals, **self._blank)

    def _restore(self, history: tuple[PastPrices, ...]) -> None:
        if history == self._history:
            return
        by_time: dict[int, list[tuple[bytes, int]]] = {}
        for past in history:
            for at_ms, price in zip(past.at_ms, past.prices, strict=False):
                by_time.setdefault(at_ms, []).append((past.market, price))
        self.samples.clear()
        self.samples.extend((at_ms, tuple(row)) for at_ms, row in sorted(by_time.items()))
        self._history = None

    def _resampled(self) -> tuple[PastPrices, ...]:
        if not self._points:
            return ()
        by_step: dict[int, Sample] = {}
        for sample in reversed(self.samples):
            step = sample[0] // self._step_ms
            if step not in by_step and len(by_step) == self._points:
                break
            by_step[step] = sample
        columns: dict[bytes, tuple[list[int], list[int]]] = {}
        for at_ms, prices in reversed(by_step.values()):
            for market, price in prices:
                times, values = columns.setdefault(market, ([], []))
                times.append(at_ms)
                values.append(price)
        return tuple(
            PastPrices(market, tuple(times), tuple(values))
            for market, (times, values) in sorted(columns.items())
        )
