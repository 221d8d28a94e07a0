"""Repay a loan or add collateral with an owner's funds or collateral, under a protection order."""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace

import trio

from keeper.bridges.port import BridgeCall
from keeper.chain.gas_estimates import CallKind
from keeper.chain.port import Call
from keeper.chain.sequence import in_sequence
from keeper.common.amounts import approx_dollars
from keeper.common.condition import Condition
from keeper.common.units import NO_DEBT, PPM, USD, ceil_div
from keeper.guard.background import repeat
from keeper.guard.known_loan import CHANGED
from keeper.guard.loans import funding
from keeper.guard.loans.own_repayments import OwnRepayments
from keeper.guard.loans.stop_loss import StopLoans, StopReading, stop_source
from keeper.guard.orders.calls import protect_call
from keeper.guard.orders.errors import OrderProblem
from keeper.guard.orders.funding import swaps
from keeper.guard.orders.funding.loan_order import LoanOrder
from keeper.guard.orders.funding.rehearsal import REHEARSED_DIVISORS, failure_text, simulate
from keeper.guard.orders.funding.service import OrderFunding
from keeper.guard.orders.funding.watched import OrderRehearsal
from keeper.guard.orders.model import (
    ANY_HEALTH,
    PRICE_SCALE,
    UNLIMITED,
    OrderAction,
    ProtectionOrder,
    SignedProtectOrder,
    Source,
)
from keeper.guard.planner.cover import stop_text
from keeper.guard.port import NOT_CHECKED, FundingSource, Phase, RescueProgress
from keeper.guard.rescue import Rescue, RescueMethod
from keeper.guard.sources.port import Debt, GuardedLoan, LendingReading, SourceOffer, SourceServices
from keeper.guard.sources.signed_order import SignedOrders
from keeper.guard.store import GuardStore, OrderKey
from keeper.guard.unwind.routes import lifetime_s, urgency_of
from keeper.venues.aave_v3.calls import decode_debt_shares
from keeper.venues.block_reader import BlockReader
from keeper.venues.loans.aave_v3 import AaveMarket
from keeper.venues.loans.balances import Balances
from keeper.venues.loans.gas_reserve import gas_limit
from keeper.venues.loans.market import LendingMarket
from keeper.venues.loans.position import find_token, to_unwind
from keeper.venues.underlyings import underlying_of

MIN_CASH_DIVISOR = 100
"""A sale is unusable if the flash lenders hold less than this fraction of the debt."""
MIN_FEE_PER_GAS_PPM = 1_500_000
"""A published order is served if its fee is this multiple of the gas, whose price can rise."""


