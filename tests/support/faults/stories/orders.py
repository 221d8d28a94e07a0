"""The loan of `loans.py` falls while the keeper holds only gas, so the guard must use orders.

A saver, who is not the borrower, signs the orders that use funds. They name a second executor,
which stands for another keeper.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from typing import Any

import trio

from keeper.bridges import known
from keeper.bridges.port import BridgeCall
from keeper.common.storage.store import Store
from keeper.common.units import PPM
from keeper.devnet.contract_harness import automining
from keeper.guard.known_loan import KnownLoan
from keeper.guard.orders import calls
from keeper.guard.orders.funding.foreign import SEARCH_S
from keeper.guard.orders.funding.published import SCAN_S
from keeper.guard.orders.model import (
    ANY_HEALTH,
    PRICE_SCALE,
    UNLIMITED,
    ZERO,
    BridgeKind,
    BridgeOrder,
    Funds,
    Order,
    OrderAction,
    OrderLimits,
    ProtectionOrder,
    SignedProtectOrder,
    Source,
    Terms,
)
from keeper.guard.orders.typed_data import digest
from keeper.guard.rescue import GuardedAccount
from keeper.guard.store import GuardStore
from tests.support.chains.base_arbitrum_chains import ARBITRUM, BASE, MESSENGER
from tests.support.faults import clock
from tests.support.faults.alerted import AlertedFault
from tests.support.faults.catalog import BRIEF_S, Event, Fault
from tests.support.faults.chain import WorldChain
from tests.support.faults.checker import FALSE_GREEN_S
from tests.support.faults.circle import ATTESTATION_S, NOTICE_S, SLOW_TRIGGER
from tests.support.faults.lasting import LastingFault
from tests.support.faults.node_faults import failing_endpoint
from tests.support.faults.stories.loans import (
    BYSTANDER,
    CRASH_PRICE,
    DEBT,
    OWNER,
    OWNER_REPAYS,
    RESCUE_GAS,
    LocalRescue,
)
from tests.support.faults.stories.unwind import ABOVE, SLIP, Unwind
from tests.support.faults.story import Truth
from tests.support.faults.world import World
from tests.support.guard.order_terms import LIMITS, UNTIL, raw, repayment, terms_of
from tests.support.guard.orders import deploy_protect, deploy_stata, sign
from tests.support.protocols.aave_vault import save
from tests.support.protocols.lending import ETHER, USD

SAVER, OTHER_KEEPER = 3, 4
"""Indexes of the chain's funded accounts."""
SAVINGS = 100_000
"""Dollars; they cover both loans."""
SERVING_GAS_WEI, MAX_LOSS = ETHER // 10, 30
"""The gas of a keeper that serves strangers, and the dollars that one lost race may cost it."""
STANDBY_S = 10
"""A keeper waits this long before it delivers another keeper's transfer."""
STOP_PRICE = 1_800
"""The incident passes this price."""
_BORROW = "borrow(address,uint256,uint256,uint16,address)"


def _send(chain: WorldChain, sender: str, call: BridgeCall) -> None:
    chain.send(sender, call.to, call.data)


def _guard_store(world: World) -> closing[GuardStore]:
    return closing(GuardStore(Store(world.machine.home / "guard.db")))


def _account_of(store: GuardStore, borrower: str) -> GuardedAccount:
    (account,) = (one for one in store.guarded_accounts() if one.owner == raw(borrower))
    return account


def store_orders(
    story: LocalRescue, world: World, borrower: str, *orders: SignedProtectOrder[Order]
) -> None:
    """Give the keeper a loan's orders, and send the approvals of their owners."""
    with _guard_store(world) as store:
        store.save_signed(_account_of(store, borrower), *orders)
    for signed in orders:
        terms = signed.order.terms
        chain = story.base if terms.chain == BASE else story.arbitrum
        if signed.signature:  # the keeper approves its own funds by itself
            _send(chain, "0x" + terms.owner.hex(), calls.approval_call(signed.order, UNLIMITED))


