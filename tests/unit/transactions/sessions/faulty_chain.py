"""A chain whose endpoints lag, time out or refuse transactions."""

from collections.abc import Sequence
from dataclasses import replace

import trio.testing

from keeper.chain.port import BlockRef, Call, Fees, Header, Receipt, Simulation
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.units import BlockNumber, ChainId, Timestamp, Wei
from keeper.transactions.calls import BatchCall
from keeper.transactions.signing.signer import call_of, nonce_of

CHAIN, MINED_S = ChainId(7), 1_000_000_016
REF = BlockRef(CHAIN, BlockNumber(9), bytes(32))
APPROVE, DEPOSIT = BatchCall(b"\x01" * 20, b"approve"), BatchCall(b"\x02" * 20, b"deposit")


class FaultyChain:
    """A chain that mines every submitted transaction, with endpoint faults that a test sets."""

    id = CHAIN

    def __init__(self) -> None:
        self.pool: list[bytes] = []
        self.faults: list[RemoteFault | None] = []
        """The fault of each submission, in order. A transaction without a fault reaches the pool.
        """
        self.arrives = False
        """Whether a transaction reaches the pool despite its fault."""
        self.disagree = 0
        self.mines = True
        self.now = MINED_S
        self.refused: set[bytes] = set()
        """Calls that revert unless the last mined transaction is an approval."""
        self.gas, self.mined_nonce, self.base_fee = 50_000, 0, 1
        self.lookups: list[RemoteFault | None] = []
        """The first lookups by hash: a fault, or None from a node that lags."""

    async def head(self) -> Header:
        """Return a head whose number grows by one each second."""
        ref = replace(REF, number=BlockNumber(REF.number + int(trio.current_time())))
        return Header(ref, b"", Timestamp(self.now), b"", b"", Wei(self.base_fee), 30_000_000, 0)

    async def block(self, block_hash: bytes) -> Header:
        """Return the block that everything is mined in."""
        assert block_hash == REF.hash
        return Header(REF, bytes(32), Timestamp(MINED_S), bytes(32), bytes(32), Wei(1), 1, 0)

    async def fees(self) -> Fees:
        return Fees(Wei(self.base_fee), Wei(1))

    async def balances(self, accounts, at=None):
        return (10**18,)

    @property
    def nonces(self) -> int:
        """The number of transactions that can be mined, because replacements share a nonce."""
        return len(set(map(nonce_of, self.pool)))

    async def pending_nonce(self, account: bytes) -> int:
        return self.nonces

    async def simulate(self, call: Call, at: BlockRef) -> Simulation:
        approved = self.mines and self.pool and call_of(self.pool[-1])[1] == APPROVE.data
        return Simulation(call.data not in self.refused or bool(approved), b"", self.gas)

    async def nonce(self, account: bytes, at=None) -> int:
        return self.mined_nonce

    async def submit(self, raw: bytes) -> bytes:
        fault = self.faults.pop(0) if self.faults else None
        if raw not in self.pool and (fault is None or self.arrives):
            self.pool.append(raw)
        if fault is not None:
            raise fault
        return keccak(raw)

    async def known(self, hashes):
        if not self.lookups:
            return tuple(hash_ in map(keccak, self.pool) for hash_ in hashes)
        if fault := self.lookups.pop(0):
            raise fault
        return (False,) * len(hashes)

    async def receipt(self, transaction: bytes) -> Receipt | None:
        return (await self.receipts([transaction]))[0]

    async def receipts(self, hashes: Sequence[bytes]) -> list[Receipt | None]:
        if self.disagree:
            self.disagree -= 1
            raise RemoteFault("endpoints", Reason.NO_QUORUM, "one lags")
        mined: set[bytes] = set()
        for raw in sorted(self.pool, key=nonce_of):
            if self.mines and nonce_of(raw) == len(mined):  # behind a gap nothing is mined
                mined.add(keccak(raw))
        return [Receipt(h, REF, True, 1, Wei(1), ()) if h in mined else None for h in hashes]
