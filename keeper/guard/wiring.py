"""Build a keeper's guard from `keeper.toml` and `guard.db` in its directory, `config.home`.

The guard has its own database, because commands write to it while the keeper runs.
"""

from collections.abc import Mapping
from contextlib import closing, suppress
from typing import Any

from keeper.bridges.settings import bridges_of_home
from keeper.chain.port import Chain
from keeper.common.errors import ConfigError
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.guard.loans.directory import LendingVenues
from keeper.guard.loans.protocols import lending_protocol
from keeper.guard.margin.directory import AllVenues
from keeper.guard.margin.store import MarginStore
from keeper.guard.market import LendingMarket
from keeper.guard.service import Guard
from keeper.guard.store import GuardStore
from keeper.settings import config as settings
from keeper.settings.config import Config
from keeper.transactions.executor import Executor
from keeper.transactions.request import Mode, SenderRole
from keeper.venues.settings import venues_of


class Markets:
    """Opens the lending market of a `[venues.NAME]` section: NAME, or NAME/0xID if it has many.

    Only sections with a guarded account are parsed, so a broken venue plug-in has no effect here.
    With `for_others`, the loans are served under terms that contracts check, so their health
    factors ignore pre-liquidations.
    """

    def __init__(
        self, config: Config, chains: Mapping[ChainId, Chain], *, for_others: bool = False
    ) -> None:
        self._config, self._chains = config, chains
        self._ignored = {"pre_liquidations"} if for_others else set()
        self._markets: dict[str, LendingMarket] = {}

    def get(self, name: str) -> LendingMarket:
        """Return a market.

        Raises:
            ValueError: `keeper.toml` has no such section that can be guarded.
        """
        if name not in self._markets:
            try:
                self._markets[name] = self._open(name)
            except ConfigError as error:
                raise ValueError(str(error)) from error
        return self._markets[name]

    def listed(self) -> dict[tuple[ChainId, bytes, bytes], str]:
        """Return the names of the markets for other people's loans, by chain, contract and id.

        Anyone can create a Morpho market with a false debt, so only those in `markets` are listed.

        Raises:
            ConfigError: a section of Aave v3 or Morpho Blue is invalid.
        """
        from keeper.venues.morpho_blue.section import MorphoSpec  # most guards never need it

        names, venues = {}, self._config.venues.items()
        rows = {name: row for name, row in venues if row.get("kind") in ("aave_v3", "morpho_blue")}
        for spec in venues_of(rows, str(self._config.home / "keeper.toml")):
            listed = spec.parsed.markets if isinstance(spec.parsed, MorphoSpec) else [bytes(32)]
            for market_id in listed:
                name = f"{spec.name}/0x{market_id.hex()}" if any(market_id) else spec.name
                with suppress(ValueError):  # its chain has no endpoint
                    names[spec.chain, self.get(name).contract, market_id] = name
        return names

    def _section(self, name: str) -> Mapping[str, Any]:
        """Return a section. `keeper guard add` may have written it after the keeper started."""
        section = self._config.venues.get(name) or settings.load(self._config.home).venues.get(name)
        if section is None:
            raise ValueError(f"keeper.toml has no [venues.{name}]")
        return section

    def _open(self, name: str) -> LendingMarket:
        section, _, market_id = name.partition("/")
        config_path = str(self._config.home / "keeper.toml")
        row = {key: one for key, one in self._section(section).items() if key not in self._ignored}
        (spec,) = venues_of({section: row}, config_path)
        if spec.chain not in self._chains:
            raise ValueError(f"the running keeper has no endpoint of chain {spec.chain}")
        protocol = lending_protocol(self._section(section)["kind"])
        if protocol is None:
            raise ValueError(f"[venues.{section}] is of a kind that cannot be guarded")
        market = bytes.fromhex(market_id.removeprefix("0x"))
        return protocol.open(spec.parsed, self._chains[spec.chain], market)


def open_store(config: Config, *, read_only: bool = False) -> GuardStore:
    """Open the keeper's `guard.db`; the caller closes it.

    Raises:
        StoreError: the database cannot be used.
    """
    return GuardStore(Store(config.home / "guard.db", read_only=read_only))


def has_guarded_accounts(config: Config) -> bool:
    """Return whether the keeper has a guarded account."""
    if not (config.home / "guard.db").exists():
        return False
    with closing(open_store(config, read_only=True)) as store:
        return bool(store.guarded_accounts())


def request_balance_refresh(config: Config) -> None:
    """Make a running guard read its balances now. It rarely polls a chain without positions.

    Raises:
        StoreError: the database cannot be used.
    """
    if has_guarded_accounts(config):
        with closing(open_store(config)) as store:
            store.signal_change()


def liquidator_chains(config: Config) -> set[ChainId]:
    """Return the chains on which the keeper runs a liquidator."""
    rows = config.venues.values() if config.mode_of("liquidation") != "off" else ()
    return {ChainId(row.get("chain", 0)) for row in rows if row.get("liquidate", True)}


def sender_roles(config: Config, chain: ChainId) -> tuple[SenderRole, ...]:
    """Return the accounts that a standalone keeper sends from on a chain.

    The guard sends from `SETTLEMENT`, which comes first, and the liquidator sends from `URGENT`.
    """
    if not has_guarded_accounts(config):
        return (SenderRole.URGENT,)
    liquidates = chain in liquidator_chains(config)
    return (SenderRole.SETTLEMENT, SenderRole.URGENT) if liquidates else (SenderRole.SETTLEMENT,)


def build_guard(
    config: Config,
    chains: Mapping[ChainId, Chain],
    executor: Executor,
    account: bytes,
    metrics: Metrics,
) -> Guard:
    """Return the keeper's guard; `account` holds its funds.

    Raises:
        ConfigError: a bridge section is invalid.
    """
    bridges, store = bridges_of_home(config), open_store(config)
    lending = LendingVenues(chains, Markets(config, chains).get, bridges, executor, account, store)
    live = executor.mode is Mode.LIVE
    # `AllVenues` adds the margin accounts at exchanges to the lending markets.
    venues = AllVenues(config, lending, MarginStore(store.database), live=live)
    return Guard(store, venues, executor.mode, metrics)