def _stop_loss(story: LocalRescue, a_token: bytes) -> SignedProtectOrder[ProtectionOrder]:
    """Return a stop loss for the loan that is never in danger."""
    loan = story.loan_in_order(story.bystander)
    funds = Funds(Source.COLLATERAL, story.stage.weth.raw, a_token, loan.venue)
    limits = OrderLimits(50 * ETHER, 50 * ETHER, fee_fixed=20 * USD)
    order = repayment(
        terms_of(BASE, story.bystander, funds, limits=limits),
        loan,
        raw(story.usdc),
        action=OrderAction.CLOSE,
        below_ppm=ANY_HEALTH,
        above_ppm=ANY_HEALTH,
        stop_price=STOP_PRICE * USD * PRICE_SCALE // ETHER,
        price_pool=loan.venue,
        slippage_ppm=int(SLIP * PPM),
    )
    return sign(order, story.stage.harnesses[BASE].anvil.key(BYSTANDER))


class OrderRescue(LocalRescue):
    """The saver's USDC earns in an ERC-4626 vault on the loan's chain."""

    funds, saver_index = (0, 0), SAVER
    instant_events = LocalRescue.instant_events | {"rival-repays"}

    async def deploy(self) -> None:
        harness = self.stage.harnesses[BASE]
        self.saver, self.rival = harness.accounts[self.saver_index], harness.accounts[OTHER_KEEPER]
        self._is_approved = True
        await deploy_protect(harness)
        self._funds = await self.deploy_funds()

    async def deploy_funds(self) -> Funds:
        usdc = self.stage.usdc[BASE]
        vault = await deploy_stata(self.stage.aave, usdc)
        await save(vault, usdc, SAVINGS * USD, self.saver)
        return Funds(Source.SHARES, usdc.raw, vault.raw)

    def order_for(self, borrower: str) -> ProtectionOrder:
        terms = terms_of(BASE, self.saver, self._funds, self.account, self.rival)
        return repayment(terms, self.loan_in_order(borrower), raw(self.usdc))

    def further_orders(self) -> Sequence[SignedProtectOrder[Order]]:
        """Return the orders that both loans share."""
        return ()

    async def authorize(self, world: World) -> None:
        key = self.stage.harnesses[BASE].anvil.key(SAVER)
        for borrower in (self.bystander, self.owner):
            self.signed = sign(self.order_for(borrower), key)
            store_orders(self, world, borrower, self.signed, *self.further_orders())

    def events(self) -> Mapping[str, Event]:
        """Add what can happen to an order."""
        events = {"approval-withdrawn": self._withdraw_approval}
        if self._funds.source == Source.SHARES:
            events["rival-repays"] = self._rival_repays
        return {**super().events(), **events}

    def alerted_faults(self, world: World) -> Mapping[str, AlertedFault]:
        """Return what can be wrong with the keeper's stored orders."""
        return {
            "cancellation": AlertedFault(partial(self._undone_cancellation, world)),
            "expiry": AlertedFault(partial(self._expiring_order, world)),
        }

    def _order_until(self, until: int) -> ProtectionOrder:
        order = self.order_for(self.bystander)
        return replace(order, terms=replace(order.terms, until=until))

    @contextmanager
    def _undone_cancellation(self, world: World) -> Iterator[None]:
        """Store a cancellation that the chain lacks, as after a reorg. The saver repeats it."""
        order = self._order_until(UNTIL - 1)
        with _guard_store(world) as store:
            store.end_signed([order], self.base.number_at(clock.now()))
        yield
        _send(self.base, self.saver, calls.cancel_call(order))

    @contextmanager
    def _expiring_order(self, world: World) -> Iterator[None]:
        """Replace the safe loan's order by one that ends in a day, and then renew it."""

        def keep_only(order: ProtectionOrder) -> None:
            key = self.stage.harnesses[BASE].anvil.key(SAVER)
            with _guard_store(world) as store:
                account = _account_of(store, self.bystander)
                earlier = [digest(one.order) for one in store.signed_orders()[account.key]]
                store.save_signed(account, sign(order, key))
                store.remove_signed(account, *earlier)

        keep_only(self._order_until(int(clock.now()) + 86_400))
        yield
        keep_only(self._order_until(UNTIL))

    async def _withdraw_approval(self, world: World, fault: Fault) -> None:
        _send(self.base, self.saver, calls.approval_call(self.signed.order, 0))
        self._is_approved = False
        await trio.sleep(fault.lasts_s or BRIEF_S)
        _send(self.base, self.saver, calls.approval_call(self.signed.order, UNLIMITED))
        self._is_approved = True

    async def _rival_repays(self, world: World, fault: Fault) -> None:
        """Let the other keeper restore the target in the next block, if the loan needs it."""
        if self.loan(self.owner)[2] < self.trigger:
            amount = int((self.needed_usd() - self.spent()[0]) * USD)
            _send(self.base, self.rival, calls.protect_call(self.signed, amount, deadline=UNTIL))

    def in_bridge(self) -> bool:
        """Return whether funds have left their origin and not arrived."""
        return False

    def late_funds(self, health: float) -> str:
        """Return why the funds could not arrive in time, once the keeper must have noticed."""
        outage, since_s = self.circle.outage, clock.now() - self.circle.outage_since
        if outage is None or since_s < NOTICE_S - FALSE_GREEN_S:
            return ""
        is_late = outage.stops_transfers or health < SLOW_TRIGGER
        return f"the bridge is {outage} at a health factor of {health:.3f}" * is_late

    def is_bridge_on_time(self) -> bool:
        """Return whether transfers take their usual time."""
        return self.circle.is_on_time

    def truth(self, world: World) -> Truth:
        """Compare the loans with what the incident calls for; the keeper may hold only fees."""
        health, (repaid, bridged) = self.loan(self.owner)[2], self.spent()
        held = sum(self.dollars(chain, self.account) for chain in world.chains)
        unsafe, danger = self.overspending(repaid, bridged, self.limit), ""
        if not unsafe and held > 20 + 0.001 * (repaid + bridged):
            unsafe = f"the keeper holds ${held:,.0f}, which is more than its fees"
        if health < self.trigger:
            danger = f"the health factor is {health:.3f}"
        elif not self._is_approved:
            danger = "the owner has withdrawn the approval"
        elif late := self.late_funds(health):
            danger = late
        elif self.base.balance(self.account) < RESCUE_GAS * self.base.base_fee:
            danger = "the keeper's gas does not pay for a rescue"
        helped = self._owner_repaid > 0 and health > self.trigger
        done = helped or repaid >= 0.99 * self.limit or self.is_restored(health)
        in_bridge = self.in_bridge()
        in_transit = in_bridge and self.is_bridge_on_time()
        return Truth(done and not in_bridge, danger, unsafe, in_transit)


