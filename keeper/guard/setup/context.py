"""Open the guard's settings and database for `keeper guard`. It reads chains and sends nothing.

A section is a table of `keeper.toml`.
"""

import re
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import cached_property
from pathlib import Path
from typing import Any

import msgspec
from eth_utils.address import to_checksum_address

from keeper.bridges.settings import bridges_of_home
from keeper.common.errors import ConfigError, RemoteFault, UnreachableError
from keeper.common.hex_input import parse_address_option
from keeper.common.reasons import Reason
from keeper.common.units import ChainId, symbol_text
from keeper.guard.inspection import inspect
from keeper.guard.loans.lending import LendingChain
from keeper.guard.margin.directory import exchange_section
from keeper.guard.margin.store import MarginStore
from keeper.guard.rescue import GuardedAccount
from keeper.guard.service import Guard
from keeper.guard.status import AccountStatus
from keeper.guard.store import GuardStore
from keeper.guard.wiring import open_store
from keeper.settings import config
from keeper.transactions.request import SenderRole
from keeper.transactions.sessions.session import Session
from keeper.transactions.signing.addresses import account_addresses
from keeper.venues.chain_names import unread_text
from keeper.venues.deployments import (
    known_deployments,
    qualified_section_name,
    section_name,
    section_of,
)
from keeper.venues.loans.configured import Markets
from keeper.venues.loans.market import LendingProtocol, read_position
from keeper.venues.loans.position import Position
from keeper.venues.loans.protocols import BUILT_IN, lending_protocol

IS_MARKET_ID = re.compile("0x[0-9a-f]{64}").fullmatch


