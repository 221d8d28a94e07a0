"""Plan the next step that reduces an account's positions towards a target health factor.

A step closes net exposure first, and then the same share of what is left. Keepers see each chain's
closes only when they are final there, so a hedge can appear one-sided. A step therefore keeps half
of the account's surplus, its equity less its requirement, whichever chains are final first. The
other half is for price moves. The next step must wait until this one is final on every chain.

Positions close at the mark price less the venue's fee, rounded against the account.

A flow executes its legs atomically across chains, through each chain's `Escrow` contract. A
`FlowLeg` is one of them, whereas a `Leg` is one balance, debt or position of a margin account.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations

from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, ChainId, ceil_div
from keeper.contracts.records.escrow import ZERO_ADDRESS
from keeper.contracts.records.escrow import FlowLeg as FlowLeg
from keeper.margin.close import closed_row
from keeper.margin.engine import AccountMargin, Engine
from keeper.settings.network import NetworkSpec

Closes = tuple[tuple[Leg, int], ...]
"""(position, size to close), by position."""
_EVERYTHING = 2 * PPM
"""The extent of a step that closes all positions. At `PPM`, it closes all net exposure."""


@dataclass(frozen=True, slots=True)
class Reduction:
    """The sizes to close.

    Args:
        closes: (position, size to close), by position.
        before, after: the account's margin now, and after closing at the mark price.
        reaches_target: whether no further step is needed.
    """

    closes: Closes
    before: AccountMargin
    after: AccountMargin
    reaches_target: bool

    @property
    def gain(self) -> int:
        """The growth of the account's surplus, µUSD."""
        return _surplus(self.after) - _surplus(self.before)

    def values(self, engine: Engine) -> dict[tuple[ChainId, bytes], int]:
        """Return the closed value per market in µUSD, rounded up.

        Governance limits the value that flows may trade in a market per time window.
        """
        values: dict[tuple[ChainId, bytes], int] = {}
        for leg, size in self.closes:
            rate, key = engine.marks.rate(leg), (leg.chain, leg.market)
            values[key] = values.get(key, 0) + ceil_div(size * rate.price, rate.divisor)
        return values


def reducible_positions(network: NetworkSpec, legs: Iterable[Leg]) -> list[Leg]:
    """Return the positions that a flow can reduce, sorted by chain, venue and market."""
    venues = {
        chain.id: chain.contract("Perps") for chain in network.chains if chain.contract("Escrow")
    }
    positions = (leg for leg in legs if leg.kind is LegKind.PERP and leg.size)
    at_escrow_venues = (leg for leg in positions if venues.get(leg.chain) == leg.venue)
    return sorted(at_escrow_venues, key=lambda leg: leg.key)


def _surplus(margin: AccountMargin) -> int:
    return margin.equity - margin.requirement


def _reaches(margin: AccountMargin, health_ppm: int) -> bool:
    return margin.healthy and margin.health_ppm >= health_ppm


