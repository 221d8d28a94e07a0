"""Deliver the keeper's own transfers over bridges whose sender must do that, such as CCTP.

    the transfer is final ─▶ fetch its attestation ─▶ the destination shows READY ─▶ deliver

Attestations are kept in memory and fetched again after a restart. A second delivery fails in its
simulation and is not sent.

An attestation here is the bridge's signed proof of a transfer. A shipment is one transfer of the
keeper's own funds, and its stage is its progress at the bridge.
"""

from collections.abc import Mapping

import structlog
import trio

from keeper.bridges.port import AttestedBridge, Stage, Transfer
from keeper.bridges.services import fetch_json, fetch_proof
from keeper.bridges.shipments import Shipment
from keeper.chain.port import Chain
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import BRIDGE_DELIVERY_PROFILE
from keeper.transactions.request import Mode

log = structlog.get_logger(__name__)

RETRY_S = 60.0
"""Pause after a failed delivery, which also limits the requests for a new attestation."""


class AttestedDeliveries:
    """The attestations of open shipments, and why one is delayed; both by shipment id."""

    def __init__(self, executor: Executor, chains: Mapping[ChainId, Chain]) -> None:
        self._executor, self._chains = executor, chains
        self.proven: dict[bytes, Transfer] = {}
        self.delays: dict[bytes, str] = {}
        self._running: set[bytes] = set()

    def forget(self, shipment: bytes) -> None:
        """Drop the attestation and the delay reason of a shipment that has ended."""
        self.proven.pop(shipment, None)
        self.delays.pop(shipment, None)

    async def advance(self, shipment: Shipment, bridge: AttestedBridge, stage: Stage) -> None:
        """Take a shipment's next step, unless one is running.

        `stage` is the transfer's progress in the latest blocks, which may not be final.
        """
        if shipment.transfer is None or shipment.id in self._running:
            return
        self._running.add(shipment.id)
        try:
            if shipment.id not in self.proven:
                proven, self.delays[shipment.id] = await fetch_proof(
                    bridge, shipment.transfer, fetch_json
                )
                if proven is not None:
                    self.proven[shipment.id] = proven
            elif stage is Stage.READY:
                await self._deliver(shipment, bridge)
        except RemoteFault as fault:
            self.delays[shipment.id] = f"the delivery failed: {fault}"
        finally:
            self._running.discard(shipment.id)

    async def _deliver(self, shipment: Shipment, bridge: AttestedBridge) -> None:
        if self._executor.mode is not Mode.LIVE:
            self.delays[shipment.id] = "it is attested, but only a live routing policy delivers it"
            return
        transfer = self.proven[shipment.id]
        call = bridge.delivery_call(transfer)
        deadline = (
            await self._chains[call.chain].head()
        ).timestamp + BRIDGE_DELIVERY_PROFILE.lifetime_s
        key = keccak(b"attested" + shipment.id + deadline.to_bytes(8, "big"))
        request = BRIDGE_DELIVERY_PROFILE.intent(
            key, call, deadline, "deliver an own transfer", value=call.value, bridge=shipment.bridge
        )
        outcome = await self._executor.submit(request, wait_for_finality=False)
        if outcome.succeeded:
            self.delays.pop(shipment.id, None)
            return
        self.delays[shipment.id] = f"the delivery failed: {outcome.detail}"
        log.warning("shipment_not_delivered", shipment=shipment.id.hex(), detail=outcome.detail)
        if url := bridge.renewal_url(transfer, outcome.detail):
            self.proven.pop(shipment.id, None)
            await fetch_json("POST", url)
        await trio.sleep(RETRY_S)
