"""Prove the delivery of a shipment from the logs of its destination.

The bridge's logs identify the transaction, and the token's own log in it shows the payment. A found
delivery is rechecked only in its block. A missing one is searched with backoff.
"""

from collections.abc import Mapping
from contextlib import suppress

from keeper.bridges.port import Bridge, Delivery, Transfer
from keeper.bridges.shipments import Shipment
from keeper.chain.port import BlockRef, Chain
from keeper.common.units import BlockNumber, ChainId
from keeper.transactions.profit import net_flows

SEARCH_MS, MAX_SEARCH_MS = 5_000, 600_000
"""The first and the longest pause after a log search without a delivery; it doubles each time."""


class DeliveryProofs:
    """The deliveries to `account` that were found, and the pauses between searches for others."""

    def __init__(self, chains: Mapping[ChainId, Chain], account: bytes) -> None:
        self._chains, self._account = chains, account
        self._proofs: dict[bytes, Delivery] = {}
        self._searches: dict[bytes, tuple[int, int]] = {}

    async def is_proven(
        self, shipment: Shipment, bridge: Bridge, transfer: Transfer, last: BlockRef, now_ms: int
    ) -> bool | None:
        """Return whether the logs up to a block prove a delivery; None if a later block has it.

        Raises:
            RemoteFault: the chain cannot be read.
        """
        proof = self._proofs.get(shipment.id)
        block = None if proof is None else proof.block.number
        due_ms, pause_ms = self._searches.get(shipment.id, (0, 0))
        if block is not None and block > last.number:
            return None
        if block is None and now_ms < due_ms:
            return False
        first = BlockNumber(shipment.first_block if block is None else block)
        chain, delivery = self._chains[last.chain], None
        logs = await chain.history(bridge.delivery_contracts(transfer), first, last)
        with suppress(ValueError, IndexError):  # logs that its contract does not emit
            delivery = bridge.delivery(transfer, logs)
        receipt = None if delivery is None else await chain.receipt(delivery.transaction)
        token = last.chain, bridge.tokens(shipment.crossing)[1]
        received = net_flows([receipt] if receipt else [], self._account).get(token, 0)
        if delivery is not None and received >= transfer.amount:
            self._proofs[shipment.id] = delivery
            return True
        if self._proofs.pop(shipment.id, None) is None:
            # The delivery was never found, as opposed to removed by a reorg.
            pause_ms = min(max(2 * pause_ms, SEARCH_MS), MAX_SEARCH_MS)
            self._searches[shipment.id] = now_ms + pause_ms, pause_ms
        return False

    def delivered(self, shipment: bytes) -> Transfer:
        """Return a proven shipment's transfer as it was delivered."""
        return self._proofs[shipment].transfer

    def forget(self, shipment: bytes) -> None:
        """Drop a shipment's records."""
        self._proofs.pop(shipment, None)
        self._searches.pop(shipment, None)
