"""Send the deliveries of shipments over bridges whose sender must deliver, such as CCTP.

A shipment is delivered once it is final on its origin and the latest block of its destination shows
it as READY (attested, but not delivered). A delivery that is repeated after the first one was mined
fails in its simulation and is not sent.
"""

from collections.abc import Mapping
from dataclasses import replace
from functools import partial

import structlog
import trio

from keeper.bridges.port import Bridge, BridgeCall, Stage
from keeper.bridges.services import Fetch, fetch_json
from keeper.bridges.shipments import Shipment
from keeper.bridges.tracking import StepResult, TrackedTransfer
from keeper.chain.port import Chain
from keeper.common.units import ChainId
from keeper.network.runners.attempts import submit_attempt
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import BRIDGE_DELIVERY_PROFILE
from keeper.transactions.request import Mode

log = structlog.get_logger(__name__)

RETRY_S = 60.0
"""The pause after a failed delivery."""


class ShipmentDeliveries:
    """Runs at most one delivery step at a time for each shipment."""

    def __init__(
        self, executor: Executor, chains: Mapping[ChainId, Chain], fetch: Fetch = fetch_json
    ) -> None:
        self._executor, self._chains, self._fetch = executor, chains, fetch
        self._running: set[bytes] = set()

    async def advance(
        self, shipment: Shipment, tracked: TrackedTransfer, bridge: Bridge, stage: Stage
    ) -> None:
        """Take a shipment's next step. `stage` is its progress in the latest blocks.

        `tracked` is the transfer's state in this process, such as its attestation.
        """
        if shipment.id in self._running:
            return
        if stage is Stage.READY and self._executor.mode is not Mode.LIVE:
            tracked.delay = "it is attested, but only a live routing policy delivers it"
            return
        self._running.add(shipment.id)
        try:
            result = await tracked.advance(
                bridge, partial(self._send, shipment), ready=stage is Stage.READY, fetch=self._fetch
            )
            if result in (StepResult.FAILED, StepResult.RENEWING):  # RENEWING: a new attestation
                await trio.sleep(RETRY_S)
        finally:
            self._running.discard(shipment.id)

    async def _send(self, shipment: Shipment, call: BridgeCall) -> str | None:
        head = await self._chains[call.chain].head()
        # A profile sets the sender, lifetime and fee cap of one kind of transaction.
        profile = replace(BRIDGE_DELIVERY_PROFILE, policy="routing")
        deadline = head.timestamp + profile.lifetime_s
        why = "deliver an own transfer"
        outcome = await submit_attempt(
            self._executor,
            b"attested" + shipment.id,
            lambda key: profile.request(
                key, call, deadline, why, value=call.value, bridge=shipment.bridge
            ),
        )
        if outcome.succeeded:
            return None
        log.warning("shipment_not_delivered", shipment=shipment.id.hex(), detail=outcome.detail)
        return outcome.detail