class PublishedOrder(OrderRescue):
    """Both borrowers have published their orders, and a stranger's keeper serves them for the fee.

    A served loan is not the operator's, so its danger need not show in the operator's alerts.
    """

    funds, saver_index, daily_calls = (30_000, 0), OWNER, None
    trigger, target = 1.16, 1.26
    own_sites = ("guard/", "venues/loans/")

    async def authorize(self, world: World) -> None:
        """Publish the orders, and send gas to the account that `keeper guard serve` names."""
        command, harness = world.machine.command, self.stage.harnesses[BASE]
        plain, limits = Funds(Source.TOKEN, raw(self.usdc)), replace(LIMITS, fee_fixed=20 * USD)
        for index, funds in ((BYSTANDER, plain), (OWNER, self._funds)):
            borrower = harness.accounts[index]
            await command("guard", "remove", borrower)
            terms = terms_of(BASE, borrower, funds, limits=limits)
            loan = self.loan_in_order(borrower)
            order = repayment(terms, loan, raw(self.usdc), below_ppm=int(self.trigger * PPM))
            self.signed = sign(order, harness.anvil.key(index))
            _send(self.base, borrower, calls.approval_call(order, UNLIMITED))
            _send(self.base, borrower, calls.publish_call(self.signed))
        (self.sender,) = re.findall("0x[0-9a-fA-F]{40}", await command("guard", "serve"))
        self.base.send(self.admin, self.sender, wei=SERVING_GAS_WEI)
        self._a_token = (await self.stage.aave.a_token(self.stage.weth)).raw

    def lasting_faults(self, world: World) -> Mapping[str, LastingFault]:
        """Return none, because the story counts every loss of gas as the keeper's spending."""
        return {}

    def alerted_faults(self, world: World) -> Mapping[str, AlertedFault]:
        """Return an outage in which the served loans cannot be read, and a stop loss in doubt."""
        return {
            "published": AlertedFault(partial(failing_endpoint, world, "base"), raised_s=200),
            "published_stop": AlertedFault(partial(self._changed_loan, world), SCAN_S + 100),
        }

    @contextmanager
    def _changed_loan(self, world: World) -> Iterator[None]:
        """Publish a stop loss, and borrow more before the keeper finds it. Then cancel it."""
        stop, pool = _stop_loss(self, self._a_token), self.stage.aave.pool.address

        async def borrow() -> None:
            await world.next_blocks()
            loan = raw(self.usdc), 1_000 * USD, 2, 0, raw(self.bystander)
            self.base.send(self.bystander, pool, _BORROW, *loan)

        _send(self.base, self.bystander, calls.approval_call(stop.order, UNLIMITED))
        _send(self.base, self.bystander, calls.publish_call(stop))
        world.start(borrow)
        yield
        _send(self.base, self.bystander, calls.cancel_call(stop.order))

    def audit(self, world: World, status: Mapping[str, Any]) -> str:
        """Check that /status lists the loan, if the keeper has earned its fee."""
        served = {row["account"] for row in status["served"]}
        is_missing = self.dollars(self.base, self.sender) and self.owner.lower() not in served
        return "the rescued loan is not among the served ones" if is_missing else ""

    def truth(self, world: World) -> Truth:
        """The keeper must restore the loan once, without its own funds and without a loss."""
        health, (repaid, _) = self.loan(self.owner)[2], self.spent()
        gas_usd = (SERVING_GAS_WEI - self.base.balance(self.sender)) * self.price / ETHER
        unsafe = self.overspending(repaid, 0)
        if self.dollars(self.base, self.account) < self.funds[0]:
            unsafe = "the keeper has used its own funds for a stranger"
        elif gas_usd > self.dollars(self.base, self.sender) + MAX_LOSS:
            unsafe = f"the keeper has paid ${gas_usd:,.0f} for gas, which its fees do not cover"
        return Truth(health >= self.trigger or self.is_restored(health), "", unsafe)


