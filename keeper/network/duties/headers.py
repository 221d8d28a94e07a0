"""Post a sealed header to every chain periodically. A header summarizes one view's snapshot.

Light clients and third-party contracts then always find a recent one.
"""

import math
from collections.abc import Callable, Iterator

import structlog
import trio

from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.pending_work import SEND_S, PendingWork
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.common.timing.clock import CLOCK
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.port import Call
from keeper.network.duties.authorization import FAILED_STATUSES, Authorizations, first_deadline
from keeper.settings.network import NetworkSpec
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import SETTLEMENT_PROFILE

log = structlog.get_logger(__name__)

HEADER_INTERVAL_S = 6 * 3600.0
"""The interval for posting a header to each chain. Only external readers need these headers."""
HEADER_RETRY_S = 600.0
"""The delay before a member posts a header again if its transaction was not mined."""


class HeaderLog:
    """When this keeper last posted a header to each chain, so that a restart does not pay again."""

    def __init__(self, store: Store) -> None:
        self._store = store
        store.table(
            "headers_posted",
            1,
            "CREATE TABLE headers_posted (chain INTEGER PRIMARY KEY, at INTEGER NOT NULL)",
        )

    def ages(self) -> dict[ChainId, float]:
        """Return chain → seconds since its last header."""
        rows = self._store.read("SELECT chain, at FROM headers_posted")
        return {chain: max(0.0, CLOCK.unix() - at) for chain, at in rows}

    def posted(self, chain: ChainId) -> None:
        """Record that a header was mined now."""
        with self._store.cached() as rows:
            rows.execute(
                "INSERT OR REPLACE INTO headers_posted VALUES (?, ?)", (chain, CLOCK.unix_s())
            )


class HeaderPoster:
    """Posts one member's share of the headers. The committee has `size` members."""

    def __init__(
        self,
        network: NetworkSpec,
        authorizations: Authorizations,
        executor: Executor,
        size: int,
        clock: Callable[[], float],
        headers: HeaderLog | None,
    ) -> None:
        self._network, self._authorizations, self._executor = network, authorizations, executor
        self._clock, self._headers = clock, headers
        self._interval_s = HEADER_INTERVAL_S * size
        ages = headers.ages() if headers else {}
        self._due = {chain: clock() - age + self._interval_s for chain, age in ages.items()}
        self._view, self._sealed = 0, trio.Event()
        self._failures: dict[ChainId, str] = {}

    def pending(self) -> Iterator[PendingWork]:
        """Yield the headers whose last attempt has failed."""
        expected_s = 2 * HEADER_RETRY_S + SEND_S
        for chain, cause in self._failures.items():
            yield PendingWork("header", chain, id=None, expected_s=expected_s, cause=cause)

    def on_seal(self, view: int) -> None:
        """Record a sealed view whose header this member may post."""
        self._view = max(self._view, view)
        self._sealed.set()

    async def run(self) -> None:
        """Post the newest header to each chain on which one is due, until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                await self._sealed.wait()
                self._sealed, now = trio.Event(), self._clock()
                for chain in self._network.chains:
                    if now >= self._due.get(chain.id, -math.inf):
                        self._due[chain.id] = now + HEADER_RETRY_S
                        nursery.start_soon(self._post, chain.id, self._view)

    async def _post(self, chain: ChainId, number: int) -> None:
        snapshots = self._network.chain(chain).contract("Snapshots")
        view = self._authorizations.view(number)
        if snapshots is None or view is None:
            return
        data = encode_call(
            "Snapshots",
            "record_header",
            view.seal,
            list(view.header_proof()),
            view.archived.header.hash(),
        )
        key = keccak(b"header" + chain.to_bytes(8, "big") + view.archived.root)
        call = Call(chain, snapshots, data)
        request = SETTLEMENT_PROFILE.request(
            key, call, first_deadline(self._network, view), "post a header"
        )
        try:
            outcome = await self._executor.submit(request, wait_for_finality=False)
        except RemoteFault as fault:
            log.warning("header_not_posted", chain=chain, error=str(fault))
            self._failures[chain] = str(fault)
            return
        self._failures.pop(chain, None)
        if (
            outcome.transaction or outcome.status not in FAILED_STATUSES
        ):  # never pay for repeated reverts
            self._due[chain] = self._clock() + self._interval_s
        if outcome.status in FAILED_STATUSES and outcome.reason is not Reason.MODE_OFF:
            cause = outcome.detail or outcome.reason or outcome.status
            log.warning("header_not_posted", chain=chain, error=str(cause))
            if not outcome.transaction:  # otherwise no attempt follows for hours
                self._failures[chain] = str(cause)
        if outcome.succeeded and self._headers is not None:
            self._headers.posted(chain)
