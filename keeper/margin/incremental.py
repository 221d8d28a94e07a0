"""Update margins from one view to the next, recomputing only accounts whose inputs changed.

    before ─┬─ same legs and same rates ─▶ reuse the margin
            ├─ only funding differs ─────▶ engine.after_funding
            └─ anything else ────────────▶ engine.margin, the reference

A leg's rate holds the constants that value it. A margin depends only on an account's legs and their
rates, so a reused margin equals the reference result exactly. Rates depend on prices, funding and
the age of each chain's state. The age is bucketed in minutes, so in a quiet market a view costs
only a comparison. Aggregates over all margins are also updated incrementally. Collateral-only
accounts, which are not in `exposed_margins`, therefore cost almost nothing even when there are
thousands of them.
"""

from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from functools import cache, cached_property, partial
from operator import itemgetter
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
        self.legs, self.marks = legs, engine.marks
        self._cache: dict[str, tuple[tuple[object, ...], Any]] = {}
        self._parent_cache = {} if before is None else before._cache
        self.changed: frozenset[bytes] | None = None
        """Accounts whose legs or rates differ from the parent's; None where it is not known."""
        self._revalued: frozenset[bytes] | None = None
        """Those of `changed` for which more than a funding index differs."""
        changed_rates = (
            None
            if before is None
            else _changed_rates(before.marks, engine.marks, before._accounts_by_rate)
        )
        if before is None or changed_rates is None:
            self._accounts_by_rate: _AccountsByRate = _index_by_rate({}, legs, {}, legs)
            self.margins = _margins(engine, legs, {}, legs)
            return
        differing = _differing(before.legs, legs)
        self._accounts_by_rate = _index_by_rate(
            before._accounts_by_rate, differing, before.legs, legs
        )
        repriced, funded = (
            [self._accounts_by_rate.get(key, ()) for key in keys] for keys in changed_rates
        )
        self._revalued = frozenset(differing).union(*repriced)
        self.changed = self._revalued.union(*funded)
        if not self.changed:
            self.margins, self._cache = before.margins, before._cache
            return
        self.margins = margins = _margins(engine, legs, before.margins, self._revalued)
        for account in sorted(self.changed - self._revalued):
            margins[account] = engine.after_funding(margins[account], legs[account], before.marks)

    @cached_property
    def exposed_accounts(self) -> tuple[bytes, ...]:
        """Accounts with more than collateral, sorted."""
        keys = (key for key in self._accounts_by_rate if key[0] is not LegKind.COLLATERAL)
        return tuple(sorted(set[bytes]().union(*(self._accounts_by_rate[key] for key in keys))))

    @cached_property
    def exposed_margins(self) -> dict[bytes, AccountMargin]:
        """The margins of `exposed_accounts`. No other account has a requirement or a liability."""
        return {
            holder: self.margins[holder]
            for holder in self.exposed_accounts
            if holder in self.margins
        }

    def cached(
        self,
        name: str,
        inputs: tuple[object, ...],
        make: Callable[[], T],
        renew: Callable[[T, frozenset[bytes]], T] | None = None,
        *,
        uses_funding: bool = True,
    ) -> T:
        """Return a cached value that is derived from these margins and from `inputs`.

        Args:
            name: the cache key.
            inputs: the other inputs, which are compared by identity.
            make: computes the value from scratch.
            renew: updates the parent view's value, given the accounts that changed.
            uses_funding: whether a new funding index counts as a change for `renew`.
        """
        changed = self.changed if uses_funding else self._revalued
        entry, parent_entry = self._cache.get(name), self._parent_cache.get(name)
        if entry is None or not _same(entry[0], inputs):
            if (
                renew is None
                or parent_entry is None
                or changed is None
                or not _same(parent_entry[0], inputs)
            ):
                entry = inputs, make()
            else:
                entry = inputs, renew(parent_entry[1], changed)
            self._cache[name] = entry
        value: T = entry[1]
        return value

    def total(
        self,
        name: str,
        inputs: tuple[object, ...],
        width: int,
        values: Callable[[bytes], tuple[int, ...]],
        *,
        uses_funding: bool = True,
    ) -> tuple[int, ...]:
        """Sum `width` values over all accounts with a margin, cached as in `cached`."""
        zeros = (0,) * width

        def renew(previous: _Sums, changed: Iterable[bytes]) -> _Sums:
            by_account, added, removed = dict(previous[0]), [previous[1]], [zeros]
            for account in changed:
                removed.append(by_account.pop(account, zeros))
                if account in self.margins and (new := values(account)) != zeros:
                    by_account[account] = new
                    added.append(new)
            columns = map(itemgetter, range(width))
            return by_account, tuple(sum(map(at, added)) - sum(map(at, removed)) for at in columns)

        make = partial(renew, ({}, zeros), self.margins)
        return self.cached(name, inputs, make, renew, uses_funding=uses_funding)[1]


