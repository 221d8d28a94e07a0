"""Keep the accounts' protection orders and bridge orders in the chains' readings."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

import structlog

from keeper.chain.port import Call
from keeper.common.chains.facts import FACTS
from keeper.common.condition import Condition, Remedy, bad, ok, unknown
from keeper.common.formatting import chain_name, short
from keeper.common.schedule import Schedule
from keeper.common.units import ChainId
from keeper.guard.background import RECHECK
from keeper.guard.orders.ended import EndedOrder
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
from keeper.venues.loans.balances import Balances, ChainFunds
from keeper.venues.loans.gas_reserve import rescue_gas
from keeper.venues.loans.market import LendingMarket

SUPERSEDED = "another keeper or the owner acted first"
log = structlog.get_logger(__name__)

FINAL_S = 3_600
"""An order is watched until it has stayed ended this long: three times a rollup's finality."""
KIND = "cancellation"
_REMEDY = Remedy("Repeat the renewal, `keeper guard remove` or `keeper guard revoke`.")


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


class CancellationWatch:
    """The ended orders whose end is not final yet, which a reorg can make valid again.

    Their reads are part of the call that reads their chain anyway.
    """

    def __init__(self) -> None:
        self._watched: list[EndedOrder] = []
        self._undone: dict[EndedOrder, str] = {}
        self._ended: set[EndedOrder] = set()
        """Those that a reading has shown as ended."""
        self._final: set[EndedOrder] = set()

    def replace(self, ended: Iterable[EndedOrder]) -> None:
        """Watch these orders, except those whose end is known to be final."""
        orders = dict.fromkeys(ended)
        self._ended &= orders.keys()
        self._final &= orders.keys()
        self._undone = {one: text for one, text in self._undone.items() if one in orders}
        self._watched = [one for one in orders if one not in self._final]

    def calls(self, chain: ChainId) -> list[Call]:
        """Return the calls that a chain's readings must include."""
        return [call for one in self._watched if one.chain == chain for call in one.calls]

    def observe(self, readings: Mapping[ChainId, ChainFunds]) -> bool:
        """Check the orders against each chain's last reading; return whether `calls` changed."""
        final = set()
        for one in self._watched:
            funds = readings.get(one.chain)
            if funds is None or funds.number < one.block:
                continue
            results = (funds.views.get(call) for call in one.calls)
            outputs = [result.output for result in results if result and result.ok]
            if len(outputs) < len(one.calls):
                continue
            if not one.is_valid(outputs, funds.timestamp):
                self._undone.pop(one, None)
                self._ended.add(one)
                depth = FACTS[one.chain].blocks_in(FINAL_S) if one.chain in FACTS else FINAL_S
                if funds.number >= one.block + depth:
                    final.add(one)
            elif one not in self._undone:
                why = self._undone[one] = (
                    f"a reorg on {chain_name(one.chain)} has made a cancelled order valid again;"
                    " repeat the command that cancelled it"
                )
                log.warning("guard_cancellation_undone", account="0x" + one.owner.hex(), why=why)
        self._final |= final
        self._watched = [one for one in self._watched if one not in final]
        return bool(final)

    def conditions(self) -> Iterator[Condition]:
        """Yield for each owner of an ended order whether one of them is valid again."""
        unread = {one.owner for one in self._watched if one not in self._ended}
        for owner in dict.fromkeys(one.owner for one in (*self._watched, *self._final)):
            if cause := self.warning(owner):
                yield bad(KIND, short(owner), cause, _REMEDY)
            else:
                yield unknown(KIND, short(owner)) if owner in unread else ok(KIND, short(owner))

    def warning(self, owner: bytes) -> str:
        """Return that one of an owner's ended orders is valid again, or an empty string."""
        return next((text for one, text in self._undone.items() if one.owner == owner), "")
