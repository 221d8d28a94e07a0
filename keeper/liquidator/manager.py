"""Open a node's venues, run a liquidator on each, and restart one that fails.

The liquidator's modules and NumPy are imported only if a venue is liquidated on.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING

import structlog
import trio

from keeper.chain.port import Chain
from keeper.common.condition import Condition, Remedy, State, check, unknown
from keeper.common.errors import ConfigError, RemoteFault, as_config_error, first_error
from keeper.common.json_object import Json
from keeper.common.metrics import Metrics
from keeper.common.schedule import Backoff
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.liquidator.objects import UnopenedVenue, VenueRow
from keeper.liquidator.services import KIND, RunnerServices
from keeper.node.policy_runtime.control import control_of
from keeper.node.policy_runtime.instance import PolicyInstance
from keeper.settings.config import Config
from keeper.settings.keys import read_secret
from keeper.transactions.bundles import BidStore
from keeper.transactions.executor import Executor
from keeper.transactions.request import Mode, SenderRole
from keeper.transactions.signing.signer import Signer
from keeper.venues.aave_v3.section import AaveSpec
from keeper.venues.lending.price_auction import Auction
from keeper.venues.port import Venue
from keeper.venues.settings import VenueSpec, open_venue, venues_on
from policies.records.format import Entry

if TYPE_CHECKING:
    from keeper.liquidator.oracle_auction import OracleAuctionBidder
    from keeper.liquidator.runner import VenueRunner

log = structlog.get_logger(__name__)

AFTER_FAILURE, AFTER_BAD_ANSWER = Backoff(2, 60), Backoff(2, 8)
"""The pauses before a venue is opened again. An endpoint's next answer may be right."""


def auction_of(spec: VenueSpec) -> Auction | None:
    """Return the venue's auction for the right to backrun oracle updates (OEV), if configured."""
    return spec.parsed.auction if isinstance(spec.parsed, AaveSpec) else None