class Reducer:
    """Evaluates and plans closes of one account. The arguments are those of `plan`.

    Raises:
        Unpriced: a leg has no price or parameters.
    """

    def __init__(
        self, engine: Engine, legs: Sequence[Leg], fees: Mapping[tuple[ChainId, bytes], int]
    ) -> None:
        self._engine, self._legs, self._fees = engine, legs, fees
        self._rows = engine.rows(legs)
        self.before = engine.margin(self._rows)

    def after(self, closes: Iterable[tuple[Leg, int]]) -> AccountMargin:
        """Return the margin after some closes."""
        rows = list(self._rows)
        for leg, size in closes:
            at = self._legs.index(leg)
            rows[at], _ = closed_row(rows[at], size, self._fees[leg.chain, leg.market])
        return self._engine.margin(rows)

    def interim_margins(self, closes: Closes) -> Iterator[AccountMargin]:
        """Yield the margin after each side alone, and after the closes of each set of chains."""
        for side in (1, -1):  # one venue fills the orders of two markets at different times
            yield self.after(close for close in closes if close[0].size * side > 0)
        chains = sorted({leg.chain for leg, _ in closes})
        for count in range(1, len(chains) + 1):
            for final in combinations(chains, count):
                yield self.after(close for close in closes if close[0].chain in final)

    def next_step(
        self, positions: Sequence[Leg], health_ppm: int, *, is_final: bool = True
    ) -> Reduction:
        """Return the next step towards a health factor. It closes nothing if no step is safe.

        Unless the account's earlier trades are final (`is_final`), the step keeps all its surplus.
        """
        before, surplus = self.before, _surplus(self.before)
        floor = min(surplus, surplus // 2) if is_final else surplus
        best = Reduction((), before, before, _reaches(before, health_ppm))
        # Different underlyings offset each other in scenarios, so one side may have to go first.
        for side in (0, 1, -1):
            if best.reaches_target:
                break
            first = self._net_sizes([leg for leg in positions if leg.size * side >= 0])
            step = self._step(positions, first, health_ppm, floor)
            if step.reaches_target or step.gain > best.gain:
                best = step
        return best

    def _net_sizes(self, positions: Sequence[Leg]) -> dict[Leg, int]:
        """Return each position's part of its underlying's net exposure."""
        sides = Counter[tuple[int, bool]]()
        for rate, size, _, _ in self._rows:
            if rate.kind == LegKind.PERP:
                sides[rate.underlying, size > 0] += ceil_div(abs(size) * rate.price, rate.divisor)
        sizes = {}
        for leg in positions:
            underlying = self._engine.marks.rate(leg).underlying
            own, opposite = sides[underlying, leg.size > 0], sides[underlying, leg.size < 0]
            if own > opposite:
                sizes[leg] = abs(leg.size) * (own - opposite) // own
        return sizes

    def _step(
        self, positions: Sequence[Leg], first: Mapping[Leg, int], health_ppm: int, floor: int
    ) -> Reduction:
        """Close the sizes `first` and then the rest, up to the target or a surplus of `floor`."""

        def size_of(leg: Leg, extent: int) -> int:
            net = first.get(leg, 0)
            rest = (abs(leg.size) - net) * max(0, extent - PPM)
            return ceil_div(net * min(extent, PPM) + rest, PPM)

        def closes(extent: int) -> Closes:
            return tuple((leg, size) for leg in positions if (size := size_of(leg, extent)))

        def is_enough(extent: int) -> bool:
            return _reaches(self.after(closes(extent)), health_ppm)

        def is_unsafe(extent: int) -> bool:
            return any(
                _surplus(margin) < floor or (self.before.healthy and not margin.healthy)
                for margin in self.interim_margins(closes(extent))
            )

        extent = bisect_left(range(_EVERYTHING), True, key=is_enough)
        if is_unsafe(extent):
            extent = bisect_left(range(extent), True, key=is_unsafe) - 1
        return Reduction(closes(extent), self.before, self.after(closes(extent)), is_enough(extent))


def plan(
    engine: Engine,
    legs: Sequence[Leg],
    positions: Sequence[Leg],
    fees: Mapping[tuple[ChainId, bytes], int],
    health_ppm: int,
) -> Reduction | None:
    """Return the next step towards a health factor; None if closing everything misses it.

    Args:
        engine: the margin engine at the current prices.
        legs: all legs of the account.
        positions: the legs that may be reduced.
        fees: the venue's closing fee in ppm, per chain and market.
        health_ppm: the target. The account must also pass every other margin check.

    Raises:
        Unpriced: a leg has no price or parameters.
    """
    reducer = Reducer(engine, legs, fees)
    step = reducer.next_step(positions, health_ppm)
    closed = reducer.after((leg, abs(leg.size)) for leg in positions)
    return step if step.reaches_target or _reaches(closed, health_ppm) else None


def reduction_legs(
    network: NetworkSpec, reduction: Reduction, owner: bytes, index: int
) -> tuple[FlowLeg, ...]:
    """Return the legs of the flow that executes a plan.

    Args:
        network: the contents of `network.json`.
        reduction: the sizes to close.
        owner: the account owner's address, which consents to each leg by locking it in the escrow.
        index: the index of the owner's margin account.
    """
    legs = []
    for leg, size in reduction.closes:
        escrow = network.chain(leg.chain).contract("Escrow")
        assert escrow is not None, "a chain with a reducible position has an escrow"
        receiver = index.to_bytes(32, "big")
        legs.append(
            FlowLeg(
                chain=leg.chain,
                escrow=escrow,
                payer=owner,
                token=ZERO_ADDRESS,
                amount=size,
                receiver=receiver,
                deposit=0,
                vault=leg.venue,  # a trade has its venue in this field
                market=leg.market,
            )
        )
    return tuple(legs)
