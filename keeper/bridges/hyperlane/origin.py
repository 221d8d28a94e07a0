"""Feed one chain's warp message logs into this keeper's multisig Validator. No I/O.

Mailbox: Dispatch ─┬─▶ Validator ─▶ records     the local tree's root must equal the hook's at
hook: Inserted ────┘                            the same block, or the leaves are read again

Warp messages are the token transfers of the Hyperlane bridge, and a route carries one token. The
Mailbox contract emits them, and the hook contract keeps their Merkle tree. A domain is Hyperlane's
number for a chain.
"""

from collections.abc import Sequence

from keeper.bridges.hyperlane.lane import DISPATCH_TOPIC, INSERTED_TOPIC, Hyperlane, process
from keeper.bridges.hyperlane.multisig import HYPERLANE_FRAME, Checkpoint, MessageTree, Validator
from keeper.bridges.origin import FinalMessage, OriginWatch, SignedMessage
from keeper.bridges.port import BridgeCall, Transfer
from keeper.chain.port import Call, Log
from keeper.common.abi import calldata, decode_output
from keeper.common.hashing import keccak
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
        self._routes = tuple(routes)
        deployment = self._deployment = routes[0].deployment(chain)
        self.watch = OriginWatch(
            keccak(repr((chain, [route.deployments for route in routes])).encode()),
            chain,
            start=BlockNumber(min(route.deployment(chain).first_block for route in routes)),
            addresses=(deployment.mailbox, deployment.hook),
            topics=(DISPATCH_TOPIC, INSERTED_TOPIC),
            keepers=len(routes[0].validators),
            frame_size=HYPERLANE_FRAME,
            frame_prefix=deployment.domain.to_bytes(4, "big"),
            checks=(Call(deployment.hook, calldata("root()")),),
        )
        self._validator = Validator(
            deployment.domain,
            deployment.hook,
            routes[0].validators,
            routes[0].threshold,
            key,
            lambda raw: any(route.decode_transfer(raw) is not None for route in routes),
        )

    @property
    def progress(self) -> bytes:
        """The tree of the leaves that were read."""
        return self._validator.tree.encode()

    def resume(self, progress: bytes) -> None:
        """Continue after an earlier tree."""
        self._validator.resume(MessageTree(progress))

    def read(self, logs: Sequence[Log]) -> tuple[FinalMessage, ...]:
        """Return the served messages in the next logs of final blocks.

        Raises:
            ValueError: a log is malformed, or a leaf is missing.
        """
        found = []
        for log in logs:
            if (log.address, log.topics[:1]) == (self._deployment.mailbox, (DISPATCH_TOPIC,)):
                self._validator.on_dispatch(decode_output(("bytes",), log.data)[0])
            elif (leaf := self._leaf(log)) and (checkpoint := self._validator.on_insert(*leaf)):
                _, transfer = self._transfer(checkpoint.message)
                record = checkpoint.leaf.to_bytes(4) + checkpoint.root + checkpoint.message
                destination = transfer.crossing.destination
                found.append(FinalMessage(transfer.id, destination, record, log.block))
        return tuple(found)

    def verify(self, answers: Sequence[bytes], unfinal: Sequence[Log]) -> None:
        """Compare the tree after the `unfinal` logs with the hook's root.

        Raises:
            ValueError: a leaf is missing or forged.
        """
        tree = MessageTree(self.progress)
        for message_id, _ in filter(None, map(self._leaf, unfinal)):
            tree.insert(message_id)
        if [tree.root] != list(answers):
            raise ValueError("the leaves read do not give the hook's root")

    def _leaf(self, log: Log) -> tuple[bytes, int] | None:
        if (log.address, log.topics[:1]) != (self._deployment.hook, (INSERTED_TOPIC,)):
            return None
        message_id, index = decode_output(("bytes32", "uint32"), log.data)
        return message_id, index

    def sign(self, record: bytes) -> SignedMessage:
        """Sign the checkpoint of a verified message."""
        checkpoint = Checkpoint(record[36:], int.from_bytes(record[:4]), record[4:36])
        route, transfer = self._transfer(checkpoint.message)
        return SignedMessage(route, transfer, self._validator.sign(checkpoint))

    def receive(self, frame: bytes) -> Reason | None:
        """Process a peer's frame; return the reason if it is rejected."""
        return self._validator.receive(frame)

    def turn(self, message_id: bytes) -> int | None:
        """Return this keeper's place in the delivery order, or None without enough signatures."""
        return self._validator.turn(message_id)

    def delivery(self, message_id: bytes) -> BridgeCall:
        """Return the Mailbox call that delivers a message with its proof and signatures."""
        message, metadata = self._validator.proven(message_id)
        route, transfer = self._transfer(message)
        return process(route.deployment(transfer.crossing.destination), metadata, message)

    def forget(self, message_id: bytes) -> None:
        """Forget a message's signatures."""
        self._validator.forget(message_id)

    def _transfer(self, message: bytes) -> tuple[Hyperlane, Transfer]:
        for route in self._routes:
            transfer = route.decode_transfer(message)
            if transfer is not None:
                return route, transfer
        raise AssertionError("only served messages wait")
