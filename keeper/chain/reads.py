"""Read many view functions and native balances at one block with one billed RPC call.

    reading = await read(chain, [Call(pool, data), ...], balances=[account])

`read` works with every `Chain`. A chain that implements `AggregatingChain`, as `EvmChain` does,
answers in one `eth_call`. Any other chain is read through the basic methods of `Chain`.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Protocol, runtime_checkable

from keeper.chain.head_age import HeadAge
from keeper.chain.port import BlockRef, Call, Chain, Header, Simulation
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import BlockNumber, Timestamp, Wei

READ_GAS = 2_000_000
"""Default gas limit of one call, so that a broken contract cannot use up the others' gas."""


@dataclass(frozen=True, slots=True)
class ReadResults:
    """The results of one aggregated read.

    Args:
        number, timestamp: of the block that was read. The EVM cannot see that block's hash.
        base_fee: of that block, or 0 if the endpoint hides it from `eth_call`.
        results: one per call. A revert or any other EVM failure has `ok=False`.
        balances: native balance of each requested account.
        age: of the block, if the latest block was requested.
    """

    number: BlockNumber
    timestamp: Timestamp
    base_fee: Wei = field(compare=False)
    results: tuple[Simulation, ...]
    balances: tuple[Wei, ...] = ()
    age: HeadAge = field(default=HeadAge(), compare=False)


@runtime_checkable
class AggregatingChain(Protocol):
    """A chain that can answer `read` by itself."""

    async def aggregate(
        self, calls: Sequence[Call], at: BlockRef | None, balances: Sequence[bytes], gas: int
    ) -> ReadResults:
        """Read view functions and native balances at one block; see `read`."""


async def read(
    chain: Chain,
    calls: Sequence[Call],
    at: BlockRef | None = None,
    *,
    balances: Sequence[bytes] = (),
    gas: int = READ_GAS,
) -> ReadResults:
    """Read views and native balances at one block.

    Args:
        chain: the chain to read.
        calls: view functions. A call that writes state fails; use `Chain.calls` for those.
        at: the block, read from a quorum of endpoints. None reads the latest block of one endpoint.
        balances: accounts whose native balance is read.
        gas: the gas limit of each call.

    Raises:
        RemoteFault: the chain cannot be read. A call that fails is a result, not a fault.
    """
    if isinstance(chain, AggregatingChain):
        return await chain.aggregate(calls, at, balances, gas)
    header = await (chain.head() if at is None else chain.block(at.hash))
    if header is None:
        raise RemoteFault(f"chain {chain.id}", Reason.MISSING_BLOCK, str(at))
    results = await chain.calls(calls, header.ref) if calls else ()
    native_balances = await chain.balances(balances) if balances else ()
    return ReadResults(
        header.ref.number, header.timestamp, header.base_fee, results, native_balances
    )


async def head_since(chain: Chain, block: int) -> Header:
    """Return the chain's head, or the block of an earlier reading if that is newer and can be read.

    A cache or a lagging node can report an older head, whose state precedes that reading.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    head = await chain.head()
    if head.ref.number < block:
        with suppress(RemoteFault):
            (head,) = await chain.by_number([block])
    return head


def head_age(chain: Chain) -> HeadAge:
    """Return the age of the newest block that `Chain.head` or `read` returned, without a request.

    A chain that does not measure it, such as a simulated one, is never stale.
    """
    age: HeadAge = getattr(chain, "head_age", HeadAge())
    return age
