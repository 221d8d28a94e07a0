"""The interface to a chain: head events that reflect reorgs, and reads pinned to a block.

    run(emit):   Advance(3) Advance(4) Retract(4) Advance(4') FinalizedBlock(2) ...
                 a Retract always comes before the Advance that replaces it, newest block first

    head ──▶ BlockRef ──▶ call / logs / proof  *at that hash*      submit ──▶ hash ──▶ receipt

The window is the recent headers that are kept to detect reorgs.

Two implementations pass the same tests: `evm/client.py` over JSON-RPC and `simulated.py` in memory.
Everything derived from a block is keyed by its hash and dropped when the hash is retracted.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Protocol

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import BlockNumber, ChainId, Timestamp, Wei, ceil_div, ppm_ceil

RECENT_STATES = 128
"""The newest blocks whose state a default geth keeps: half a minute on Arbitrum. A rollup's final
block is older, so a keeper reads state at the head, and only headers and logs of final blocks."""


class Level(StrEnum):
    """The confirmation level of a head: JSON-RPC's `latest` (UNSAFE), `safe` or `finalized`."""

    UNSAFE = "unsafe"
    SAFE = "safe"
    FINAL = "final"


@dataclass(frozen=True, slots=True, order=True)
class BlockRef:
    """One block of one chain; numbers of two chains are never compared."""

    chain: ChainId
    number: BlockNumber
    hash: bytes

    def __str__(self) -> str:
        return f"{self.chain}#{self.number}:{self.hash.hex()[:8]}"


@dataclass(frozen=True, slots=True)
class Header:
    """The fields of a block header that keepers use; the hash was recomputed from all fields."""

    ref: BlockRef
    parent: bytes
    timestamp: Timestamp
    state_root: bytes
    receipts_root: bytes
    base_fee: Wei
    gas_limit: int
    gas_used: int
    logs_bloom: int = field(default=0, compare=False, repr=False)
    """The bloom filter of this block's logs, or 0 if it is unknown."""


@dataclass(frozen=True, slots=True)
class Log:
    """One event; `position` is its index in the block."""

    block: BlockRef
    position: int
    transaction: bytes
    address: bytes
    topics: tuple[bytes, ...]
    data: bytes


@dataclass(frozen=True, slots=True)
class Call:
    """A contract call that is read or simulated, never sent.

    `code` overrides the code at `to` for this call only; empty means no override. A chain without
    state overrides returns an error or ignores it.
    """

    to: bytes
    data: bytes = b""
    sender: bytes = bytes(20)
    value: int = 0
    code: bytes = b""


_BUILT_IN_ERRORS = ("08c379a0", "4e487b71")
"""The selectors of `Error(string)` and `Panic(uint256)`."""


@dataclass(frozen=True, slots=True)
class Simulation:
    """The result of a call at a block: its return data, or the data and text of its revert.

    Revert texts and gas estimates differ between clients, so `==` ignores both.
    """

    ok: bool
    output: bytes
    gas: int = field(default=0, compare=False)
    reason: str = field(default="", compare=False)

    @property
    def cause(self) -> str:
        """The reason, with the selector of a custom error, which most clients leave out."""
        selector = self.output[:4].hex()
        is_custom = len(self.output) % 32 == 4 and selector not in _BUILT_IN_ERRORS
        if self.ok or not is_custom or selector in self.reason:
            return self.reason
        return f"{self.reason}: custom error 0x{selector}"


@dataclass(frozen=True, slots=True)
class Receipt:
    """The result of a mined transaction. `succeeded` is False for a revert, which still pays gas.

    `data_fee` is the L1 data fee and the operator fee of an OP stack rollup, which are paid in
    addition to gas. `data_gas` is the part of `gas_used` with which Arbitrum charges for data.
    """

    transaction: bytes
    block: BlockRef
    succeeded: bool
    gas_used: int
    gas_price: Wei
    logs: tuple[Log, ...]
    data_fee: Wei = Wei(0)  # noqa: RUF009 a NewType of an int is immutable
    data_gas: int = 0

    @property
    def execution_gas(self) -> int:
        """Return the gas that predicts a later call's. Gas for data follows Ethereum's fees."""
        return self.gas_used - self.data_gas

    @property
    def fee(self) -> Wei:
        """Return the total fee paid."""
        return Wei(self.gas_used * self.gas_price + self.data_fee)


QUOTED_BYTES = 1_000
"""The size of the transaction whose L1 data fee is read. Only a batch of calls is longer."""
_ENVELOPE_BYTES = 120
"""Allows for a transaction's other fields, and for the least size that the OP stack charges."""


