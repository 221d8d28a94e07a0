"""Implement `Chain` over several JSON-RPC endpoints, none of which has to be trusted alone.

    heads          a quorum agrees on one block hash (`heads.py`); `follower.py` emits events
    headers        verified by hashing their fields
    state          read at that hash (EIP-1898), with a proof or from a quorum
    transactions   sent to every endpoint or relay (`broadcast.py`)

A quorum on "latest" would fail whenever heads differ, so a hash is agreed first. The exceptions are
`aggregate` without a block and a standalone keeper's `preflight`, which trust one endpoint.
A preflight reads the head, fees, nonce and simulations needed to sign. `Level.UNSAFE` is "latest".

`Chain` is the keeper's interface for reading a chain and sending transactions. The follower polls
the head, and emits events for new blocks, reorgs, finality and stalls.
"""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

import trio

from keeper.chain.concurrent import gather
from keeper.chain.endpoints import HEAVY_TIMEOUT_S, Endpoints, TooFewAnswers, was_refused
from keeper.chain.evm import codec, fees
from keeper.chain.evm.broadcast import Broadcaster
from keeper.chain.evm.decoding import decoded, estimated, result_or_raise, simulation
from keeper.chain.evm.headers import HeaderCache
from keeper.chain.evm.heads import QuorumHeads
from keeper.chain.evm.latest import LatestBlock
from keeper.chain.evm.logs import Logs
from keeper.chain.evm.multicall import Multicaller
from keeper.chain.evm.preflight import preflight_at_latest
from keeper.chain.evm.transactions import TransactionReader
from keeper.chain.finality import DepthFinality, FinalityRule, LightClientFinality, Tag
from keeper.chain.follower import ChainFollower
from keeper.chain.head_age import HeadAge
from keeper.chain.http import HttpRpc
from keeper.chain.port import (
    AccountProof,
    BlockRef,
    Call,
    Emit,
    Fees,
    Header,
    Level,
    Log,
    Receipt,
    Simulation,
)
from keeper.chain.preflight import Preflight, preflight_at_head
from keeper.chain.provider_limits import EndpointRefusal
from keeper.chain.rate_limit import Priority, current_priority, priority
from keeper.chain.reads import ReadResults
from keeper.chain.rpc import Rpc, RpcError
from keeper.chain.socket_rpc import SocketRpc, is_socket_url
from keeper.chain.tracker import RETAINED_HEADERS
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.schedule import URGENT
from keeper.common.units import BlockNumber, ChainId, Wei

_RECEIPT_REPEATS = 3
"""Fewer than for other reads, because each poll for an unmined transaction makes all of them."""
_HISTORY_RETRIES = 5
"""Retries of one range of history, with growing pauses."""
_NARROW_LOG_RANGE_BLOCKS = 100
"""A smaller log range is named among the causes of slow reading."""
_CALL_GAS = 8_000_000
"""Gas limit of each aggregated call of `calls`, which is also used for swap quotes."""
_AGGREGATE_TIMEOUT_S = 5.0
"""Timeout of an aggregated read; geth ends an `eth_call` after the same time."""
_EMPTY_REVERT_TRIES = 3
"""`simulate` tries this often while a call reverts without data; a preflight's own simulation is
not counted. A mining node occasionally returns such a revert while it installs the new state, and a
valid task would be dropped."""


class _UncachedHeaders:
    """The follower's header source, which bypasses the follower's own cached head."""

    def __init__(self, chain: EvmChain) -> None:
        self.block, self.by_number, self.ancestors = chain.block, chain.by_number, chain.ancestors
        self.head = chain._agreed_head


def connect(url: str) -> Rpc:
    """Return the transport for an address: http(s), ws(s), or a socket path."""
    return SocketRpc(url) if is_socket_url(url) else HttpRpc(url)


def _connected(endpoints: Sequence[str | Rpc]) -> list[Rpc]:
    return [connect(endpoint) if isinstance(endpoint, str) else endpoint for endpoint in endpoints]


