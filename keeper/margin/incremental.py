"""Update margins from one view to the next, recomputing only accounts whose inputs changed.

    before ─┬─ same legs and same rates ─▶ reuse the margin
            └─ anything else ────────────▶ engine.margin, the reference

A margin depends only on an account's legs and their rates, so a reused margin equals the reference
result exactly. Rates depend on prices, funding and the age of each chain's state. The age is
bucketed in minutes, so in a quiet market a view costs only a comparison. Aggregates over all
margins are also updated incrementally. Collateral-only accounts, which are not in `stakes`,
therefore cost almost nothing even when there are thousands of them.
"""

from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from functools import cached_property
from typing import Any, TypeVar

from keeper.common.legs import Leg, LegKind
from keeper.margin.engine import AccountMargin, Engine
from keeper.margin.marks import Marks, RateKey, Unpriced

T = TypeVar("T")
Legs = Mapping[bytes, tuple[Leg, ...]]


class IncrementalMargins:
    """The margin of every account that can be priced, by account ID.

    Args:
        engine: the engine of this view.
        legs: the legs of every account, sorted by account.
        before: the margins of the parent view, or None.
    """

    def __init__(
        self, engine: Engine, legs: Legs, before: "IncrementalMargins | None" = None
    ) -> None:
        self.legs, self._marks = legs, engine.marks
        self._made: dict[str, tuple[tuple[object, ...], Any]] = {}
        self._known = {} if before is None else before._made
        self.changed: frozenset[bytes] | None = None
        """Accounts whose legs or rates differ from the parent's; None where it is not known."""
        moved = None if before is None else _moved(before._marks, engine.marks, before._users)
        if before is None or moved is None:
            self._users: _Users = _users({}, legs, {}, legs)
            self.margins = _margins(engine, legs, {}, legs)
            return
        fresh = _differing(before.legs, legs)
        self._users = _users(before._users, fresh, before.legs, legs)
        self.changed = frozenset(fresh).union(*(self._users.get(key, ()) for key in moved))
        if self.changed:
            self.margins = _margins(engine, legs, before.margins, self.changed)
        else:
            self.margins, self._made = before.margins, before._made

    @cached_property
    def holders(self) -> tuple[bytes, ...]:
        """Accounts with more than collateral, sorted."""
        keys = (key for key in self._users if key[0] is not LegKind.COLLATERAL)
        return tuple(sorted(set[bytes]().union(*(self._users[key] for key in keys))))

    @cached_property
    def stakes(self) -> dict[bytes, AccountMargin]:
        """The margins of `holders`. No other account has a requirement or a liability."""
        return {holder: self.margins[holder] for holder in self.holders if holder in self.margins}

    def once(
        self,
        name: str,
        given: tuple[object, ...],
        make: Callable[[], T],
        renew: Callable[[T, frozenset[bytes]], T] | None = None,
    ) -> T:
        """Return a cached value that is derived from these margins and from `given`.

        Args:
            name: the cache key.
            given: the other inputs, which are compared by identity.
            make: computes the value from scratch.
            renew: updates the parent view's value, given the accounts that changed.
        """
        held, known = self._made.get(name), self._known.get(name)
        if held is None or not _same(held[0], given):
            if renew is None or known is None or self.changed is None or not _same(known[0], given):
                held = given, make()
            else:
                held = given, renew(known[1], self.changed)
            self._made[name] = held
        value: T = held[1]
        return value

    def total(
        self,
        name: str,
        given: tuple[object, ...],
        width: int,
        values: Callable[[bytes], tuple[int, ...]],
    ) -> tuple[int, ...]:
        """Sum `width` values over all accounts with a margin, cached as in `once`."""
        none = (0,) * width

        def renew(known: _Sums, changed: Iterable[bytes]) -> _Sums:
            each, sums = dict(known[0]), known[1]
            for account in changed:
                new = values(account) if account in self.margins else none
                old = each.get(account, none)
                each[account] = new
                sums = tuple([total + b - a for total, a, b in zip(sums, old, new, strict=True)])
            return each, sums

        return self.once(name, given, lambda: renew(({}, none), self.margins), renew)[1]


_Sums = tuple[Mapping[bytes, tuple[int, ...]], tuple[int, ...]]
"""Account → its values, and their sums."""
_Users = Mapping[RateKey, AbstractSet[bytes]]
"""Rate → accounts whose margins depend on it."""


def _same(held: tuple[object, ...], given: tuple[object, ...]) -> bool:
    return all(a is b for a, b in zip(held, given, strict=True))


def _moved(before: Marks, now: Marks, users: _Users) -> frozenset[RateKey] | None:
    """Return the keys whose rate changed, or None if the parameters differ.

    Rates are resolved in their previous order, so that venues keep their indices. A key that was
    unpriced counts as changed, because it may have a rate now.
    """
    if before.parameters is not now.parameters:
        return None
    moved = {key for key in users if key not in before.rates}
    for key, rate in before.rates.items():
        try:
            if now.rate_of(key) != rate:
                moved.add(key)
        except Unpriced:
            moved.add(key)
    return frozenset(moved)


def _differing(before: Legs, now: Legs) -> set[bytes]:
    """Return the accounts whose legs differ."""
    if before is now:
        return set()
    fresh = [account for account, held in now.items() if before.get(account) is not held]
    return {account for account in fresh if before.get(account) != now[account]} | (
        before.keys() - now.keys()
    )


def _users(known: _Users, fresh: Iterable[bytes], before: Legs, now: Legs) -> _Users:
    """Update the index from rates to accounts after the legs of some accounts changed."""
    touched: dict[RateKey, set[bytes]] = {}
    for account in fresh:
        for legs, step in ((before, set[bytes].discard), (now, set[bytes].add)):
            for leg in legs.get(account, ()):
                key = (leg.kind, leg.chain, leg.venue, leg.market)
                if key not in touched:
                    touched[key] = set(known.get(key, ()))
                step(touched[key], account)
    return {**known, **touched}


def _margins(
    engine: Engine, legs: Legs, known: Mapping[bytes, AccountMargin], changed: Iterable[bytes]
) -> dict[bytes, AccountMargin]:
    """Return the margins after those of some accounts have changed, sorted by account."""
    margins = dict(known)
    made: dict[tuple[Leg, ...], AccountMargin] = {}  # many accounts may have identical legs
    for account in sorted(changed):
        held = legs.get(account, ())
        try:
            if held and held not in made:
                made[held] = engine.margin(engine.rows(held))
        except Unpriced:
            held = ()
        if held:
            margins[account] = made[held]
        else:
            margins.pop(account, None)
    return margins if margins.keys() <= known.keys() else dict(sorted(margins.items()))
