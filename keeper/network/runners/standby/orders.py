"""Choose the standby orders that a keeper watches, from the final locks and the newest duties."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from itertools import chain as concatenate
from itertools import islice

import msgspec

from keeper.chain.index.watcher import Watcher
from keeper.common.units import ChainId
from keeper.contracts.records.bonds import bonds
from keeper.contracts.standby import StandbyTerms
from keeper.network.runners.standby.loans import LoanKey
from keeper.settings.config import Config
from keeper.settings.network import NetworkSpec, Token
from keeper.snapshot.competition.duties import bond_covers
from keeper.snapshot.competition.duty_state import DutyAward, StandbyState
from keeper.snapshot.competition.state import auctions_in
from keeper.snapshot.decisions import AgreedPrice
from keeper.snapshot.settlement.order_book import value_uusd
from keeper.snapshot.settlement.standby_book import StandbyBook, StandbyStage
from keeper.snapshot.types import Snapshot
from keeper.venues.deployments import known_deployments, qualified_section_name, section_of
from keeper.venues.loans.configured import Markets
from keeper.venues.loans.market import LendingMarket

MAX_WATCHED = 2_000
"""Orders that a keeper watches besides its own duties. Each loan is then read once a minute.

Flood: each standby order locks its funds. Orders without a duty are left out first, and then the
smallest.
"""


@dataclass(frozen=True, slots=True)
class KnownOrder:
    """An order with its duties.

    Args:
        id, terms: the order.
        token: its debt token.
        market: the reader of its loan; None if this keeper does not list that market.
        duties: of all keepers, earliest first.
        is_trusted: whether its lock pays in something that this keeper accepts.
        filled: the part of its budget that final blocks show as spent.
        locked_at: the time of its lock.
    """

    id: bytes
    terms: StandbyTerms
    token: Token
    market: LendingMarket | None
    duties: tuple[DutyAward, ...]
    is_trusted: bool
    filled: int = 0
    locked_at: int = 0

    @property
    def loan(self) -> LoanKey | None:
        """Its loan, if this keeper can read it."""
        return None if self.market is None else (self.market, self.terms.borrower)

    def duty_at(self, at: int) -> DutyAward | None:
        """Return the duty that covers a time, or else the next one."""
        return next((duty for duty in self.duties if at < duty.end), None)


class KnownOrders:
    """The standby orders of a network, as one keeper knows them.

    Args:
        network, config, watchers: the node's.
        me: the keeper's address.
    """

    def __init__(
        self, network: NetworkSpec, config: Config, watchers: Mapping[ChainId, Watcher], me: bytes
    ) -> None:
        self.network, self._config, self._watchers, self.me = network, config, watchers, me
        self.book = StandbyBook(network)
        self.state = StandbyState()
        self.prices: Mapping[bytes, AgreedPrice] = {}
        self.vaults: set[tuple[int, bytes]] = set()
        """The vaults, by funding chain, for whose orders the policy has bid with its settings."""
        self._cut_times: dict[int, int] = {}

    @cached_property
    def markets(self) -> dict[tuple[ChainId, bytes, bytes], LendingMarket]:
        """The built-in Aave pools and the configured markets, by chain, contract and market id."""
        built_in = {
            qualified_section_name(name): section_of(name)
            for name, row in known_deployments().items()
            if name.startswith("aave_v3@") and row["chain"] in self._watchers
        }
        config = msgspec.structs.replace(self._config, venues=built_in | self._config.venues)
        markets = Markets(
            config, {at: watcher.chain for at, watcher in self._watchers.items()}, for_others=True
        )
        return {key: markets.get(name) for key, name in markets.listed().items()}

    def on_snapshot(self, snapshot: Snapshot) -> None:
        """Take the duties and the prices of a final snapshot."""
        self.prices = snapshot.state.prices
        self._cut_times = {block.chain: block.timestamp for block in snapshot.header.cut}
        self.state = auctions_in(snapshot.state.rules).standby

    def update(self) -> None:
        """Follow the newest final blocks. They advance without the committee."""
        blocks = {at: block for at, one in self._watchers.items() if (block := one.index.newest)}
        self.book.update(
            {chain: block.table for chain, block in blocks.items()},
            {chain: block.timestamp for chain, block in blocks.items()},
        )

    def uusd(self, token: Token, amount: int) -> int:
        """Return the value of an amount at the newest agreed price."""
        return value_uusd(token, amount, self.prices)

    def own_duties(self) -> list[DutyAward]:
        """Return this keeper's duties that the newest snapshot lists, also those that are over."""
        return [duty for duty in self.state.roster.duties if duty.keeper == self.me]

    def free_bonds(self) -> dict[bytes, int] | None:
        """Return each keeper's bond that may compete; None before the hub is read."""
        hub = self.network.chain(self.network.hub)
        if (block := self._watchers[hub.id].index.newest) is None:
            return None
        return {keeper: record.free for keeper, record in bonds(hub, block.table).items()}

    def beyond_bond(self, bond_per_unit: int) -> set[bytes]:
        """Return the orders in auction that this keeper's bond excludes, even without awards."""
        roster = self.state.roster
        if not self.state.tasks or (free := self.free_bonds()) is None:
            return set()
        bond, locked = free.get(self.me, 0), roster.locks.get(self.me, 0)
        return {
            task.order
            for task in self.state.tasks
            if not bond_covers(
                None if any(duty.keeper == self.me for duty in roster.of(task.order)) else task,
                locked=locked,
                free=bond - locked,
                guarded=roster.guarded.get(self.me, 0),
                bond=bond // bond_per_unit,
            )
        }

    def get(self, order_id: bytes) -> KnownOrder | None:
        """Return an order that can still be filled, or None."""
        order = self.book.get(order_id)
        if order is None or order.ended:
            return None
        terms = order.terms
        tokens = self.network.chain(terms.loan_chain).tokens
        return KnownOrder(
            order_id,
            terms,
            next(token for token in tokens if token.address == terms.debt_token),
            self.markets.get((terms.loan_chain, terms.venue, terms.market)),
            self.state.roster.of(order_id),
            not terms.holds_shares or (terms.funding_chain, terms.token) in self.vaults,
            order.progress.filled,
            order.lock.at,
        )

    def is_agreed(self, order: KnownOrder) -> bool:
        """Return whether the committee has reached an order's lock, and the index is not in doubt.

        While the committee is stopped, anyone could lock, have its loan repaid, and escape.
        """
        chain = order.terms.funding_chain
        is_reached = order.locked_at <= self._cut_times.get(chain, -1)
        return is_reached and not self._watchers[chain].is_contradicted

    def watched(self, *, is_member: bool, fills: bool) -> list[KnownOrder]:
        """Return this keeper's own orders, and the others that it could request or fill."""
        own = dict.fromkeys(duty.order for duty in self.own_duties())
        chosen = list(filter(None, map(self.get, own)))
        largest = self.book.largest(StandbyStage.LIVE, self.prices) if fills else iter(())
        duties = self.state.roster.by_order if is_member or fills else {}
        candidates = concatenate(
            sorted(duties, key=lambda order: -duties[order][0].value),
            (order.id for order in islice(largest, 2 * MAX_WATCHED)),
        )
        others = (self.get(order) for order in dict.fromkeys(candidates) if order not in own)
        usable = (
            one
            for one in others
            if one and one.market and ((is_member and one.duties) or (fills and one.is_trusted))
        )
        return [*chosen, *islice(usable, MAX_WATCHED)]
