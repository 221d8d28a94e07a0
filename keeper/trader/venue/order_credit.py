"""Work out the credit that an opening needs beside the account's other trades, and obtain it."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from keeper.common.units import PPM, ceil_div, ppm_ceil
from keeper.contracts.records.perps import MIN_CREDIT_LEFT_S
from keeper.settings.contract_versions import Contracts
from keeper.settings.network import ChainSpec
from keeper.snapshot.queries.outcomes import RequestKind
from keeper.trader.account.markets import Market
from keeper.trader.account.newest import read_venue
from keeper.trader.account.order_queue import wait_for_orders
from keeper.trader.account.state import PendingTrade
from keeper.trader.account.statement import Statement, read_statement
from keeper.trader.connection.session import Connection
from keeper.trader.venue import credit
from keeper.trader.venue.open_withdrawals import conflict_warning

SLACK_PPM, SPARE_PPM = 2_500, 20_000
"""The moves of the price between a request for credit and the fill that the credit must cover, and
that it also covers if the collateral allows."""
SERIES_CREDITS, SERIES_ORDERS = 2, 3
"""With so many unfinal credits, the next covers so many orders if the collateral allows, because
keepers grant only a few credits in a finality period."""
MINING_S = 30
"""A credit must stay valid until the order is in a block."""
FILL_WAIT_S = 60
"""Before contract version 7, a credit must also outlast the fill."""


@dataclass(frozen=True, slots=True)
class CreditUse:
    """The initial margin and the losses that use an account's credit at a venue, in µUSD."""

    initial: int
    losses: int

    def after(self, market: Market, size: int, move_ppm: int) -> int:
        """Return the credit that is used after an opening and a move of the price."""
        initial = self.initial + ppm_ceil(market.notional(size), market.initial_ppm)
        losses = self.losses + market.fees(size)
        return initial + losses + ceil_div(initial * move_ppm, market.initial_ppm)


def read_credit_use(
    connection: Connection, market: Market, closed: int = 0, pending: Sequence[PendingTrade] = ()
) -> CreditUse:
    """Return the use of a venue's credit after its `pending` trades and a close in one market."""
    ((initial, _, unrealised),) = read_venue(
        connection, market.chain, "exposure", connection.account
    )
    freed = market.notional(closed) * market.initial_ppm // PPM
    fees = market.fees(closed) if closed else 0
    for trade in (trade for trade in pending if trade.chain == market.chain.id):
        fees += trade.fees_uusd
        if not trade.closes:
            initial += trade.margin_uusd
        elif not (trade.flow or (closed and trade.market == market.name)):
            freed += trade.margin_uusd
    return CreditUse(max(0, initial - freed), max(0, -unrealised) + fees)


def credit_needed(connection: Connection, market: Market, size: int) -> int:
    """Return the least credit to request for opening a size, in µUSD."""
    needed = read_credit_use(connection, market).after(market, size, SLACK_PPM)
    return needed + credit.unseen_loss(connection, market.chain)


def credit_for(
    connection: Connection, inputs: Statement, market: Market, size: int, closed: int = 0
) -> credit.CreditPlan | None:
    """Return how an opening gets its credit, or None if the present credit suffices.

    `closed` is the size that a reversal closes first.
    """
    if not is_tight(connection, market, size, closed, inputs.state.pending):
        return None
    return _plan_credit(connection, inputs, market, size, closed)


def _plan_credit(
    connection: Connection, inputs: Statement, market: Market, size: int, closed: int = 0
) -> credit.CreditPlan:
    use = read_credit_use(connection, market, closed, inputs.state.pending)
    needed = use.after(market, size, SLACK_PPM)
    is_series = len(credit.unfinal_credits(inputs, market.chain.id)) >= SERIES_CREDITS
    wanted = use.after(market, size * (SERIES_ORDERS if is_series else 1), SPARE_PPM)
    lost = credit.unseen_loss(connection, market.chain)
    place = market.chain.id, connection.address(market.chain, "Perps")

    def plan_for(counted: Statement) -> credit.CreditPlan:
        plan = credit.plan_credit(connection, counted, market.chain, needed + lost, wanted - needed)
        limits = {**inputs.credits, **plan.lowered, place: plan.limit}
        return replace(plan, warning=conflict_warning(inputs, limits))

    plan = plan_for(inputs)
    if plan.warning:  # spare or unused credit must not take the collateral of another request
        yielding = plan_for(inputs.after_requests({RequestKind.LEND, RequestKind.WITHDRAW}))
        return plan if yielding.missing else yielding
    return plan


def check_collateral(connection: Connection, chain: ChainSpec, limit: int) -> None:
    """Raise `RefusedError` if, by the estimate, an order cannot get this credit."""
    plan = credit.plan_credit(connection, read_statement(connection), chain, limit)
    credit.refuse_uncovered(chain, limit, plan.missing)


def obtain_credit(connection: Connection, market: Market, size: int, *, check: bool) -> None:
    """Request the credit for opening a size, and wait until it is in force."""
    chain = market.chain
    wait_for_orders(connection, chain)
    if not check:  # without an estimate, spare credit could exceed the collateral
        credit.request_credit(connection, chain, credit_needed(connection, market, size))
        return
    inputs = read_statement(connection)
    sent = tuple(one for one in inputs.state.pending if not one.is_unsent)  # this one has the turn
    inputs = replace(inputs, state=replace(inputs.state, pending=sent))
    plan = _plan_credit(connection, inputs, market, size)
    credit.refuse_uncovered(chain, plan.limit, plan.missing)
    if plan.warning:
        connection.progress(f"warning: {plan.warning}")
    for (other, _), limit in plan.lowered.items():
        connection.progress(f"unused credit on chain {other} blocks the order; lowering it")
        credit.lower_credit(connection, connection.chain(other), limit)
    credit.request_credit(connection, chain, plan.limit, plan.wait_s, check=True, cause=plan.delay)


def is_tight(
    connection: Connection,
    market: Market,
    size: int,
    closed: int = 0,
    pending: Sequence[PendingTrade] = (),
) -> bool:
    """Return whether the present credit might not suffice for an opening."""
    ((limit, _, expiry, _),) = read_venue(connection, market.chain, "credit", connection.account)
    # The credit suffices while at least half of its slack is left.
    needed = read_credit_use(connection, market, closed, pending).after(
        market, size, SLACK_PPM // 2
    )
    needed += credit.unseen_loss(connection, market.chain, is_granted=True)
    left_s = _least_life_s(connection.spec.contracts_on(market.chain.id))
    return bool(limit < needed or expiry < connection.clock(market.chain.id) + left_s)


def _least_life_s(contracts: Contracts) -> int:
    if contracts.quotes_orders:
        return MINING_S
    return MIN_CREDIT_LEFT_S + MINING_S if contracts.delays_orders else FILL_WAIT_S
