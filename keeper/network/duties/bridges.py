"""Run the relayer for the configured bridges for which this keeper is a signer.

[bridges.*] ─▶ origins ─▶ BridgeRelayer ─┬─ frames ─▶ messages gossip topic ─▶ other keepers
                                         ├─ deliveries ─▶ executor, settlement account
                                         └─ latencies ─▶ LaneTraffic

The signers of a bridge sign its messages on the origin chain, exchange the signatures as frames
(gossip messages), and deliver each message on its destination. `LaneTraffic` keeps the latencies
per bridge and direction.
"""

from collections.abc import Iterator, Sequence

import structlog

from keeper.bridges.origins import origins_of, signers_of
from keeper.bridges.port import BridgeCall
from keeper.bridges.relayer import BridgeRelayer
from keeper.bridges.settings import bridges_of
from keeper.bridges.statistics import LaneTraffic
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.hashing import keccak
from keeper.common.pending_work import PendingWork
from keeper.common.reasons import Reason
from keeper.common.units import ChainId
from keeper.network.components import NodeComponents
from keeper.settings.config import Config
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import BRIDGE_DELIVERY_PROFILE
from p2p.port import Topic
from p2p.scoring import ACCEPT, Ignore, Verdict
from p2p.service import verdict_of

log = structlog.get_logger(__name__)


class DeliverySender:
    """Sends deliveries through the executor, with a new request for each attempt."""

    def __init__(self, parts: NodeComponents) -> None:
        self._executor: Executor = parts.executor
        self._chains = {chain: watcher.chain for chain, watcher in parts.watchers.items()}

    async def __call__(self, send: BridgeCall) -> bool:
        """Return whether the transaction was mined and did not revert.

        Raises:
            RemoteFault: the chain cannot be read, or the delivery reverts in its simulation.
        """
        head = await self._chains[send.chain].head()
        deadline = head.timestamp + BRIDGE_DELIVERY_PROFILE.lifetime_s
        outcome = await self._executor.submit(
            BRIDGE_DELIVERY_PROFILE.request(
                keccak(b"bridge" + send.data + deadline.to_bytes(8, "big")),
                send,
                deadline,
                "deliver a bridged message",
                value=send.value,
            ),
            wait_for_finality=False,
        )
        if outcome.reason is Reason.REVERTED:
            raise RemoteFault(f"chain {send.chain}", Reason.REVERTED, outcome.detail)
        return outcome.succeeded


class BridgeRelayers:
    """A member's relayer for the bridges that it signs for."""

    def __init__(self, parts: NodeComponents, config: Config) -> None:
        """Build the relayer.

        Raises:
            ConfigError: a bridge section is invalid.
        """
        config_path = str(config.home / "keeper.toml")
        bridges = bridges_of(config.bridges, parts.network.id, config_path)
        _require_network_chains(
            [lane.origin for bridge in bridges for lane in bridge.crossings()],
            parts,
            config_path,
        )
        signs = [parts.keys.address in signers for signers in map(signers_of, bridges) if signers]
        if not all(signs):
            skipped = f"this keeper signs for {sum(signs)} of {len(signs)}"
            log.warning("bridge", skipped=skipped, where=config_path)
        self.traffic = LaneTraffic()
        # An origin is this keeper's signing state for the bridge messages that leave one chain.
        self._relayer = BridgeRelayer(
            origins_of(bridges, parts.keys.operator),
            parts.store,
            {chain: watcher.chain for chain, watcher in parts.watchers.items()},
            lambda frame: parts.p2p.publish(Topic.MESSAGES, frame),
            DeliverySender(parts),
            self.traffic.record,
        )

    def on_frame(self, peer: bytes, frame: bytes) -> Verdict:
        """Handle a frame of the messages topic."""
        del peer
        reason = self._relayer.receive_frame(frame)
        if reason is Reason.BAD_SIGNATURE:
            # The peer is not penalized, because only other keepers may have configured the signer.
            return Ignore(reason)
        return ACCEPT if reason is None else verdict_of(reason)

    def pending(self) -> Iterator[PendingWork]:
        """Yield the relayer's pending work."""
        return self._relayer.pending()

    async def run(self) -> None:
        """Serve until cancelled, or return at once if there is nothing to serve."""
        await self._relayer.run()


def _require_network_chains(
    chains: Sequence[ChainId], parts: NodeComponents, config_path: str
) -> None:
    """Refuse a bridge to a chain outside the network.

    Raises:
        ConfigError: a chain is not the network's.
    """
    unknown = sorted(set(chains) - set(parts.watchers))
    if unknown:
        raise ConfigError(
            f"[bridges] names chain {unknown[0]}, which the network does not have",
            where=config_path,
            remedy="remove that route from [bridges] in keeper.toml",
        )