class ProtectionOrders(SignedOrders[LoanOrder]):
    """The protection orders of the guarded loans."""

    def __init__(self, services: SourceServices, book: OrderFunding) -> None:
        super().__init__(services, book, book.loan_orders)
        self._left_before: dict[bytes, int] = {}
        """By id of an open rescue, what was left of its order's total limit when it began."""
        self._in_use: set[OrderKey] = set()
        """The orders with a pending rescue, which a rehearsal would race."""
        self._stops = StopLoans(is_foreign=services.for_fee)
        self._repayments = OwnRepayments(services.tracker)

    def load(self, store: GuardStore) -> None:
        """Read the loans that the stop losses are for."""
        self._stops.load(store)

    async def run(self) -> None:
        """Rehearse the orders and store the loans of the stop losses, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(repeat, "loans of stop losses", self._stops.save)
            await super().run()

    def owns(self, rescue: Rescue) -> bool:
        """Return whether a rescue uses a protection order."""
        return bool(rescue.order) and rescue.method is not RescueMethod.TRANSFER

    def reads(self, markets: Mapping[bytes, LendingMarket], debts: Collection[Debt]) -> list[Call]:
        """Return the reads of the supply caps and the debts' shares."""
        return list(self.book.aave_reads(markets))

    def offers(self, loan: GuardedLoan, reading: LendingReading) -> Iterator[SourceOffer]:
        """Yield an offer for each of a loan's orders."""
        for order in self.book.protection_orders(loan, reading.outputs):
            one = self._with_doubt(loan.account.key, order, reading)
            terms = source_of(one, self.balances, reading.seconds, for_fee=self.services.for_fee)
            offer = self.offer(loan, one, terms, one)
            warned = funding.with_refusal(offer.terms, reading.refusal)
            gas = one.watched.gas_limit
            yield replace(offer, terms=warned, steps=() if gas else (CallKind.UNWIND,), gas=gas)

    def _with_doubt(self, account: bytes, loan: LoanOrder, reading: LendingReading) -> LoanOrder:
        if not (loan.is_sale and loan.order.stop_price):
            return loan
        position, token = loan.position, loan.order.token
        if isinstance(loan.market, AaveMarket) and (debt := find_token(position.debts, token)):
            if not (output := reading.outputs.get(loan.market.shares_read(position.owner, token))):
                return replace(loan, doubt=CHANGED)
            position = replace(position, debts=(replace(debt, shares=decode_debt_shares(output)),))
        stop = StopReading(
            position=position,
            timestamp=reading.funds.timestamp,
            token=token,
            total_left=loan.view.total_left,
            repayments=self._repayments.of(account, loan.market, position.owner, token),
        )
        return replace(loan, doubt=self._stops.observe((account, loan.watched.digest), stop))

    async def refresh(self) -> None:
        """Read the receipts that the stop losses need, and rehearse the orders that are due."""
        await self._repayments.read()
        await super().refresh()

    def conditions(self) -> Iterator[Condition]:
        """Report the cancellations that a reorg has undone."""
        return self.book.cancellations.conditions()

    async def build(self, current: LoanOrder, draft: Rescue) -> Rescue:
        """Return a draft with its transactions. A swap is quoted again."""
        chain = current.order.terms.chain
        now_s = self.balances.funds[chain].timestamp
        deadline = self.services.tracker.tasks.deadline(chain)
        rescue = await _with_calls(current, draft, now_s, deadline)
        self._left_before[rescue.id] = current.view.total_left
        self._in_use.add((rescue.account, rescue.order))
        return rescue

    def is_done_by_another(self, current: LoanOrder, rescue: Rescue) -> bool:
        """Return whether the order was used since a rescue began, or its loan has become safe."""
        was_used = 0 < current.view.total_left < self._left_before.get(rescue.id, 0)
        return was_used or (not current.is_sale and current.position.health_ppm >= rescue.below_ppm)

    def follow(self, progress: dict[bytes, RescueProgress], reading: LendingReading) -> None:
        """Mark the lost races, and note the repayments and which orders are in use."""
        super().follow(progress, reading)
        with_stops = {key[0] for key, loan in self.latest.items() if loan.order.stop_price}
        self._repayments.follow(progress.values(), with_stops)
        sending = set()
        for entry in progress.values():
            if entry.phase is Phase.SENDING:
                sending.add((entry.rescue.account, entry.rescue.order))
            elif entry.phase in (Phase.DONE, Phase.FAILED):
                self._left_before.pop(entry.rescue.id, None)
        self._in_use = {
            key
            for key in self._in_use & self.latest.keys()
            if key in sending or key[0] not in reading.loans
        }

    def is_idle(self, key: OrderKey) -> bool:
        """Return whether an order has no pending rescue."""
        return key not in self._in_use

    async def simulate(self, current: LoanOrder) -> OrderRehearsal:
        """Quote an order's swap and simulate its use."""
        receivers = (one.receiver for one in self.book.route_orders.values())
        receives = any(one and one.watched is current.watched for one in receivers)
        return replace(await _rehearse(current, receives=receives), needed=current.most_needed)


