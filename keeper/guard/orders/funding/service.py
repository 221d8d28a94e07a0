"""Keep the accounts' protection orders and bridge orders in the chains' readings."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from keeper.chain.port import Call
from keeper.common.schedule import Schedule
from keeper.common.units import ChainId
from keeper.guard.background import RECHECK
from keeper.guard.orders.ended import EndedOrder
from keeper.guard.orders.funding.cancellations import CancellationWatch
from keeper.guard.orders.funding.loan_order import LoanOrder, loan_order
from keeper.guard.orders.funding.transfers import RouteOrder
from keeper.guard.orders.funding.unfound import UnfoundTransfers
from keeper.guard.orders.funding.watched import OrderView, WatchedOrder
from keeper.guard.orders.model import (
    BridgeOrder,
    Order,
    OrderAction,
    ProtectionOrder,
    SignedProtectOrder,
    Source,
)
from keeper.guard.port import FundingSource
from keeper.guard.rescue import GuardedAccount, Rescue, RescueState
from keeper.guard.sources.port import GuardedLoan
from keeper.guard.store import OrderKey
from keeper.venues.loans.aave_v3 import AaveMarket
from keeper.venues.loans.balances import Balances
from keeper.venues.loans.gas_reserve import rescue_gas
from keeper.venues.loans.market import LendingMarket

SUPERSEDED = "another keeper or the owner acted first"


class OrderFunding:
    """The orders of one guard. `past` are the stored rescues, whose transfers are not foreign."""

    def __init__(self, balances: Balances, past: Collection[Rescue]) -> None:
        self._balances, self.cancellations = balances, CancellationWatch()
        self._watched: dict[bytes, list[WatchedOrder[Any]]] = {}
        self.loan_orders: dict[OrderKey, LoanOrder] = {}
        self.route_orders: dict[OrderKey, RouteOrder] = {}
        """Both have each order at the last reading of its account."""
        self.recorded = {
            (rescue.order, rescue.number)
            for rescue in past
            if rescue.state is RescueState.DONE or rescue.returned or rescue.missing
        }
        """The transfers that have a record, so that they are not recorded again."""
        self.unfound = UnfoundTransfers()
        for rescue in past:
            self.unfound.note(rescue)

    def replace_orders(
        self,
        orders: Mapping[bytes, Sequence[SignedProtectOrder[Order]]],
        ended: Iterable[EndedOrder] = (),
    ) -> None:
        """Watch these orders, by account key. An order that stays keeps its rehearsal."""

        def slot(key: bytes, signed: SignedProtectOrder[Order]) -> object:
            """Accounts that have the same bridge order share its rehearsal."""
            return signed if isinstance(signed.order, BridgeOrder) else (key, signed)

        old = {slot(key, one.signed): one for key, group in self._watched.items() for one in group}
        self._watched = {
            key: [old.setdefault(slot(key, one), self._watch(one)) for one in group]
            for key, group in orders.items()
        }
        kept = {(key, one.digest) for key, group in self._watched.items() for one in group}
        for latest in (self.loan_orders, self.route_orders):
            for key in latest.keys() - kept:
                del latest[key]
        self.cancellations.replace(ended)
        self._watch_calls()

    def _watch(self, signed: SignedProtectOrder[Order]) -> WatchedOrder[Any]:
        rehearsals = Schedule(RECHECK, self._balances.clock)
        return WatchedOrder(signed, self._balances.account, rehearsals=rehearsals)

    def _watch_calls(self) -> None:
        for chain in self._balances.chains:
            calls = [call for one in self._on_chain(chain) for call in one.calls]
            calls += self.cancellations.calls(chain)
            self._balances.watch(chain, list(dict.fromkeys(calls)))
        self.watch_liquidity()

    def _on_chain(self, chain: ChainId) -> list[WatchedOrder[Any]]:
        orders = (one for group in self._watched.values() for one in group)
        return [one for one in orders if one.order.terms.chain == chain]

    def watch_liquidity(self) -> None:
        """Include the pools and the cash that the last rehearsals used in the chains' readings."""
        for chain in self._balances.chains:
            measures = (measure for one in self._on_chain(chain) for measure in one.liquidity)
            self._balances.watch_liquidity(chain, (call for one in measures for call in one.calls))

    def has_lost_liquidity(self, chain: ChainId) -> bool:
        """Return whether the last reading of a chain contradicts an order's rehearsal."""
        return any(one.liquidity and self.view(one).liquidity_loss for one in self._on_chain(chain))

    def check_cancellations(self) -> None:
        """Look for undone cancellations in the last readings. It makes no request."""
        if self.cancellations.observe(self._balances.funds):
            self._watch_calls()

    def with_reorg_warning(
        self, account: GuardedAccount, sources: Sequence[FundingSource]
    ) -> tuple[FundingSource, ...]:
        """Return an account's sources, with a warning if a cancellation of its owner is undone."""
        if not (warning := self.cancellations.warning(account.owner)):
            return tuple(sources)
        return tuple(
            replace(one, warning="; ".join(filter(None, (one.warning, warning)))) for one in sources
        )

    def view(self, watched: WatchedOrder[Any]) -> OrderView:
        """Return an order as the last reading of its chain shows it."""
        balances, terms = self._balances, watched.order.terms
        funds, spare_wei = balances.funds.get(terms.chain), 0
        if funds and watched.is_own and terms.funds.source == Source.NATIVE:
            units = rescue_gas(balances.gas, terms.chain, delivers=True, unwinds=True)
            need = replace(balances.gas_need(terms.chain, units), loans=len(self._watched))
            spare_wei = max(funds.native - need.advised_wei, 0)
        return watched.view(funds, spare_wei)

    def aave_reads(self, markets: Mapping[bytes, LendingMarket]) -> Iterator[Call]:
        """Yield the reads of the supply caps, and of the debts of the stop losses."""
        for key, group in self._watched.items():
            if isinstance(market := markets.get(key), AaveMarket):
                for order in (one.order for one in group if isinstance(one.order, ProtectionOrder)):
                    if order.action == OrderAction.SUPPLY:
                        yield from market.supply_reads(order.token)
                    if order.stop_price:
                        yield market.shares_read(order.loan.borrower, order.token)

    def protection_orders(
        self, loan: GuardedLoan, outputs: Mapping[Call, bytes]
    ) -> list[LoanOrder]:
        """Return a loan's protection orders, with its prices and the outputs of `aave_reads`."""
        account, market, position = loan.account, loan.market, loan.position
        return [
            loan_order(watched, self.view(watched), account, market, position).within_cap(outputs)
            for watched in self._watched.get(account.key, ())
            if isinstance(watched.order, ProtectionOrder)
        ]

    def bridge_orders(self, account: GuardedAccount) -> list[WatchedOrder[BridgeOrder]]:
        """Return an account's bridge orders."""
        orders = self._watched.get(account.key, ())
        return [one for one in orders if isinstance(one.order, BridgeOrder)]

    def forwarded(self) -> list[WatchedOrder[BridgeOrder]]:
        """Return the bridge orders of all accounts that deposit at an exchange."""
        orders = (one for group in self._watched.values() for one in group)
        return [one for one in orders if isinstance(one.order, BridgeOrder) and one.order.hook]

    def note(self, account: GuardedAccount, watched: WatchedOrder[BridgeOrder]) -> RouteOrder:
        """Return the state of an exchange account's order, and keep it rehearsed."""
        current = RouteOrder(watched, self.view(watched), None, None)
        self.route_orders[account.key, watched.digest] = current
        return current
