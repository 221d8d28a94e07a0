"""Find what orders add to the advised gas, before they have an approval or a signature."""

from collections.abc import Iterable, Sequence

from keeper.chain.port import Call, Chain
from keeper.common.abi import calldata
from keeper.common.units import ChainId
from keeper.guard.orders import reads
from keeper.guard.orders.funding.rehearsal import REHEARSED_DIVISORS
from keeper.guard.orders.model import BridgeOrder, Order, ProtectionOrder, Source
from keeper.venues.loans.gas_reserve import gas_limit
from keeper.venues.loans.market import read_outputs


def served_loans(chain: ChainId, orders: Sequence[Order]) -> int:
    """Return the number of loans whose rescues can need a transaction on a chain."""
    reached = {
        (one.terms.owner, one.destination)
        for one in orders
        if isinstance(one, BridgeOrder) and one.terms.chain == chain
    }
    loans = {
        (one.terms.chain, one.loan)
        for one in orders
        if isinstance(one, ProtectionOrder)
        and (one.terms.chain == chain or (one.terms.owner, one.terms.chain) in reached)
    }
    return len(loans)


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