_Sums = tuple[Mapping[bytes, tuple[int, ...]], tuple[int, ...]]
"""Account → its values, and their sums."""
_AccountsByRate = Mapping[RateKey, AbstractSet[bytes]]
"""Rate → accounts whose margins depend on it."""


def _same(cached_inputs: tuple[object, ...], inputs: tuple[object, ...]) -> bool:
    return all(a is b for a, b in zip(cached_inputs, inputs, strict=True))


def _changed_rates(
    before: Marks, now: Marks, accounts_by_rate: _AccountsByRate
) -> tuple[set[RateKey], set[RateKey]] | None:
    """Return the keys whose rate changed in more than its funding index, and in that alone.

    The result is None if the parameters differ. Rates are resolved in their previous order, so that
    venues keep their indices. A key that was unpriced counts as changed: it may have a rate now.
    """
    if before.parameters is not now.parameters:
        return None
    changed_rates = {key for key in accounts_by_rate if key not in before.rates}
    funded = set[RateKey]()
    for key, rate in before.rates.items():
        try:
            if (new := now.rate_of(key)) != rate:
                (funded if new._replace(funding=rate.funding) == rate else changed_rates).add(key)
        except Unpriced:
            changed_rates.add(key)
    return changed_rates, funded


def _differing(before: Legs, now: Legs) -> set[bytes]:
    """Return the accounts whose legs differ."""
    if before is now:
        return set()
    differing = [
        account for account, account_legs in now.items() if before.get(account) is not account_legs
    ]
    return {account for account in differing if before.get(account) != now[account]} | (
        before.keys() - now.keys()
    )


def _index_by_rate(
    previous: _AccountsByRate, changed: Iterable[bytes], before: Legs, now: Legs
) -> _AccountsByRate:
    """Update the index from rates to accounts after the legs of some accounts changed."""
    touched: dict[RateKey, set[bytes]] = {}
    for account in changed:
        for legs, step in ((before, set[bytes].discard), (now, set[bytes].add)):
            for leg in legs.get(account, ()):
                key = (leg.kind, leg.chain, leg.venue, leg.market)
                if key not in touched:
                    touched[key] = set(previous.get(key, ()))
                step(touched[key], account)
    return {**previous, **touched}


def _margins(
    engine: Engine, legs: Legs, previous: Mapping[bytes, AccountMargin], changed: Iterable[bytes]
) -> dict[bytes, AccountMargin]:
    """Return the margins after those of some accounts have changed, sorted by account."""
    margins = dict(previous)
    margin_of = cache(lambda held: engine.margin(engine.rows(held)))  # many may hold the same
    for account in sorted(changed):
        try:
            margin = margin_of(legs[account]) if legs.get(account) else None
        except Unpriced:
            margin = None
        if margin is not None:
            margins[account] = margin
        else:
            margins.pop(account, None)
    return margins if margins.keys() <= previous.keys() else dict(sorted(margins.items()))