class VenueManager:
    """The venue runners of one node. Nothing is read before `run`."""

    def __init__(
        self,
        config: Config,
        chains: Mapping[ChainId, Chain],
        store: Store,
        executor: Executor,
        keeper: bytes,
        record: Callable[[Entry], None],
        metrics: Metrics,
        guarded: Callable[[], Collection[bytes]] = frozenset,
        on_price: Callable[[str], None] = lambda _: None,
    ) -> None:
        """Check the configured venues.

        `keeper` is the address that sends liquidations, and `record` logs the policy's decisions.
        `guarded` returns the addresses that must not be liquidated. It is called for every block.
        `on_price` is called with a venue's name when one of its prices was pushed.

        Raises:
            ConfigError: a section is wrong, its chain is not configured, or there is no such
                policy.
        """
        config_path = str(config.home / "keeper.toml")
        self._specs = venues_on(chains, config.venues, config_path)
        self._chains, self._errors = chains, dict[str, str]()
        # `KIND` is "liquidation". Its mode is off, shadow (decide), dry (also simulate) or live.
        mode = Mode(config.mode_of(KIND))
        self._specs = tuple(spec for spec in self._specs if spec.liquidate and mode is not Mode.OFF)
        self._policy = None
        if self._specs:
            import_module("keeper.liquidator.runner")  # before the guard runs
            with as_config_error(LookupError, where=config_path, remedy="`keeper policy list`"):
                self._policy = control_of(store).configured_spec(config, KIND)
        self._services = RunnerServices(
            config.home,
            store,
            executor.limited_to(mode),
            keeper,
            record,
            metrics,
            {chain: trio.Lock() for chain in chains},
            guarded,
            on_price,
        )
        self._signers = {
            spec.name: self._signer(config, spec, auction)
            for spec in self._specs
            if (auction := auction_of(spec)) is not None
        }
        self.runners: list[VenueRunner] = []

    def _signer(self, config: Config, spec: VenueSpec, auction: Auction) -> Signer | None:
        """Return the account that bids for a venue; its key is read in live mode only."""
        from keeper.liquidator.oracle_auction import bidding_signer

        executor = self._services.executor
        if executor.mode is Mode.LIVE and not auction.key:
            raise ConfigError(
                f"[venues.{spec.name}]: auction names no key to bid with",
                where=str(config.home / "keeper.toml"),
                remedy='key = "FILE", with a dedicated account (docs/how-to/add-a-venue.md)',
            )
        path = config.home / Path(auction.key).expanduser()
        account = spec.chain, SenderRole.URGENT
        return bidding_signer(executor, account, lambda: read_secret(path, config.password))

    async def run(self) -> None:
        """Work on every venue until cancelled."""
        async with trio.open_nursery() as nursery:
            for spec in self._specs:
                nursery.start_soon(self._supervise, spec)

    async def _supervise(self, spec: VenueSpec) -> None:
        """Run one venue. No error of a venue or a plug-in may stop the others or the guard."""
        failures = 0
        while True:
            began, retry = trio.current_time(), AFTER_FAILURE
            try:
                await self._open_and_run(spec)
            except (RemoteFault, ValueError) as fault:
                if self._errors.get(spec.name) != str(fault):
                    log.warning("venue_waits", venue=spec.name, error=str(fault))
                self._errors[spec.name], retry = str(fault), AFTER_BAD_ANSWER
            except Exception as error:
                log.exception("venue_failed", venue=spec.name)
                cause = first_error(error)
                text = f"the liquidator failed and restarts: {type(cause).__name__}: {cause}"
                self._errors[spec.name] = text
            has_lasted = trio.current_time() - began > AFTER_FAILURE.max_s
            failures = 1 if has_lasted else failures + 1
            await trio.sleep(retry.pause_s(failures))

    async def _open_and_run(self, spec: VenueSpec) -> None:
        from keeper.liquidator.runner import VenueRunner

        assert self._policy is not None
        venue = await open_venue(spec, self._chains[spec.chain], self._services.keeper)
        bidder = self._oracle_bidder(spec, venue)
        runner = VenueRunner(
            spec.name,
            venue,
            spec.first_block,
            self._policy,
            self._services,
            bidder,
            spec.speed,
            spec.missing_choice,
        )
        runner.is_catching_up = self._errors.pop(spec.name, None) is not None
        self.runners.append(runner)
        try:
            await runner.run()
        finally:
            self.runners.remove(runner)

    def _oracle_bidder(self, spec: VenueSpec, venue: Venue) -> OracleAuctionBidder | None:
        """Return the bidder for the venue's oracle auction, if one is configured."""
        from keeper.liquidator.oracle_auction import OracleAuctionBidder
        from keeper.venues.aave_v3.venue import AaveVenue

        auction, services = auction_of(spec), self._services
        if auction is None or not isinstance(venue, AaveVenue):
            return None
        assert self._policy is not None
        place = f"{spec.name}/auction"  # its views are hypothetical, so they are not recorded
        policy = PolicyInstance(
            KIND,
            place,
            self._policy,
            services.home,
            services.store,
            lambda _: None,
            services.metrics,
        )
        bids = BidStore(services.store, spec.name)
        bidder = OracleAuctionBidder(venue, auction, policy, self._signers[spec.name], bids)
        bidder.on_receipt = services.record
        return bidder

    def conditions(self) -> Iterator[Condition]:
        """Report each liquidator. It is starting until it has examined a block or has failed."""
        started = {runner.name for runner in self.runners if not runner.is_starting}
        found = {row["venue"]: venue_condition(row) for row in self.status()}
        for name in (spec.name for spec in self._specs):
            if name in started or (name in found and found[name].state is State.BAD):
                yield found[name]
            else:
                cause = f"the liquidator of {name} has not examined a block yet"
                yield unknown("venue", name, cause)

    def status(self) -> list[Json[VenueRow] | Json[UnopenedVenue]]:
        """Return the /status rows of running venues and of those that are not open."""
        waiting = [
            UnopenedVenue(venue=name, error=error).json() for name, error in self._errors.items()
        ]
        return [*(runner.status() for runner in self.runners), *waiting]


def venue_condition(row: Json[VenueRow] | Json[UnopenedVenue]) -> Condition:
    """Return the condition of a venue from its row of /status."""
    name, error = row["venue"], row["trouble"]
    step = Remedy("See the venue's status:", "keeper status")
    return check("venue", name, error and f"{name}: {error}", step)