@dataclass(frozen=True, slots=True)
class OperatorFee:
    """An OP stack rollup's fee for its operator: a constant, and wei per million gas."""

    constant: int = 0
    per_million_gas: int = 0

    def wei(self, gas: int) -> int:
        """Return the fee of one transaction."""
        return self.constant + ppm_ceil(gas, self.per_million_gas)


@dataclass(frozen=True, slots=True)
class Fees:
    """The current market fees per gas.

    On an OP stack rollup, `data` is the L1 data fee of `QUOTED_BYTES`, and `size` the bytes of the
    transaction that is being priced. `rollup_fee` gives what it pays in addition to gas.
    `amsterdam` is whether that Ethereum fork's gas schedule applies. Only `Chain.fees` sets it; the
    reads before signing leave it out, because they simulate the transaction. `congested` is false
    if all recent blocks are known to have had space for more transactions.
    """

    base: Wei
    tip: Wei
    data: Wei = Wei(0)  # noqa: RUF009 a NewType of an int is immutable
    amsterdam: bool = False
    congested: bool = True
    operator: OperatorFee = OperatorFee()
    size: int = QUOTED_BYTES

    def for_call(self, data: bytes) -> Fees:
        """Return the fees of a transaction with this call data."""
        return replace(self, size=len(data) + _ENVELOPE_BYTES) if self.data else self

    def rollup_fee(self, gas: int) -> int:
        """Return the most that a transaction pays for its data and to the operator, in wei."""
        return ceil_div(self.data * self.size, QUOTED_BYTES) + self.operator.wei(gas)


@dataclass(frozen=True, slots=True)
class AccountProof:
    """An account and storage slots, proven against the state root of `at`.

    Args:
        slots: (slot, value) pairs in the order asked for; an absent slot has value 0.
    """

    at: BlockRef
    address: bytes
    nonce: int
    balance: Wei
    code_hash: bytes
    storage_root: bytes
    slots: tuple[tuple[int, int], ...]


@dataclass(frozen=True, slots=True)
class Advance:
    """A block extends the tracked chain."""

    header: Header

    @property
    def ref(self) -> BlockRef:
        """Return the block."""
        return self.header.ref


@dataclass(frozen=True, slots=True)
class Retract:
    """The newest tracked block is no longer part of the chain; depth counts from 1."""

    ref: BlockRef
    depth: int


@dataclass(frozen=True, slots=True)
class FinalizedBlock:
    """This block and all before it cannot change, by the chain's finality rule."""

    ref: BlockRef


@dataclass(frozen=True, slots=True)
class Stalled:
    """No new block arrived within the chain's limit, or no endpoint responds."""

    chain: ChainId
    seconds: int
    why: str


@dataclass(frozen=True, slots=True)
class Resumed:
    """The endpoints respond again after `Stalled`, and the next block is not overdue."""

    chain: ChainId


@dataclass(frozen=True, slots=True)
class Unfinal:
    """New blocks arrive but none becomes final. Emitted once, until finality resumes."""

    chain: ChainId
    why: str


@dataclass(frozen=True, slots=True)
class DeepReorg:
    """A reorg reverted a final block or exceeded the window; the circuit breaker must trip.

    Args:
        ref: the new head, which does not descend from the final or tracked blocks.
        tracked: False if the fork lies beyond the window, so that state must be rebuilt.
    """

    ref: BlockRef
    tracked: bool


ChainEvent = Advance | Retract | FinalizedBlock | Stalled | Resumed | Unfinal | DeepReorg
Emit = Callable[[ChainEvent], Awaitable[None]]


class BlockNotDue(RemoteFault):
    """A final block cannot be read yet, by a rule that makes every keeper wait equally.

    A Bitcoin block waits until the hub has a final block with a later timestamp.

    Args:
        block: the first block that has to wait.
        readable: its parent, or None if the keeper reads no earlier block of this chain.
        detail: the cause and the expected end of the wait.
    """

    def __init__(self, block: BlockRef, readable: BlockRef | None, detail: str) -> None:
        super().__init__(f"chain {block.chain}", Reason.MISSING_BLOCK, detail)
        self.readable = readable


class IncompleteReceipts(RemoteFault):
    """The endpoints are still indexing transactions, as geth does for hours after a sync.

    `receipts` has those that they found. A transaction without one may be mined nevertheless,
    unless its nonce is unused or another transaction with that nonce has a receipt.
    """

    def __init__(self, receipts: tuple[Receipt | None, ...], detail: str) -> None:
        super().__init__("endpoints", Reason.NO_QUORUM, detail)
        self.receipts = receipts


