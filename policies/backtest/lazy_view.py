"""A backtest's view, whose accounts are computed when somebody first reads them.

Most policies read no account in a view without tasks, and valuing the accounts is most of a tick's
work. `view.accounts` is a real tuple, as on a node.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property
from typing import Any

from msgspec.structs import asdict, replace

from policies import api


class _Accounts(Sequence[api.Account]):
    """The value of a view's `accounts` field, which msgspec reads directly to encode it."""

    def __init__(self, make: Callable[[], Iterable[api.Account]]) -> None:
        self._make = make

    @cached_property
    def rows(self) -> tuple[api.Account, ...]:
        return tuple(self._make())

    def __len__(self) -> int:
        return len(self.rows)

    def __getitem__(self, at: Any) -> Any:
        return self.rows[at]

    def __iter__(self) -> Iterator[api.Account]:
        return iter(self.rows)


class LazyView(api.MarketView, frozen=True):
    """A view that `with_accounts` can fill. It compares, prints and pickles as a plain view."""

    def _plain(self) -> api.MarketView:
        fields = asdict(self)
        fields["accounts"] = self.accounts
        return api.MarketView(**fields)

    def __eq__(self, other: object) -> bool:
        return self._plain() == (other._plain() if isinstance(other, LazyView) else other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(self._plain())

    def __repr__(self) -> str:
        return repr(self._plain())

    def __reduce__(self) -> str | tuple[Any, ...]:
        return self._plain().__reduce__()


_FIELD: Any = vars(api.MarketView)["accounts"]


def _accounts_of(view: LazyView) -> tuple[api.Account, ...]:
    held: _Accounts | tuple[api.Account, ...] = _FIELD.__get__(view)
    return held.rows if isinstance(held, _Accounts) else held


# msgspec treats an attribute in the class's body as the field's default.
LazyView.accounts = property(_accounts_of)  # type: ignore[assignment]


def lazy(view: api.MarketView) -> LazyView:
    """Return a copy of a view that `with_accounts` can fill."""
    return LazyView(**asdict(view))


def with_accounts(
    view: api.MarketView, make: Callable[[], Iterable[api.Account]], /, **changes: Any
) -> api.MarketView:
    """Return a view with changed fields, which calls `make` at the first read of its accounts."""
    view = view if isinstance(view, LazyView) else lazy(view)
    return replace(view, accounts=_Accounts(make), **changes)
