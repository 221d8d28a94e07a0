"""Poll a beacon node and anchor a chain's finality to the headers that the light client proves.

    stored state or bootstrap ─▶ one update per period ─▶ a finality update at every poll
                                                       └▶ LightClient ─▶ anchor() ─▶ final block
                                                                   └▶ stored for the next start

The beacon node is untrusted: a dead or Byzantine node can only delay finality. From the Gloas hard
fork on, Ethereum's sync committee proves only the execution block's hash, so the service fetches
that header from the RPC endpoints, which can then delay finality too. `last_error` holds the
current error for the status page.

A sync committee serves for one period (27 hours on mainnet). The anchor is the newest execution
block that is proven final.
"""

from collections.abc import Awaitable, Callable
from typing import Protocol

import structlog
import trio

from keeper.chain.finality import LightClientFinality
from keeper.chain.light_client.beacon import LightClient
from keeper.chain.light_client.rest import BeaconRest
from keeper.chain.light_client.spec import BeaconSpec, ForbiddenUpdate, UpdateVerdict
from keeper.chain.light_client.ssz import BadEncoding, Bootstrap, ExecutionHeader, Update
from keeper.chain.light_client.trust import TrustedState, TrustStore, from_bootstrap
from keeper.chain.port import BlockRef, Header
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.common.timing.clock import CLOCK
from keeper.common.units import BlockNumber, ChainId, Timestamp, Wei
from keeper.settings.sections import LightClientConfig

log = structlog.get_logger(__name__)

POLL_TIMEOUT_S = 10.0
"""The timeout of one poll, after which the beacon node counts as down."""
STALL_EPOCHS = 5
"""A healthy chain makes headers final two epochs behind, rarely three."""
TRUSTING_S = 14 * 86_400
"""The maximum age of a header that the client builds on. It lies inside the weak subjectivity
period of 15.7 days before Gloas."""
GLOAS_TRUSTING_S = 5 * 86_400
"""The same from Gloas on, where EIP-8061 shortens that period to about 7 days."""
_PERIODS_PER_REQUEST = 16
"""Updates asked for at once: a client 18 days behind catches up with one request."""
_SAVE_INTERVAL_SLOTS = 32
"""The state is stored again after the finalized header has advanced by one Ethereum epoch."""

FetchHeader = Callable[[bytes], Awaitable[Header | None]]
"""Return the execution header that hashes to the given value, or None if no endpoint has it."""


class UpdateSource(Protocol):
    """A beacon node."""

    @property
    def name(self) -> str:
        """The address without secrets, for logs."""

    async def bootstrap(self, root: bytes, committee_size: int) -> Bootstrap:
        """Return the bootstrap of a block."""

    async def updates(self, first: int, count: int, committee_size: int) -> list[Update]:
        """Return the updates of periods."""

    async def finality_update(self, committee_size: int) -> Update:
        """Return the newest finality update."""


def spec_of(settings: LightClientConfig) -> BeaconSpec:
    """Return the beacon chain's constants of a `[light_client]` section."""
    return BeaconSpec(
        settings.genesis_validators_root,
        tuple(sorted(settings.forks.items())),
        slots_per_epoch=settings.slots_per_epoch,
        epochs_per_period=settings.epochs_per_period,
        trusting_slots=TRUSTING_S // settings.seconds_per_slot,
        gloas_epoch=settings.gloas_epoch if settings.gloas_epoch >= 0 else None,
        gloas_trusting_slots=GLOAS_TRUSTING_S // settings.seconds_per_slot,
    )


def light_client_of(
    chain: ChainId,
    settings: LightClientConfig,
    store: Store,
    clock: Callable[[], float] = CLOCK.unix,
) -> LightClientService:
    """Return the service for one chain of the configuration.

    Args:
        chain: the execution chain's id.
        settings: the chain's `[light_client]` section.
        store: where the trusted state is kept.
        clock: returns unix seconds, from which the current slot follows.

    Raises:
        ConfigError: the beacon node's address is not an HTTP URL.
    """
    spec = spec_of(settings)
    return LightClientService(
        chain,
        BeaconRest(settings.beacon),
        spec,
        settings.trusted_root,
        lambda: (int(clock()) - settings.genesis_time) // settings.seconds_per_slot,
        TrustStore(store, chain, spec, settings.trusted_root),
        poll_s=settings.seconds_per_slot / 2,
        stall_slots=STALL_EPOCHS * settings.slots_per_epoch,
    )