class Chain(Protocol):
    """One chain, seen by one keeper.

    Reads at a `BlockRef` are bound to its hash: they raise `RemoteFault` with reason MISSING_BLOCK
    when the chain no longer has that block, and with NO_QUORUM when endpoints disagree.
    """

    @property
    def id(self) -> ChainId:
        """EVM chain id."""

    @property
    def calls_a_day(self) -> int:
        """The number of calls per day to the busiest endpoint; 0 before that is known."""

    @property
    def progress(self) -> str:
        """A description of a catch-up that is under way, or an empty string."""

    async def run(self, emit: Emit) -> None:
        """Follow the chain until cancelled; return only after a DeepReorg beyond the window."""

    def poke(self) -> None:
        """Poll for a new head now. This is only a hint and changes no state by itself."""

    async def head(self, level: Level = Level.UNSAFE) -> Header:
        """Return the newest block of a level."""

    async def block(self, block_hash: bytes) -> Header | None:
        """Return the header with this hash, or None."""

    async def by_number(self, numbers: Sequence[int]) -> list[Header]:
        """Return the headers at these heights of the present chain."""

    async def ancestors(self, last: BlockRef, first: int) -> tuple[Header, ...]:
        """Return the headers from a height up to a block, each the parent of the next."""

    async def logs(
        self, addresses: Sequence[bytes], at: BlockRef, topics: Sequence[bytes] = ()
    ) -> tuple[Log, ...]:
        """Return the logs of one block in order; `topics` filters by the first topic."""

    async def receipt_logs(self, at: BlockRef) -> tuple[Log, ...]:
        """Return all logs of one block from its receipts, which need no log query."""

    async def stretch(
        self, addresses: Sequence[bytes], headers: Sequence[Header]
    ) -> tuple[Log, ...]:
        """Return the logs of consecutive blocks in order; each header is the parent of the next."""

    async def span(
        self,
        addresses: Sequence[bytes],
        first: int,
        last: BlockRef,
        topics: Sequence[bytes] = (),
    ) -> tuple[int, tuple[Log, ...]]:
        """Return the last block that fits into one response, and the logs from `first` to it.

        To read a long history, keep the results and call again from the next block.
        """

    async def history(
        self,
        addresses: Sequence[bytes],
        first: BlockNumber,
        last: BlockRef,
        topics: Sequence[bytes] = (),
    ) -> tuple[Log, ...]:
        """Return the logs of blocks first..last in order, where `last` must still be canonical."""

    async def calls(self, calls: Sequence[Call], at: BlockRef) -> tuple[Simulation, ...]:
        """Run calls on the state of a block."""

    async def call(self, to: bytes, data: bytes, at: BlockRef) -> bytes:
        """Return the result of a contract call at a block.

        Raises:
            RemoteFault: with reason REVERTED, when the call reverts.
        """

    async def simulate(self, call: Call, at: BlockRef | None = None) -> Simulation:
        """Simulate a transaction on a block, or on the newest one, and estimate its gas."""

    async def proof(self, address: bytes, slots: Sequence[int], at: Header) -> AccountProof:
        """Return an account with storage slots, proven against `at.state_root`."""

    async def fees(self) -> Fees:
        """Return the base fee and the market's median tip."""

    async def nonce(self, account: bytes, at: BlockRef | None = None) -> int:
        """Return how many transactions of the account are mined."""

    async def balances(
        self, accounts: Sequence[bytes], at: BlockRef | None = None
    ) -> tuple[Wei, ...]:
        """Return each account's native token balance at a block, by default the head."""

    async def submit(self, raw: bytes) -> bytes:
        """Broadcast a signed transaction to every endpoint and return its hash.

        Submitting the same bytes again is harmless. Raises RemoteFault with reason TX_REFUSED when
        no endpoint accepts it.
        """

    async def known(self, transactions: Sequence[bytes]) -> tuple[bool, ...]:
        """Return for each transaction whether some endpoint has it, mined or pending."""

    async def receipts(self, transactions: Sequence[bytes]) -> tuple[Receipt | None, ...]:
        """Return each transaction's receipt on the current chain, or None.

        Raises:
            IncompleteReceipts: the endpoints cannot tell for some of them.
        """

    async def receipt(self, transaction: bytes) -> Receipt | None:
        """Return one receipt."""

    async def signers(self, transactions: Sequence[bytes]) -> tuple[bytes | None, ...]:
        """Return the public key that signed each, from any endpoint. The caller must verify it."""
