"""A keeper outside the committee: it follows finalized views, serves proofs, and bids if bonded.

Unlike a follower in Raft, it does not vote.

    certificates, histories ─▶ p2p.sync.Follower ─ Finalized ─▶ FinalState ─▶ archive, auction
    seals topic ─▶ BIP340 under the registered group key ─▶ archive, execution of awards

It trusts only quorum certificates and the committee's threshold key (the group key) that every
chain has registered.

A history is a run of finalized consensus blocks that a peer supplies. The filler bids for
cross-chain orders, and the routing runner moves the keeper's own funds over bridges.
`parts.restarter` keeps a bug in one component from ending the others. `setting` holds the epoch's
constants. A `Verdict` accepts, ignores or rejects a peer's frame.
"""

from functools import partial
from typing import Any

import trio

from keeper.bridges.statistics import LaneTraffic
from keeper.chain.index.watcher import Watcher
from keeper.common.reasons import Reason
from keeper.contracts.leaves import seal_message
from keeper.contracts.records.committee import Epoch
from keeper.network.components import NodeComponents
from keeper.network.epoch.catch_up import EpochCatchUp
from keeper.network.epoch.derivation_thread import DerivationThread
from keeper.network.epoch.final_state import FinalState, ViewGauges
from keeper.network.epoch.next_committee import NextCommitteeKeygen
from keeper.network.epoch.registry import CommitteeRegistry
from keeper.network.epoch.runners import build_runners
from keeper.network.epoch.session import IndexTables, setting_of
from keeper.network.objects import FollowerStatus, RunnersStatus
from keeper.network.status.snapshots import SnapshotRoutes
from keeper.settings.config import Config
from keeper.settings.rules import RULE_SET
from keeper.snapshot.application import SnapshotApplication
from keeper.snapshot.decisions import DecisionRule
from keeper.snapshot.seals import voted_view
from keeper.snapshot.types import Snapshot
from p2p.consensus.wal import StoreLog
from p2p.frost.aggregate import Signature, verify_signature
from p2p.frost.suite import TAPROOT_SUITE
from p2p.scoring import ACCEPT, Verdict
from p2p.service import Channel, verdict_of
from p2p.sync import Follower
from p2p.types import Committee, History

SEAL_BYTES = 4 + 8 + 32 + 64
"""The size of a seal's frame: epoch, view, Merkle root and signature."""