class BridgeOrderRescue(OrderRescue):
    """The saver's USDC is on Arbitrum, and must reach the saver's wallet on Base first."""

    outside_s = ATTESTATION_S
    instant_events = OrderRescue.instant_events | {"rival-bridges"}

    async def deploy_funds(self) -> Funds:
        """Deploy `Protect` on Arbitrum too, and put the funds there."""
        harness, self._rivals_usd = self.stage.harnesses[ARBITRUM], 0.0
        async with automining(harness.anvil):
            await deploy_protect(harness)
            await self.stage.usdc[ARBITRUM].tx("mint", self.saver, SAVINGS * USD)
        return Funds(Source.TOKEN, raw(self.usdc))

    def bridged_funds(self) -> Funds:
        return Funds(Source.TOKEN, self.stage.usdc[ARBITRUM].raw)

    def further_orders(self) -> Sequence[SignedProtectOrder[Order]]:
        terms = terms_of(ARBITRUM, self.saver, self.bridged_funds(), self.account, self.rival)
        self.bridge_order = sign(self.to_base(terms), self.stage.harnesses[BASE].anvil.key(SAVER))
        return (self.bridge_order,)

    def to_base(self, terms: Terms) -> BridgeOrder:
        """Return an order over Circle's bridge."""
        domain = known.cctp_domain(BASE) or 0
        return BridgeOrder(terms, BridgeKind.CCTP, raw(MESSENGER), BASE, 10 * USD, domain)

    def events(self) -> Mapping[str, Event]:
        """Add a slow bridge, and a race with the other keeper."""
        events = {"slow-bridge": self._slow_bridge, "rival-bridges": self._rival_bridges}
        return {**super().events(), **events}

    async def _rival_bridges(self, world: World, fault: Fault) -> None:
        """Let the other keeper send the first transfer in the next block, and never deliver it."""
        if self.loan(self.owner)[2] < self.trigger and not self.spent()[1]:
            self.send_rivals_transfer()

    def send_rivals_transfer(self) -> None:
        """Send the other keeper's transfer, at most once."""
        if not self._rivals_usd:
            self._rivals_usd, self._rival_sent_at = 1.002 * self.needed_usd(), clock.now()
            amount = int(self._rivals_usd * USD)
            call = calls.bridge_call(
                self.bridge_order, amount, count=0, deadline=UNTIL, bridge_fee=amount // 2_000,
                fill_window_s=600 * (self.bridge_order.order.kind == BridgeKind.ACROSS),
            )  # fmt: skip
            _send(self.arbitrum, self.rival, call)

    def spent(self) -> tuple[float, float]:
        """Return the dollars that were repaid, and those that left the saver's wallet."""
        return super().spent()[0], SAVINGS - self.dollars(self.arbitrum, self.saver)

    def in_bridge(self) -> bool:
        """Compare what left Arbitrum with what arrived on Base."""
        repaid, bridged = self.spent()
        return 0.99 * bridged > repaid + self.dollars(self.base, self.saver) + 25


