"""Send a session's transactions so that repeating an interrupted command sends none twice.

    calls ─▶ noted by an earlier run? ─────── yes ─▶ the same bytes again ──┐
                    └ no ─▶ estimate ─▶ nonce ─▶ sign ─▶ note on disk ──────┴▶ endpoints ─▶ mined

A command may end before a slow chain has mined its transaction, so it stores the signed bytes,
called a note. The note is removed when the transaction is seen mined, or when all endpoints refuse
it and still do not have it some seconds later. It is kept if an endpoint does not answer.
A user who interrupted a command may repeat it to learn the result, or may want the same action
again weeks later. So a note counts while its transaction can be mined, and for an hour afterwards.
A process locks its calls until it ends them, so no other process sends them or edits their notes.

While a transaction is unmined, `lifecycle.decide` chooses what to do, as for a running keeper: send
it again, replace it with a higher offer, or report its nonce as taken.
"""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial

import trio

from keeper.chain.endpoints import lacks_state
from keeper.chain.evm.client import EvmChain
from keeper.chain.port import Call, Header, IncompleteReceipts, Receipt, Simulation
from keeper.chain.rejections import Rejection, fee_cap_of, rejection_of
from keeper.common import formatting
from keeper.common.chains.facts import FACTS
from keeper.common.errors import LocalError, RemoteFault, UnreachableError
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.units import Wei, ppm_ceil
from keeper.transactions import fees, lifecycle
from keeper.transactions.calls import BatchCall
from keeper.transactions.sessions.noted_task import SCHEDULE, NotedCall
from keeper.transactions.sessions.notes import OutcomeUnknown, PendingTransactions
from keeper.transactions.sessions.steps import Steps
from keeper.transactions.signing.signer import Sender, UnsignedTransaction, nonce_of
from keeper.transactions.signing.web3signer import NotSigned

WAIT_S = 90.0
"""The time to wait for receipts: seven blocks of the slowest chain."""
_REPORT_S = 30.0
"""The least wait for a receipt before a failed check is reported, and between two reports."""
POLL_S, _MAX_POLL_S = 1.0, 10.0
"""The time between polls for receipts is the wait so far, within these bounds."""
REPORT_S = 3600
"""For this long after a transaction was mined, repeating its command only reports it."""
_CHECK_S = 20.0
"""An unmined transaction goes through the lifecycle this often."""
_CLASH_CHECK_S = 5.0
"""The wait for the first check if a node has called the nonce used. A lost nonce needs two."""
_NONCE_TRIES = 3
"""A running keeper may use the same account, and take the nonce just before the command."""
_GAS_TRIES = 3
"""The price of data on Arbitrum can rise again between a new estimate and its broadcast."""
_NONCE_CLASH = (Rejection.NONCE_USED, Rejection.UNDERPRICED)
_TOO_DEAR = (Rejection.OVERPRICED, Rejection.NO_FUNDS)
_LOOKUPS_AFTER_S = (1, 3, 4)
"""A refused transaction is looked up after each of these times, to outlast a node that lags."""


class WouldRevert(LocalError):
    """A call reverts in its simulation, so it was not sent. `output` is the revert data."""

    def __init__(self, reason: str, output: bytes) -> None:
        super().__init__(f"the transaction would revert: {reason}")
        self.reason, self.output = reason, output


