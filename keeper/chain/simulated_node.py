"""A small deterministic EVM-like node in memory: mempool, mining, execution and reorgs.

    mempool ──mine()──▶ block ──▶ block ──▶ block        reorg(2): two blocks are removed and
                          └──▶ block' ──▶ block'         replaced, dropped transactions are gone

Signed type 2 transactions, nonces, fees, replacement with 10 % higher fees, reverts, logs and
receipts behave as on a real node; contracts are Python functions. Only `mine` and `reorg` produce
blocks.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

import trio
from eth_account import Account

from keeper.chain.evm import mpt, rlp
from keeper.chain.port import (
    BlockRef,
    Call,
    Header,
    Log,
    Receipt,
)
from keeper.common.errors import RemoteFault
from keeper.common.hashing import abi_hash, keccak
from keeper.common.reasons import Reason
from keeper.common.units import BlockNumber, ChainId, Timestamp, Wei

_INTRINSIC_GAS = 21_000
_GENESIS_TIME = 1_700_000_000


class Reverted(Exception):
    """A contract call reverted."""

    def __init__(self, output: bytes = b"") -> None:
        super().__init__(output.hex())
        self.output = output


@dataclass(slots=True)
class ChainState:
    """Balances, nonces and storage after a block."""

    balances: dict[bytes, int] = field(default_factory=dict)
    nonces: dict[bytes, int] = field(default_factory=dict)
    storage: dict[tuple[bytes, int], int] = field(default_factory=dict)

    def copy(self) -> ChainState:
        """Return an independent copy."""
        return ChainState(dict(self.balances), dict(self.nonces), dict(self.storage))

    def digest(self) -> bytes:
        """Return a hash of everything: the simulated state root."""
        parts = [
            repr(sorted(table.items())) for table in (self.balances, self.nonces, self.storage)
        ]
        return keccak("|".join(parts).encode())


@dataclass(slots=True)
class CallFrame:
    """A contract's call context. It writes `state` and adds (address, topics, data) to `logs`."""

    state: ChainState
    address: bytes
    call: Call
    logs: list[tuple[bytes, tuple[bytes, ...], bytes]] = field(default_factory=list)


Contract = Callable[[CallFrame], bytes]


@dataclass(frozen=True, slots=True)
class _Transaction:
    hash: bytes
    raw: bytes
    sender: bytes
    nonce: int
    tip: int
    max_fee: int
    gas: int
    call: Call


@dataclass(frozen=True, slots=True)
class SimulatedBlock:
    """A block with the state after it."""

    header: Header
    state: ChainState
    receipts: dict[bytes, Receipt]
    transactions: tuple[_Transaction, ...]


def _decode(chain: ChainId, raw: bytes) -> _Transaction:
    """Return a signed type 2 transaction (EIP-1559)."""
    try:
        fields = rlp.decode(raw[1:]) if raw[:1] == b"\x02" else []
        numbers = [int.from_bytes(field, "big") for field in fields[:5] if isinstance(field, bytes)]
        to, value, data = fields[5:8]
        sender = bytes.fromhex(Account.recover_transaction(raw)[2:])
    except (ValueError, TypeError, IndexError) as error:
        raise RemoteFault(
            "simulated", Reason.TX_REFUSED, "not a signed EIP-1559 transaction"
        ) from error
    assert isinstance(to, bytes)
    assert isinstance(value, bytes)
    assert isinstance(data, bytes)
    chain_id, nonce, tip, max_fee, gas = numbers
    if chain_id != chain:
        raise RemoteFault("simulated", Reason.TX_REFUSED, f"chain id {chain_id}, expected {chain}")
    call = Call(to, data, sender, int.from_bytes(value, "big"))
    return _Transaction(keccak(raw), raw, sender, nonce, tip, max_fee, gas, call)


