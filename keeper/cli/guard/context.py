"""The guard of a home as commands use it: they read chains, and send nothing."""

import re
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import trio

from keeper.bridges.settings import bridges_of
from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.connect import over_all
from keeper.common.errors import ConfigError, RemoteFault, UnreachableError
from keeper.common.metrics import Metrics
from keeper.common.store import Store
from keeper.common.units import ChainId, symbol_text
from keeper.guard.rescue import GuardedAccount
from keeper.guard.service import Explained, Guard
from keeper.guard.store import GuardStore
from keeper.guard.wiring import book_of, guard_of
from keeper.settings import config, keys
from keeper.transactions.accounts import account_of
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import Mode, SenderRole
from keeper.venues.deployments import section_name

MORPHO = "morpho_blue"
GUARDED = ("aave_v3", MORPHO)
IS_ID = re.compile("0x[0-9a-f]{64}").fullmatch


class GuardContext:
    """The guard of a home as a command uses it: it reads chains and sends nothing."""

    def __init__(self, home: Path) -> None:
        self.settings = config.load(home.expanduser().resolve())
        self.where = str(self.settings.home / "keeper.toml")

    def section(self, name: str) -> str:
        """Return what a venue is called here: its section's name, and a market of it if named."""
        place, slash, market = name.partition("/")
        return section_name(place, self.settings.venues) + slash + market.lower()

    def venue(self, name: str) -> dict[str, Any]:
        """Return the section of a venue that the guard knows.

        Raises:
            ConfigError: there is none, or it is of another kind.
        """
        section, _, market = name.partition("/")
        row = self.settings.venues.get(section)
        if row is None:
            known = ", ".join(sorted(self.settings.venues)) or "none yet"
            way = (
                f"`keeper venue add {section}`" if "@" in name else f"a section [venues.{section}]"
            )
            raise ConfigError(
                f"there is no venue {section!r}; there are: {known}",
                where=self.where,
                remedy=f"{way} adds it",
            )
        kind = row.get("kind")
        if kind not in GUARDED:
            raise ConfigError(
                f"{section} is of kind {kind!r}, where nothing is guarded",
                where=self.where,
                remedy=f"name a venue of kind {' or '.join(GUARDED)}",
            )
        if kind == MORPHO and not IS_ID(market):
            said = f"{market!r} is no market" if market else "a position is in one of the markets"
            raise ConfigError(
                f"{said} of {section}",
                where="--venue",
                remedy=f"{section}/0x…, with the 64 digits of a market's id as its page shows them",
            )
        if kind != MORPHO and market:
            raise ConfigError(
                f"{section} is one market: {market!r} names nothing there",
                where="--venue",
                remedy=f"--venue {section}",
            )
        if row.get("chain") not in self.settings.endpoints:
            raise ConfigError(
                f"{name} is on chain {row.get('chain')}, which this home has no endpoint for",
                where=self.where,
                remedy=f"add [chains.{row.get('chain')}] with rpc, or mend the venue's chain",
            )
        return row

    def pool(self, name: str) -> bytes:
        """Return the pool of Aave whose positions can be unwound.

        Raises:
            ConfigError: it is a venue of another kind.
        """
        row = self.venue(name)
        if "pool" not in row:
            raise ConfigError(
                f"collateral at {name} is not sold by order: Morpho Blue lets go of it only to whom"
                " its owner entrusts all he has there",
                where=self.where,
                remedy="the guard repays from its own funds there; unwind at a pool of Aave v3",
            )
        return bytes.fromhex(str(row["pool"]).removeprefix("0x"))

    def check_sources(self, sources: Sequence[tuple[ChainId, bytes]]) -> None:
        """Refuse funds that nothing here can bring.

        Raises:
            ConfigError: their chain has no endpoint, or no lane begins with that asset there.
        """
        bridges = bridges_of(self.settings.bridges, bytes(32), self.where) if sources else ()
        lanes = {(one.origin, one.asset) for bridge in bridges for one in bridge.crossings()}
        for chain, asset in sources:
            name = symbol_text(asset)
            if chain not in self.settings.endpoints:
                raise ConfigError(
                    f"{name} is to come from chain {chain}, and this home has no endpoint of it",
                    where="--from",
                    remedy=f"add [chains.{chain}] with rpc, and a lane that joins both"
                    " (docs/how-to/guard.md)",
                )
            if (chain, asset) not in lanes:
                known = ", ".join(f"{at}:{symbol_text(what)}" for at, what in sorted(lanes))
                raise ConfigError(
                    f"no lane brings {name} from chain {chain}",
                    where="--from",
                    remedy=f"one of {known}"
                    if known
                    else "add [bridges.NAME] (docs/explanation/routing.md)",
                )

    @contextmanager
    def book(self) -> Iterator[GuardStore]:
        """Open what the guard keeps on disk."""
        with closing(book_of(self.settings)) as found:
            yield found

    def explained(self, ward: GuardedAccount) -> Explained:
        """Return what is known of an account now.

        Raises:
            UnreachableError: a chain cannot be asked.
            ConfigError: the venue's contracts are others.
        """

        async def look(guard: Guard) -> Explained:
            return await guard.explain(ward)

        found: Explained = self._with_guard(look, f"mend [venues.{ward.venue.partition('/')[0]}]")
        return found

    def _with_guard(self, work: Any, remedy: str) -> Any:
        funds = account_of(keys.of(self.settings), SenderRole.SETTLEMENT)

        async def ask(chains: dict[ChainId, EvmChain]) -> Any:
            executor = Executor(TransactionLedger(Store(":memory:")), chains, Mode.SHADOW, {})
            guard = guard_of(self.settings, chains, executor, funds, Metrics())
            try:
                return await work(guard)
            finally:
                guard.close()

        try:
            return trio.run(over_all, self.settings.endpoints, ask)
        except RemoteFault as fault:
            raise UnreachableError(
                f"a chain cannot be asked: {fault}",
                where=self.where,
                remedy="`keeper doctor` says which endpoint is wrong",
            ) from fault
        except ValueError as error:
            raise ConfigError(str(error), where=self.where, remedy=remedy) from error
