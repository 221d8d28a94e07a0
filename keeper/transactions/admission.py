"""Decide whether an unsigned task is signed, waits or is closed, and at which fee.

This module is pure. `lifecycle.py` takes over once the task is signed.
"""

from collections.abc import Sequence

from keeper.chain.port import Fees, Header, Simulation
from keeper.chain.preflight import Preflight
from keeper.chain.rejections import Rejection, rejection_of
from keeper.common.chains.facts import ENDPOINT_FEE_CAP, GWEI
from keeper.common.errors import RemoteFault
from keeper.common.formatting import chain_name
from keeper.common.reasons import Reason
from keeper.common.units import ChainId, ppm_ceil
from keeper.transactions import fees
from keeper.transactions.fees import FeeOffer, FeeSchedule
from keeper.transactions.ledger import LedgerTask, StateChange
from keeper.transactions.preparation import PreparedTransaction
from keeper.transactions.request import TaskState, TransactionRequest, deadline_passed


def gas_limit(simulation: Simulation, given: int, schedule: FeeSchedule, state: Preflight) -> int:
    """Return the gas limit of a transaction: the given one, or else its estimate with a margin."""
    gas = given or max(ppm_ceil(simulation.gas, schedule.gas_ppm), schedule.gas_floor)
    # An estimate is untrusted. Only since the Amsterdam fork may it exceed MAX_GAS.
    estimate = simulation.gas if state.fees.amsterdam else 0
    return min(fees.gas_limit(estimate, gas), state.head.gas_limit)


def urgent_gas_limit(
    request: TransactionRequest,
    gas: int,
    schedule: FeeSchedule,
    state: Preflight,
    spendable: int | None,
) -> int:
    """Raise the gas limit of an urgent call that states none, as far as it can be paid.

    Its fee cap and `spendable` must still cover the base fee after two full blocks.
    """
    if not request.urgent or request.min_gas:
        return gas
    market = fees.cautious_fees(state.fees, state.head.base_fee).for_call(request.data)
    first = fees.first_offer(schedule, market)
    wei = request.fee_cap if spendable is None else min(request.fee_cap, spendable - request.value)
    wanted = fees.gas_limit(gas, gas * fees.URGENT_GAS_PPM // schedule.gas_ppm)
    paid = (wei - market.rollup_fee(wanted)) // (market.base * 81 // 64 + first.tip)
    return max(gas, min(wanted, paid, ENDPOINT_FEE_CAP // first.max_fee, state.head.gas_limit))


def committed(tasks: Sequence[LedgerTask], next_nonce: int, market: Fees) -> int:
    """Return the wei that nodes hold back for the newest attempts of the unmined tasks."""
    return sum(
        fees.cost(last.offer, last.gas, market.for_call(b"" if last.cancels else task.request.data))
        + (0 if last.cancels else task.request.value)
        for task in tasks
        if task.nonce is not None and task.nonce >= next_nonce and not task.released
        for last in task.attempts[-1:]
    )


def gas_budget(wei: int, gas: int, later_gas: int) -> int:
    """Return a call's gas budget, so that its dependent call can pay the same price.

    An approval alone is affordable in a spike, and would use up the gas of the repayment after it.
    """
    return wei * gas // max(gas, later_gas)


def offer(
    request: TransactionRequest,
    schedule: FeeSchedule,
    market: Fees,
    gas: int,
    replaced: FeeOffer | None,
    spendable: int | None,
    later_gas: int,
) -> FeeOffer | Reason | None:
    """Return the first offer, or OVER_CAP or NO_GAS; None without a gas limit.

    Args:
        request: the transaction to price.
        schedule: its fee settings.
        market: the current fees.
        gas: its gas limit.
        replaced: the offer of the nonce's last user, which is outbid if possible.
        spendable: the balance that no other transaction needs, or None if it is not known.
        later_gas: the gas of the calls that depend on it, which get their share of that balance.
    """
    if not gas:
        return None
    budgets: list[int | None] = [None]
    if spendable is not None:
        own = spendable - request.value
        budgets = [own * gas // (gas + later_gas), gas_budget(own, gas, later_gas)]
    wanted = [fees.bump(schedule, market, replaced)] if replaced else []
    results = [
        fees.affordable(candidate, gas, request.fee_cap, budget, market.for_call(request.data))
        for candidate in (*wanted, fees.first_offer(schedule, market))
        for budget in budgets
    ]
    return next((result for result in results if isinstance(result, FeeOffer)), results[-1])


def closing_change(
    request: TransactionRequest,
    simulation: Simulation | None,
    priced: FeeOffer | Reason | None,
    preflight: PreparedTransaction | None,
    head: Header,
) -> StateChange | None:
    """Return the change that closes an unsigned task, or None.

    A task whose fee would exceed its cap or the balance stays open until its deadline.
    """
    if deadline_passed(request.deadline, head.ref.number, head.timestamp):
        reason = priced if isinstance(priced, Reason) else Reason.PAST_DEADLINE
        fault = preflight and preflight.simulation
        detail = f"the simulation failed: {fault}" if isinstance(fault, RemoteFault) else ""
        return StateChange(request.key, TaskState.DROPPED, reason, detail)
    # `done` means that a view call shows the request as already executed.
    if preflight is not None and preflight.done:
        detail = "the effect is there already"
        return StateChange(request.key, TaskState.SUPERSEDED, Reason.DUPLICATE, detail)
    if simulation is not None and not simulation.ok:
        return StateChange(request.key, TaskState.DROPPED, Reason.REVERTED, simulation.cause)
    return None


def reason_of_failed_broadcast(fault: RemoteFault) -> Reason:
    """Return the code of the obstacle that a failed broadcast shows."""
    if rejection_of(fault.detail) is Rejection.NO_FUNDS:
        return Reason.NO_GAS
    return Reason.TX_REFUSED if fault.reason is Reason.TX_REFUSED else Reason.ENDPOINT_DOWN


def describe(reason: Reason, chain: ChainId, account: bytes, market: Fees) -> str:
    """Return the operator's clause for NO_GAS or OVER_CAP."""
    fee = f"the fee of {(market.base + market.tip) / GWEI:.4g} gwei on {chain_name(chain)}"
    if reason is Reason.NO_GAS:
        return f"the account 0x{account.hex()} has insufficient funds for {fee}"
    return f"{fee} is more than this transaction may cost"
