"""Give one command, or one client, its chains, its steps and its sender.

command ─▶ Session ─┬ chain   one client for each chain, which remembers the endpoints' pauses
                    ├ step    work that is repeated during an outage (steps.py)
                    └ send    transactions that no repeat sends twice (session_sender.py)
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any

import trio
from eth_utils.address import to_checksum_address

from keeper.chain.endpoints import was_refused
from keeper.chain.evm.client import EvmChain
from keeper.chain.identity import WrongChain, served_chain
from keeper.chain.port import Receipt
from keeper.chain.provider_limits import EndpointRefusal
from keeper.chain.rpc import Request, Rpc
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.formatting import CHAINS, chain_name
from keeper.common.timing.background import background_tasks
from keeper.common.units import ChainId
from keeper.transactions.calls import BatchCall
from keeper.transactions.sessions.notes import PendingTransactions
from keeper.transactions.sessions.session_sender import SessionSender
from keeper.transactions.sessions.steps import Steps, WatchedEndpoint
from keeper.transactions.signing.signer import Sender, sender_of

_REQUEST_TIMEOUT_S = 10.0
"""A longer timeout than a running keeper's, because a command has no next round."""
_IDENTIFY_S = 5.0
"""The time for all endpoints to report their chain id."""


class Session:
    """The connections of one command.

    Args:
        nursery: keeps the connections open. They are closed when it is cancelled.
        endpoints: URLs or transports by chain. A chain is connected when it is first used.
        report: called with progress messages for the user.
        notes: the pending transactions of earlier runs. Without them, the session only reads.
    """

    def __init__(
        self,
        nursery: trio.Nursery,
        endpoints: Mapping[ChainId, Sequence[str | Rpc]],
        report: Callable[[str], None],
        notes: PendingTransactions | None = None,
    ) -> None:
        self._nursery, self._endpoints, self._notes = nursery, endpoints, notes
        self.report, self.steps = report, Steps(report)
        self.step = self.steps.run
        self._chains: dict[ChainId, EvmChain] = {}
        self._identified: set[ChainId] = set()
        self._senders: dict[tuple[ChainId, bytes], SessionSender] = {}

    def chain(self, chain: ChainId) -> EvmChain:
        """Return a chain's client. It uses no endpoint that serves another chain."""
        if chain not in self._chains:
            urls = self._endpoints[chain]
            client = self._chains[chain] = EvmChain(
                chain, urls, attempt_s=_REQUEST_TIMEOUT_S, failover=True, trust_headers=True
            )
            client.endpoints.require_chain(chain)
            client.latest.avoids_older = True
            for endpoint in client.endpoints.health:
                endpoint.rpc.inner = WatchedEndpoint(
                    endpoint.rpc.inner, client, self.steps.answered
                )
            client.endpoints.wait_for_rate_limits()
            self._nursery.start_soon(_keep_connected, client)
        return self._chains[chain]

    def chains(self, chains: Iterable[ChainId] | None = None) -> dict[ChainId, EvmChain]:
        """Return the clients of some chains, by default of all."""
        return {one: self.chain(one) for one in (self._endpoints if chains is None else chains)}

    async def read[T](self, chain: ChainId, work: Callable[[EvmChain], Awaitable[T]]) -> T:
        """Return the result of a step that reads one chain."""
        return await self.step(partial(work, self.chain(chain)), chain=chain)

    def rpc(self, chain: ChainId, block: int | None = None) -> Rpc:
        """Return a chain as one endpoint, on which each request is a step. It only reads.

        With `block`, a request for the latest state reads that block. A node that lacks it then
        fails, and does not answer from an older state. Once its state is pruned, the head is read.
        """
        return _StepRpc(self, chain, block)

    async def call(self, chain: ChainId, to: bytes, data: bytes) -> bytes:
        """Return the result of a contract call at the latest block."""
        params = {"to": to_checksum_address(to), "data": "0x" + data.hex()}, "latest"
        return bytes.fromhex((await self.rpc(chain).call("eth_call", params))[2:])

    def sender(self, chain: ChainId, key: bytes | Sender) -> SessionSender:
        """Return a key's sender on a chain. It remembers what it has sent in this session."""
        assert self._notes is not None, "this session only reads"
        signer = sender_of(key)
        sender = SessionSender(self.chain(chain), signer, self._notes, self.report, self.steps)
        return self._senders.setdefault((chain, signer.address), sender)

    async def send(
        self, chain: ChainId, key: bytes | Sender, calls: Sequence[BatchCall]
    ) -> list[Receipt]:
        """Send calls in order, and wait until they are mined; see `SessionSender.send`."""
        return await self.sender(chain, key).send(calls)

    async def check_chain_ids(
        self, chains: Iterable[ChainId] | None = None, source: str = ""
    ) -> list[ChainId]:
        """Ask each endpoint once for its chain id, and return the chains of which none answers.

        Args:
            chains: all by default.
            source: the option or file that named the endpoints, if keeper.toml did not.

        Raises:
            ConfigError: an endpoint serves another chain.
        """
        unknown = self.chains(chains).keys() - self._identified
        wrong: list[tuple[ChainId, str, ChainId]] = []

        async def identify(chain: ChainId, rpc: Rpc) -> None:
            with suppress(RemoteFault):
                try:
                    await served_chain(rpc)
                except WrongChain as fault:
                    wrong.append((chain, rpc.name, fault.served))
                self._identified.add(chain)

        with trio.move_on_after(_IDENTIFY_S):
            async with trio.open_nursery() as nursery:
                for client in map(self.chain, unknown):
                    nursery.start_soon(client.endpoints.poll, partial(identify, client.id))
        if wrong:
            self._identified -= unknown
            raise _wrong_chains(sorted(wrong), source)
        return sorted(unknown - self._identified)


