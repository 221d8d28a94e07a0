"""An in-memory `Chain` with fault injection, for tests and plug-in authors.

It serves the reads and head events of the chain interface from a `SimulatedNode`, and passes the
same tests as `evm/client.py`. It uses trio's clock, which a test can mock.
"""

from collections.abc import Sequence

import trio

from keeper.chain.evm import mpt
from keeper.chain.finality import DepthFinality, LightClientFinality
from keeper.chain.port import (
    RECENT_STATES,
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
    Stalled,
)
from keeper.chain.rpc import RpcError
from keeper.chain.simulated_node import (
    CallFrame,
    ChainState,
    Contract,
    Reverted,
    SimulatedBlock,
    SimulatedNode,
)
from keeper.chain.tracker import RETAINED_HEADERS, Event, NeedsParent, Tracker
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.units import BlockNumber, ChainId, Wei

__all__ = ["CallFrame", "ChainState", "Contract", "Reverted", "SimulatedChain"]

PRUNED_STATE = f"historical state {'00' * 32} is not available"
"""geth's error for a block before the `RECENT_STATES`, with zeros for the state root."""


class SimulatedChain(SimulatedNode):
    """One chain in memory.

    Args:
        chain: its id.
        finality: a number of confirmations (2 by default), or a light client.
        balances: funded accounts.
        contracts: address → the Python function that stands in for the contract.
        stall_s: the chain counts as stalled after this long without a new block.
        window: the number of recent headers kept to detect reorgs.
    """

    def __init__(
        self,
        chain: ChainId,
        finality: DepthFinality | LightClientFinality | None = None,
        *,
        balances: dict[bytes, int] | None = None,
        contracts: dict[bytes, Contract] | None = None,
        stall_s: float = 20.0,
        window: int = RETAINED_HEADERS,
    ) -> None:
        super().__init__(chain, balances or {}, contracts or {})
        self.finality: DepthFinality | LightClientFinality = finality or DepthFinality(2)
        self.broken: RemoteFault | None = None
        """If set, every request raises this fault."""
        self.tracker = Tracker(window)
        self._stall_s = stall_s

    @property
    def calls_a_day(self) -> int:
        """Return 0, because there are no endpoints."""
        return 0

    @property
    def progress(self) -> str:
        """Return an empty string, because there is nothing to catch up on."""
        return ""

    async def run(self, emit: Emit) -> None:
        """Follow the chain until cancelled; return only after a DeepReorg beyond the window."""
        while True:
            head_changed = self._head_changed
            before = self.tracker.head
            for event in self._new_events():
                await emit(event)
            if self.tracker.head is None:
                return
            wait = self._stall_s if self.tracker.head is not before else float("inf")
            with trio.move_on_after(wait) as scope:
                await head_changed.wait()
            if scope.cancelled_caught:
                await emit(Stalled(self.id, int(self._stall_s), "no new block"))
                await head_changed.wait()

    def _new_events(self) -> list[Event]:
        events: list[Event] = []
        at = self.tracker.head
        if at is None:
            depth = self.finality.blocks if isinstance(self.finality, DepthFinality) else 0
            path = [block.header for block in self._blocks[-1 - depth :]]
        else:
            path = [block.header for block in self._blocks[at.ref.number + 1 :]]
        for header in path or [self._blocks[-1].header]:
            answer = self.tracker.offer(header)
            while isinstance(answer, NeedsParent):
                answer = self.tracker.offer(self._blocks_by_hash[answer.hash].header)
            events += answer
            if self.tracker.head is None:
                return events
        final = self._final()
        if final is not None:
            events += self.tracker.finalize(final)
        return events

    def _final(self) -> Header | None:
        match self.finality:
            case DepthFinality(blocks):
                return self._blocks[max(len(self._blocks) - 1 - blocks, 0)].header
            case LightClientFinality(anchor):
                return anchor()

    async def _begin_request(self) -> None:
        await trio.lowlevel.checkpoint()
        if self.broken is not None:
            raise self.broken

    async def head(self, level: Level = Level.UNSAFE) -> Header:
        """Return the newest block, or the final one for `Level.FINAL`."""
        await self._begin_request()
        final = self._final() if level is Level.FINAL else self._blocks[-1].header
        if final is None:
            raise RemoteFault("simulated", Reason.MISSING_BLOCK, "nothing is final")
        return final

    async def block(self, block_hash: bytes) -> Header | None:
        """Return the header with this hash, or None."""
        await self._begin_request()
        block = self._blocks_by_hash.get(block_hash)
        return None if block is None else block.header

    async def by_number(self, numbers: Sequence[int]) -> list[Header]:
        """Return the headers at these heights."""
        await self._begin_request()
        return [self._blocks[number].header for number in numbers]

    async def ancestors(self, last: BlockRef, first: int) -> tuple[Header, ...]:
        """Return the headers from a height up to a block, each the parent of the next."""
        headers: list[Header] = []
        block_hash = last.hash
        for number in range(last.number, first - 1, -1):
            header = await self.block(block_hash)
            if header is None:
                raise RemoteFault("simulated", Reason.MISSING_BLOCK, block_hash.hex())
            if header.ref.number != number:
                raise RemoteFault(
                    "simulated", Reason.MALFORMED, f"{header.ref} is not block {number}"
                )
            headers.append(header)
            block_hash = header.parent
        return tuple(headers[::-1])

    async def stretch(
        self, addresses: Sequence[bytes], headers: Sequence[Header]
    ) -> tuple[Log, ...]:
        """Return the logs of some blocks in order."""
        return tuple([log for header in headers for log in await self.logs(addresses, header.ref)])

    async def span(
        self, addresses: Sequence[bytes], first: int, last: BlockRef, topics: Sequence[bytes] = ()
    ) -> tuple[int, tuple[Log, ...]]:
        """Return `last` and all logs up to it."""
        return last.number, await self.history(addresses, BlockNumber(first), last, topics)

    async def logs(
        self, addresses: Sequence[bytes], at: BlockRef, topics: Sequence[bytes] = ()
    ) -> tuple[Log, ...]:
        """Return the logs of one block."""
        await self._begin_request()
        return tuple(self._matching(self._at(at), addresses, topics))

    async def receipt_logs(self, at: BlockRef) -> tuple[Log, ...]:
        """Return all logs of one block."""
        await self._begin_request()
        return tuple(log for receipt in self._at(at).receipts.values() for log in receipt.logs)

    @staticmethod
    def _matching(
        block: SimulatedBlock, addresses: Sequence[bytes], topics: Sequence[bytes]
    ) -> list[Log]:
        return [
            log
            for receipt in block.receipts.values()
            for log in receipt.logs
            if log.address in addresses and (not topics or log.topics[:1] in [(t,) for t in topics])
        ]

    async def history(
        self,
        addresses: Sequence[bytes],
        first: BlockNumber,
        last: BlockRef,
        topics: Sequence[bytes] = (),
    ) -> tuple[Log, ...]:
        """Return the logs of first..last in order."""
        await self._begin_request()
        self._at(last)
        blocks = self._blocks[first : last.number + 1]
        return tuple(log for block in blocks for log in self._matching(block, addresses, topics))

    async def calls(self, calls: Sequence[Call], at: BlockRef) -> tuple[Simulation, ...]:
        """Run calls on the state of a block."""
        await self._begin_request()
        return tuple([self._simulated(call, at) for call in calls])

    def _state_at(self, at: BlockRef | None) -> ChainState:
        block = self._at(at)
        if len(self._blocks) - block.header.ref.number > RECENT_STATES:
            raise RpcError("simulated", -32000, PRUNED_STATE)
        return block.state

    def _simulated(self, call: Call, at: BlockRef | None) -> Simulation:
        ok, output, gas, _ = self._execute(self._state_at(at).copy(), call)
        return Simulation(
            ok, output, gas=gas if ok else 0, reason="" if ok else "execution reverted"
        )

    async def call(self, to: bytes, data: bytes, at: BlockRef) -> bytes:
        """Return the result of a contract call at a block; a revert raises REVERTED."""
        (result,) = await self.calls([Call(to, data)], at)
        if not result.ok:
            raise RemoteFault("0x" + to.hex(), Reason.REVERTED, result.reason)
        return result.output

    async def simulate(self, call: Call, at: BlockRef | None = None) -> Simulation:
        """Simulate a transaction."""
        await self._begin_request()
        return self._simulated(call, at)

    async def proof(self, address: bytes, slots: Sequence[int], at: Header) -> AccountProof:
        """Return an account with slots; the simulated state needs no proof."""
        await self._begin_request()
        state = self._state_at(at.ref)
        return AccountProof(
            at.ref,
            address,
            state.nonces.get(address, 0),
            Wei(state.balances.get(address, 0)),
            mpt.EMPTY_CODE if address not in self.contracts else keccak(address),
            mpt.EMPTY_ROOT,
            tuple([(slot, state.storage.get((address, slot), 0)) for slot in slots]),
        )

    async def fees(self) -> Fees:
        """Return the configured base fee and tip."""
        await self._begin_request()
        return Fees(self.base_fee, self.tip)

    async def nonce(self, account: bytes, at: BlockRef | None = None) -> int:
        """Return how many transactions of the account are mined."""
        await self._begin_request()
        return self._state_at(at).nonces.get(account, 0)

    async def balances(
        self, accounts: Sequence[bytes], at: BlockRef | None = None
    ) -> tuple[Wei, ...]:
        """Return each account's native token balance at a block, by default the head."""
        await self._begin_request()
        balances = self._state_at(at).balances
        return tuple([Wei(balances.get(account, 0)) for account in accounts])

    async def submit(self, raw: bytes) -> bytes:
        """Add a signed transaction to the mempool, as a node would."""
        await self._begin_request()
        return self._admit(raw)

    async def known(self, transactions: Sequence[bytes]) -> tuple[bool, ...]:
        """Return for each transaction whether it is pending or mined."""
        receipts = await self.receipts(transactions)
        return tuple(
            [
                receipt is not None or transaction in self._mempool
                for transaction, receipt in zip(transactions, receipts, strict=True)
            ]
        )

    async def receipts(self, transactions: Sequence[bytes]) -> tuple[Receipt | None, ...]:
        """Return each transaction's receipt on the current chain, or None."""
        await self._begin_request()
        mined: dict[bytes, Receipt] = {}
        for block in self._blocks:
            mined.update(block.receipts)
        return tuple([mined.get(transaction) for transaction in transactions])

    async def receipt(self, transaction: bytes) -> Receipt | None:
        """Return one receipt."""
        return (await self.receipts([transaction]))[0]

    async def signers(self, transactions: Sequence[bytes]) -> tuple[bytes | None, ...]:
        """Return None for each: the simulated chain does not recover public keys."""
        return (None,) * len(transactions)
