"""Track how much of each account's realised profit and loss has been settled.

    unsettled(account, venue) = Realised(account).total − settled(account)
                                 event of the venue        this ledger

    seal ──▶ pending (in flight, changes nothing) ─┬─▶ executed ──▶ `settled` changes
                                                   │       └─▶ queued: if it is cancelled there,
                                                   │                   `settled` changes back
                                                   └─▶ expired ──▶ dropped

A transfer becomes settled at the same block at which its vault shows the moved balances, so equity
counts every unit once, whatever order transfers reach their chains. Each entry moves two accounts
by opposite amounts, so the sum of `settled` over the accounts of a venue is always zero.

A venue only records profit and loss. Sealed transfers between accounts of a vault, the contract
that holds the collateral, settle it later. A vault delays large transfers in a queue.
"""

from collections import deque
from collections.abc import Callable, Container, Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import cache

from keeper.common.storage.codec import BigInt, CacheItems, Codec, Inline, OmitDefault
from keeper.common.units import ChainId
from keeper.contracts.port import Tables
from keeper.contracts.records.events import leaf_used
from keeper.contracts.records.pool import BorrowingIndex, PoolShares
from keeper.contracts.records.settled import Key as Key
from keeper.contracts.records.settled import SettledAmounts
from keeper.contracts.records.vault import FINISHED_TOPIC, STOPPED_TOPIC, queued_leaves


@dataclass(frozen=True, slots=True)
class PendingTransfer:
    """A sealed transfer in flight, and the ledger entries that apply once it is executed.

    `is_in_kind` marks a leaving lender's share of a volatile token.
    """

    leaf: bytes
    chain: ChainId
    contract: bytes
    expiry: int
    entries: tuple[tuple[Inline[Key], BigInt], ...]
    is_in_kind: OmitDefault[bool] = False