class LightClientService:
    """One chain's light client.

    Args:
        chain: the execution chain's id.
        source: the beacon node.
        spec: the beacon chain's constants.
        trusted_root: the trusted block root to start from.
        now_slot: returns the current slot.
        store: keeps the trusted state across restarts.
        poll_s: the polling interval.
        stall_slots: the age of the finalized header at which the chain counts as stalled.
    """

    def __init__(
        self,
        chain: ChainId,
        source: UpdateSource,
        spec: BeaconSpec,
        trusted_root: bytes,
        now_slot: Callable[[], int],
        store: TrustStore,
        *,
        poll_s: float = 6.0,
        stall_slots: int = 160,
    ) -> None:
        self.chain, self.spec = chain, spec
        self.client: LightClient | None = None
        self.last_verdict = UpdateVerdict()
        self.fault = UpdateVerdict()
        self.finality = LightClientFinality(self.anchor)
        self._source, self._root, self._now, self._store = source, trusted_root, now_slot, store
        self._poll_s, self._stall_slots = poll_s, stall_slots
        self._last_finality_update: Update | None = None
        self._stored: TrustedState | None = None
        self._final_header: Header | None = None

    def anchor(self) -> Header | None:
        """Return the header of the newest execution block that is proven final."""
        if self.client is None:
            return None
        execution = self.client.finalized.execution
        return (
            self._header(execution)
            if isinstance(execution, ExecutionHeader)
            else self._final_header
        )

    def _header(self, execution: ExecutionHeader) -> Header:
        return Header(
            BlockRef(self.chain, BlockNumber(execution.number), execution.block_hash),
            execution.parent_hash,
            Timestamp(execution.timestamp),
            execution.state_root,
            execution.receipts_root,
            Wei(execution.base_fee),
            execution.gas_limit,
            execution.gas_used,
        )

    @property
    def last_error(self) -> str:
        """The current error for the operator, or an empty string."""
        verdict = self.health()
        return f"{verdict.reason.value}: {verdict.detail}" if verdict.reason else ""

    def health(self) -> UpdateVerdict:
        """Return the beacon node's fault, the last rejection, or a stall of finality."""
        for verdict in (self.fault, self.last_verdict):
            if verdict.reason is not None:
                return verdict
        if self.client is None:
            return UpdateVerdict()
        age = self._now() - self.client.finalized.beacon.slot
        if age > self._stall_slots:
            return UpdateVerdict(Reason.STALLED, f"the newest final header is {age} slots old")
        return UpdateVerdict()

    async def run(self, fetch_header: FetchHeader) -> None:
        """Poll until cancelled."""
        while True:
            await self.step(fetch_header)
            await trio.sleep(self._poll_s)

    async def step(self, fetch_header: FetchHeader) -> None:
        """Poll the beacon node once, and fetch the finalized execution header if necessary.

        The previous poll's fault stays until this one has ended.
        """
        before, polled = self.last_error, await self._poll()
        if polled.reason:
            self.fault = polled
        fetched = await self._fetch_anchor(fetch_header)
        self.fault = polled if polled.reason else fetched
        if self.last_error != before:
            log.warning("light_client", chain=self.chain, trouble=self.last_error)

    async def _poll(self) -> UpdateVerdict:
        try:
            with trio.fail_after(POLL_TIMEOUT_S):
                return await self._advance()
        except RemoteFault as fault:
            return UpdateVerdict(fault.reason, f"{fault.culprit}: {fault.detail}")
        except trio.TooSlowError:
            return UpdateVerdict(Reason.ENDPOINT_DOWN, f"{self._source.name} does not answer")

    async def _fetch_anchor(self, fetch_header: FetchHeader) -> UpdateVerdict:
        """Fetch the header of a finalized block whose hash alone is proven.

        The previous anchor stays in force until the header arrives.
        """
        if self.client is None:
            return UpdateVerdict()
        final = self.client.finalized
        if isinstance(final.execution, ExecutionHeader):
            self._final_header = self._header(final.execution)
        if self._final_header is not None and self._final_header.ref.hash == final.block_hash:
            return UpdateVerdict()
        header, cause = None, "no RPC endpoint has it"
        try:
            with trio.fail_after(POLL_TIMEOUT_S):
                header = await fetch_header(final.block_hash)
        except RemoteFault as fault:
            cause = f"{fault.culprit}: {fault.detail}"
        except trio.TooSlowError:
            cause = f"the RPC endpoints did not answer within {POLL_TIMEOUT_S:.0f} s"
        if header is not None and header.ref.hash == final.block_hash:
            self._final_header = header
            return UpdateVerdict()
        detail = f"cannot fetch the finalized block 0x{final.block_hash.hex()}: {cause}"
        return UpdateVerdict(Reason.ENDPOINT_DOWN, detail)

    async def _advance(self) -> UpdateVerdict:
        committee_size = self.spec.committee_size
        if self.client is None:
            try:
                self.client = await self._start_client()
            except ForbiddenUpdate as refused:
                return UpdateVerdict(refused.reason, refused.detail)
        client = self.client
        verdict = UpdateVerdict()
        try:
            await self._learn_committees(client)
        except RemoteFault as fault:  # the known committee still proves the newest finality
            verdict = UpdateVerdict(fault.reason, f"{fault.culprit}: {fault.detail}")
        update = await self._source.finality_update(committee_size)
        if update != self._last_finality_update:
            self._process(client, update)
            early = self.last_verdict.reason is Reason.TOO_FAR_AHEAD
            self._last_finality_update = (
                None if early else update
            )  # retry it: the local clock may be slow
        await self._save(client.trusted)
        return verdict

    async def _learn_committees(self, client: LightClient) -> None:
        """Apply the periods' updates. Some nodes refuse a range beyond the current period."""
        current = self.spec.period(self._now())
        while client.next is None or current > client.period + 1:
            before = client.period, client.next
            count = min(_PERIODS_PER_REQUEST, max(1, current - client.period + 1))
            size = self.spec.committee_size
            for update in await self._source.updates(client.period, count, size):
                self._process(client, update)
            if (client.period, client.next) == before:
                break

    async def _start_client(self) -> LightClient:
        """Return a client that starts from the stored state, or else from the trusted root.

        Raises:
            ForbiddenUpdate: the starting block is too old, or the bootstrap is invalid.
            RemoteFault: the beacon node does not return the bootstrap.
        """
        try:
            self._stored = await trio.to_thread.run_sync(self._store.load)
        except BadEncoding as error:
            log.warning("light_client_starts_anew", chain=self.chain, because=str(error))
        if self._stored is not None:
            return LightClient(self.spec, self._stored, self._now())
        bootstrap = await self._source.bootstrap(self._root, self.spec.committee_size)
        trusted = from_bootstrap(self.spec, self._root, bootstrap)
        return LightClient(self.spec, trusted, self._now())

    async def _save(self, state: TrustedState) -> None:
        """Store the state when a committee changes or the header has advanced by an epoch."""
        stored = self._stored
        if (
            stored is None
            or (state.current, state.next) != (stored.current, stored.next)
            or state.equivocation != stored.equivocation
            or state.finalized.beacon.slot >= stored.finalized.beacon.slot + _SAVE_INTERVAL_SLOTS
        ):
            await trio.to_thread.run_sync(self._store.save, state)
            self._stored = state

    def _process(self, client: LightClient, update: Update) -> None:
        self.last_verdict = client.process(update, self._now())
        if self.last_verdict.finalized:
            log.info(
                "finalized",
                chain=self.chain,
                slot=client.finalized.beacon.slot,
                block="0x" + client.finalized.block_hash.hex(),
            )