class EvmChain:
    """One EVM chain, seen by one keeper.

    Args:
        chain: the id that every endpoint must have.
        endpoints: URLs or transports.
        finality: the rule by which a block counts as final; by default the `finalized` tag (`Tag`).
        quorum: endpoints that must agree; a majority by default.
        poll_s: the polling interval when no subscription announces a new block.
        stall_s: without a new block for so long, the chain counts as stalled.
        attempt_s: the timeout of one request to one endpoint.
        window: the number of recent headers kept to detect reorgs.
        prove_logs: rebuild the receipts trie of every block read, so that `logs` trusts no
            endpoint at all. It requires Ethereum's encoding of receipts.
        send: private relays that receive transactions instead of the endpoints.
        failover: keep working with fewer endpoints than the quorum, as a standalone keeper does.
        trust_headers: accept headers of an unknown layout with a warning. Nothing that verifies a
            proof against a header may use this.
    """

    def __init__(
        self,
        chain: ChainId,
        endpoints: Sequence[str | Rpc],
        finality: FinalityRule | None = None,
        *,
        quorum: int | None = None,
        poll_s: float = 0.5,
        stall_s: float = 20.0,
        attempt_s: float = 2.0,
        window: int = RETAINED_HEADERS,
        prove_logs: bool = False,
        send: Sequence[str | Rpc] = (),
        failover: bool = False,
        trust_headers: bool = False,
    ) -> None:
        self.id = chain
        self.endpoints = Endpoints(
            _connected(endpoints), quorum=quorum, attempt_s=attempt_s, failover=failover
        )
        self.latest = LatestBlock(chain, self.endpoints)
        self._head: Header | None = None
        self._fees = fees.FeeReader(self.endpoints)
        self._multicaller = Multicaller()
        self._aggregate_timeout_s = max(attempt_s, _AGGREGATE_TIMEOUT_S)
        relays = Endpoints(_connected(send), quorum=1, attempt_s=attempt_s) if send else None
        self._broadcast = Broadcaster(self.endpoints, relays)
        self._headers = HeaderCache(chain, self.endpoints, trusting=trust_headers)
        self._heads = QuorumHeads(self.endpoints, self._headers, self.latest)
        self._logs = Logs(chain, self.endpoints, self._headers, prove_logs)
        self.finality: FinalityRule = finality or Tag()
        self._follower = ChainFollower(
            chain,
            _UncachedHeaders(self),
            self.finality,
            window=window,
            poll_s=poll_s,
            stall_s=stall_s,
        )
        self._transactions = TransactionReader(
            chain, self.endpoints, lambda number: self._follower.tracker.final_at(number)
        )

    @property
    def calls_a_day(self) -> int:
        """Return the calls per day to the busiest endpoint at the current rate."""
        return max(endpoint.rpc.calls_a_day for endpoint in self.endpoints.health)

    @property
    def head_age(self) -> HeadAge:
        """Return the age of the newest block, at the time when it was last read."""
        return self.latest.age

    @property
    def progress(self) -> str:
        """Return an empty string, because an EVM chain is followed from its current head."""
        return ""

    @property
    def blocks_per_log_query(self) -> int:
        """Return the width of a log query, as far as it has been learned from the provider."""
        return self._logs.blocks_per_query

    # following -------------------------------------------------------------------------------

    async def run(self, emit: Emit) -> None:
        """Follow the chain until cancelled; return only after a reorg deeper than `window`."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.endpoints.run)
                for endpoint in self.endpoints.health:
                    if isinstance(endpoint.rpc.transport, SocketRpc):
                        nursery.start_soon(endpoint.rpc.transport.follow_heads, self.poke)
                await self._follower.run(emit)
                nursery.cancel_scope.cancel()
        finally:
            await self.aclose()

    def allow_sampling(self) -> None:
        """Let `run` read the head only every few seconds if the chain's finality is slow."""
        self._follower.allow_sampling()

    def hurry(self, until: float) -> None:
        """Sample the head more often until a time."""
        self._follower.hurry(until)

    @property
    def is_sampled(self) -> bool:
        """Return whether the follower skips the blocks between its samples."""
        return self._follower.sample_s > 0

    def expect_final(self, number: int) -> None:
        """Record a hint that a block is final; the next poll checks it."""
        self._follower.expect_final(number)

    def require_final(self, number: int) -> None:
        """Read the final block now, unless it has reached a block that is known to be final."""
        self._follower.require_final(number)

    def warnings(self) -> list[str]:
        """Return one sentence for each problem that does not stop the chain from being read."""
        return [
            *self.endpoints.warnings(),
            *filter(None, [self._headers.warning]),
            *self.log_warnings(),
        ]

    def log_warnings(self) -> list[str]:
        """Return one sentence for each endpoint whose logs are used unconfirmed."""
        return self._logs.warnings()

    def bottleneck(self) -> str:
        """Describe the endpoints' limits and faults that slow down reading; empty if none."""
        causes = self.endpoints.bottlenecks()
        if causes and self.blocks_per_log_query < _NARROW_LOG_RANGE_BLOCKS:
            causes.append(
                f"the keeper has reduced its log queries to a span of {self.blocks_per_log_query}"
                " after failed ones"
            )
        return "; ".join(causes)

    def poke(self) -> None:
        """Look for a new head now."""
        self._follower.poke()

    # heads and headers -----------------------------------------------------------------------

    async def head(self, level: Level = Level.UNSAFE) -> Header:
        """Return the newest block that a quorum has, from the follower if no newer one is due.

        Raises:
            RemoteFault: NO_QUORUM.
        """
        return self._follower.cached_head(level) or await self._agreed_head(level)

    async def _agreed_head(self, level: Level = Level.UNSAFE) -> Header:
        if level is Level.FINAL and not isinstance(self.finality, Tag):
            return await self._final_by_rule()
        if level is not Level.UNSAFE:
            return await self._heads.agree(level, lambda: False)
        with self.latest.recording_failures():
            request = partial(self._heads.agree, level, lambda: self._follower.is_final_due)
            header = await self.latest.newest(request, lambda head: head.timestamp, self._head)
        self._head = header
        self.latest.observe(header.ref.number, header.timestamp)
        return header

    async def _final_by_rule(self) -> Header:
        """Return the final block under a depth or light client rule."""
        match self.finality:
            case DepthFinality(blocks):
                head = await self.head()
                return (await self.by_number([max(head.ref.number - blocks, 0)]))[0]
            case LightClientFinality(anchor):
                header = anchor()
                if header is None:
                    raise RemoteFault("light client", Reason.MISSING_BLOCK, "nothing is final yet")
                return header
            case Tag():
                raise AssertionError("the finalized tag is read from the endpoints")

    async def by_number(self, numbers: Sequence[int]) -> list[Header]:
        """Return the headers at these heights, as a quorum has them."""
        return await self._headers.at_heights(numbers)

    async def block(self, block_hash: bytes) -> Header | None:
        """Return the header with this hash; no endpoint can forge it."""
        return await self._headers.block(block_hash)

    async def ancestors(self, last: BlockRef, first: int) -> tuple[Header, ...]:
        """Return the headers from a height up to a block, proven by their links."""
        return await self._headers.ancestors(last, first)

    # logs ------------------------------------------------------------------------------------

    async def logs(
        self, addresses: Sequence[bytes], at: BlockRef, topics: Sequence[bytes] = ()
    ) -> tuple[Log, ...]:
        """Return the logs of one block: proven, or as a quorum has them."""
        with _as_missing_block(at):
            return await self._logs.of_block(addresses, at, topics)

    async def receipt_logs(self, at: BlockRef) -> tuple[Log, ...]:
        """Return all logs of one block, as a quorum has them in its receipts."""
        with _as_missing_block(at):
            return await self._logs.of_receipts(at)

    async def stretch(
        self, addresses: Sequence[bytes], headers: Sequence[Header]
    ) -> tuple[Log, ...]:
        """Return the logs of consecutive blocks: proven, or as a quorum has them."""
        with _as_missing_block(headers[-1].ref):
            return await self._logs.of_blocks(addresses, headers)

    async def span(
        self, addresses: Sequence[bytes], first: int, last: BlockRef, topics: Sequence[bytes] = ()
    ) -> tuple[int, tuple[Log, ...]]:
        """Return the last block that one query from `first` covers, and that query's logs."""
        with _as_missing_block(last), priority(current_priority(Priority.HISTORY)):
            return await self._logs.span(addresses, first, last, topics)

    async def peek(
        self, addresses: Sequence[bytes], first: int, last: BlockRef, topics: Sequence[bytes]
    ) -> tuple[int, tuple[Log, ...]]:
        """Return a `span` in one request, without the check that the endpoint has `last`."""
        with _as_missing_block(last), priority(current_priority(Priority.HISTORY)):
            return await self._logs.span(addresses, first, last, topics, checks_last=False)

    async def history(
        self,
        addresses: Sequence[bytes],
        first: BlockNumber,
        last: BlockRef,
        topics: Sequence[bytes] = (),
    ) -> tuple[Log, ...]:
        """Return the logs of first..last in order; raise MISSING_BLOCK if `last` is not canonical.

        A range that fails is retried a few times, without reading the earlier ranges again. The
        caller repeats a first range that cannot become narrower.
        """
        logs: list[Log] = []
        start, tries = int(first), 0
        while start <= last.number:
            retries = _HISTORY_RETRIES if start > first or self._logs.blocks_per_query > 1 else 0
            try:
                end, span_logs = await self.span(addresses, start, last, topics)
            except RemoteFault as fault:
                tries += 1
                if fault.reason is Reason.MISSING_BLOCK or tries > retries:
                    raise
                await trio.sleep(URGENT.pause_s(tries))
                continue
            logs += span_logs
            start, tries = end + 1, 0
        return tuple(logs)

    # reads at a block ------------------------------------------------------------------------

    async def _check_canonical(self, at: BlockRef) -> None:
        canonical = await self._heads.at_height(at.number)
        if canonical.ref.hash != at.hash:
            raise RemoteFault("endpoints", Reason.MISSING_BLOCK, str(at))

    async def _read_at[T](
        self,
        at: BlockRef,
        action: Callable[[Rpc], Awaitable[T]],
        merge: Callable[[T, T], T] = lambda first, _: first,
        timeout_s: float | None = None,
    ) -> T:
        """Read at a block by quorum; raise MISSING_BLOCK if it fails because of a reorg."""
        try:
            return await self.endpoints.agree(action, merge, timeout_s)
        except (RpcError, TooFewAnswers) as error:
            if error.reason is not Reason.REVERTED:
                await self._check_canonical(at)
            is_denied = (
                isinstance(error, TooFewAnswers) and EndpointRefusal.NO_BLOCK in error.refusals
            )
            if not (is_denied and self.latest.learn_uneven(at.number)):
                raise
        return await self.endpoints.agree(action, merge, timeout_s)

    async def calls(
        self, calls: Sequence[Call], at: BlockRef, gas: int = _CALL_GAS
    ) -> tuple[Simulation, ...]:
        """Run each call alone on the state of a block, with `gas` each, in few billed calls."""
        if not calls:
            return ()
        return await self._read_at(
            at,
            lambda rpc: self._multicaller.calls(rpc, calls, at, gas),
            timeout_s=self._aggregate_timeout_s if len(calls) > 1 else None,
        )

    async def call_within(self, call: Call, at: BlockRef, gas: int) -> Simulation:
        """Run one call at a block, as a transaction with this gas limit would."""
        params = codec.execution(call, codec.block_parameter(at))
        params[0]["gas"] = hex(gas)

        async def fetch(rpc: Rpc) -> Simulation:
            (answer,) = await rpc.batch([("eth_call", params)])
            return simulation(rpc, answer)

        return await self._read_at(at, fetch)

    async def aggregate(
        self, calls: Sequence[Call], at: BlockRef | None, balances: Sequence[bytes], gas: int
    ) -> ReadResults:
        """Read view functions and balances with one billed call; see `keeper.chain.reads.read`."""

        async def fetch(rpc: Rpc, at: BlockRef | int | None = at) -> ReadResults:
            return await self._multicaller.read(rpc, calls, at, balances, gas)

        if at is None:
            return await self.latest.read(fetch, self._aggregate_timeout_s)
        return await self._read_at(at, fetch, timeout_s=self._aggregate_timeout_s)

    async def call(self, to: bytes, data: bytes, at: BlockRef) -> bytes:
        """Return the result of a contract call at a block; a revert raises REVERTED."""
        (result,) = await self.calls([Call(to, data)], at)
        if not result.ok:
            raise RemoteFault(codec.to_hex(to), Reason.REVERTED, result.reason)
        return result.output

    async def simulate(self, call: Call, at: BlockRef | None = None) -> Simulation:
        """Simulate a transaction and estimate its gas."""
        ref = (await self.head()).ref if at is None else at
        params = codec.execution(call, codec.block_parameter(ref))

        async def fetch(rpc: Rpc) -> Simulation:
            both = await rpc.batch([("eth_call", params), ("eth_estimateGas", params)])
            return estimated(rpc, *both)

        answer = await self._read_at(ref, fetch, _with_more_gas)
        for _ in range(_EMPTY_REVERT_TRIES - 1):
            if not answer.ok and not answer.output:
                answer = await self._read_at(ref, fetch, _with_more_gas)
        return answer

    async def proof(self, address: bytes, slots: Sequence[int], at: Header) -> AccountProof:
        """Return an account with slots, proven against the header's state root."""
        params = [
            codec.to_hex(address),
            [f"0x{slot:064x}" for slot in slots],
            codec.block_parameter(at.ref),
        ]

        async def fetch(rpc: Rpc) -> AccountProof:
            result = await rpc.call("eth_getProof", params)
            return decoded(rpc, lambda: codec.account_proof(at, address, slots, result))

        return await self.endpoints.first_answer(fetch, HEAVY_TIMEOUT_S)

    async def nonce(self, account: bytes, at: BlockRef | None = None) -> int:
        """Return how many transactions of the account are mined."""
        ref = (await self.head()).ref if at is None else at
        params = [codec.to_hex(account), codec.block_parameter(ref)]

        async def fetch(rpc: Rpc) -> int:
            result = await rpc.call("eth_getTransactionCount", params)
            return decoded(rpc, lambda: codec.count(result))

        return await self._read_at(ref, fetch)

    async def balances(
        self, accounts: Sequence[bytes], at: BlockRef | None = None
    ) -> tuple[Wei, ...]:
        """Return each account's native token balance at a block, by default the head."""
        ref = (await self.head()).ref if at is None else at
        requests = [
            ("eth_getBalance", [codec.to_hex(account), codec.block_parameter(ref)])
            for account in accounts
        ]

        async def fetch(rpc: Rpc) -> tuple[Wei, ...]:
            results = [result_or_raise(result) for result in await rpc.batch(requests)]
            return decoded(rpc, lambda: tuple([Wei(codec.quantity(result)) for result in results]))

        return await self._read_at(ref, fetch)

    async def pending_nonce(self, account: bytes) -> int:
        """Return the highest next nonce of all endpoints, including pending transactions."""
        params = [codec.to_hex(account), "pending"]
        answers = await self.endpoints.all_answers(
            lambda rpc: rpc.call("eth_getTransactionCount", params), self.endpoints.quorum
        )
        return max(decoded(endpoint.rpc, lambda n=n: codec.count(n)) for endpoint, n in answers)  # type: ignore[misc]

    # transactions ----------------------------------------------------------------------------

    async def fees(self) -> Fees:
        """Return the next block's base fee and the market tip, as unverified endpoint medians."""
        return await self._fees.read()

    async def submit(self, raw: bytes) -> bytes:
        """Send a signed transaction to every relay, or else every endpoint; return its hash."""
        self._fees.record_sent(raw)
        return await self._broadcast.submit(raw)

    @property
    def has_relays(self) -> bool:
        """Return whether transactions bypass the public mempool."""
        return self._broadcast.has_relays

    async def submit_publicly(self, raw: bytes) -> bytes:
        """Send a transaction to the relays and also to every endpoint; return its hash."""
        self._fees.record_sent(raw)
        return await self._broadcast.submit_publicly(raw)

    async def preflight(
        self, sender: bytes, transactions: Sequence[Call], views: Sequence[Call]
    ) -> Preflight:
        """Return the state for signing: in one round trip with failover, otherwise by quorum."""
        if not self.endpoints.failover:
            return await preflight_at_head(
                self, sender, transactions, views, self.pending_nonce, self.balances
            )
        readers = self.endpoints, self._headers, self._fees
        request = partial(preflight_at_latest, *readers, sender, transactions, views)
        state = await self.latest.newest(request, lambda answer: answer.head.timestamp)
        simulations = list(state.simulations)

        async def repeat(index: int) -> None:
            try:
                simulations[index] = await self.simulate(transactions[index])
            except RemoteFault as fault:
                simulations[index] = fault

        empty_revert = Simulation(ok=False, output=b"")
        await gather(
            [partial(repeat, at) for at, found in enumerate(simulations) if found == empty_revert]
        )
        return replace(state, simulations=tuple(simulations))

    async def known(self, transactions: Sequence[bytes]) -> tuple[bool, ...]:
        """Return for each transaction whether some endpoint has it, mined or pending."""
        return await self._broadcast.known(transactions)

    async def receipts(self, transactions: Sequence[bytes]) -> tuple[Receipt | None, ...]:
        """Return the receipt of each as a quorum has them, or None."""
        # A lagging node's missing receipt would look like a reorg. Batches are not worth repeating.
        repeats = min(self.endpoints.repeats, _RECEIPT_REPEATS) if len(transactions) == 1 else 0
        for _ in range(1 + repeats):
            if any(found := await self._transactions.receipts(transactions)):
                self.latest.mined = max(one.block.number for one in found if one)
                return found
        return (None,) * len(transactions)

    async def receipt(self, transaction: bytes) -> Receipt | None:
        """Return one receipt."""
        return (await self.receipts([transaction]))[0]

    async def signers(self, transactions: Sequence[bytes]) -> tuple[bytes | None, ...]:
        """Return the public key that signed each, from any endpoint. The caller must verify it."""
        return await self._transactions.signers(transactions)

    async def aclose(self) -> None:
        """Close all connections."""
        await self.endpoints.aclose()
        await self._broadcast.aclose()


def _with_more_gas(first: Simulation, second: Simulation) -> Simulation:
    """Return the simulation with more gas: unused gas is free, but running out is paid for."""
    return max(first, second, key=lambda simulation: simulation.gas)


@contextmanager
def _as_missing_block(at: BlockRef) -> Iterator[None]:
    """Raise MISSING_BLOCK if too few endpoints have a block."""
    try:
        yield
    except (TooFewAnswers, RpcError) as fault:
        if not was_refused(fault, EndpointRefusal.NO_BLOCK):
            raise
        raise RemoteFault("endpoints", Reason.MISSING_BLOCK, str(at)) from fault
