"""The guard of a home, put together from `keeper.toml` and a keeper's own parts.

[venues.*] ─▶ places        [bridges.*] ─▶ lanes        guard.db ─▶ accounts

The guard has a database of its own, since commands write to it while the keeper runs.
"""

from collections.abc import Iterable, Mapping
from contextlib import closing

from keeper.bridges.settings import bridges_of
from keeper.chain.port import Chain
from keeper.common.metrics import Metrics
from keeper.common.store import Store
from keeper.common.units import ChainId
from keeper.guard.adapters.aave_v3 import AaveMarket
from keeper.guard.adapters.morpho_blue import MorphoMarket
from keeper.guard.funding import GuardFunding
from keeper.guard.service import Guard, GuardedVenue
from keeper.guard.store import GuardStore
from keeper.settings.config import Config
from keeper.transactions.executor import Executor
from keeper.transactions.request import SenderRole
from keeper.venues.aave_v3.section import AaveSpec
from keeper.venues.morpho_blue.section import MorphoSpec
from keeper.venues.settings import VenueSpec, venues_of


class Places(dict[str, GuardedVenue]):
    """Where accounts are guarded: pools of Aave by section, markets of Morpho Blue as NAME/0xID."""

    def __init__(self, chains: Mapping[ChainId, Chain], venues: Iterable[VenueSpec]) -> None:
        super().__init__()
        self._morpho: dict[str, tuple[Chain, MorphoSpec]] = {}
        for spec in venues:
            if spec.chain not in chains:
                continue
            chain, what = chains[spec.chain], spec.what
            if isinstance(what, AaveSpec):
                market = AaveMarket(chain, what.market, what.tokens, what.coin)
                self[spec.name] = GuardedVenue(market, what.dex.router if what.dex else b"")
            elif isinstance(what, MorphoSpec):
                self._morpho[spec.name] = chain, what

    def __missing__(self, name: str) -> GuardedVenue:
        section, _, market = name.partition("/")
        chain, what = self._morpho[section]
        self[name] = GuardedVenue(
            MorphoMarket(chain, what, bytes.fromhex(market.removeprefix("0x")))
        )
        return self[name]


def book_of(config: Config, *, read_only: bool = False) -> GuardStore:
    """Open what the guard of a home keeps; whoever opens it closes it.

    Raises:
        StoreError: the database cannot be used.
    """
    return GuardStore(Store(config.home / "guard.db", read_only=read_only))


def lanes_of(config: Config) -> tuple[SenderRole, ...]:
    """Return whose accounts a keeper that works alone needs: the guard's if it guards anybody."""
    if not (config.home / "guard.db").exists():
        return (SenderRole.URGENT,)
    with closing(book_of(config, read_only=True)) as book:
        return (SenderRole.URGENT, SenderRole.SETTLEMENT) if book.wards() else (SenderRole.URGENT,)


def guard_of(
    config: Config,
    chains: Mapping[ChainId, Chain],
    executor: Executor,
    account: bytes,
    metrics: Metrics,
) -> Guard:
    """Return the guard of a home.

    Args:
        config: its settings.
        chains: those that it reads.
        executor: sends.
        account: whose funds rescue.
        metrics: the instruments.

    Raises:
        ConfigError: a section cannot be used.
    """
    where = str(config.home / "keeper.toml")
    bridges = bridges_of(config.bridges, bytes(32), where)
    places = Places(chains, venues_of(config.venues, where))
    purse = GuardFunding(chains, bridges, account)
    return Guard(book_of(config), places, purse, bridges, chains, executor, metrics)
