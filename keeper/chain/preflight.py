"""Read everything that is needed to sign transactions: head, fees, nonce and simulations.

A chain that implements `PreflightChain` may do this in one round trip. Otherwise the head is read
first, and the rest concurrently at that block.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol, runtime_checkable

from keeper.chain.concurrent import gather
from keeper.chain.port import BlockRef, Call, Chain, Fees, Header, Simulation
from keeper.common.errors import RemoteFault


@dataclass(frozen=True, slots=True)
class Preflight:
    """The state on which an account's next transactions are signed.

    Args:
        head: the newest block.
        fees: the endpoints' fee suggestion.
        nonce: the number of the account's mined transactions.
        pending_nonce: the same, including those in the endpoints' mempools.
        simulations: the simulation of each transaction, or the fault that prevented it.
        views: the result of each additional view function call.
        balance: the account's native balance, or None if it could not be read.
    """

    head: Header
    fees: Fees
    nonce: int
    pending_nonce: int
    simulations: tuple[Simulation | RemoteFault, ...]
    views: tuple[Simulation, ...]
    balance: int | None = None


@runtime_checkable
class PreflightChain(Protocol):
    """A chain with a faster or more complete way to read a `Preflight`."""

    async def preflight(
        self, sender: bytes, transactions: Sequence[Call], views: Sequence[Call]
    ) -> Preflight:
        """Return the state for signing."""


@runtime_checkable
class RelayingChain(Protocol):
    """A chain that may send transactions through private relays."""

    @property
    def has_relays(self) -> bool:
        """Return whether transactions bypass the public mempool."""

    async def submit_publicly(self, raw: bytes) -> bytes:
        """Send a transaction to the relays and also to the public endpoints; return its hash."""


async def preflight(
    chain: Chain, sender: bytes, transactions: Sequence[Call], views: Sequence[Call] = ()
) -> Preflight:
    """Return the state for signing transactions of one account.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    if isinstance(chain, PreflightChain):
        return await chain.preflight(sender, transactions, views)
    return await preflight_at_head(chain, sender, transactions, views)


async def preflight_at_head(
    chain: Chain,
    sender: bytes,
    transactions: Sequence[Call],
    views: Sequence[Call],
    pending_nonce: Callable[[bytes], Awaitable[int]] | None = None,
    balances_at: Callable[[Sequence[bytes], BlockRef], Awaitable[Sequence[int]]] | None = None,
) -> Preflight:
    """Return the state for signing, pinned to the head that a quorum of endpoints has."""
    head = await chain.head()

    async def simulate(call: Call) -> Simulation | RemoteFault:
        try:
            return await chain.simulate(call, head.ref)
        except RemoteFault as fault:
            return fault

    async def read_views() -> tuple[Simulation, ...]:
        return await chain.calls(views, head.ref) if views else ()

    async def pending() -> int:
        return await pending_nonce(sender) if pending_nonce else 0

    async def read_balance() -> int | None:
        try:
            read = balances_at([sender], head.ref) if balances_at else chain.balances([sender])
            return (await read)[0]
        except RemoteFault:
            return None

    jobs: list[Callable[[], Awaitable[Any]]] = [
        chain.fees, partial(chain.nonce, sender, head.ref), pending, read_views, read_balance,
        *(partial(simulate, call) for call in transactions),
    ]  # fmt: skip
    fees, nonce, pending_count, view_results, balance, *simulations = await gather(jobs)
    pending_count = max(nonce, pending_count)
    return Preflight(head, fees, nonce, pending_count, tuple(simulations), view_results, balance)
