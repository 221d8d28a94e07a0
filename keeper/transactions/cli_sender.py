"""Send a command's transactions so that repeating an interrupted command sends none twice.

    calls ─▶ noted by an earlier run? ─────── yes ─▶ the same bytes again ──┐
                    └ no ─▶ estimate ─▶ nonce ─▶ sign ─▶ note on disk ──────┴▶ endpoints ─▶ mined

A running keeper sends through executor.py instead. A command may end before a slow chain has mined
its transaction, so it stores the signed bytes, called a note, in a file beside the keeper's keys.
The note is removed when the transaction is seen mined, or when all endpoints refuse it and still do
not have it some seconds later. It is kept if an endpoint does not answer.
A user who interrupted a command may repeat it to learn the result, or may want the same action
again weeks later. So a note counts while its transaction can be mined, and for an hour afterwards.
A process locks its calls until it ends them, so no other process sends them or edits their notes.

While a command waits, it sends an unmined transaction again, or replaces it at the current fee if
the base fee has passed its offer. The note then holds every attempt, all with one nonce. A fee far
above the one at the command's start is paid only if the user repeats the command. The wait ends
early at a nonce gap, which a reorg leaves when it drops an earlier transaction of the account,
unless the command has that transaction and can send it again.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace

import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.port import Call, Header, Receipt, Simulation
from keeper.chain.rejections import Rejection, rejection_of
from keeper.common.errors import LocalError, RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.units import ppm_ceil
from keeper.transactions import fees
from keeper.transactions.calls import BatchCall
from keeper.transactions.fees import FeeSchedule
from keeper.transactions.notes import OutcomeUnknown, PendingTransactions
from keeper.transactions.signer import Sender, UnsignedTransaction, nonce_of, unsigned_of

WAIT_S = 90.0
"""The time to wait for receipts: seven blocks of the slowest chain."""
POLL_S, _MAX_POLL_S = 1.0, 6.0
"""Polling for receipts slows down from the first interval to the second."""
REPORT_S = 3600
"""For this long after a transaction was mined, repeating its command only reports it."""
_OVERDUE_S = 20.0
"""An unmined transaction is sent again this often. If its nonce is used for this long without our
receipt, another transaction has taken it."""
_MAX_FEE_FACTOR, _SMALL_FEE_WEI = 4, 5 * 10**15
"""A waiting command raises its offer to at most this multiple, or to this total if that is more.
The total covers the fee spikes of rollups, which are several hundred times their calm fees."""
_NONCE_TRIES = 3
"""A running keeper may use the same account, and take the nonce just before the command."""
_NONCE_CLASH = (Rejection.NONCE_USED, Rejection.UNDERPRICED)
_LOOKUP_PAUSES_S = (1, 3, 4)
"""A refused transaction is looked up after each of these pauses, to outlast a node that lags."""
_FEE_SCHEDULE = FeeSchedule()
"""The default fee settings. `gas_ppm` is the gas limit as a share of the estimate."""


@dataclass(frozen=True, slots=True)
class Pacing:
    """How often a waiting command makes its requests.

    Args:
        resend_pauses_s: a refusal that names no defect of the transaction, such as a full pool, may
            pass. The same bytes are sent again after each of these pauses.
        poll_share: the pause between polls for receipts, as a share of the wait so far.
        max_poll_s: the longest such pause.
    """

    resend_pauses_s: Sequence[float] = (2, 6, 16)
    poll_share: float = 0.25
    max_poll_s: float = _MAX_POLL_S


class WouldRevert(LocalError):
    """A call reverts in its simulation, so it was not sent. `output` is the revert data."""

    def __init__(self, reason: str, output: bytes) -> None:
        super().__init__(f"the transaction would revert: {reason}")
        self.reason, self.output = reason, output


_Attempts = Mapping[str, list[bytes]]
"""The signed attempts of some calls, by the key of each call."""


def _fee_cap(offered: UnsignedTransaction) -> int:
    """Return the most that a waiting command may offer in place of a transaction, in wei."""
    return max(_MAX_FEE_FACTOR * offered.gas * offered.offer.max_fee, _SMALL_FEE_WEI)


@dataclass(slots=True)
class CliSender:
    """Sends a command's transactions from one key on one chain.

    Args:
        chain: the chain, whose endpoints must be running.
        signer: the key.
        notes: the pending transactions of earlier runs.
        report: called with progress messages for the user.
        extra_wait_s: added to `WAIT_S`.
        extra_gas: added to each gas limit.
        waits_for_fees: whether to wait while the fee is far above the offer. If not, the command
            ends, so that a user who cannot wait repeats it at that fee.
        pacing: see `Pacing`.
        mined: collects the command's mined transactions by nonce, to send them again after a reorg.
        fee_caps: collects the fee cap of each call, which also holds when `execute` is repeated.
    """

    chain: EvmChain
    signer: Sender
    notes: PendingTransactions
    report: Callable[[str], None]
    extra_wait_s: float = 0
    extra_gas: int = 0
    waits_for_fees: bool = True
    pacing: Pacing = field(default_factory=Pacing)
    mined: dict[int, bytes] | None = None
    fee_caps: dict[str, int] = field(default_factory=dict)
    unanswered: bytes = field(default=b"", init=False)
    """The noted transaction whose broadcast had no result, if that has ended `execute`."""
    _signed_at: int = field(default=0, init=False)
    """The head's number when this sender last prepared a transaction."""

    @contextmanager
    def lock(self, sends: Sequence[BatchCall]) -> Iterator[None]:
        """Hold `PendingTransactions.lock` for some calls, as `resumes` and `execute` require."""
        with ExitStack() as stack:
            for name in sorted({self._call_key(send) for send in sends}):
                stack.enter_context(self.notes.lock(name))
            yield

    def is_noted(self, send: BatchCall) -> bool:
        """Return whether a call has a note for this chain and key."""
        return bool(self.notes.find(self._call_key(send)))

    async def resend(self, raw: bytes) -> None:
        """Broadcast `unanswered` again. `execute` finds out what a refusal means.

        Raises:
            RemoteFault: the result of this broadcast is unknown too.
        """
        try:
            await self.chain.submit(raw)
        except RemoteFault as fault:
            if fault.reason is not Reason.TX_REFUSED:
                raise

    async def resend_undone(self, missing: int) -> bool:
        """Send those of `mined` again that a reorg has undone, from a missing nonce on.

        Return False if this command has not sent the transaction with that nonce.
        """
        mined, nonce = self.mined or {}, missing
        while raw := mined.get(nonce):
            self.report(f"the chain no longer shows 0x{keccak(raw).hex()}, so it is sent again")
            await self.chain.submit(raw)
            nonce += 1
        return nonce > missing

    async def resumes(self, sends: Sequence[BatchCall]) -> bool:
        """Return whether these calls resume an earlier run, and delete expired notes.

        Raises:
            RemoteFault: the chain cannot be read.
        """
        names = [self._call_key(send) for send in sends]
        noted = {name: raws for name in names if (raws := self.notes.find(name))}
        if not noted:
            return False
        mined = await self._receipts(noted)
        if len(mined) < len(noted):
            return True
        head = await self.chain.head()
        if names[-1] not in noted:
            # Only earlier calls were mined. Another command may have used up their approval since.
            is_resumed = (await self._simulate(sends[-1], head)).ok
        else:
            block = await self.chain.block(mined[names[-1]].block.hash)
            is_resumed = block is None or head.timestamp < block.timestamp + REPORT_S
        if not is_resumed:
            for name in names:
                self.notes.drop(name)
        return is_resumed

    async def send(self, sends: Sequence[BatchCall]) -> list[str]:
        """Send calls in order, wait until they are mined, and return their hashes.

        Raises:
            LocalError: one would revert, or reverted, or is not mined yet, or `OutcomeUnknown`.
            RemoteFault: the chain cannot be asked.
        """
        with self.lock(sends):
            for send in sends:  # only a user repeats `send`, and so accepts the current fee
                self.fee_caps.pop(self._call_key(send), None)
            return ["0x" + receipt.transaction.hex() for receipt in await self.execute(sends)]

    async def execute(self, sends: Sequence[BatchCall]) -> list[Receipt]:
        """Like `send`, but the caller holds the lock, and gets the receipts."""
        names = [self._call_key(send) for send in sends]
        self.unanswered = b""
        await self.resumes(sends)
        attempts: dict[str, list[bytes]] = {}
        for send, name in zip(sends, names, strict=True):
            if noted := self.notes.find(name):
                await self._send_noted(noted, name)
            attempts[name] = noted or [await self._send_new(send, name, attempts)]
        receipts = await self._confirm(attempts)
        if self.mined is not None:
            self.mined.update({nonce_of(raws[-1]): raws[-1] for raws in attempts.values()})
        with suppress(LocalError):  # the calls have succeeded, and a note expires by itself
            for name in names:
                self.notes.drop(name)
        return [receipts[name] for name in names]

    async def _receipts(self, attempts: _Attempts) -> dict[str, Receipt]:
        """Return the receipts of the calls that are mined."""
        names = [name for name, raws in attempts.items() for _ in raws]
        hashes = [keccak(raw) for raws in attempts.values() for raw in raws]
        found = zip(names, await self.chain.receipts(hashes), strict=True)
        return {name: receipt for name, receipt in found if receipt is not None}

    async def _send_noted(self, raws: list[bytes], name: str) -> None:
        if mined := await self._receipts({name: raws}):
            self.report(f"already mined, so not sent again: 0x{mined[name].transaction.hex()}")
            return
        with suppress(RemoteFault):  # the same bytes can be sent without knowing the fees
            await self._replace_if_underpriced(name, raws, self.fee_caps.get(name))
        raw = raws[-1]
        try:
            await self.chain.submit(raw)
        except RemoteFault as fault:
            if fault.reason is not Reason.TX_REFUSED:
                self.unanswered = raw
                raise
            # An earlier attempt may be pending, or mined in a block that the endpoint lacks.
            may_be_mined = len(raws) > 1 or rejection_of(fault.detail) in _NONCE_CLASH
            if not (may_be_mined or await self._arrives_despite(fault, raw)):
                self.notes.drop(name)
                self.report(
                    "the earlier transaction was refused; repeat the command to send a new one"
                )
                raise
        self.report(f"already pending: 0x{keccak(raw).hex()}")

    async def _send_new(self, send: BatchCall, name: str, earlier: _Attempts) -> bytes:
        """Estimate, sign and send a call. If it depends on the earlier ones, wait for them."""
        assert send.to is not None, "a command creates no contract directly"
        head = await self.chain.head()
        simulation = await self._simulate(send, head)
        if not simulation.ok and earlier:
            await self._confirm(earlier)
            head = await self.chain.head()
            simulation = await self._simulate(send, head)
        if not simulation.ok:
            raise WouldRevert(simulation.reason, simulation.output)
        self._signed_at = head.ref.number
        wanted = ppm_ceil(simulation.gas, _FEE_SCHEDULE.gas_ppm) + self.extra_gas
        gas = fees.gas_limit(simulation.gas, max(send.min_gas, wanted))
        # `cautious_fees` raises the endpoints' suggested base fee to at least the head's.
        market = fees.cautious_fees(await self.chain.fees(), head.base_fee)
        offer = fees.first_offer(_FEE_SCHEDULE, market)
        # If even the base fee is too much, the node's refusal names the missing amount.
        (balance,) = await self.chain.balances([self.signer.address])
        offer = fees.within_balance(offer, gas, balance - send.value, market) or offer
        tries = 0
        while True:
            nonce = await self.chain.pending_nonce(self.signer.address)
            used = [*(self.mined or ()), *(nonce_of(raws[0]) for raws in earlier.values())]
            nonce = max(nonce, max(used, default=-1) + 1)
            unsigned = UnsignedTransaction(
                self.chain.id, nonce, send.to, send.data, send.value, gas, offer
            )
            transaction, raw = await self.signer.signed(unsigned)
            self.fee_caps[name] = _fee_cap(unsigned)
            try:
                await self._submit(raw, name)
            except RemoteFault as fault:
                refused = fault.reason is Reason.TX_REFUSED and rejection_of(fault.detail)
                if refused is Rejection.NO_FUNDS:
                    raise self._unfunded(fault) from fault
                tries += 1
                if refused not in _NONCE_CLASH or tries == _NONCE_TRIES:
                    raise
            else:
                self.report(f"sent: 0x{transaction.hex()}")
                return raw

    async def _submit(self, raw: bytes, name: str) -> None:
        self.notes.put(name, raw)
        for pause_s in (*self.pacing.resend_pauses_s, None):
            try:
                await self.chain.submit(raw)
            except RemoteFault as fault:
                if fault.reason is not Reason.TX_REFUSED:
                    self.unanswered = raw
                    raise
                if pause_s and rejection_of(fault.detail) is Rejection.OTHER:
                    self.report(f"the transaction was refused; sending it again in {pause_s} s")
                    await trio.sleep(pause_s)
                    continue
                if not await self._arrives_despite(fault, raw):
                    self.notes.drop(name)
                    raise
            return

    async def _arrives_despite(self, refusal: RemoteFault, raw: bytes) -> bool:
        """Return whether a refused transaction turns out to be pending or mined.

        A gateway that repeats a request answers "nonce too low" to the transaction that it has just
        delivered. Signing the call again with the next nonce would execute it twice.

        Raises:
            RemoteFault: the endpoints lag or the last lookup failed, so the outcome is unknown.
        """
        rejection = rejection_of(refusal.detail)
        if rejection in (Rejection.NO_FUNDS, Rejection.GAS_TOO_LOW):
            return False
        lags = rejection is Rejection.NONCE_USED and not await self._wait_until_used(nonce_of(raw))
        doubt = ""
        for pause_s in _LOOKUP_PAUSES_S:
            await trio.sleep(pause_s)
            try:
                if await self._is_known([raw]):
                    return True
                doubt = "the endpoints lag behind the chain" if lags else ""
            except RemoteFault as fault:
                doubt = str(fault)
        if rejection is Rejection.NONCE_USED:
            # `known` reads an endpoint's error as no, such as geth's while it is indexing.
            try:
                if any(await self.chain.receipts([keccak(raw)])):
                    return True
            except RemoteFault as fault:
                doubt = str(fault)
        if doubt:
            self.unanswered = raw
            detail = f"the result of the broadcast is unknown: {refusal.detail}; {doubt}"
            raise RemoteFault(refusal.culprit, Reason.ENDPOINT_DOWN, detail)
        return False

    async def _wait_until_used(self, nonce: int) -> bool:
        """Wait up to `WAIT_S` for the endpoints to count a used nonce; return whether they do.

        Until then, they can neither tell which transaction used it nor give the next nonce.
        """
        deadline = trio.current_time() + WAIT_S
        while trio.current_time() < deadline:
            with suppress(RemoteFault):
                if await self.chain.pending_nonce(self.signer.address) > nonce:
                    return True
            await trio.sleep(_MAX_POLL_S)
        return False

    async def _confirm(self, attempts: _Attempts) -> dict[str, Receipt]:
        """Wait until the calls are mined; if one reverted, drop all notes and raise."""
        receipts = await self._wait_for_receipts(attempts)
        for receipt in receipts.values():
            if not receipt.succeeded:
                for name in attempts:
                    self.notes.drop(name)
                raise LocalError(f"transaction 0x{receipt.transaction.hex()} reverted")
        return receipts

    def _call_key(self, send: BatchCall) -> str:
        """Return the key of a call in the notes file."""
        prefix = f"{self.chain.id}|{send.value}|".encode() + self.signer.address
        return keccak(prefix + (send.to or b"") + send.data).hex()

    async def _raise_if_nonce_taken(self, name: str, raws: Sequence[bytes]) -> None:
        # A missing receipt is one observation, so the transactions must be unknown too.
        if not await self._is_known(raws):
            self.notes.drop(name)
            raise OutcomeUnknown(
                f"another transaction of this account used nonce {nonce_of(raws[0])}; if a wallet"
                " sped this one up, the call may have been executed",
                where=f"0x{keccak(raws[-1]).hex()}",
                remedy="look up that nonce in a block explorer, and repeat the command only if it"
                " made another call, such as a running keeper's",
            )

    async def _raise_if_nonce_gap(self, raw: bytes) -> None:
        """End the wait for a transaction that cannot be mined yet. Its note is kept.

        Signing the call with the missing nonce instead would execute it twice, because the first
        transaction becomes valid when the gap closes.
        """
        if (await self.chain.head()).ref.number <= self._signed_at:
            return  # endpoints that lag show a gap too
        missing = await self.chain.pending_nonce(self.signer.address)
        if missing < nonce_of(raw) and not await self.resend_undone(missing):
            raise LocalError(
                f"sent with nonce {nonce_of(raw)}, but the endpoints have no transaction with nonce"
                f" {missing}; a reorg may have undone this account's last transactions",
                where=f"0x{keccak(raw).hex()}",
                remedy="repeat the commands that were undone, or use the missing nonces for other"
                " transactions, and then repeat this command: nothing is sent twice",
            )

    async def _is_known(self, raws: Sequence[bytes]) -> bool:
        return any(await self.chain.known([keccak(raw) for raw in raws]))

    async def _replace_if_underpriced(self, name: str, raws: list[bytes], cap: int | None) -> None:
        """Add an attempt at the current fee, if the last offer is below the base fee."""
        last, market = unsigned_of(raws[-1]), await self.chain.fees()
        if last.offer.max_fee >= market.base:
            return
        is_nonce_used = await self.chain.pending_nonce(self.signer.address) > last.nonce
        if is_nonce_used and not await self._is_known(raws):
            return  # a higher offer would replace another transaction of the account
        wanted = fees.bump(_FEE_SCHEDULE, market, last.offer)
        capped = wanted if cap is None else fees.within_cap(wanted, last.gas, cap, market)
        if capped is None and not self.waits_for_fees:
            raise LocalError(
                "sent, but the fee has since risen far above its offer",
                where=f"0x{keccak(raws[-1]).hex()}",
                remedy="repeat the command to pay the current fee: nothing is sent twice",
            )
        if capped is None:
            self.report("the fee is far above the offer; wait, or stop and repeat the command")
            return
        (balance,) = await self.chain.balances([self.signer.address])
        offer = fees.within_balance(capped, last.gas, balance - last.value, market)
        least = fees.min_bump(_FEE_SCHEDULE, last.offer)
        if offer and offer.max_fee >= least.max_fee and offer.tip >= least.tip:
            transaction, raw = await self.signer.signed(replace(last, offer=offer))
            self.notes.put(name, raw)
            raws.append(raw)
            self.fee_caps.setdefault(name, _fee_cap(unsigned_of(raw)))
            self.report(f"the fee has risen, so it is replaced by 0x{transaction.hex()}")

    async def _simulate(self, send: BatchCall, head: Header) -> Simulation:
        """Simulate a call at the head."""
        assert send.to is not None, "a command creates no contract directly"
        call = Call(send.to, send.data, self.signer.address, send.value)
        try:
            return await self.chain.simulate(call, head.ref)
        except RemoteFault as fault:
            if rejection_of(fault.detail) is Rejection.NO_FUNDS:
                raise self._unfunded(fault) from fault
            raise

    def _unfunded(self, fault: RemoteFault) -> RemoteFault:
        """Return a node's error about missing funds, with the account to fund."""
        detail = (
            f"{fault.detail}; send more of the native token to"
            f" 0x{self.signer.address.hex()} on chain {self.chain.id}, then repeat"
        )
        return RemoteFault(fault.culprit, fault.reason, detail)

    async def _wait_for_receipts(self, attempts: _Attempts) -> dict[str, Receipt]:
        began = trio.current_time()
        displaced, check_at = set[str](), began + _OVERDUE_S
        caps = {name: _fee_cap(unsigned_of(raws[-1])) for name, raws in attempts.items()}
        caps |= self.fee_caps
        with trio.move_on_after(WAIT_S + self.extra_wait_s):
            while True:
                with suppress(RemoteFault):  # a new block reaches the endpoints at different times
                    receipts = await self._receipts(attempts)
                    unmined = {
                        name: raws for name, raws in attempts.items() if name not in receipts
                    }
                    if not unmined:
                        return receipts
                    if trio.current_time() >= check_at:
                        for name in displaced & unmined.keys():
                            await self._raise_if_nonce_taken(name, unmined[name])
                        nonce = await self.chain.nonce(self.signer.address)
                        displaced = {name for name in unmined if nonce_of(unmined[name][0]) < nonce}
                        check_at = trio.current_time() + _OVERDUE_S
                        first = min((raws[-1] for raws in unmined.values()), key=nonce_of)
                        if nonce < nonce_of(first):
                            await self._raise_if_nonce_gap(first)
                        for name, raws in unmined.items():
                            if name not in displaced:
                                await self._replace_if_underpriced(name, raws, caps[name])
                                await self.chain.submit(raws[-1])
                pause_s = (trio.current_time() - began) * self.pacing.poll_share
                await trio.sleep(min(max(POLL_S, pause_s), self.pacing.max_poll_s))
        raise LocalError(
            f"sent, and not mined in {WAIT_S + self.extra_wait_s:g} s",
            where=", ".join(f"0x{keccak(raws[-1]).hex()}" for raws in attempts.values()),
            remedy="repeat the command to go on waiting: nothing is sent twice",
        )