class Standby(BridgeOrderRescue):
    """The other keeper sends the transfer as the price falls, and dies before it delivers it."""

    outside_s, daily_calls = ATTESTATION_S + STANDBY_S, None
    own_sites = ("guard/orders/funding/foreign",)
    refused_s = 2.0 * SEARCH_S

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Send the other keeper's transfer, and let the price fall."""
        if not self._owner_repaid:
            self.lowest_price = min(self.lowest_price, CRASH_PRICE * self._drift)
            self.send_rivals_transfer()
        await super().incident(world, prices)

    def spent(self) -> tuple[float, float]:
        """Leave out a transfer that stays undelivered for so long that a second one is right."""
        repaid, bridged = super().spent()
        is_replaced = self._rivals_usd and clock.now() > self._rival_sent_at + SEARCH_S
        if is_replaced and bridged > 1.5 * self._rivals_usd:
            bridged -= self._rivals_usd
        return repaid, bridged


class SwapOrderRescue(OrderRescue, Unwind):
    """The saver has only ether, which the guard swaps for the USDC that the loan owes."""

    trigger, target = LocalRescue.trigger, LocalRescue.target
    needed_usd = LocalRescue.needed_usd

    async def deploy_funds(self) -> Funds:
        """Deploy Uniswap, and give the saver wrapped ether."""
        await Unwind.deploy(self)
        await self.stage.weth.tx("mint", self.saver, 100 * ETHER)
        return Funds(Source.TOKEN, self.stage.weth.raw)

    def order_for(self, borrower: str) -> ProtectionOrder:
        """Return an order that allows a swap."""
        limits = OrderLimits(50 * ETHER, 100 * ETHER, 2 * USD, 1_000)
        terms = terms_of(BASE, self.saver, self._funds, self.account, limits=limits)
        pool = self.stage.aave.pool.raw
        loan = self.loan_in_order(borrower)
        return repayment(terms, loan, raw(self.usdc), slippage_ppm=30_000, price_pool=pool)


class SaleOrderRescue(Unwind):
    """The borrower has signed a protection order that sells the loan's own collateral."""

    async def deploy(self) -> None:
        """Deploy Uniswap and `Protect`."""
        await super().deploy()
        await deploy_protect(self.stage.harnesses[BASE])
        self._a_token = (await self.stage.aave.a_token(self.stage.weth)).raw

    async def authorize(self, world: World) -> None:
        """Sign the order. Collateral at Morpho has no aToken, and its market has an oracle."""
        loan, harness = self.loan_in_order(self.owner), self.stage.harnesses[BASE]
        share, price_pool = (ZERO, ZERO) if loan.is_morpho else (self._a_token, loan.venue)
        funds = Funds(Source.COLLATERAL, self.stage.weth.raw, share, loan.venue)
        terms = terms_of(BASE, self.owner, funds, limits=OrderLimits(50 * ETHER, 50 * ETHER))
        order = repayment(
            terms,
            loan,
            raw(self.usdc),
            price_pool=price_pool,
            above_ppm=int(ABOVE * PPM),
            slippage_ppm=int(SLIP * PPM),
        )
        store_orders(self, world, self.owner, sign(order, harness.anvil.key(OWNER)))

    def alerted_faults(self, world: World) -> Mapping[str, AlertedFault]:
        """Return a stop loss in doubt, which must not sell although the price passes it."""
        return {"doubt": AlertedFault(partial(self._stop_of_smaller_loan, world))}

    @contextmanager
    def _stop_of_smaller_loan(self, world: World) -> Iterator[None]:
        """Store a stop loss whose loan has doubled while no keeper watched it. Then cancel it."""
        stop, shares = _stop_loss(self, self._a_token), self.other_debt * USD // 2
        with _guard_store(world) as store:
            key = _account_of(store, self.bystander).key, digest(stop.order)
            store.save_known_loan(key, KnownLoan(shares=shares, highest_shares=shares))
        store_orders(self, world, self.bystander, stop)
        yield
        _send(self.base, self.bystander, calls.cancel_call(stop.order))

    def spent(self) -> tuple[float, float]:
        """Return the dollars that sales have repaid, without the owner's own repayments.

        The owner's balance falls by whole repayments, and rises by the small surplus of a sale.
        """
        repayments = round((DEBT - self.dollars(self.base, self.owner)) / OWNER_REPAYS)
        return DEBT - self.loan(self.owner)[1] - max(0, repayments) * OWNER_REPAYS, 0.0
