"""Run a node's standby work on every chain, across epochs, and describe its duties to policies."""

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial

import structlog
import trio

from keeper.chain.index.watcher import Watcher
from keeper.common.pending_work import PendingWork
from keeper.common.storage.store import Store
from keeper.common.timing.aligned_sleep import aligned_sleep
from keeper.common.timing.round_robin import turn_of
from keeper.common.units import ChainId, ceil_div
from keeper.contracts.standby import MAX_AMOUNT, TYPICAL_GAS
from keeper.network.duties.standby_allowance import StandbyAllowance
from keeper.network.runners.standby.inventory import Inventory
from keeper.network.runners.standby.loan_chain import LoanChain
from keeper.network.runners.standby.orders import KnownOrder, KnownOrders
from keeper.network.runners.standby.payouts import StandbyPayouts
from keeper.node.monitoring.restarts import Restarter
from keeper.node.policy_runtime.control import control_of
from keeper.settings.config import Config
from keeper.settings.network import NetworkSpec
from keeper.snapshot.competition.duty_state import DutyAward, DutyResult, DutyTask
from keeper.snapshot.types import Snapshot
from keeper.transactions.executor import Executor
from keeper.transactions.request import Mode, TaskOutcome
from keeper.transactions.reservations import Reservation, TokenUse
from policies import api
from policies.lib.duties import RETURN_PPM, crash_need

log = structlog.get_logger(__name__)

KIND = api.Kind.PROTECTION.value
SELECT_S = 2.0
"""The interval at which the watched orders are compared with the final locks and the duties."""
_MAX_INT64 = 2**63 - 1