@dataclass(slots=True)
class SessionSender:
    """Sends a session's transactions from one key on one chain.

    Args:
        chain: the chain, whose endpoints must be running.
        signer: the key.
        notes: the pending transactions of earlier runs.
        report: called with progress messages for the user.
        steps: repeats the sender's requests during an outage.
        extra_wait_s: added to `WAIT_S`.
        extra_gas: added to each gas limit.
        waits_for_fees: whether to wait while the fee is far above the offer. If not, the command
            ends, so that a user who cannot wait repeats it at that fee.
        mined: the mined transactions by nonce, each with its block, to send again after a reorg.
        endpoint_cap: the most wei that the endpoints let a transaction offer, once one has refused.
    """

    chain: EvmChain
    signer: Sender
    notes: PendingTransactions
    report: Callable[[str], None]
    steps: Steps
    extra_wait_s: float = 0
    extra_gas: int = 0
    waits_for_fees: bool = True
    mined: dict[int, tuple[bytes, int]] = field(default_factory=dict)
    endpoint_cap: int | None = None

    async def send(self, calls: Sequence[BatchCall]) -> list[Receipt]:
        """Send calls in order, and wait until they are mined.

        Raises:
            LocalError: one would revert, or reverted, or is not mined yet, or `OutcomeUnknown`.
            RemoteFault: the chain cannot be asked, or refuses a transaction.
        """
        with self.lock(calls):
            return await self.execute(calls)

    @contextmanager
    def lock(self, calls: Sequence[BatchCall]) -> Iterator[None]:
        """Hold `PendingTransactions.lock` for some calls, as `resumes` and `execute` require."""
        with ExitStack() as stack:
            for name in sorted(set(map(self._name, calls))):
                stack.enter_context(self.notes.lock(name))
            yield

    def is_noted(self, call: BatchCall) -> bool:
        """Return whether a call has a note for this chain and key."""
        return bool(self.notes.find(self._name(call)))

    async def resumes(self, calls: Sequence[BatchCall]) -> bool:
        """Return whether these calls resume an earlier run, and delete expired notes.

        Raises:
            RemoteFault: the chain cannot be read.
        """
        names = list(map(self._name, calls))
        noted = [
            NotedCall(name, self.signer.address, raws)
            for name in names
            if (raws := self.notes.find(name))
        ]
        if not noted:
            return False
        mined = await self._step(partial(self._receipts, noted))
        if len(mined) < len(noted):
            return True
        if names[-1] not in mined:
            # Only earlier calls were mined. Another command may have used up their approval since.
            is_resumed = (await self._simulate(calls[-1]))[1].ok
        else:
            head = await self._step(self.chain.head)
            block = await self._step(partial(self.chain.block, mined[names[-1]].block.hash))
            is_resumed = block is None or head.timestamp < block.timestamp + REPORT_S
        if not is_resumed:
            for name in names:
                self.notes.drop(name)
        return is_resumed

    async def execute(self, calls: Sequence[BatchCall]) -> list[Receipt]:
        """Like `send`, but the caller holds the lock."""
        await self.resumes(calls)
        sent: list[NotedCall] = []
        for call in calls:
            if sent and not len(sent) % lifecycle.MAX_IN_FLIGHT:
                await self._confirm(sent)
            name = self._name(call)
            raws = self.notes.find(name)
            if raws and (used := self.mined.get(nonce_of(raws[0]))) and used[0] not in raws:
                self.notes.drop(name)  # another call of this command was mined with its nonce
                raws = []
            sent.append(await (self._resume(name, raws) if raws else self._begin(call, sent)))
        receipts = await self._confirm(sent)
        with suppress(LocalError):  # the calls have succeeded, and a note expires by itself
            for noted in sent:
                self.notes.drop(noted.name)
        return [receipts[noted.name] for noted in sent]

    async def resend_undone(self, missing: int) -> bool:
        """Send those of `mined` again that a reorg has undone, from a missing nonce on.

        Return False if this sender has not sent the transaction with that nonce.
        """
        nonce = missing
        while nonce in self.mined:
            raw, _ = self.mined[nonce]
            self.report(f"the chain no longer shows 0x{keccak(raw).hex()}, so it is sent again")
            await self.chain.submit(raw)
            nonce += 1
        return nonce > missing

    def _name(self, call: BatchCall) -> str:
        """Return the key of a call in the file of notes."""
        prefix = f"{self.chain.id}|{call.value}|".encode() + self.signer.address
        return keccak(prefix + (call.to or b"") + call.data).hex()

    async def _step[T](self, work: Callable[[], Awaitable[T]]) -> T:
        return await self.steps.run(work, chain=self.chain.id)

    # The first broadcast of a run

    async def _resume(self, name: str, raws: list[bytes]) -> NotedCall:
        noted = NotedCall(name, self.signer.address, raws, may_be_sent=True)
        if mined := await self._step(partial(self._receipts, [noted])):
            self.report(f"already mined, so not sent again: 0x{mined[name].transaction.hex()}")
        else:
            with suppress(RemoteFault):  # the same bytes can be sent without knowing the fees
                await self._check([noted], sends=False)
            if refusal := await self._broadcast(noted):
                self.report(
                    "the earlier transaction was refused; repeat the command to send a new one"
                )
                raise refusal
            self.report(f"already pending: {noted.label}")
        noted.limit_fee()
        return noted

    async def _begin(self, call: BatchCall, earlier: Sequence[NotedCall]) -> NotedCall:
        """Sign and broadcast a call, and again if a refusal has certainly left it unsent."""
        wait, clashes, estimates, least_nonce = self.steps.waiter(), 0, 0, 0
        while True:
            unsigned, head = await self._prepare(call, earlier)
            unsigned = replace(unsigned, nonce=max(unsigned.nonce, least_nonce))
            noted = NotedCall(self._name(call), self.signer.address, [], head.ref.number)
            try:
                await self._sign(noted, unsigned)
            except NotSigned as fault:
                where, remedy = fault.culprit, fault.remedy
                raise UnreachableError(fault.detail, where=where, remedy=remedy) from None
            refusal = await self._broadcast(noted)
            if refusal is None:
                self.report(f"sent: {noted.label}")
                return noted
            rejection = rejection_of(refusal.detail)
            least_nonce = noted.used_nonces  # a node that lags would offer a used one again
            if rejection in _NONCE_CLASH and (clashes := clashes + 1) < _NONCE_TRIES:
                continue
            if noted.may_be_sent:
                raise self._with_remedy(refusal)
            if rejection is Rejection.GAS_TOO_LOW and (estimates := estimates + 1) < _GAS_TRIES:
                await trio.sleep(POLL_S)  # for a block that has the new price
                continue
            if rejection is Rejection.OVERPRICED and self.endpoint_cap is None:
                self.endpoint_cap = fee_cap_of(refusal.detail)
                if unsigned.gas * head.base_fee < self.endpoint_cap:
                    continue
            if not (rejection in _TOO_DEAR and await self._outlasts_fee_spike(wait, refusal)):
                raise self._with_remedy(refusal)

    async def _prepare(
        self, call: BatchCall, earlier: Sequence[NotedCall]
    ) -> tuple[UnsignedTransaction, Header]:
        """Return a call's transaction and the head. If it needs the earlier ones, wait for them."""
        assert call.to is not None, "a command creates no contract directly"
        head, simulation = await self._simulate(call)
        if not simulation.ok and earlier:
            await self._confirm(earlier)
            head, simulation = await self._simulate(call)
        if not simulation.ok:
            raise WouldRevert(simulation.reason, simulation.output)
        wanted = max(call.min_gas, ppm_ceil(simulation.gas, SCHEDULE.gas_ppm) + self.extra_gas)
        gas = max(simulation.gas, min(fees.gas_limit(simulation.gas, wanted), head.gas_limit))
        market = fees.cautious_fees(await self._step(self.chain.fees), head.base_fee)
        market, account = market.for_call(call.data), self.signer.address
        offer = fees.first_offer(SCHEDULE, market)
        offer = fees.within_balance(offer, gas, self.endpoint_cap, market) or offer
        balance = await self._step(partial(self._balance, head))
        # A node holds back the whole offer of each pending transaction.
        held = sum(
            fees.cost(one.offer, one.gas, market.for_call(one.data)) + one.value
            for one in (noted.newest for noted in earlier)
            if one.nonce not in self.mined
        )
        if held and held + fees.cost(offer, gas, market) + call.value > balance:
            await self._confirm(earlier)
            return await self._prepare(call, earlier)
        # If even the base fee is too much, the node's refusal names the missing amount.
        offer = fees.within_balance(offer, gas, balance - call.value, market) or offer
        used = [*self.mined, *(noted.newest.nonce for noted in earlier)]
        pending = await self._step(partial(self.chain.pending_nonce, account))
        nonce = max(pending, max(used, default=-1) + 1)
        fields = call.to, call.data, call.value, gas, offer
        return UnsignedTransaction(self.chain.id, nonce, *fields), head

    async def _balance(self, head: Header) -> int:
        """Return the sender's balance at a head, or at the new one if that state is gone.

        A reorg can remove that head, and a node drops its state during a long wait.
        """
        try:
            return (await self.chain.balances([self.signer.address], head.ref))[0]
        except RemoteFault as fault:
            if not lacks_state(fault):
                raise
        return (await self.chain.balances([self.signer.address]))[0]

    async def _simulate(self, call: BatchCall) -> tuple[Header, Simulation]:
        """Simulate a call at a head that includes this sender's mined transactions.

        An older head may lack a contract that they created, and would give a plain transfer's gas.
        """
        assert call.to is not None, "a command creates no contract directly"
        message = Call(call.to, call.data, self.signer.address, call.value)
        needed = max((block for _, block in self.mined.values()), default=0)

        async def simulate() -> tuple[Header, Simulation]:
            head = await self.chain.head()
            if head.ref.number < needed:
                detail = f"they are behind block {needed}, which has this command's transaction"
                raise RemoteFault("endpoints", Reason.MISSING_BLOCK, detail)
            try:
                return head, await self.chain.simulate(message, head.ref)
            except RemoteFault as fault:
                if rejection_of(fault.detail) is Rejection.NO_FUNDS:
                    refusal = RemoteFault(fault.culprit, Reason.TX_REFUSED, fault.detail)
                    raise self._with_remedy(refusal) from fault
                raise

        return await self._step(simulate)

    async def _sign(self, noted: NotedCall, unsigned: UnsignedTransaction) -> None:
        """Add an attempt, which is on the disk before anything sends it."""
        _, raw = await self.signer.signed(unsigned)
        self.notes.put(noted.name, raw)
        noted.raws.append(raw)
        noted.limit_fee()

    async def _broadcast(self, noted: NotedCall) -> RemoteFault | None:
        """Broadcast the newest attempt. If it is certainly refused, drop the note and say why.

        Raises:
            RemoteFault: the result is unknown, so the note is kept.
        """
        wait = self.steps.waiter()

        async def submit() -> RemoteFault | None:
            try:
                await self.chain.submit(noted.raws[-1])
            except RemoteFault as fault:
                if fault.reason is Reason.TX_REFUSED:
                    return fault
                noted.may_be_sent = True
                raise
            return None

        while refusal := await self._step(submit):
            rejection = rejection_of(refusal.detail)
            # An earlier broadcast may be pending, or mined in a block that the endpoint lacks.
            if len(noted.raws) > 1 or (rejection in _NONCE_CLASH and noted.may_be_sent):
                noted.is_nonce_refused = rejection is Rejection.NONCE_USED
                return None
            # A refusal that names no defect of the transaction, such as a full pool, may pass.
            if rejection is Rejection.OTHER and await wait(f"it was refused: {refusal.detail}"):
                continue
            if await self._arrives_despite(refusal, noted):
                noted.used_nonces = 0  # the count has included pending transactions
                return None
            self.notes.drop(noted.name)
            return refusal
        return None

    async def _arrives_despite(self, refusal: RemoteFault, noted: NotedCall) -> bool:
        """Return whether a refused transaction turns out to be pending or mined.

        A gateway that repeats a request answers "nonce too low" to the transaction that it has just
        delivered. Signing the call again with the next nonce would execute it twice.

        Raises:
            RemoteFault: the endpoints lag or the last lookup failed, so the outcome is unknown.
        """
        rejection = rejection_of(refusal.detail)
        if rejection in (Rejection.NO_FUNDS, Rejection.GAS_TOO_LOW):
            return False
        is_used = rejection is Rejection.NONCE_USED
        lags = is_used and not await self._wait_until_used(noted)
        doubt = ""
        for after_s in _LOOKUPS_AFTER_S:
            await trio.sleep(after_s)
            try:
                if any(await self.chain.known(noted.hashes)):
                    return True
                doubt = "the endpoints lag behind the chain" if lags else ""
            except RemoteFault as fault:
                doubt = str(fault)
        if is_used:
            # `known` reads an endpoint's error as no, such as geth's while it is indexing.
            try:
                if await self._receipts([noted]):
                    return True
            except RemoteFault as fault:
                doubt = str(fault)
        if doubt:
            detail = f"the result of the broadcast is unknown: {refusal.detail}; {doubt}"
            raise RemoteFault(refusal.culprit, Reason.ENDPOINT_DOWN, detail)
        return False

    async def _wait_until_used(self, noted: NotedCall) -> bool:
        """Wait up to `WAIT_S` for the endpoints to count a used nonce; return whether they do.

        Until then, they can neither tell which transaction used it nor give the next nonce.
        """
        deadline = trio.current_time() + WAIT_S
        while trio.current_time() < deadline:
            with suppress(RemoteFault):
                noted.used_nonces = await self.chain.pending_nonce(self.signer.address)
                if noted.used_nonces > noted.newest.nonce:
                    return True
            await trio.sleep(_MAX_POLL_S)
        return False

    async def _outlasts_fee_spike(
        self, wait: Callable[[str], Awaitable[bool]], refusal: RemoteFault
    ) -> bool:
        """Return whether the base fee is above the level of a crash, and falls within the wait."""
        facts, has_waited = FACTS.get(self.chain.id), False
        while facts and (await self._step(self.chain.head)).base_fee > facts.crash_fee:
            if not await wait(f"the fees are unusually high: {refusal.detail}"):
                return False
            has_waited = True
        return has_waited

    def _with_remedy(self, refusal: RemoteFault) -> RemoteFault:
        """Return a refusal, with a remedy if it is about missing funds or the endpoint's cap."""
        remedy = {
            Rejection.NO_FUNDS: "send more of the native token to"
            f" 0x{self.signer.address.hex()} on chain {self.chain.id}",
            Rejection.OVERPRICED: f"wait for a lower base fee on chain {self.chain.id}, or use an"
            " endpoint with a higher rpc.txfeecap",
        }.get(rejection_of(refusal.detail))
        if remedy is None:
            return refusal
        detail = f"{refusal.detail}; {remedy}, then repeat"
        return RemoteFault(refusal.culprit, refusal.reason, detail)

    # The wait for receipts

    async def _receipts(self, calls: Sequence[NotedCall]) -> dict[str, Receipt]:
        """Return the receipts of the calls that are mined.

        Raises:
            IncompleteReceipts: a call's nonce is used, perhaps by an attempt that is not indexed.
        """
        names = [noted.name for noted in calls for _ in noted.raws]
        hashes = [one for noted in calls for one in noted.hashes]

        def by_name(receipts: Sequence[Receipt | None]) -> dict[str, Receipt]:
            return {name: one for name, one in zip(names, receipts, strict=True) if one}

        try:
            return by_name(await self.chain.receipts(hashes))
        except IncompleteReceipts as fault:
            found = by_name(fault.receipts)
            used = await self.chain.nonce(self.signer.address)
            if any(noted.newest.nonce < used for noted in calls if noted.name not in found):
                raise
            return found

    async def _confirm(self, calls: Sequence[NotedCall]) -> dict[str, Receipt]:
        """Wait until the calls are mined; if one reverted, drop all notes and raise."""
        receipts = await self._wait_for_receipts(calls)
        for noted in calls:
            receipt = receipts[noted.name]
            if not receipt.succeeded:
                for other in calls:
                    self.notes.drop(other.name)
                raise LocalError(f"transaction 0x{receipt.transaction.hex()} reverted")
        for noted in calls:
            self.mined[noted.newest.nonce] = noted.raws[-1], receipts[noted.name].block.number
        return receipts

    async def _wait_for_receipts(self, calls: Sequence[NotedCall]) -> dict[str, Receipt]:
        began, limit_s = trio.current_time(), WAIT_S + self.extra_wait_s
        has_clash = any(
            one.is_nonce_refused and one.used_nonces <= one.newest.nonce for one in calls
        )
        check_at, unmined = began + (_CLASH_CHECK_S if has_clash else _CHECK_S), list(calls)
        failure, report_at = "", began + _REPORT_S
        with trio.move_on_after(limit_s):
            while True:
                try:
                    receipts = await self._receipts(calls)
                    unmined = [noted for noted in calls if noted.name not in receipts]
                    if not unmined:
                        return receipts
                    if trio.current_time() >= check_at:
                        check_at = trio.current_time() + _CHECK_S
                        await self._check(unmined)
                except RemoteFault as fault:  # a new block reaches the endpoints at different times
                    failure = f"; the last check has failed: {fault}"
                    if trio.current_time() >= report_at:
                        report_at = trio.current_time() + _REPORT_S
                        self.report(f"warning: the transaction is sent{failure}")
                else:
                    failure = ""
                await trio.sleep(min(max(POLL_S, trio.current_time() - began), _MAX_POLL_S))
        raise self._timeout_error(unmined, limit_s, failure)

    def _timeout_error(
        self, calls: Sequence[NotedCall], limit_s: float, failure: str
    ) -> LocalError:
        if dear := next((noted for noted in calls if noted.fee_over_cap), None):
            return self._fee_error(dear)
        return LocalError(
            f"sent, and not mined in {limit_s:g} s{failure}",
            where=", ".join(noted.label for noted in calls),
            remedy="repeat the command to go on waiting: nothing is sent twice",
        )

    async def _check(self, calls: Sequence[NotedCall], *, sends: bool = True) -> None:
        """Observe the chain, and do what the lifecycle decides for each unmined call.

        Without `sends`, a replacement is only signed and noted.
        """
        chain, account = self.chain, self.signer.address
        head = await chain.head()
        used = await chain.nonce(account, head.ref)
        first = min(calls, key=lambda noted: noted.newest.nonce)
        if sends and used < first.newest.nonce and head.ref.number > (first.signed_at or 0):
            await self._raise_if_nonce_gap(first)  # endpoints that lag show a gap too
        for noted in calls:
            known, noted.fee_over_cap = await chain.known(noted.hashes), 0
            task, observed = noted.observe(head, used, known)
            if isinstance(lifecycle.decide(task, observed, SCHEDULE), lifecycle.Replace):
                (balance,) = await chain.balances([account], head.ref)
                market = fees.cautious_fees(await chain.fees(), head.base_fee)
                if self.endpoint_cap is not None:
                    balance = Wei(min(balance, self.endpoint_cap + noted.newest.value))
                market = market.for_call(noted.newest.data)
                observed = replace(observed, market=market, spendable=balance)
            match lifecycle.decide(task, observed, SCHEDULE):
                case lifecycle.RecordChange():
                    self._raise_nonce_taken(noted)
                case lifecycle.Replace(offer, gas):
                    # A higher offer must not replace another transaction of the account.
                    if any(known) or await chain.pending_nonce(account) <= noted.newest.nonce:
                        await self._sign(noted, replace(noted.newest, offer=offer, gas=gas))
                        noted.signed_at = head.ref.number
                        self.report(f"it is not mined at its fee, so {noted.label} replaces it")
                case action:
                    obstacle = lifecycle.fee_obstacle(task, observed, SCHEDULE)
                    if obstacle is Reason.OVER_CAP and used <= noted.newest.nonce:
                        noted.fee_over_cap = noted.newest.gas * observed.market.base
                        self._report_fee_over_cap(noted)
                    if isinstance(action, lifecycle.NoAction):
                        continue
            if sends:
                await chain.submit(noted.raws[-1])

    def _report_fee_over_cap(self, noted: NotedCall) -> None:
        if not self.waits_for_fees:
            raise self._fee_error(noted)
        fee = formatting.gas(noted.fee_over_cap, self.chain.id)
        self.report(
            f"the fee has risen to about {fee}; wait, or stop and repeat the command to pay it"
        )

    def _fee_error(self, noted: NotedCall) -> LocalError:
        fee = formatting.gas(noted.fee_over_cap, self.chain.id)
        return LocalError(
            f"sent, but the fee has since risen far above its offer, to about {fee}",
            where=noted.label,
            remedy="wait for it to fall, or repeat the command to pay the current fee for this and"
            " all later transactions: nothing is sent twice",
        )

    def _raise_nonce_taken(self, noted: NotedCall) -> None:
        self.notes.drop(noted.name)
        raise OutcomeUnknown(
            f"another transaction of this account used nonce {noted.newest.nonce}; if a wallet"
            " sped this one up, the call may have been executed",
            where=noted.label,
            remedy="look up that nonce in a block explorer, and repeat the command only if it"
            " made another call, such as a running keeper's",
        )

    async def _raise_if_nonce_gap(self, noted: NotedCall) -> None:
        """End the wait for a transaction that cannot be mined yet. Its note is kept.

        Signing the call with the missing nonce instead would execute it twice, because the first
        transaction becomes valid when the gap closes.
        """
        nonce, missing = noted.newest.nonce, await self.chain.pending_nonce(self.signer.address)
        if missing < nonce and not await self.resend_undone(missing):
            raise LocalError(
                f"sent with nonce {nonce}, but the endpoints have no transaction with nonce"
                f" {missing}; a reorg may have undone this account's last transactions",
                where=noted.label,
                remedy="repeat the commands that were undone, or use the missing nonces for other"
                " transactions, and then repeat this command: nothing is sent twice",
            )