def source_of(loan: LoanOrder, balances: Balances, seconds: int, *, for_fee: bool) -> FundingSource:
    """Return the funding source of an order; with `for_fee`, its fee must pay for the gas."""
    order, view, token, asset = loan.order, loan.view, loan.token, loan.asset
    chain, limits, rehearsal = order.terms.chain, order.terms.limits, loan.watched.rehearsal
    source = FundingSource(
        RescueMethod.UNWIND if loan.is_sale else RescueMethod.REPAY,
        f"order {loan.watched.digest.hex()}",
        f"a sale of the {view.name}" if loan.is_sale else view.name,
        capacity=0, seconds=seconds, order=loan.watched.digest, warning=view.warning,
        below_ppm=loan.position.from_chain(order.below_ppm),
        above_ppm=loan.position.from_chain(order.above_ppm),
        funds="" if loan.is_sale else loan.watched.reserve,
    )  # fmt: skip
    if loan.unusable or token is None or asset is None:
        due = stop_text(view.symbol) if loan.is_stop_due else ""
        return replace(source, unusable=loan.unusable, due=due)
    # The rehearsal cannot show this, because it is sent from the owner. A health factor below
    # every liquidation threshold means that the debt exceeds the collateral.
    lowest = min((part.threshold_ppm for part in loan.position.collaterals), default=1)
    if loan.position.health_ppm < lowest and not loan.watched.is_own:
        return replace(source, unusable=OrderProblem.INSOLVENT.sentence)
    if rehearsal is None and order.swaps:
        return replace(source, unusable=loan.watched.with_cause(NOT_CHECKED))
    rehearsal = rehearsal or OrderRehearsal()
    gas = rehearsal.gas or balances.gas.with_approval(chain, CallKind.REPAYMENT)
    gas_cost, fee_ppm = balances.gas_cost(chain, gas), min(limits.fee_ppm, limits.fee_cap_ppm)
    capacity = loan.value_for(min(view.usable, loan.capacity))
    supplies = order.action == OrderAction.SUPPLY
    source = replace(
        source,
        capacity=min(capacity, token.value) if order.action == OrderAction.REPAY else capacity,
        reserve="" if loan.is_sale else loan.watched.reserve,
        fixed_cost=gas_cost + token.value_of(limits.fee_fixed),
        crash_surcharge=balances.crash_surcharge(chain, gas),
        cost_ppm=fee_ppm + (rehearsal.quote.cost_ppm if rehearsal.quote else 0),
        unusable=rehearsal.failure,
        limitation=loan.debt_limitation(capacity) or view.limitation(asset, view.held),
        repays=b"" if supplies else token.token,
        asset=view.symbol if order.swaps else token.symbol,
        backing=capacity,
        shared_limits=(
            (source.id, loan.value_for(view.left)),
            (f"allowance {loan.watched.reserve}", loan.value_for(view.allowance)),
        ),
    )
    if rehearsal.capacity < min(view.usable, loan.most_needed):
        text = f"only {approx_dollars(capacity)} of {view.name} can be used at once"
        source = replace(source, limitation=rehearsal.limitation or text)
    if loan.room < min(view.usable, loan.most_needed):
        source = replace(source, limitation=loan.room_text)
    if lacks_gas := funding.missing_gas(balances, chain, gas_limit(rehearsal.gas)):
        source = replace(source, unusable=lacks_gas)
    if for_fee:
        source = _paid_by_fee(source, loan, token.units(gas_cost * MIN_FEE_PER_GAS_PPM // PPM))
    if supplies:
        wording = f"add {{amount}} of {token.symbol} as collateral, with {{name}}"
        return replace(source, threshold_ppm=token.threshold_ppm, wording=wording)
    return _as_sale(source, loan) if loan.is_sale else source


def _paid_by_fee(source: FundingSource, loan: LoanOrder, fee: int) -> FundingSource:
    """Return a source that takes only amounts for which the order pays a fee, in token units."""
    assert loan.token is not None
    limits, largest = loan.order.terms.limits, loan.token.units(source.capacity)
    if limits.max_fee(largest) < fee:
        return replace(source, unusable=source.unusable or "its fee does not cover the gas")
    smallest = max(
        ceil_div(max(fee - limits.fee_fixed, 0) * PPM, max(limits.fee_ppm, 1)),
        ceil_div(fee * PPM, max(limits.fee_cap_ppm, 1)),
    )
    return replace(source, minimum=loan.token.value_of(smallest))


def _as_sale(source: FundingSource, loan: LoanOrder) -> FundingSource:
    """Complete a sale of collateral."""
    order, position, rule = loan.order, loan.position, loan.position.rule
    sold = find_token(position.collaterals, order.terms.funds.asset)
    assert sold is not None
    needed = to_unwind(
        position.debt, rule.unwind_below_ppm, rule.unwind_to_ppm, sold.threshold_ppm,
        source.cost_ppm,
    )  # fmt: skip
    is_short = source.capacity < min(needed, loan.value_for(loan.view.held))
    source = replace(
        source, threshold_ppm=sold.threshold_ppm, limitation="", asset=sold.symbol,
        underlying=underlying_of(sold.symbol)[0] or sold.symbol,
        warning=source.warning or (source.limitation if is_short else ""),
    )  # fmt: skip
    if not order.stop_price:
        return source
    source = replace(source, slippage_ppm=order.slippage_ppm)
    if len(position.debts) > 1 and loan.token is not None:
        # The contract sells beyond the order's debt only if no other debt remains.
        source = replace(source, capacity=min(source.capacity, loan.token.value))
    return stop_source(source, position, order.stop_price * PPM // loan.view.price, loan.doubt)


async def _with_calls(loan: LoanOrder, draft: Rescue, now_s: int, deadline: int) -> Rescue:
    """Return a draft with its transactions. `now_s` and `deadline` are by the chain's clock.

    Raises:
        RemoteFault: the swap could not be quoted.
        ValueError: the order cannot be used for it.
    """
    order, watched, token, position = loan.order, loan.watched, loan.token, loan.position
    if loan.unusable or token is None:
        raise ValueError(loan.unusable)
    repays = order.action == OrderAction.REPAY
    wanted = funding.units_to_repay(token, draft.amount) if repays else token.units(draft.amount)
    amount = min(wanted, loan.amount_for(loan.view.usable))
    # The bound makes the call revert if another keeper has acted. A sale that the health factor
    # did not call for, such as a stop loss, has no such bound.
    below = position.rule.unwind_below_ppm if loan.is_sale else draft.below_ppm
    is_stop = order.stop_price and not loan.doubt
    is_bounded = position.health_ppm < below < NO_DEBT and not is_stop
    below = position.on_chain(below) if is_bounded else ANY_HEALTH
    urgency = urgency_of(position, watched.attempts)
    deadline = min(deadline, now_s + lifetime_s(urgency)) if order.swaps else deadline
    quote = watched.rehearsal.quote if watched.rehearsal else None
    amount, sends = await _calls(
        loan, watched.signed, amount, quote, watched.keeper, deadline, below, urgency
    )
    watched.attempts += 1  # a failed quote does not show that the swap's bounds were too narrow
    fee = 0 if watched.is_own else token.value_of(order.terms.limits.max_fee(amount))
    value = token.value_of(amount)
    return draft.changed(
        sends=sends, amount=min(value, draft.amount) if repays else value, fee=fee, earned=fee,
        deadline=deadline, paid_from="" if loan.is_sale else watched.reserve,
    )  # fmt: skip


async def _calls(
    loan: LoanOrder,
    signed: SignedProtectOrder[ProtectionOrder],
    amount: int,
    quote: swaps.SwapQuote | None,
    sender: bytes,
    deadline: int,
    below_ppm: int = ANY_HEALTH,
    urgency: int = 0,
    reader: BlockReader | None = None,
) -> tuple[int, tuple[BridgeCall, ...]]:
    """Return the amount, which a thin market may reduce, and the transactions that use it."""
    order, funds = signed.order, signed.order.terms.funds
    if amount <= 0:
        raise ValueError("none of the order's funds are left")
    if order.action == OrderAction.CLOSE and loan.token and len(loan.position.debts) > 1:
        amount = min(amount, loan.token.amount)
    if order.swaps:
        if quote is None:
            raise ValueError("its swap has no quote")
        debt = loan.token.amount if loan.token and order.action == OrderAction.CLOSE else UNLIMITED
        is_stop = order.action == OrderAction.CLOSE and order.stop_price and loan.is_stop_due
        if is_stop and len(loan.position.debts) == 1:
            debt = 0  # it sells all at once, so that its unused slippage needs no further sale
        firm = await swaps.bind(
            quote, reader or await loan.reader(), order, amount, loan.view.price, sender=sender,
            read_cash=loan.flash_cash, urgency=urgency, closes_above=debt,
        )  # fmt: skip
    else:
        if (cash := await loan.flash_cash(reader)).largest < amount:
            raise ValueError(cash.shortage)
        spend = order.max_spend(amount + order.terms.limits.max_fee(amount), loan.view.price)
        firm = swaps.FirmSwap(amount, spend, (), cash.lender(amount))
    call = protect_call(
        signed, firm.amount, deadline=deadline, fee=UNLIMITED, max_spend=firm.max_spend,
        swaps=firm.swaps, lender=firm.lender, below_ppm=below_ppm,
    )  # fmt: skip
    if not loan.watched.is_own or funds.source == Source.NATIVE:
        return firm.amount, (call,)
    # The contract takes the keeper's tokens only in the keeper's own calls, so one approval serves.
    approved = loan.view.approved
    steps = funding.approvals(call, funds.approved_token, approved, UNLIMITED)
    return firm.amount, (*(steps if approved < firm.max_spend else ()), call)


async def _rehearse(loan: LoanOrder, *, receives: bool) -> OrderRehearsal:
    """Quote an order's swap and simulate its use; with `receives`, a bridge can bring more funds.

    All steps use one block, so a price that moves between them cannot make it fail.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    order, view, result = loan.order, loan.view, OrderRehearsal()
    size = min(loan.most_needed, loan.room, view.left if receives else view.usable)
    reader = await loan.reader()
    if order.swaps and size:
        quote, pools = await swaps.search(loan.market, order, size, reader)
        if isinstance(quote, str):
            return OrderRehearsal(quote, liquidity=pools)
        capacity = UNLIMITED if quote.capacity == size else quote.capacity
        result = OrderRehearsal(quote=quote, capacity=capacity, liquidity=pools)
    raised = loan.amount_for(min(size, result.capacity))
    lenders = await loan.flash_liquidity(raised, reader)
    result = replace(result, liquidity=result.liquidity + lenders)
    if (cash := await loan.flash_cash(reader)).largest < raised:
        if cash.largest * MIN_CASH_DIVISOR < cash.owed:
            return OrderRehearsal(cash.shortage, liquidity=lenders)
        lent = cash.largest * PRICE_SCALE // view.price
        result = replace(result, capacity=lent, limitation=cash.shortage)
    lifted = replace(order, below_ppm=ANY_HEALTH, above_ppm=ANY_HEALTH, stop_price=0)
    size, owner, failure = min(size, view.usable, result.capacity), order.terms.owner, ""
    for divisor in REHEARSED_DIVISORS:
        amount = loan.amount_for(size // divisor)
        if loan.token is None or not loan.token.value_of(amount) // USD:
            break  # dust may be too small to raise the health factor, and the planner never uses it
        try:
            _, sends = await _calls(
                loan, SignedProtectOrder(lifted), amount, result.quote, owner, UNLIMITED,
                reader=reader,
            )  # fmt: skip
        except ValueError as error:
            return OrderRehearsal(str(error))
        steps = [Call(call.to, call.data, owner, call.value) for call in sends]
        whole = in_sequence(owner, steps) if len(steps) > 1 else steps[0]
        simulation = await simulate(loan.market.chain, whole, view, reader.head.ref)
        if simulation.ok:
            capacity = size // divisor if failure else result.capacity
            return replace(result, capacity=capacity, gas=simulation.gas)
        failure = failure_text(simulation.cause)
    return replace(result, failure=failure)
