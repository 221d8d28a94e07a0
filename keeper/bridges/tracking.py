"""Follow one transfer from its origin to its destination.

    origin receipt ─▶ sent ─▶ fetch the attestation ─▶ attested ─▶ deliver ─▶ arrival reads ─▶ Stage
                       ▲                                              │
                       └───────── it has expired: renew it ───────────┘

Only an `AttestedBridge`, such as CCTP, has an attestation: its signed proof that the transfer left
the origin. Only that is stored; the other state is rebuilt after a restart. The guard, the routing
runtime and `keeper bridge test` each choose the blocks to read, store their own records, and send
the delivery with their own idempotency keys. A `Stage` is the transfer's progress: sent, ready to
deliver, arrived or expired. A bridge's `arrival_reads` are the contract calls whose replies show
that progress.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

import structlog

from keeper.bridges.attestation_store import AttestationStore
from keeper.bridges.port import AttestedBridge, Bridge, BridgeCall, Crossing, Stage, Transfer
from keeper.bridges.reader import ChainFaults, causes_of, read_all, read_heads
from keeper.bridges.services import Fetch, fetch_json, fetch_proof
from keeper.chain.port import Chain, Receipt
from keeper.common.errors import RemoteFault, StoreBlockedError
from keeper.common.schedule import Backoff, Schedule

log = structlog.get_logger(__name__)

RENEW_S = 60.0
"""The minimum time between two requests for a new attestation. The service keeps returning the
expired one until the new one is signed."""
_RENEWALS = Backoff(RENEW_S, RENEW_S)

Send = Callable[[BridgeCall], Awaitable[str | None]]
"""Sends a delivery. It returns None once that is mined, or else the reason for the failure."""


class StepResult(Enum):
    """The result of `TrackedTransfer.advance`. RENEWING: a new attestation was requested."""

    WAITING = auto()
    DELIVERED = auto()
    FAILED = auto()
    RENEWING = auto()


def transfers_in(
    bridge: Bridge, crossing: Crossing, receipt: Receipt | None
) -> tuple[Transfer, ...]:
    """Return the transfers that a receipt on the origin shows."""
    if receipt is None or not receipt.succeeded:
        return ()
    try:
        return bridge.sent(crossing, receipt.logs)
    except ValueError, IndexError:  # logs that the bridge's contract does not emit
        return ()


def stage_of(bridge: Bridge, transfer: Transfer, replies: Sequence[bytes | None]) -> Stage | None:
    """Return the stage that the replies to `arrival_reads` show, or None without all of them."""
    answered = [reply for reply in replies if reply is not None]
    return bridge.stage(transfer, answered) if answered and None not in replies else None


@dataclass(slots=True)
class TrackedTransfer:
    """The state of one transfer in this process.

    Args:
        sent: the transfer as the origin's receipt shows it.
        attested: the same transfer with its attestation.
        delay: why it has not arrived, or empty.
        renewals: the requests for a new attestation.
        attestations: keeps the attestation across a restart.
        is_unstored: the last write of the attestation failed.
        expired: an attestation that has expired, and the failure that has shown it.
    """

    sent: Transfer | None = None
    attested: Transfer | None = None
    delay: str = ""
    renewals: Schedule = field(default_factory=lambda: Schedule(_RENEWALS), compare=False)
    attestations: AttestationStore | None = field(default=None, compare=False)
    is_unstored: bool = False
    expired: tuple[Transfer, str] | None = None

    @property
    def transfer(self) -> Transfer | None:
        """The transfer for `arrival_reads`, with its attestation if there is one."""
        return self.attested or self.sent

    def read_receipt(self, bridge: Bridge, crossing: Crossing, receipt: Receipt | None) -> bool:
        """Start again from the transfer in a receipt, and return whether it shows one."""
        transfers = transfers_in(bridge, crossing, receipt)
        if transfers:
            self.sent, self.attested = transfers[0], None
        self.delay = "" if transfers else "the origin does not show the transfer"
        return bool(transfers)

    async def read_stage(self, bridge: Bridge, destination: Chain) -> Stage:
        """Return the stage at the destination's head. If it is unknown, `delay` says why."""
        if self.sent and not self.attested and isinstance(bridge, AttestedBridge):
            await self._fetch_attestation(bridge, self.sent, fetch_json)
        if self.transfer is None or self.delay:
            return Stage.SENT
        clients, reads = {destination.id: destination}, bridge.arrival_reads(self.transfer)
        faults: ChainFaults = {}
        replies = await read_all(clients, reads, await read_heads(clients, faults), faults)
        stage = stage_of(bridge, self.transfer, replies)
        if stage is None:
            self.delay = "the destination does not answer"
            self.delay += f": {causes_of(faults)}" if faults else ""
        return stage or Stage.SENT

    async def advance(
        self, bridge: Bridge, send: Send, *, ready: bool, fetch: Fetch = fetch_json
    ) -> StepResult:
        """Fetch the attestation if it is missing, and then deliver it if the caller is `ready`."""
        if self.sent is None or not isinstance(bridge, AttestedBridge):
            return StepResult.WAITING
        if self.attested is None:
            await self._fetch_attestation(bridge, self.sent, fetch)
        elif self.is_unstored:
            self._store_attestation(self.attested)
        if self.attested is None or not ready:
            return StepResult.WAITING
        try:
            failure = self._known_failure() or await send(bridge.delivery_call(self.attested))
        except RemoteFault as fault:
            self.delay = f"the delivery failed: {fault}"
            return StepResult.WAITING
        if failure is None:
            self.delay = ""
            return StepResult.DELIVERED
        self.delay = f"the delivery failed: {failure}"
        url = bridge.renewal_url(self.attested, failure)
        self.expired = (self.attested, failure) if url else None
        return await self.renew(url, fetch) if url else StepResult.FAILED

    def _known_failure(self) -> str:
        """An expired attestation is tried again only once for each request for a new one."""
        if self.expired is None or self.renewals.is_due(RENEW_S):
            return ""
        return self.expired[1] if self.expired[0] == self.attested else ""

    async def _fetch_attestation(
        self, bridge: AttestedBridge, sent: Transfer, fetch: Fetch
    ) -> None:
        """Ask the service first, because the stored attestation may have been replaced."""
        self.attested, self.delay = await fetch_proof(bridge, sent, fetch)
        if self.attested is not None:
            self._store_attestation(self.attested)
        elif self.attestations is not None and (stored := self.attestations.get(sent)):
            self.attested, self.delay = stored, ""

    def _store_attestation(self, attested: Transfer) -> None:
        """A full disk must not stop the delivery, so the next step repeats a failed write."""
        if self.attestations is None:
            return
        try:
            self.attestations.put(attested)
        except StoreBlockedError as error:
            if not self.is_unstored:
                log.warning("attestation_not_stored", transfer=attested.id.hex(), error=str(error))
            self.is_unstored = True
        else:
            self.is_unstored = False

    async def renew(self, url: str, fetch: Fetch = fetch_json) -> StepResult:
        """Drop the expired attestation, and request a new one unless that was done recently."""
        self.attested = None
        if due := self.renewals.start_if_due(RENEW_S):
            self.renewals.finish((await fetch("POST", url)).error)
        if self.renewals.failure:
            self.delay += f"; the request for a new attestation failed: {self.renewals.failure}"
        return StepResult.RENEWING if due else StepResult.FAILED
