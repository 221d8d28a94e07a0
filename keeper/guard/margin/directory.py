"""Find and open the venue of each guarded account: a lending market, or an exchange by its kind.

A package adds a kind with an entry point in the group `keeper.guarded_venues`. It names a callable
that takes a `VenueContext` and returns a `GuardedVenue`, usually a subclass of `MarginVenue`.
A venue's name may end in `/ACCOUNT`, which selects one of the owner's accounts at an exchange.
"""

from collections.abc import Callable, Mapping
from functools import cache
from importlib.metadata import EntryPoint, entry_points
from typing import Any

from keeper.common.errors import FlowkeeperError
from keeper.common.timing.clock import CLOCK
from keeper.guard.loans.directory import LendingVenues
from keeper.guard.margin.store import MarginStore
from keeper.guard.margin.venue import VenueContext
from keeper.guard.port import GuardedVenue, VenueDirectory
from keeper.guard.rescue import GuardedAccount, Rescue
from keeper.settings import keys
from keeper.settings.config import Config

GROUP = "keeper.guarded_venues"
_BUILT_IN = {
    "hyperliquid": "hyperliquid:HyperliquidVenue",
    "binance": "exchange:ExchangeVenue",
    "bybit": "exchange:ExchangeVenue",
    "okx": "exchange:ExchangeVenue",
    "gmx": "read_only:GmxVenue",
    "lighter": "read_only:LighterVenue",
}


@cache
def kinds() -> dict[str, EntryPoint]:
    """Return the installed kinds. A plug-in cannot replace a built-in one."""
    built_in = {
        name: EntryPoint(name, f"keeper.guard.adapters.{target}", GROUP)
        for name, target in _BUILT_IN.items()
    }
    return {point.name: point for point in entry_points(group=GROUP)} | built_in


def exchange_section(config: Config, venue: str) -> Mapping[str, Any] | None:
    """Return the section of an exchange, with its kind; None for a lending market.

    A kind needs no section in `keeper.toml` if its defaults suffice.
    """
    name = venue.partition("/")[0]
    kind = name.partition("@")[0]
    if name in config.exchanges:
        return {"kind": kind, **config.exchanges[name]}
    return {"kind": kind} if name not in config.venues and kind in kinds() else None


def lending_of(venues: VenueDirectory) -> LendingVenues | None:
    """Return the lending markets and the chains of a directory, if it has any."""
    lending = venues.lending if isinstance(venues, AllVenues) else venues
    return lending if isinstance(lending, LendingVenues) else None


class AllVenues:
    """A keeper's `VenueDirectory`. An exchange is opened when its first account needs it."""

    def __init__(
        self,
        config: Config,
        lending: LendingVenues,
        store: MarginStore,
        *,
        live: bool,
        clock: Callable[[], float] = CLOCK.unix,
    ) -> None:
        self._config, self._store, self._live, self._clock = config, store, live, clock
        self.lending, self.funding_address = lending, lending.funding_address
        self.exchanges: dict[str, GuardedVenue] = {}
        self._operator_key = cache(lambda: keys.load_from_config(config).operator)

    def exchange(self, venue: str) -> GuardedVenue | None:
        """Return the exchange of a venue's name; None for a lending market.

        Raises:
            ValueError: its section is invalid, or it cannot be opened.
        """
        config, name = self._config, venue.partition("/")[0]
        section = exchange_section(config, name)
        if section is not None and name not in self.exchanges:
            if section["kind"] not in kinds():
                known = ", ".join(sorted(kinds()))
                raise ValueError(f"[exchanges.{name}]: the kind must be one of {known}")
            context = VenueContext(
                name, section, config.home, self._live, self._store, self.lending,
                self._operator_key, config.password, self._clock,
            )  # fmt: skip
            try:
                self.exchanges[name] = kinds()[section["kind"]].load()(context)
            except (FlowkeeperError, ValueError) as error:
                raise ValueError(str(error)) from error
            except Exception as error:
                raise ValueError(f"the venue {name} cannot be opened: {error!r}") from error
        return self.exchanges.get(name)

    def for_account(self, account: GuardedAccount) -> GuardedVenue:
        """Return the venue of an account.

        Raises:
            ValueError: it is not configured, or cannot be guarded.
        """
        return self.exchange(account.venue) or self.lending.for_account(account)

    def for_rescue(self, rescue: Rescue) -> GuardedVenue | None:
        """Return the venue that follows a pending guard action; None while it cannot be opened."""
        try:
            return self.exchange(rescue.venue) if rescue.venue else self.lending.for_rescue(rescue)
        except ValueError:
            return None

    async def refresh(self) -> None:
        """Update the keeper's balances on its chains, and the quotes."""
        await self.lending.refresh()

    async def run(self, wake: Callable[[], None]) -> None:
        """Keep them current until cancelled."""
        await self.lending.run(wake)