class GuardContext:
    """The settings, the stored accounts and the chains of one home.

    `connect` returns the session on the home's chains. Without it, only files can be read.
    """

    def __init__(
        self, home: Path, connect: Callable[[config.Config], Session] | None = None
    ) -> None:
        self._connect = connect
        self.settings = config.load(home.expanduser().resolve())
        self.where = str(self.settings.home / "keeper.toml")
        self._proposed_sections: list[str] = []

    @cached_property
    def session(self) -> Session:
        """The session on the home's chains."""
        assert self._connect is not None, "this context reads only files"
        return self._connect(self.settings)

    @property
    def address(self) -> bytes:
        """The guard's account, which executes orders and holds the keeper's own funds."""
        return account_addresses(self.settings)[SenderRole.SETTLEMENT]

    def validate_sends_orders(self, accounts: Sequence[GuardedAccount]) -> None:
        """Raise `ConfigError` if the keeper would not execute orders signed for these accounts."""
        mode = self.settings.node.mode
        if mode in ("off", "dry"):
            raise ConfigError(
                f"the keeper is in {mode} mode, in which it executes no order",
                where=self.where,
                remedy="run `keeper mode shadow` or `keeper mode live`, and repeat this",
            )
        with self.open_database() as store:
            legs = {leg.account for one in MarginStore(store.database).groups() for leg in one.legs}
        if mode == "shadow" and any(account.key in legs for account in accounts):
            raise ConfigError(
                "the account is a leg of a hedged position, which only live mode guards",
                where=self.where,
                remedy="run `keeper mode live`, and repeat this",
            )

    def is_exchange(self, venue: str) -> bool:
        """Return whether a venue has margin accounts and not loans."""
        return bool(self._exchange_name(venue))

    def _exchange_name(self, venue: str) -> str:
        """Return an exchange's name, in lower case unless a section spells it so; else nothing."""
        place = venue.partition("/")[0]
        forms = (place,) if place in self.settings.venues else (place, place.lower())
        return next(
            (form for form in forms if exchange_section(self.settings, form) is not None), ""
        )

    def section(self, name: str) -> str:
        """Return the name of a venue's section, followed by its market if one is given."""
        if exchange := self._exchange_name(name):  # the cross-margin account has no suffix
            return "/".join((exchange, *name.split("/")[1:])).removesuffix("/cross")
        place, slash, market = self._normalize_case(name).partition("/")
        return section_name(place, self.settings.venues) + slash + market.lower()

    def _normalize_case(self, name: str) -> str:
        """Return a venue's name in lower case, unless the home has a section with this spelling."""
        place = name.partition("/")[0]
        venues = self.settings.venues
        return name if section_name(place, venues) in venues else name.lower()

    def venue(self, name: str) -> dict[str, Any]:
        """Return the section of a venue that the guard knows.

        Raises:
            ConfigError: there is none, or it is of another kind.
        """
        section, _, market = name.partition("/")
        row = self.settings.venues.get(section)
        if row is None:
            known = ", ".join(sorted(self.settings.venues)) or "none yet"
            raise ConfigError(
                f"there is no venue {section!r}; there are: {known}",
                where=self.where,
                remedy=self._missing_venue_remedy(section),
            )
        kind = row.get("kind")
        protocol = self.protocol(section)
        if protocol is None:
            raise ConfigError(
                f"{section} is of kind {kind!r}, which the guard does not support",
                where=self.where,
                remedy=f"name a venue of kind {' or '.join(BUILT_IN)}, or of a lending plug-in",
            )
        if protocol.has_markets and not IS_MARKET_ID(market):
            problem = (
                f"{market!r} is not a market id"
                if market
                else "a position is in one of the markets"
            )
            raise ConfigError(
                f"{problem} of {section}",
                where="--venue",
                remedy=f"{section}/0x…, with the 64 digits of a market's id as its page shows them",
            )
        if not protocol.has_markets and market:
            raise ConfigError(
                f"{section} is a single market, so it has no market {market!r}",
                where="--venue",
                remedy=f"--venue {section}",
            )
        if row.get("chain") not in self.settings.endpoints:
            raise ConfigError(
                f"{name} is on chain {row.get('chain')}, which this home has no endpoint for",
                where=self.where,
                remedy=f"add [chains.{row.get('chain')}] with rpc, or correct the venue's chain",
            )
        return row

    def protocol(self, section: str) -> LendingProtocol | None:
        """Return the lending protocol of a section, if it has one.

        Raises:
            ConfigError: its kind is unknown, or the kind's package is broken.
        """
        row = self.settings.venues.get(section)
        try:
            return None if row is None else lending_protocol(str(row.get("kind")))
        except ValueError as error:
            raise ConfigError(f"[venues.{section}]: {error}", where=self.where) from error

    def _missing_venue_remedy(self, name: str) -> str:
        """Return how to name a venue that has no section."""
        if "@" in name:
            return f"`keeper venue add {name}` adds it"
        places = {
            place: row["chain"]
            for place, row in known_deployments().items()
            if place.startswith(name) or place.endswith(f"@{name}")
        }
        usable = [place for place, chain in places.items() if chain in self.settings.endpoints]
        if name and places:
            return f"name the protocol and its chain: {' or '.join(usable or list(places)[:1])}"
        return f"choose one from `keeper venue list`, or add a section [venues.{name}]"

    def pool(self, name: str) -> bytes:
        """Return the Aave pool whose loans can be unwound (repaid by selling their collateral).

        Raises:
            ConfigError: it is a venue of another kind.
        """
        row = self.venue(name)
        if row["kind"] != "aave_v3":
            raise ConfigError(
                f"unwind orders are not supported at {name}",
                where=self.where,
                remedy="`keeper guard add ADDRESS --sell TOKEN` sells collateral at Morpho Blue"
                if row["kind"] == "morpho_blue"
                else "the guard repays from its own funds there",
            )
        return bytes.fromhex(str(row["pool"]).removeprefix("0x"))

    def propose_venue(self, name: str) -> str:
        """Return a venue's name in this home. A known deployment is added in memory only.

        Raises:
            ConfigError: the venue is unknown, or cannot be guarded.
        """
        section = self._propose(name)
        self.venue(section)
        return section

    def propose_section(self, name: str) -> str:
        """Do the same for a whole venue, without the market that one of Morpho's loans needs."""
        section = self._propose(name).partition("/")[0]
        protocol = self.protocol(section)
        self.venue(
            f"{section}/0x{bytes(32).hex()}" if protocol and protocol.has_markets else section
        )
        return section

    def _propose(self, name: str) -> str:
        place = self._normalize_case(name).partition("/")[0]
        if "@" in place and section_name(place, self.settings.venues) not in self.settings.venues:
            section = place.partition("@")[2]
            section = qualified_section_name(place) if section in self.settings.venues else section
            self._proposed_sections.append(section)
            row = section_of(place) | {"liquidate": False}
            venues = {**self.settings.venues, section: row}
            self.settings = msgspec.structs.replace(self.settings, venues=venues)
        return self.section(name)

    def write_venues(self, report: Callable[[str], None]) -> None:
        """Append the sections that `propose_venue` added to `keeper.toml`."""
        from keeper.settings.editing import change_settings, one_section  # only commands need it

        while self._proposed_sections:
            section = self._proposed_sections.pop(0)
            row = one_section(self.settings.venues[section])
            change_settings(self.settings.home, {"venues": {section: row}})
            added = f"added [venues.{section}] to {self.where}, without a liquidator"
            report(added)

    def bridged_sources(
        self, sources: Sequence[tuple[ChainId, bytes]]
    ) -> tuple[tuple[ChainId, bytes], ...]:
        """Return the sources with each asset in the letter case that its bridge uses.

        Raises:
            ConfigError: their chain has no endpoint, or no bridge takes that asset there.
        """
        bridges = bridges_of_home(self.settings) if sources else ()
        origins = {
            (crossing.origin, crossing.asset)
            for bridge in bridges
            for crossing in bridge.crossings()
        }
        spelled = {(chain, asset.lower()): (chain, asset) for chain, asset in sorted(origins)}
        normalized = tuple(
            source if source in origins else spelled.get((source[0], source[1].lower()), source)
            for source in sources
        )
        for chain, asset in normalized:
            name = symbol_text(asset)
            if chain not in self.settings.endpoints:
                raise ConfigError(
                    f"{name} cannot come from chain {chain}, for which this home has no endpoint",
                    where="--from",
                    remedy=f"add [chains.{chain}] with rpc, and then run `keeper bridge add`",
                )
            if (chain, asset) not in origins:
                known = ", ".join(
                    f"{origin}:{symbol_text(origin_asset)}"
                    for origin, origin_asset in sorted(origins)
                )
                raise ConfigError(
                    f"no bridge takes {name} from chain {chain}",
                    where="--from",
                    remedy=f"one of {known}" if known else "`keeper bridge add` adds one",
                )
        return normalized

    @contextmanager
    def open_database(self) -> Iterator[GuardStore]:
        """Open `guard.db`."""
        with closing(open_store(self.settings)) as store:
            yield store

    def account(self, address: str, venue: str) -> GuardedAccount:
        """Return a guarded account; `venue` may be empty.

        Raises:
            ConfigError: it is not guarded, or it is guarded at several venues.
        """
        return self.accounts(address, venue, several=False)[0]

    def accounts(self, address: str, venue: str, *, several: bool = True) -> list[GuardedAccount]:
        """Return an address's guarded account at a venue, or without one all its accounts.

        Raises:
            ConfigError: there is none, or there are more than `several` allows.
        """
        owner, venue = parse_address_option(address, "ADDRESS"), self.section(venue)
        with self.open_database() as store:
            matching = [
                guarded
                for guarded in store.guarded_accounts()
                if guarded.owner == owner and venue in ("", guarded.venue)
            ]
        if not matching or (len(matching) > 1 and not several):
            state = "is under guard at several venues" if matching else "is not under guard"
            raise ConfigError(
                f"{to_checksum_address(owner)} {state}",
                where=str(self.settings.home / "guard.db"),
                remedy="`keeper guard list` shows the accounts; --venue selects one",
            )
        return matching

    async def inspect[T](
        self,
        work: Callable[[Guard], Awaitable[T]],
        *changed: GuardedAccount,
        read: bool = True,
        has_gap: Callable[[T], object] = lambda _: False,
        once: bool = False,
    ) -> T:
        """Read all accounts, with some added or replaced, and return the result of `work`.

        With `read=False`, `work` gets a guard that has read no account. `work` must be safe
        to repeat, unless `once` is set.
        """
        funds, accounts = self.address, changed if read else None
        with self.user_errors():
            return await inspect(
                self.session, self.settings, funds, work, accounts, has_gap, once=once
            )

    async def position(self, account: GuardedAccount) -> Position:
        """Read one position."""
        with self.user_errors():
            market = Markets(self.settings, self.session.chains()).get(account.venue)
            with _naming_chain(chain := market.chain.id):
                return await self.session.read(
                    chain, lambda _: read_position(market, account.owner)
                )

    @contextmanager
    def user_errors(self) -> Iterator[None]:
        """Give the failures of reading a chain or a venue their place and remedy."""
        try:
            yield
        except RemoteFault as fault:
            raise UnreachableError(
                f"a venue or a chain cannot be read: {fault}",
                where=self.where,
                remedy="`keeper doctor` checks every endpoint",
            ) from fault
        except ValueError as error:
            remedy = (
                "check the address, and the venue's section under [venues] or [exchanges];"
                " `keeper doctor` checks that each endpoint serves the right chain"
            )
            raise ConfigError(str(error), where=self.where, remedy=remedy) from error


@contextmanager
def _naming_chain(chain: ChainId) -> Iterator[None]:
    """Replace a failure of a chain's endpoints with an error that names the chain."""
    try:
        yield
    except RemoteFault as fault:
        if fault.reason is not Reason.NO_QUORUM:
            raise
        raise UnreachableError(unread_text(chain, fault.detail)) from fault


def read_status(guard: Guard, account: GuardedAccount) -> AccountStatus:
    """Return the status of an account that `inspect` has read.

    Raises:
        UnreachableError: its chain's endpoints do not answer.
        RemoteFault: its venue could not be read for another reason.
        ValueError: its venue does not report it.
    """
    status = guard.status_of(account.key)
    assert status is not None
    # `planned` is the account's data for the planner. It is None until a reading succeeds.
    if status.planned is None:
        if status.fault and isinstance(venue := guard.venues.for_account(account), LendingChain):
            with _naming_chain(venue.chain):
                raise status.fault
        raise status.fault or ValueError(status.error)
    return status
