"""Measure the gas of a withdrawal from an order's vault, which needs no approval or signature."""

from collections.abc import Iterable

from keeper.chain.port import Call, Chain
from keeper.common.abi import calldata
from keeper.guard.loans.gas_reserve import gas_limit
from keeper.guard.market import read_outputs
from keeper.guard.orders import reads
from keeper.guard.orders.funding.rehearsal import REHEARSED_DIVISORS
from keeper.guard.orders.model import Order, Source


async def vault_gas(chain: Chain, orders: Iterable[Order]) -> int:
    """Return what the most expensive vault of a chain's orders adds to a rescue's gas limit.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    largest = 0
    for order in dict.fromkeys(orders):
        terms = order.terms
        if terms.chain != chain.id or terms.funds.source != Source.SHARES:
            continue
        available = reads.available(order, await read_outputs(chain, reads.funds_reads(order)))
        for divisor in REHEARSED_DIVISORS:
            units = min(available.withdrawable, terms.limits.daily) // divisor
            data = calldata("withdraw(uint256,address,address)", units, terms.owner, terms.owner)
            result = await chain.simulate(Call(terms.funds.share, data, terms.owner))
            if result.ok:
                largest = max(largest, gas_limit(result.gas, varies=True))
                break
    return largest
