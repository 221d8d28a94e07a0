"""All desks of a node: opened when their chains answer, run side by side, shown in its status."""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import structlog
import trio

from keeper.chain.port import Chain
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.store import Store
from keeper.common.units import ChainId
from keeper.policy_runtime.instance import PolicyInstance
from keeper.policy_runtime.venue.oracle_auction import OracleAuctionBidder, bidder_of
from keeper.policy_runtime.venue.runner import KIND, RunnerServices, VenueRunner
from keeper.settings.config import Config
from keeper.settings.keys import read_secret
from keeper.transactions.bundles import BidStore
from keeper.transactions.executor import Executor
from keeper.transactions.request import Mode, SenderRole
from keeper.transactions.signer import Signer
from keeper.venues.aave_v3.section import AaveSpec
from keeper.venues.aave_v3.venue import AaveVenue
from keeper.venues.port import Venue
from keeper.venues.price_auction import Auction
from keeper.venues.settings import VenueSpec, open_venue, venues_of
from policies.records.format import Entry
from policies.sandbox.discovery import spec_of

log = structlog.get_logger(__name__)

RETRY_S = 2.0


def auction_of(spec: VenueSpec) -> Auction | None:
    """Return where a venue's price updates are sold, if its section says so."""
    return spec.what.auction if isinstance(spec.what, AaveSpec) else None


class VenueManager:
    """The desks of one node; nothing runs and nothing is read before `run`."""

    def __init__(
        self,
        config: Config,
        chains: Mapping[ChainId, Chain],
        store: Store,
        executor: Executor,
        keeper: bytes,
        record: Callable[[Entry], None],
        metrics: Metrics,
    ) -> None:
        """Check the configured venues.

        Raises:
            ConfigError: a section is wrong, its chain is none of the node's, or there is no such
                policy.
        """
        where = str(config.home / "keeper.toml")
        self._specs = venues_of(config.venues, where)
        for spec in self._specs:
            if spec.chain not in chains:
                known = ", ".join(str(chain) for chain in chains)
                raise ConfigError(
                    f"[venues.{spec.name}]: this node has no chain {spec.chain}",
                    where=where,
                    remedy=f"one of {known}",
                )
        self._chains, self._trouble = chains, dict[str, str]()
        self._policy = None
        if self._specs:
            name = config.policies.get(KIND, KIND)
            try:
                self._policy = spec_of(name, config.settings_of(KIND))
            except LookupError as error:
                raise ConfigError(str(error), where=where, remedy="`keeper policy list`") from error
        self._tools = RunnerServices(
            config.home,
            store,
            executor.up_to(Mode(config.mode_of(KIND))),
            keeper,
            record,
            metrics,
            {chain: trio.Lock() for chain in chains},
        )
        self._signers = {
            spec.name: self._signer(config, spec, auction)
            for spec in self._specs
            if (auction := auction_of(spec)) is not None
        }
        self.desks: list[VenueRunner] = []

    def _signer(self, config: Config, spec: VenueSpec, auction: Auction) -> Signer | None:
        """Return who bids for a venue; its key is read in live mode only."""
        executor = self._tools.executor
        if executor.mode is Mode.LIVE and not auction.key:
            raise ConfigError(
                f"[venues.{spec.name}]: auction names no key to bid with",
                where=str(config.home / "keeper.toml"),
                remedy='key = "FILE", with a dedicated account (docs/how-to/add-a-venue.md)',
            )
        path = config.home / Path(auction.key).expanduser()
        account = spec.chain, SenderRole.URGENT
        return bidder_of(executor, account, lambda: read_secret(path, config.password))

    async def run(self) -> None:
        """Work on every venue until cancelled."""
        async with trio.open_nursery() as nursery:
            for spec in self._specs:
                nursery.start_soon(self._one, spec)

    async def _one(self, spec: VenueSpec) -> None:
        desk = await self._open(spec)
        self.desks.append(desk)
        await desk.run()

    async def _open(self, spec: VenueSpec) -> VenueRunner:
        """Return the desk of a venue, asking again until its contracts answer as they should."""
        assert self._policy is not None
        while True:
            try:
                venue = await open_venue(spec, self._chains[spec.chain], self._tools.keeper)
            except (RemoteFault, ValueError) as fault:
                if self._trouble.get(spec.name) != str(fault):
                    log.warning("venue_waits", venue=spec.name, error=str(fault))
                self._trouble[spec.name] = str(fault)
                await trio.sleep(RETRY_S)
                continue
            self._trouble.pop(spec.name, None)
            ahead = self._ahead(spec, venue)
            return VenueRunner(spec.name, venue, spec.first_block, self._policy, self._tools, ahead)

    def _ahead(self, spec: VenueSpec, venue: Venue) -> OracleAuctionBidder | None:
        """Return what bids in the venue's price auctions, where the operator named one."""
        auction, tools = auction_of(spec), self._tools
        if auction is None or not isinstance(venue, AaveVenue) or tools.executor.mode is Mode.OFF:
            return None
        assert self._policy is not None
        place = f"{spec.name}/auction"  # what it foresees is no view of the chain: not recorded
        seat = PolicyInstance(
            KIND, place, self._policy, tools.home, tools.store, lambda _: None, tools.metrics
        )
        bids = BidStore(tools.store, spec.name)
        return OracleAuctionBidder(venue, auction, seat, self._signers[spec.name], bids)

    def status(self) -> list[dict[str, Any]]:
        """Return what /status shows: every desk, and venues that could not be opened yet."""
        waiting = [{"venue": name, "trouble": why} for name, why in self._trouble.items()]
        return [desk.status() for desk in self.desks] + waiting