class SimulatedNode:
    """The blocks and the mempool of one chain, with funded accounts and contracts by address."""

    def __init__(
        self, chain: ChainId, balances: dict[bytes, int], contracts: dict[bytes, Contract]
    ) -> None:
        self.id, self.contracts = chain, contracts
        self.base_fee, self.tip = Wei(10**9), Wei(10**9)
        self._reorg_count = 0
        self._head_changed = trio.Event()
        self._mempool: dict[bytes, _Transaction] = {}
        self._blocks_by_hash: dict[bytes, SimulatedBlock] = {}
        self._blocks: list[SimulatedBlock] = []
        self._append(ChainState(balances=dict(balances)), {}, ())

    @property
    def state(self) -> ChainState:
        """The state after the newest block. A change of it is carried into later blocks."""
        return self._blocks[-1].state

    def poke(self) -> None:
        """Wake the tasks that wait for a new head."""
        self._head_changed.set()
        self._head_changed = trio.Event()

    def mine(self, blocks: int = 1, *, empty: bool = False) -> BlockRef:
        """Append blocks. The first includes the mempool's transactions, unless `empty`."""
        for _ in range(blocks):
            self._mine(() if empty else self._next_transactions())
            empty = True
        self.poke()
        return self._blocks[-1].header.ref

    def reorg(self, depth: int, *, keep: bool = False, blocks: int | None = None) -> None:
        """Replace the last `depth` blocks with a new branch, by default of the same length.

        Args:
            depth: the number of blocks to remove.
            keep: put their transactions back into the mempool; a real reorg may lose them.
            blocks: length of the new branch; 0 is a rollback.
        """
        gone = self._blocks[-depth:]
        self._blocks = self._blocks[:-depth]
        self._reorg_count += 1
        if keep:
            for block in gone:
                self._mempool.update(
                    {transaction.hash: transaction for transaction in block.transactions}
                )
        for _ in range(depth if blocks is None else blocks):
            self._mine(())
        self.poke()

    def forget(self) -> None:
        """Empty the mempool."""
        self._mempool.clear()

    def _append(
        self, state: ChainState, receipts: dict[bytes, Receipt], mined: tuple[_Transaction, ...]
    ) -> None:
        number = len(self._blocks)
        parent = self._blocks[-1].header.ref.hash if self._blocks else bytes(32)
        ref = BlockRef(self.id, BlockNumber(number), self._hash(number, parent, mined))
        gas = sum(receipt.gas_used for receipt in receipts.values())
        header = Header(
            ref,
            parent,
            Timestamp(_GENESIS_TIME + number),
            state.digest(),
            mpt.EMPTY_ROOT,
            self.base_fee,
            gas_limit=30_000_000,
            gas_used=gas,
        )
        block = SimulatedBlock(header, state, receipts, mined)
        self._blocks.append(block)
        self._blocks_by_hash[ref.hash] = block

    def _hash(self, number: int, parent: bytes, mined: tuple[_Transaction, ...]) -> bytes:
        content = keccak(b"".join(transaction.hash for transaction in mined))
        return abi_hash(
            ("uint64", "uint64", "bytes32", "bytes32", "uint64", "uint256"),
            (self.id, number, parent, content, self._reorg_count, self.base_fee),
        )

    def _next_transactions(self) -> tuple[_Transaction, ...]:
        """Return the transactions for the next block: in nonce order, each paying the base fee."""
        nonces = dict(self.state.nonces)
        chosen: list[_Transaction] = []
        for transaction in sorted(self._mempool.values(), key=lambda t: (t.sender, t.nonce)):
            if (
                transaction.nonce == nonces.get(transaction.sender, 0)
                and transaction.max_fee >= self.base_fee
            ):
                nonces[transaction.sender] = transaction.nonce + 1
                chosen.append(transaction)
        return tuple(chosen)

    def _mine(self, chosen: tuple[_Transaction, ...]) -> None:
        number = len(self._blocks)
        state = self.state.copy()
        ref = BlockRef(
            self.id,
            BlockNumber(number),
            self._hash(number, self._blocks[-1].header.ref.hash, chosen),
        )
        receipts: dict[bytes, Receipt] = {}
        position = 0
        for transaction in chosen:
            price = min(transaction.max_fee, self.base_fee + transaction.tip)
            ok, _, gas, written = self._execute(state, transaction.call)
            state.nonces[transaction.sender] = transaction.nonce + 1
            state.balances[transaction.sender] = (
                state.balances.get(transaction.sender, 0) - gas * price
            )
            logs = tuple(
                Log(ref, position + index, transaction.hash, *entry)
                for index, entry in enumerate(written)
            )
            position += len(logs)
            receipts[transaction.hash] = Receipt(transaction.hash, ref, ok, gas, Wei(price), logs)
        self._append(state, receipts, chosen)
        nonces = state.nonces
        self._mempool = {
            h: t for h, t in self._mempool.items() if t.nonce >= nonces.get(t.sender, 0)
        }

    def _execute(
        self, state: ChainState, call: Call
    ) -> tuple[bool, bytes, int, list[tuple[bytes, tuple[bytes, ...], bytes]]]:
        """Return (succeeded, output, gas, logs); a revert leaves the state unchanged."""
        gas = _INTRINSIC_GAS + 16 * len(call.data)
        before = state.copy()
        if state.balances.get(call.sender, 0) < call.value:
            return False, b"", gas, []
        state.balances[call.sender] = state.balances.get(call.sender, 0) - call.value
        state.balances[call.to] = state.balances.get(call.to, 0) + call.value
        contract = self.contracts.get(call.to)
        if contract is None:
            return True, b"", gas, []
        frame = CallFrame(state, call.to, call)
        try:
            output = contract(frame)
        except Reverted as revert:
            state.balances, state.nonces = before.balances, before.nonces
            state.storage = before.storage
            return False, revert.output, gas, []
        return True, output, gas, frame.logs

    def _at(self, at: BlockRef | None) -> SimulatedBlock:
        if at is None:
            return self._blocks[-1]
        if at.number < len(self._blocks) and self._blocks[at.number].header.ref == at:
            return self._blocks[at.number]
        raise RemoteFault("simulated", Reason.MISSING_BLOCK, str(at))

    def _admit(self, raw: bytes) -> bytes:
        """Add a signed transaction to the mempool by a node's rules, and return its hash."""
        new = _decode(self.id, raw)
        state = self.state
        if new.hash in self._mempool or any(new.hash in b.receipts for b in self._blocks):
            return new.hash
        if new.nonce < state.nonces.get(new.sender, 0):
            raise RemoteFault("simulated", Reason.TX_REFUSED, "nonce too low")
        if state.balances.get(new.sender, 0) < new.gas * new.max_fee + new.call.value:
            raise RemoteFault("simulated", Reason.TX_REFUSED, "insufficient funds for gas")
        for old in list(self._mempool.values()):
            if (old.sender, old.nonce) == (new.sender, new.nonce):
                if new.tip * 10 < old.tip * 11 or new.max_fee * 10 < old.max_fee * 11:
                    raise RemoteFault("simulated", Reason.TX_REFUSED, "replacement underpriced")
                del self._mempool[old.hash]
        self._mempool[new.hash] = new
        return new.hash
