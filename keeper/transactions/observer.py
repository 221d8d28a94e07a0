"""Read the state of one account's signed transactions with as few calls as possible."""

from collections.abc import Collection, Mapping, Sequence

from keeper.chain.port import Call, Chain, Fees, Header, IncompleteReceipts, Level, Receipt
from keeper.chain.preflight import RelayingChain
from keeper.common.observed import Observed
from keeper.common.units import Wei
from keeper.transactions import fees
from keeper.transactions.ledger import LedgerTask
from keeper.transactions.lifecycle import ChainObservation
from keeper.transactions.request import TaskState

_LAG_S = 3
"""How far a node behind an endpoint's load balancer may lag behind the others."""
_SLOW_FINALITY_S, _SLOW_FINALITY_BLOCKS = 60, 30
"""If the final block is at least this far behind the head, it is not read in every round."""
_FINAL_REREAD_S = 30.0
_FEW_ATTEMPTS = 2
_RELAY_BLOCKS = 3
"""No node shows what a private relay holds, and a relay drops transactions without notice. After
this many blocks a task counts as unknown there, so it is sent again at growing intervals."""


class SenderObserver:
    """Gathers the `ChainObservation` on which `lifecycle.decide` acts."""

    def __init__(self, chain: Chain, address: bytes) -> None:
        self._chain, self._address = chain, address
        self.slow_finality = False
        self._final = Observed(lambda: chain.head(Level.FINAL), _FINAL_REREAD_S)
        self._first_head: Header | None = None
        self._mined: dict[bytes, Receipt] = {}
        """Task → its receipt in the last round."""
        self._nonce_used_at: dict[bytes, Header] = {}
        """Task → the head at which its nonce was first found used by another transaction."""
        self._unindexed: dict[bytes, IncompleteReceipts] = {}
        """The transactions of this round for which the endpoints could not rule out a receipt."""
        self.undecided: dict[bytes, IncompleteReceipts] = {}
        """The tasks whose nonce is used, perhaps by such a transaction. They are not observed."""

    def mined_receipt(self, key: bytes) -> Receipt | None:
        """Return a task's receipt, if the last round had it."""
        return self._mined.get(key)

    async def heads(self) -> tuple[Header, Header]:
        """Return the newest block and the final one."""
        final = (self.slow_finality and self._final.value) or await self._final.read()
        head = await self._chain.head()
        self.slow_finality = (
            head.timestamp - final.timestamp >= _SLOW_FINALITY_S
            and head.ref.number - final.ref.number >= _SLOW_FINALITY_BLOCKS
        )
        return head, final

    async def observe(
        self, tasks: Sequence[LedgerTask], head: Header, final: Header, accepted: Collection[bytes]
    ) -> list[tuple[LedgerTask, ChainObservation]]:
        """Return the observation of each signed task, except those that only wait for finality.

        `tasks` must be all of the account's open signed tasks. `accepted` are the transactions
        whose last broadcast succeeded.
        """
        self._unindexed = {}
        self.undecided = {}
        if not tasks:
            return []
        chain = self._chain
        # With many attempts, one call for the nonce shows which receipts cannot exist.
        # Nor can a task have one while another task with its nonce is mined.
        taken = {task.nonce for task in tasks if task.request.key in self._mined}
        is_crowded = any(
            len(task.attempts) > _FEW_ATTEMPTS and task.nonce not in taken for task in tasks
        )
        nonce = await chain.nonce(self._address, head.ref) if is_crowded else 0
        possible = [
            task
            for task in tasks
            if task.state is TaskState.MINED
            or task.request.key in self._mined
            or (task.nonce not in taken and (not is_crowded or (task.nonce or 0) < nonce))
        ]
        await self._read_receipts(possible, head, final)
        receipts = [self._mined.get(task.request.key) for task in tasks]
        unmined = [task for task, receipt in zip(tasks, receipts, strict=True) if receipt is None]
        if unmined and not is_crowded:
            nonce = await chain.nonce(self._address, head.ref)
        used = [task.request.key for task in unmined if (task.nonce or 0) < nonce]
        self.undecided = {
            task.request.key: self._unindexed[attempt.hash]
            for task in unmined
            for attempt in task.attempts
            if attempt.hash in self._unindexed and task.request.key in used
        }
        displaced = await self._displaced_tasks(used, head, final)
        # A missing receipt is one observation, so the transactions must be unknown too.
        for task in unmined:
            attempts = [attempt.hash for attempt in task.attempts]
            if task.request.key in displaced and any(await chain.known(attempts)):
                displaced.remove(task.request.key)
        pending = [task for task in unmined if task.request.key not in used]
        known, market = set[bytes](), Fees(head.base_fee, Wei(0))
        relayed: list[LedgerTask] = []
        if isinstance(chain, RelayingChain) and chain.has_relays:
            relayed = [task for task in pending if task.attempts[-1].hash in accepted]
            since = head.ref.number - _RELAY_BLOCKS
            known = {task.attempts[-1].hash for task in relayed if task.attempts[0].block > since}
        elif pending:
            newest = [task.attempts[-1].hash for task in pending]
            known = {
                tx_hash
                for tx_hash, is_known in zip(newest, await chain.known(newest), strict=True)
                if is_known
            }
        if pending:
            # The endpoints' suggested fees, with a base fee of at least the head's.
            market = fees.cautious_fees(await chain.fees(), head.base_fee)
        revert_reasons = await self._revert_reasons(relayed, nonce, head)
        # A released task would revert, and has offered its nonce to other tasks.
        held_nonces = frozenset(task.nonce or 0 for task in tasks if not task.released)
        blocked_caps = _blocked_caps(pending, market)
        return [
            (
                task,
                ChainObservation(
                    head=head.ref.number,
                    time=head.timestamp,
                    final=final.ref.number,
                    nonce=nonce,
                    nonce_final=nonce if task.request.key in displaced else 0,
                    receipt=receipt,
                    known=task.attempts[-1].hash in known,
                    market=market.for_call(b"" if task.attempts[-1].cancels else task.request.data),
                    block_ms=self._block_ms(head),
                    accepted=task.attempts[-1].hash in accepted,
                    would_revert=revert_reasons.get(task.request.key, ""),
                    held_nonces=held_nonces,
                    blocked_cap=blocked_caps.get(task.request.key, 0),
                ),
            )
            for task, receipt in zip(tasks, receipts, strict=True)
            if task.request.key not in self.undecided and not _awaits_finality(task, receipt, final)
        ]

    async def _read_receipts(
        self, tasks: Sequence[LedgerTask], head: Header, final: Header
    ) -> None:
        """Update `_mined`. While the newest receipt stays in its block, the older ones do too."""
        known = {
            task.request.key: receipt
            for task in tasks
            if (receipt := self._mined.get(task.request.key))
            and receipt.block.number > final.ref.number  # it is read again before it is final
        }
        newest = max(known.values(), key=lambda receipt: receipt.block.number, default=None)
        unknown = [task for task in tasks if task.request.key not in known]
        # A node that has not reached that block cannot tell whether it was retracted.
        checked = [newest.transaction] if newest and newest.block.number <= head.ref.number else []
        found = await self._receipts([*checked, *_hashes(unknown)])
        if newest and checked and getattr(found[checked[0]], "block", None) != newest.block:
            found |= await self._receipts([one for one in _hashes(tasks) if one not in found])
            known = {}
        self._mined = known | {
            task.request.key: receipt for task in tasks if (receipt := _receipt(task, found))
        }

    async def _receipts(self, hashes: Sequence[bytes]) -> dict[bytes, Receipt | None]:
        try:
            return dict(zip(hashes, await self._chain.receipts(hashes), strict=True))
        except IncompleteReceipts as fault:
            found = dict(zip(hashes, fault.receipts, strict=True))
            self._unindexed |= {one: fault for one in hashes if found[one] is None}
            return found

    async def _revert_reasons(
        self, relayed: Sequence[LedgerTask], nonce: int, head: Header
    ) -> dict[bytes, str]:
        """Return why the next transaction would now revert, if a private relay holds it.

        A public mempool needs no such check: the transaction is mined and frees its nonce.
        """
        for task in relayed:
            request, last = task.request, task.attempts[-1]
            is_next = task.nonce == nonce and not task.released and not last.cancels
            if is_next and head.ref.number > task.attempts[0].block:
                call = Call(request.to, request.data, self._address, request.value)
                simulation = await self._chain.simulate(call, head.ref)
                if not simulation.ok:  # a node that is mining it can answer from the state after it
                    simulation = await self._chain.simulate(call, head.ref)
                if not simulation.ok:
                    return {request.key: simulation.reason or "execution reverted"}
                # An estimate is untrusted, so it counts only if a higher limit could be signed.
                if min(simulation.gas, fees.MAX_GAS, head.gas_limit) > last.gas:
                    cause = f"it needs {simulation.gas:,} gas, above its limit of {last.gas:,}"
                    return {request.key: cause}
        return {}

    async def _displaced_tasks(
        self, used: Sequence[bytes], head: Header, final: Header
    ) -> set[bytes]:
        """Return the tasks whose nonce was irreversibly used by another transaction.

        That is the case once the block at which it was found used is final and no receipt has
        appeared. The state of the final block itself is not read: on a rollup it lies thousands of
        blocks below the head, where many endpoints have pruned it.
        """
        self._nonce_used_at = {key: self._nonce_used_at.get(key, head) for key in used}
        due = {
            key: header.ref
            for key, header in self._nonce_used_at.items()
            if header.ref.number <= final.ref.number and header.timestamp + _LAG_S <= head.timestamp
        }
        if not due:
            return set()
        numbers = sorted({ref.number for ref in due.values()})
        canonical = {header.ref for header in await self._chain.by_number(numbers)}
        displaced = {key for key, ref in due.items() if ref in canonical}
        self._nonce_used_at |= dict.fromkeys(
            due.keys() - displaced, head
        )  # a reorg has replaced that block
        return displaced

    def _block_ms(self, head: Header) -> int:
        """Return the mean block time since the first block seen."""
        first = self._first_head = self._first_head or head
        blocks = head.ref.number - first.ref.number
        return max(1, 1000 * (head.timestamp - first.timestamp) // blocks) if blocks > 0 else 1000


def _awaits_finality(task: LedgerTask, receipt: Receipt | None, final: Header) -> bool:
    """Return whether the ledger has this receipt already, and its block is not final."""
    if receipt is None or task.state is not TaskState.MINED:
        return False
    return task.outcome.block_hash == receipt.block.hash and receipt.block.number > final.ref.number


def _hashes(tasks: Sequence[LedgerTask]) -> list[bytes]:
    return [attempt.hash for task in tasks for attempt in task.attempts]


def _receipt(task: LedgerTask, receipt_by_hash: Mapping[bytes, Receipt | None]) -> Receipt | None:
    """Return the receipt of whichever attempt is mined."""
    mined = (receipt_by_hash.get(attempt.hash) for attempt in task.attempts)
    return next((receipt for receipt in mined if receipt is not None), None)


def _blocked_caps(pending: Sequence[LedgerTask], market: Fees) -> dict[bytes, int]:
    """Return each unmined task's `ChainObservation.blocked_cap`, by key."""
    caps, largest, largest_urgent = {}, 0, 0
    for task in sorted(pending, key=lambda task: task.nonce or 0, reverse=True):
        request, last = task.request, task.attempts[-1]
        caps[request.key] = largest if request.urgent else largest_urgent
        if last.offer.max_fee >= market.base and not (last.cancels or task.released):
            largest = max(largest, request.fee_cap)
            if request.urgent:
                largest_urgent = max(largest_urgent, request.fee_cap)
    return caps
