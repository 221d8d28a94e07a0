"""Map guarded loans to their chains (a `VenueDirectory`), and run their funding sources."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

import trio
from eth_utils.address import to_checksum_address

from keeper.bridges.attestation_store import AttestationStore
from keeper.bridges.port import Bridge
from keeper.bridges.services import Fetch, fetch_json
from keeper.chain.concurrent import gather
from keeper.chain.port import Chain
from keeper.common.condition import Condition
from keeper.common.schedule import keep_running
from keeper.common.timing.clock import CLOCK, Clock
from keeper.common.units import ChainId
from keeper.guard.background import TICK_S, repeat
from keeper.guard.loans.execution import RescueTracker
from keeper.guard.loans.lending import LendingChain, LendingServices
from keeper.guard.loans.liquidation_watch import LiquidationWatch
from keeper.guard.loans.quotes import RouteQuotes
from keeper.guard.permits import permissions, task_keys
from keeper.guard.rescue import GuardedAccount, Rescue
from keeper.guard.sources.own_bridge import OwnBridge
from keeper.guard.sources.own_funds import OwnFunds
from keeper.guard.sources.port import LoanSource, SourceServices
from keeper.guard.sources.unwind_order import UnwindOrders
from keeper.guard.store import GuardStore
from keeper.transactions.executor import Executor
from keeper.transactions.request import Mode, SenderRole
from keeper.venues.loans.balances import Balances
from keeper.venues.loans.market import LendingMarket

if TYPE_CHECKING:
    from keeper.guard.orders.funding.service import OrderFunding

SOURCES: tuple[Callable[[SourceServices], LoanSource], ...] = (OwnFunds, OwnBridge, UnwindOrders)
"""The sources of the operator's loans. Those of protection orders and bridge orders are added once
the keeper has such an order, so that other keepers do not load their code."""


class LendingVenues:
    """One `LendingChain` per chain, which handles the guarded accounts there.

    Args:
        chains: those that have endpoints.
        market_of: returns the same market for the same venue name, or raises `ValueError`.
        bridges: those over which funds can move.
        account: the address that holds the guard's funds on every chain.
        store: has the orders.
        fetch: queries the bridges' services.
        for_fee: the accounts are other people's. They get none of the keeper's funds, and their
            orders are sent from the liquidator's account, so that they never delay the guard's.
    """

    def __init__(
        self,
        chains: Mapping[ChainId, Chain],
        market_of: Callable[[str], LendingMarket],
        bridges: Sequence[Bridge],
        executor: Executor,
        account: bytes,
        store: GuardStore,
        *,
        clock: Clock = CLOCK,
        fetch: Fetch = fetch_json,
        for_fee: bool = False,
    ) -> None:
        self._market_of, self._store, self._executor = market_of, store, executor
        self._permits: frozenset[bytes] = frozenset()
        self.funding_address: str = to_checksum_address(account)
        reservations = None if for_fee else executor.reservations
        self.balances = Balances(chains, account, clock, executor.gas, reservations)
        self.routes = RouteQuotes(bridges, self.balances, fetch)
        role = SenderRole.URGENT if for_fee else SenderRole.SETTLEMENT
        attestations = AttestationStore(store.database)
        self.tracker = RescueTracker(
            executor, self.balances, self.routes, fetch, role, attestations, self._current_permits
        )
        self._shared = SourceServices(self.balances, self.routes, self.tracker, for_fee)
        self._sources = [] if for_fee else [source(self._shared) for source in SOURCES]
        self._version: tuple[int, int] | None = None
        self._order_funding: OrderFunding | None = None
        services = LendingServices(self._shared, self.sources, market_of, self.refresh)
        self.chains = {
            chain: LendingChain(chain, services, LiquidationWatch(client, store.database, clock))
            for chain, client in chains.items()
        }

    def sources(self) -> Sequence[LoanSource]:
        """Return the funding sources, after loading what commands have changed."""
        if (version := self._store.version()) != self._version:
            if self._version is not None:  # a command may have moved funds on any chain
                self.balances.poll_faster()
            self._load_signed_orders()
            allowed = permissions(self._store, Mode.SHADOW, self.funding_address)
            self._permits = self._permits.union(
                self._store.permits(), *(one.permitted for one in allowed.values())
            )
            if self._permits:  # a signer that fails is then reported before a rescue needs it
                self._executor.for_permitted_rescues(task_keys(self._store, self._permits))
            for source in self._sources:
                source.load(self._store)
            self._version = version
        return self._sources

    def _current_permits(self) -> frozenset[bytes]:
        self.sources()
        return self._permits

    def _load_signed_orders(self) -> None:
        signed, now_s = self._store.signed_orders(), self.balances.clock.unix()
        ended = [one for one in self._store.all_ended() if one.until >= now_s]
        if self._order_funding is None:
            past = [rescue for rescue in self._store.rescues() if rescue.order]
            if not (signed or past or ended):
                return
            from keeper.guard.orders.funding.service import OrderFunding
            from keeper.guard.sources.bridge_order import BridgeOrders
            from keeper.guard.sources.protection_order import ProtectionOrders

            book = self._order_funding = OrderFunding(self.balances, past)
            self._sources += ProtectionOrders(self._shared, book), BridgeOrders(self._shared, book)
        self._order_funding.replace_orders(signed, ended)

    def order_funding(self) -> OrderFunding | None:
        """Return the protection orders and bridge orders; None if the keeper has never had any."""
        self.sources()
        return self._order_funding

    async def _check_cancellations(self) -> None:
        # After the last account is removed, no reading loads the changed orders.
        if (funding := self.order_funding()) is not None:
            funding.check_cancellations()

    def conditions(self) -> Iterator[Condition]:
        """Yield the conditions of the funding sources."""
        for source in self._sources:
            yield from source.conditions()

    def market(self, venue: str) -> LendingMarket:
        """Return a venue's market, or raise `ValueError` if it is not configured."""
        return self._market_of(venue)

    def for_account(self, account: GuardedAccount) -> LendingChain:
        """Return the chain of an account's market.

        Raises:
            ValueError: the market is not configured.
        """
        return self.chains[self._market_of(account.venue).chain.id]

    def for_rescue(self, rescue: Rescue) -> LendingChain | None:
        """Return the chain on which a rescue takes effect."""
        # A bridge transfer has a `crossing`: its asset, origin and destination.
        # `sends` are a rescue's transactions; the last one moves the money.
        if rescue.crossing is not None:
            return self.chains.get(rescue.crossing.destination)
        return self.chains.get(rescue.sends[-1].chain) if rescue.sends else None

    async def refresh(self) -> None:
        """Update the balances, and then the routes and the sources that depend on them."""
        await gather([partial(self.balances.refresh, chain) for chain in self.balances.in_use])
        await self.routes.refresh()
        await gather([source.refresh for source in self.sources()])
        await self._check_cancellations()

    async def run(self, wake: Callable[[], None]) -> None:
        """Run each background job in its own task, so that a slow chain delays no other job."""
        started: set[LoanSource] = set()

        async def start_sources() -> float:
            for source in self.sources():
                if source not in started:
                    started.add(source)
                    nursery.start_soon(source.run)
            await self._check_cancellations()
            return TICK_S

        async def read_funds(chain: ChainId) -> None:
            before = self.balances.funds[chain]
            await self.balances.refresh(chain)
            funds, orders = self.balances.funds[chain], self._order_funding
            if funds is before or self.balances.urgent:
                return
            if funds.is_worse_than(before) or (orders and orders.has_lost_liquidity(chain)):
                wake()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(repeat, "routes", self.routes.refresh)
            nursery.start_soon(repeat, "quotes of routes", self.routes.renew)
            for chain in self.chains.values():
                nursery.start_soon(repeat, "balances", partial(read_funds, chain.chain))
                nursery.start_soon(repeat, "liquidations", partial(_watch, chain.liquidations))
                nursery.start_soon(repeat, "helper contracts", chain.helpers.deploy)
            await keep_running("orders", start_sources, event="guard_waits")


async def _watch(liquidations: LiquidationWatch) -> None:
    liquidations.save()
    await liquidations.search()
