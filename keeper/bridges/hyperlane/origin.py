"""Feed one chain's warp message logs into this keeper's multisig Validator. No I/O.

Mailbox: Dispatch ─┬─▶ Validator ─▶ frames      the local tree's root must equal the hook's at
hook: Inserted ────┘                            the same block, or all leaves are read again

Warp messages are the token transfers of the Hyperlane bridge, and a route carries one token. The
Mailbox contract emits them, and the hook contract keeps their Merkle tree. A domain is Hyperlane's
number for a chain.
"""

from collections.abc import Sequence
from copy import deepcopy

from keeper.bridges.hyperlane.lane import DISPATCH_TOPIC, INSERTED_TOPIC, Hyperlane, process
from keeper.bridges.hyperlane.multisig import HYPERLANE_FRAME, ProvenMessage, Validator
from keeper.bridges.origin import OriginWatch, ReadyDelivery, SignedMessage
from keeper.bridges.port import Bridge, BridgeCall, Transfer
from keeper.chain.port import Call, Log
from keeper.common.abi import calldata, decode_output
from keeper.common.reasons import Reason
from keeper.common.units import BlockNumber, ChainId


class WarpOrigin:
    """One keeper's validator for the warp messages of one chain.

    Args:
        routes: the routes served; they share validators, and each chain's mailbox and hook.
        chain: the origin.
        key: this keeper's key, whose address is one of the validators.
    """

    def __init__(self, routes: Sequence[Hyperlane], chain: ChainId, key: bytes) -> None:
        self._routes, self._key = tuple(routes), key
        deployment = self._deployment = routes[0].deployment(chain)
        self.watch = OriginWatch(
            chain,
            start=BlockNumber(min(route.deployment(chain).first_block for route in routes)),
            addresses=(deployment.mailbox, deployment.hook),
            topics=(DISPATCH_TOPIC, INSERTED_TOPIC),
            keepers=len(routes[0].validators),
            frame_size=HYPERLANE_FRAME,
            frame_prefix=deployment.domain.to_bytes(4, "big"),
            checks=(Call(deployment.hook, calldata("root()")),),
        )
        self._validator = self._new_validator()

    def _new_validator(self) -> Validator:
        deployment, first = self._deployment, self._routes[0]
        return Validator(
            deployment.domain, deployment.hook, first.validators, first.threshold, self._key,
            lambda raw: any(route.decode_transfer(raw) is not None for route in self._routes),
        )  # fmt: skip

    def process_logs(
        self, logs: Sequence[Log], answers: Sequence[bytes], unfinal: Sequence[Log] = ()
    ) -> tuple[SignedMessage, ...]:
        """Process the logs of new final blocks, and the hook's root after the `unfinal` ones.

        Raises:
            ValueError: a log is malformed, or a leaf is missing or forged.
        """
        try:
            signed = [message for log in logs for message in self._process_log(log)]
            if [self._root_after(unfinal)] != list(answers):
                raise ValueError("the leaves read do not give the hook's root")
        except ValueError:
            self._validator = self._new_validator()
            raise
        return tuple(signed)

    def _root_after(self, unfinal: Sequence[Log]) -> bytes:
        tree = deepcopy(self._validator.tree)
        for log in unfinal:
            if (log.address, log.topics[:1]) == (self._deployment.hook, (INSERTED_TOPIC,)):
                message_id, _ = decode_output(("bytes32", "uint32"), log.data)
                tree.insert(message_id)
        return tree.root

    def _process_log(self, log: Log) -> list[SignedMessage]:
        deployment, kind = self._deployment, log.topics[:1]
        if (log.address, kind) == (deployment.mailbox, (DISPATCH_TOPIC,)):
            self._validator.on_dispatch(decode_output(("bytes",), log.data)[0])
        elif (log.address, kind) == (deployment.hook, (INSERTED_TOPIC,)):
            message_id, index = decode_output(("bytes32", "uint32"), log.data)
            frame = self._validator.on_insert(message_id, index)
            return [SignedMessage(message_id, frame, log.block)] if frame is not None else []
        return []

    def receive(self, frame: bytes) -> Reason | None:
        """Process a peer's frame; return the reason if it is rejected."""
        return self._validator.receive(frame)

    def ready(self) -> tuple[ReadyDelivery, ...]:
        """Return the deliveries that have enough signatures, oldest first."""
        return tuple(
            ReadyDelivery(message.id, message.turn, self._delivery(message))
            for message in self._validator.ready()
        )

    def undelivered(self) -> tuple[tuple[Bridge, Transfer], ...]:
        """Return the signed transfers not known to have arrived."""
        return tuple(map(self._transfer, self._validator.messages()))

    def frames(self) -> tuple[bytes, ...]:
        """Return this keeper's frames for undelivered messages, for peers that missed them."""
        return self._validator.frames()

    def forget(self, message_id: bytes) -> None:
        """Forget a transfer that has arrived, or that exceeds the relayer's bound."""
        self._validator.mark_delivered(message_id)

    def _delivery(self, proven: ProvenMessage) -> BridgeCall:
        route, transfer = self._transfer(proven.message)
        # `process` builds the Mailbox call that delivers the message, with its proof and
        # signatures (`metadata`). A crossing is an asset with its origin and destination chains.
        return process(
            route.deployment(transfer.crossing.destination), proven.metadata, proven.message
        )

    def _transfer(self, message: bytes) -> tuple[Hyperlane, Transfer]:
        for route in self._routes:
            transfer = route.decode_transfer(message)
            if transfer is not None:
                return route, transfer
        raise AssertionError("only served messages wait")
