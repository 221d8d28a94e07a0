"""Build a keeper's guard from `keeper.toml` and `guard.db` in its directory, `config.home`.

The guard has its own database, because commands write to it while the keeper runs.
"""

from collections.abc import Mapping
from contextlib import closing

from keeper.bridges.settings import bridges_of_home
from keeper.chain.port import Chain
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.guard.loans.directory import LendingVenues
from keeper.guard.margin.directory import AllVenues
from keeper.guard.margin.store import MarginStore
from keeper.guard.service import Guard
from keeper.guard.store import GuardStore
from keeper.settings.config import Config
from keeper.transactions.executor import Executor
from keeper.transactions.request import Mode
from keeper.venues.loans.configured import Markets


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