class StandbyService:
    """A keeper's standby orders.

    It fills for its own duties even without a protection policy, so that removing the policy costs
    no penalty.

    Args:
        network, config, watchers, executor, store: the node's.
        me, account: the keeper's address, and that of its settlement account.
    """

    def __init__(
        self,
        network: NetworkSpec,
        config: Config,
        watchers: Mapping[ChainId, Watcher],
        executor: Executor,
        store: Store,
        me: bytes,
        account: bytes,
    ) -> None:
        self._config, self._watchers, self._control = config, watchers, control_of(store)
        self.executor, self.account = executor, account
        self.known = KnownOrders(network, config, watchers, me)
        self.seat: tuple[int, int] | None = None
        """This keeper's index in the committee and its size; None outside the committee."""
        self.has_policy = KIND in config.policies and config.mode_of(KIND) != Mode.OFF
        self.is_live = self.has_policy and config.mode_of(KIND) == Mode.LIVE
        self.unplaced = Counter[ChainId]()
        """The number of the policy's recent bids that the cap on duties has refused."""
        self.beyond_bond: set[bytes] = set()
        """The orders in auction that the policy is not offered, because the bond is too small."""
        self.declined: dict[bytes, str] = {}
        """Why this keeper has not bid for each order that still needs a keeper."""
        self.on_sent: Callable[[KnownOrder, int | None, TaskOutcome], None] = lambda *_: None
        self.on_result: Callable[[DutyResult], None] = lambda _: None
        self.chains: dict[ChainId, LoanChain] = {}
        for spec in network.chains:
            if contract := spec.contract("Standby"):
                client = watchers[spec.id].chain
                chain = self.chains[spec.id] = LoanChain(
                    client,
                    contract,
                    self.known,
                    Inventory(client, contract, spec.tokens, account, executor),
                    executor,
                    lambda *sent: self.on_sent(*sent),  # the node sets the listener later
                )
                chain.fills_for_others, chain.turn_of = self._fills_for_others, self._turn_of
                chain.before_fill, chain.return_ppm = self._expect_payout, self._return_ppm
        contracts = {at: chain.contract for at, chain in self.chains.items()}
        self.payouts = StandbyPayouts(contracts, watchers, self.known, executor, store, account)
        self.allowance = StandbyAllowance(
            self.payouts.is_expected, self._has_gas_to_relay, self.payouts.has_served
        )
        self._selected_for: object = None
        self._policy: object = None
        self._own: list[DutyAward] = []
        executor.reservations.register(TokenUse.DUTY, self._reservations)
        executor.reservations.register(
            TokenUse.STANDBY_FILL,
            lambda at: self.chains[at].reservations() if at in self.chains else (),
        )

    def _setting(self, name: str) -> int | None:
        """Return a whole-number setting of the running policy, if the operator has set it."""
        value = self._control.as_running(self._config).settings_of(KIND).get(name)
        return value if type(value) is int else None

    def _return_ppm(self) -> int:
        return RETURN_PPM if (own := self._setting("return_ppm")) is None else own

    def _expect_payout(self, order: KnownOrder) -> None:
        """Store an order before its fill is sent, because that can be mined after a stop."""
        self.payouts.expect({order.id: order.terms.funding_chain})

    def _has_gas_to_relay(self, chain: ChainId) -> bool:
        """Return whether a relayed decision leaves the gas for all duties at the current fee."""
        held = len(self.duties(chain))
        return not (held and self.chains[chain].inventory.gas(held + 1).is_short_now)

    def _fills_for_others(self) -> bool:
        policy = self._control.kinds.get(KIND)
        return self.is_live and not (policy and policy.paused) and not self._control.stopping

    def _turn_of(self, order: bytes) -> int | None:
        return self.seat and turn_of(*self.seat, int.from_bytes(order[:4], "big"))

    def on_final(self, snapshot: Snapshot) -> None:
        """Take the duties of a final snapshot. They stay in force if no further one arrives."""
        before = self.known.state
        self.known.on_snapshot(snapshot)
        if self.known.state.encoded_roster != before.encoded_roster:
            self._own = self.known.own_duties()
        if self.known.state.results != before.results:
            self.known.update()  # a result is valued in its order's asset
            for result in self.known.state.results:
                if result.keeper == self.known.me and result not in before.results:
                    self.on_result(result)

    async def run(self, restarter: Restarter) -> None:
        """Watch and fill until cancelled."""
        async with trio.open_nursery() as nursery:
            for at, chain in self.chains.items():
                prepare = partial(
                    chain.inventory.run, partial(self._is_served, at), partial(self._in_use, at)
                )
                nursery.start_soon(restarter.run, f"standby work on chain {at}", chain.run)
                nursery.start_soon(restarter.run, f"standby inventory on chain {at}", prepare)
            nursery.start_soon(restarter.run, "standby payouts", self.payouts.run)
            try:
                while True:
                    restarter.call("choice of standby orders", lambda _: self.select(), None)
                    await aligned_sleep(SELECT_S)
            finally:
                if duties := sum(len(self.duties(at)) for at in self.chains):
                    remedy = "start the keeper again, because a missed request costs a penalty"
                    log.warning("stopped_on_duty", duties=duties, remedy=remedy)

    def pending(self) -> Iterator[PendingWork]:
        """Yield the periodic checks that fail."""
        for chain in self.chains.values():
            yield from chain.inventory.preparations.pending()
        yield from self.payouts.checks.pending()

    def select(self) -> None:
        """Hand each chain its orders, if the locks or the duties have changed."""
        known, is_member = self.known, self.seat is not None and self.executor.mode is Mode.LIVE
        known.update()
        running = self._control.as_running(self._config)
        policy = running.policies.get(KIND), dict(running.settings_of(KIND))
        if policy != self._policy:  # the operator may have removed a vault that has lost its assets
            self._policy = policy
            known.vaults.clear()
        inputs = known.state.encoded_roster, list(known.book.live), set(known.vaults), is_member
        if inputs != self._selected_for:
            watched = known.watched(is_member=is_member, fills=self.has_policy)
            for at, chain in self.chains.items():
                chain.watch([one for one in watched if one.terms.loan_chain == at])
                self.payouts.expect({one.id: one.terms.funding_chain for one, _ in self.duties(at)})
            self._selected_for = inputs

    def offers_duty_on(self, chain: ChainId) -> bool:
        """Return whether the policy is offered the duties of loans on a chain."""
        return self.has_policy and any(at == chain for at, _, _ in self.known.markets)

    def _is_served(self, chain: ChainId) -> bool:
        return bool(self.chains[chain].orders) or self.offers_duty_on(chain)

    def _in_use(self, chain: ChainId) -> Collection[bytes]:
        """Return the tokens with which this keeper may have to fill."""
        if self.is_live and self.offers_duty_on(chain):
            return self.chains[chain].inventory.tokens
        return {order.token.address for order, _ in self.duties(chain)}

    def duties(self, chain: ChainId) -> list[tuple[KnownOrder, DutyAward]]:
        """Return the orders on a chain for which this keeper is liable, with its last duty."""
        work, now = self.chains[chain], self._watchers[chain].time
        last = {
            duty.order: duty
            for duty in self._own
            if duty.chain == chain
            and (now < duty.end or (duty.order in work.due and work.due[duty.order].is_mine))
        }
        orders = ((work.orders.get(key) or self.known.get(key), duty) for key, duty in last.items())
        return [(order, duty) for order, duty in orders if order is not None]

    def unknown_duties(self, chain: ChainId) -> set[bytes]:
        """Return the orders on a chain for which this keeper is liable without knowing their terms.

        After a restart, the archive has the duties before the index has the locks.
        """
        now, book = self._watchers[chain].time, self.known.book
        current = (duty.order for duty in self._own if duty.chain == chain and now < duty.end)
        return {key for key in current if book.get(key) is None}

    def held(self) -> tuple[api.Duty, ...]:
        """Return a policy's rows for this keeper's duties on all chains."""
        return tuple(self.row(*one, held=True) for at in self.chains for one in self.duties(at))

    def row(self, order: KnownOrder, period: DutyAward | DutyTask, *, held: bool) -> api.Duty:
        """Return a policy's row for a duty that is awarded or in auction."""
        terms, work = order.terms, self.chains[order.terms.loan_chain]
        position = work.loans.positions.get(order.loan) if order.loan else None
        is_task = isinstance(period, DutyTask)
        premium = period.premium if is_task else self.known.uusd(order.token, period.premium)
        debt, whole_debt = work.debts(order)
        return api.Duty(
            order=order.id,
            chain=terms.loan_chain,
            asset=order.token.asset,
            funding_chain=terms.funding_chain,
            budget=wide(work.unspent(order)),
            debt=wide(debt),
            health_ppm=min(work.health_ppm(order), _MAX_INT64),
            below_ppm=terms.below_ppm,
            target_ppm=terms.target_ppm,
            minimum=wide(terms.minimum),
            fee_ppm=terms.fee_ppm,
            premium=min(premium, _MAX_INT64),
            penalty=min(period.penalty, _MAX_INT64),
            start_ms=period.start * 1000,
            end_ms=period.end * 1000,
            auctioned=is_task,
            held=held,
            window_ms=terms.window * 1000,
            vault=terms.token if terms.holds_shares else b"",
            collateral=_collateral_symbol(position.collaterals[0].symbol)
            if position and position.collaterals
            else b"",
            gas_units=TYPICAL_GAS,
            whole_debt=wide(whole_debt),
        )

    def needs(
        self, periods: Collection[tuple[KnownOrder, DutyAward | DutyTask | None]]
    ) -> Iterator[Reservation]:
        """Yield the amount that each duty takes in a crash.

        That is its unspent budget, unless the policy's setting `crash_ppm` names a smaller fall.
        """
        fall_ppm = self._setting("crash_ppm") if periods else None
        for order, period in periods:
            amount = (
                self.chains[order.terms.loan_chain].unspent(order)
                if fall_ppm is None or period is None
                else crash_need(self.row(order, period, held=True), fall_ppm)
            )
            yield Reservation(order.id, order.token.address, amount)

    def required(self, chain: ChainId) -> Counter[bytes]:
        """Return the amounts that this keeper's duties on a chain take in a crash, by token."""
        amounts = Counter[bytes]()
        for row in self.needs(self.duties(chain)):
            amounts[row.token] += row.amount
        return amounts

    def _reservations(self, chain: ChainId) -> Iterator[Reservation]:
        """Yield the duties' rows. One whose lock is not read yet keeps its value in every token."""
        if chain not in self.chains or not self._own:
            return
        yield from self.needs(self.duties(chain))
        for order in self.unknown_duties(chain):
            value = max(duty.value for duty in self._own if duty.order == order)
            for address, token in self.chains[chain].inventory.tokens.items():
                unit = 10**token.decimals
                price = max(self.known.uusd(token, unit), 1)
                yield Reservation(order, address, ceil_div(value * unit, price))


def wide(amount: int) -> api.Wide:
    """Return an amount within the 128 signed bits of a policy's view."""
    return api.Wide(min(amount, MAX_AMOUNT // 2 - 1))


def _collateral_symbol(text: str) -> bytes:
    return text.encode()[:32].ljust(32, b"\0")