class SharedSession(Session):
    """A session that reads with a running keeper's clients. Its steps wait out no outage."""

    def __init__(self, chains: Mapping[ChainId, EvmChain]) -> None:
        self._chains, self._endpoints = dict(chains), dict.fromkeys(chains, ())
        self._identified, self._notes = set(chains), None
        self.report = lambda _: None
        self.steps = Steps(self.report)
        self.step = self.steps.run


class _StepRpc:
    def __init__(self, session: Session, chain: ChainId, block: int | None) -> None:
        self._session, self._chain, self.name = session, chain, chain_name(chain)
        self._block = block

    def _pinned(self, params: Sequence[Any]) -> list[Any]:
        latest = "latest" if self._block is None else hex(self._block)
        return [latest if one == "latest" else one for one in params]

    async def _moves_on(self, client: EvmChain, outcomes: Sequence[object]) -> bool:
        """Pin the head if the pinned block's state is pruned, and return whether it was."""
        is_pruned = any(was_refused(outcome, EndpointRefusal.PRUNED) for outcome in outcomes)
        if self._block is None or not is_pruned:
            return False
        self._block = max(self._block, (await client.head()).ref.number)
        return True

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        async def ask(client: EvmChain) -> Any:
            try:
                return await client.endpoints.call(method, self._pinned(params))
            except RemoteFault as fault:
                if not await self._moves_on(client, [fault]):
                    raise
            return await client.endpoints.call(method, self._pinned(params))

        return await self._session.read(self._chain, ask)

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        def pinned() -> list[Request]:
            return [(method, self._pinned(params)) for method, params in requests]

        async def ask(client: EvmChain) -> list[Any]:
            outcomes = await client.endpoints.batch(pinned())
            if await self._moves_on(client, outcomes):
                return await client.endpoints.batch(pinned())
            return outcomes

        return await self._session.read(self._chain, ask)

    async def run(self) -> None:
        """Do nothing, because the session owns the connections."""

    aclose = run


async def _keep_connected(client: EvmChain) -> None:
    try:
        await client.endpoints.run()
        await trio.sleep_forever()
    finally:
        with trio.CancelScope(shield=True):
            await client.aclose()


def _name_and_id(chain: ChainId) -> str:
    return f"{chain_name(chain)} ({chain})" if chain in CHAINS else chain_name(chain)


def _wrong_chains(wrong: Sequence[tuple[ChainId, str, ChainId]], source: str) -> ConfigError:
    sections = dict.fromkeys(f"[chains.{chain}]" for chain, _, _ in wrong)
    return ConfigError(
        "; ".join(
            f"the endpoint {name} serves {_name_and_id(served)}, not {_name_and_id(chain)}"
            for chain, name, served in wrong
        ),
        where=source or f"{' and '.join(sections)} of keeper.toml",
        remedy="give each chain one of its own endpoints"
        if source
        else "set rpc in each section to an endpoint of that chain",
    )


@asynccontextmanager
async def open_session(
    endpoints: Mapping[ChainId, Sequence[str | Rpc]],
    report: Callable[[str], None] = lambda _: None,
    notes: PendingTransactions | None = None,
) -> AsyncIterator[Session]:
    """Yield a `Session`, and close its connections after the block."""
    async with background_tasks() as nursery:
        yield Session(nursery, endpoints, report, notes)


async def read_chain[T](
    endpoints: Sequence[str | Rpc], chain: ChainId, work: Callable[[EvmChain], Awaitable[T]]
) -> T:
    """Return the result of one step, in a session of its own."""
    async with open_session({chain: endpoints}) as session:
        return await session.read(chain, work)