class FollowerWork:
    """Follows one epoch."""

    def __init__(
        self,
        parts: NodeComponents,
        config: Config,
        committee: Committee,
        epoch: Epoch,
        rules: tuple[DecisionRule, ...],
        registry: CommitteeRegistry,
        keygen: NextCommitteeKeygen,
    ) -> None:
        self.parts, self.committee, self._epoch = parts, committee, epoch
        self._keygen = keygen
        self._group_key = TAPROOT_SUITE.group.decode(b"\x02" + epoch.group_key.to_bytes(32, "big"))
        self.setting = setting_of(parts, committee, rules)
        self._log = StoreLog(parts.store)
        self.snapshots = SnapshotRoutes(
            self.setting,
            parts.archive,
            epoch.group_key,
            parts.standby.known,
            view_with_votes=partial(voted_view, parts.network.id, parts.archive, self._log),
        )
        self._derivation = DerivationThread()
        self.state = FinalState(
            SnapshotApplication(self.setting, IndexTables(parts.watchers), worker=self._derivation),
            parts.archive,
            parts.p2p,
            self._sources,
            self._on_final,
            self._on_seal,
            on_missing=parts.require_cut,
        )
        self._gauges = ViewGauges(parts.metrics)
        self._catch_up = EpochCatchUp(
            committee, parts.p2p, registry.newest_committee, lambda: self.state.view, self._follow
        )
        runners = build_runners(parts, config, self.setting, None, LaneTraffic())
        self.auction, self.routing = runners.auction, runners.routing
        self.decision_relayer, self.award_runner = runners.decision_relayer, runners.award_runner
        self.auction.on_state = self.award_runner.on_state

    async def _compete(self) -> None:
        """Bid and execute awards. Without a bond, no policy is started and no fees are read."""
        await self.auction.bonded.wait()
        restarting = self.parts.restarter.run
        async with trio.open_nursery() as nursery:
            nursery.start_soon(restarting, "auction", self.auction.run)
            nursery.start_soon(restarting, "award runner", self.award_runner.run)
            if self.routing is not None:
                nursery.start_soon(restarting, "routing runner", self.routing.run)

    def _on_seal(self, view: int) -> None:
        self._gauges.sealed.set(self.state.sealed_view)
        self.snapshots.on_seal(view)
        self.parts.restarter.call("recorder", self.parts.recorder.on_seal, view)
        self.award_runner.wake()

    def _sources(self) -> list[bytes]:
        return [member.peer_id for member in self.committee.members]

    async def run(self) -> bool:
        """Follow until the epoch ends; return False if the network moved on without this keeper."""
        self.state.resume(self._epoch.number)
        follower = Follower(
            self.committee,
            self.parts.p2p,
            self._log,
            self.state.on_finalized,
            self._on_seal_frame,
            self._on_consensus_frame,
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.state.run)
            nursery.start_soon(self._derivation.run, self._retry)
            for watcher in self.parts.watchers.values():
                nursery.start_soon(self._retry_indexed, watcher)
            nursery.start_soon(follower.run)
            nursery.start_soon(self._compete)
            relayer = self.decision_relayer
            nursery.start_soon(self.parts.restarter.run, "decision relayer", relayer.run)
            nursery.start_soon(self._catch_up.cancel_when_left_behind, nursery.cancel_scope)
            await self.state.closed.wait()
            nursery.cancel_scope.cancel()
        return self.state.last is not None  # `last` is the epoch's last snapshot, once it is final

    async def _follow(self, history: History) -> None:
        """Ignore a history of this epoch, because the follower requests the same one."""

    def _on_final(self, snapshot: Snapshot) -> None:
        self.parts.announce_cut(snapshot)
        self._gauges.final.set(snapshot.header.view)
        self._keygen.on_final(snapshot)
        self.snapshots.on_final(snapshot)
        restarter = self.parts.restarter
        record = partial(self.parts.recorder.on_final, self.setting, payloads=self.state.payloads)
        restarter.call("recorder", record, snapshot)
        restarter.call("standby service", self.parts.standby.on_final, snapshot)
        restarter.call("decision relayer", self.decision_relayer.on_final, snapshot)
        restarter.call("auction", self.auction.on_final, snapshot)
        if self.routing is not None:
            restarter.call("routing runner", self.routing.on_final, snapshot)

    def _on_consensus_frame(self, peer: bytes, frame: bytes) -> Verdict:
        """Handle a consensus protocol frame. Only ceremony frames concern a future member."""
        if frame[:1] != bytes((Channel.CEREMONY,)):
            return ACCEPT  # meant for members; this keeper is linked as a candidate
        return self._keygen.on_frame(peer, frame[1:])

    async def _retry_indexed(self, watcher: Watcher) -> None:
        while True:
            await watcher.moved.wait()  # until the chain's index has a new block
            await self._retry()

    async def _retry(self) -> None:
        self.state.retry()

    def _on_seal_frame(self, peer: bytes, frame: bytes) -> Verdict:
        """Store a seal from gossip if it is a valid signature of the group key."""
        if len(frame) != SEAL_BYTES:
            return verdict_of(Reason.MALFORMED)
        epoch, view = int.from_bytes(frame[:4], "big"), int.from_bytes(frame[4:12], "big")
        root = frame[12:44]
        if epoch != self._epoch.number:
            return verdict_of(Reason.STALE)
        try:
            signature = Signature.decode(TAPROOT_SUITE, frame[44:])
        except ValueError:
            return verdict_of(Reason.BAD_SIGNATURE)
        message = seal_message(self.committee.network, epoch, view, root)
        if not verify_signature(TAPROOT_SUITE, self._group_key, message, signature):
            return verdict_of(Reason.BAD_SIGNATURE)
        self.state.on_seal(view, signature.evm())
        return ACCEPT

    def status(self) -> dict[str, Any]:
        """Return this epoch's part of the status page."""
        own = FollowerStatus(
            epoch=self._epoch.number,
            rule_set=RULE_SET,
            members=self.committee.size,
            final_view=self.state.view,
            sealed_view=self.state.sealed_view,
        ).json()
        runners = RunnersStatus(routing=None if self.routing is None else self.routing.status())
        return own | self.auction.status() | runners.json()