@dataclass(frozen=True, slots=True)
class LossLedger:
    """The settlement state described in the module docstring.

    Args:
        settled: the amounts that transfers have cleared; zeros are omitted.
        pending: transfers in flight, in the order they were sealed.
        queued: large transfers that a vault has queued but not executed; they count as settled.
        nonce: the next transfer's number, so that no two leaves are equal.
        window: the number of the last period whose profits and losses were netted.
        pool_shares: venue's chain → its liquidity pool's shares, once a provider has used it.
        unused: holds the place of a field in stored states.
        default_market: the market that an unsettled leg names at a venue that has not traded yet.
            While it is empty, such a venue has no unsettled legs.
        borrowing: venue's chain → the state of its pool's borrowing fee.
        owed_in_kind: the µUSD of lenders' claims that volatile tokens pay, and that have no
            transfer because it has expired, was stopped or found no place.
        closed_by: debtor → a time by which it had closed its positions, if its write-off has had
            to wait for a chain. Flood: each entry takes an account that has lost all its money.
    """

    settled: Mapping[Inline[Key], BigInt] = field(default_factory=SettledAmounts)
    pending: CacheItems[tuple[PendingTransfer, ...]] = ()
    queued: tuple[PendingTransfer, ...] = ()
    nonce: int = 0
    window: int = 0
    pool_shares: OmitDefault[Mapping[ChainId, PoolShares]] = field(default_factory=dict)
    unused: OmitDefault[bool] = False
    default_market: OmitDefault[bytes] = b""
    borrowing: OmitDefault[Mapping[ChainId, BorrowingIndex]] = field(default_factory=dict)
    owed_in_kind: OmitDefault[Mapping[Inline[Key], BigInt]] = field(default_factory=dict)
    closed_by: OmitDefault[Mapping[bytes, int]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        object.__setattr__(self, "settled", self.amounts)

    @property
    def amounts(self) -> SettledAmounts:
        """`settled`, which the constructor has converted, with the methods of its type."""
        return SettledAmounts.of(self.settled)

    def in_transit(self) -> dict[Key, int]:
        """Return µUSD per receiver that has left its payer and waits in a vault's queue."""
        amounts: dict[Key, int] = {}
        for transfer in self.queued:
            _add(amounts, tuple(entry for entry in transfer.entries if entry[1] > 0))
        return amounts

    def in_flight(self) -> dict[Key, int]:
        """Return the amounts that pending transfers will add to `settled`."""
        amounts: dict[Key, int] = {}
        for transfer in self.pending:
            _add(amounts, transfer.entries)
        return amounts

    def advance(self, tables: Tables, clocks: Mapping[ChainId, int]) -> LossLedger:
        """Return the ledger at a cut: executed transfers settle, expired ones are dropped.

        Args:
            tables: the latest contract events of each chain at the cut.
            clocks: each chain's time at the cut, in seconds (block numbers for contract version 1).
        """
        if not (self.pending or self.queued):
            return self
        key = tuple((chain, id(records)) for chain, records in tables.items())
        after = next((e[3] for e in tuple(_advanced) if e[0] is self and e[1] == key), None)
        if after is None:
            after = self._with_executions(tables)
            _advanced.appendleft((self, key, dict(tables), after))
        if not clocks:
            return after
        return after._without(lambda transfer: clocks.get(transfer.chain, 0) > transfer.expiry)

    def without(self, leaves: Container[bytes]) -> LossLedger:
        """Return the ledger without these pending transfers, whose amounts stay owed."""
        return self._without(lambda transfer: transfer.leaf in leaves)

    def _without(self, has_ended: Callable[[PendingTransfer], bool]) -> LossLedger:
        pending, ended = list[PendingTransfer](), list[PendingTransfer]()
        for transfer in self.pending:
            (ended if has_ended(transfer) else pending).append(transfer)
        return replace(self, pending=tuple(pending), owed_in_kind=self._owed_after(ended))

    def _with_executions(self, tables: Tables) -> LossLedger:
        entries: list[tuple[Key, int]] = []
        still_pending, queued, stopped = [], [], []
        # A crash can queue thousands of transfers, so each vault's queue is read only once.
        queue_of = cache(lambda chain, vault: queued_leaves(tables[chain], vault))
        for transfer in self.queued:
            state = _queue_state(tables, transfer, queue_of)
            if state == _STOPPED:
                entries += ((key, -amount) for key, amount in transfer.entries)
                stopped.append(transfer)
            elif state == _WAITING:
                queued.append(transfer)
        for transfer in self.pending:
            records = tables.get(transfer.chain)
            if records is not None and leaf_used(records, transfer.contract, transfer.leaf):
                state = _queue_state(tables, transfer, queue_of)
                if state == _STOPPED:
                    stopped.append(transfer)
                else:
                    entries += transfer.entries
                if state == _WAITING:
                    queued.append(transfer)
            else:
                still_pending.append(transfer)
        settled = self.amounts.plus(entries)
        return replace(
            self,
            settled=settled,
            pending=tuple(still_pending),
            queued=tuple(queued),
            owed_in_kind=self._owed_after(stopped),
        )

    def _owed_after(self, failed: Iterable[PendingTransfer]) -> dict[Key, int]:
        """Return `owed_in_kind` with the shares that these transfers will never pay."""
        owed = dict(self.owed_in_kind)
        for transfer in failed:
            if transfer.is_in_kind:
                _add(owed, tuple(entry for entry in transfer.entries if entry[1] > 0))
        return dict(sorted(owed.items()))

    def book(self, entries: tuple[tuple[Key, int], ...]) -> LossLedger:
        """Return the ledger after entries without a transfer: a shared loss, deposit or fee."""
        return replace(self, settled=self.amounts.plus(entries))

    def encode(self) -> bytes:
        """Return the canonical bytes."""
        rest = _encode_rest(self)
        same = next((e for e in tuple(_recent) if e[1].settled is self.settled), None)
        if same is not None and _encode_rest(same[1]) == rest:  # most views change nothing
            return _remember(same)[0]
        # One byte opens the list of fields, and the second is the empty list of settled amounts.
        raw = b"".join([rest[:1], *self.amounts.encoded_parts(), rest[2:]])
        return _remember(_recall(raw) or (raw, self._as_decoded()))[0]

    def _as_decoded(self) -> LossLedger:
        """Return the ledger with its mappings in the same order as after a restart."""
        small = _CODEC.decode(_encode_rest(replace(self, pending=())))
        return replace(small, settled=self.settled, pending=self.pending)


_WAITING, _STOPPED, _DONE = "waiting", "stopped", "done"


def _queue_state(
    tables: Tables,
    transfer: PendingTransfer,
    queue_of: Callable[[ChainId, bytes], Container[bytes]],
) -> str:
    """Return the state of an executed transfer in its vault's queue for large decisions."""
    records = tables.get(transfer.chain)
    if records is None:
        return _WAITING
    if records.get(transfer.contract, STOPPED_TOPIC, transfer.leaf) is not None:
        return _STOPPED
    if records.get(transfer.contract, FINISHED_TOPIC, transfer.leaf) is not None:
        return _DONE
    return _WAITING if transfer.leaf in queue_of(transfer.chain, transfer.contract) else _DONE


def _add(totals: dict[Key, int], entries: tuple[tuple[Key, int], ...]) -> None:
    for key, amount in entries:
        total = totals.get(key, 0) + amount
        if total:
            totals[key] = total
        else:
            totals.pop(key, None)


_CODEC = Codec[LossLedger](LossLedger)
_recent = deque[tuple[bytes, LossLedger]](maxlen=8)
"""The ledgers that were last encoded or decoded: those of open views and competing proposals."""
_advanced = deque[tuple[LossLedger, object, Tables, LossLedger]](maxlen=4)
"""Recent ledgers, the ids of some tables, those tables, and the ledger after their executions.
A view and its child need the same one four times, and thousands of transfers can be pending."""


def _encode_rest(ledger: LossLedger) -> bytes:
    """Return the canonical bytes of a ledger without its settled amounts."""
    return _CODEC.encode(replace(ledger, settled=SettledAmounts()))


def _recall(raw: bytes) -> tuple[bytes, LossLedger] | None:
    """Return the recent entry with these bytes. Comparing them is faster than hashing them."""
    end = raw[-256:]  # ledgers of equal length mostly differ after their settled amounts
    return next((e for e in tuple(_recent) if e[0].endswith(end) and e[0] == raw), None)


def _remember(entry: tuple[bytes, LossLedger]) -> tuple[bytes, LossLedger]:
    """Keep an entry among the newer half, so that one in use is not evicted."""
    if not any(entry is newer for newer in tuple(_recent)[:4]):
        _recent.appendleft(entry)
    return entry


def decode(raw: bytes) -> LossLedger:
    """Decode a ledger, or raise ValueError. Empty bytes decode to the empty ledger."""
    if not raw:
        return LossLedger()
    return _remember(_recall(raw) or (raw, _CODEC.decode(raw)))[1]
