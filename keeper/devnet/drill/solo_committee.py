"""Stand in for the committee in a drill, a liquidation test on local forks of real chains.

account tables and feeds ─▶ observation ─▶ derive ─▶ snapshot ─▶ seal that a fork accepts
committed and revealed bids ─────┘

The real committee cannot sign for a fork, so one member derives each snapshot without consensus.
Its observation lists the blocks, prices and bids that it saw in one tick, the network's time step.
An account table holds the latest contract event per key on one chain.
"""

from dataclasses import dataclass, field, replace

from keeper.chain.index.observation import ObservationBody, SeenCommitment, SeenHead
from keeper.chain.index.table import Table
from keeper.common.crypto.merkle import merkle_proof
from keeper.common.errors import LocalError
from keeper.common.units import ceil_div
from keeper.contracts.calls import SealTuple
from keeper.devnet.drill.forks import ChainForks
from keeper.snapshot.competition.bids import Commit
from keeper.snapshot.competition.state import AwardState, auctions_in
from keeper.snapshot.decisions import AttachedObservation, CutBlock, Decision
from keeper.snapshot.derive import derive
from keeper.snapshot.types import EpochSetting, MissingInputs, Snapshot

SIGNATURE = (1, 1, 1)
"""A placeholder signature, which the fork's committee contract accepts."""


@dataclass(slots=True)
class SoloCommittee:
    """Observes the forks, derives views and stores bids.

    Invariant: the view and the tick grow by at least one, and each view starts from the previous
    snapshot's state.

    Args:
        forks: the local forks of the network's chains.
        setting: the network and the epoch's members.
        snapshot: the newest snapshot.
        bid_commitments: the bid commitments of the open auctions.
        revealed_bids: the revealed bids, by commitment.
    """

    forks: ChainForks
    setting: EpochSetting
    snapshot: Snapshot
    bid_commitments: list[Commit] = field(default_factory=list)
    revealed_bids: dict[bytes, bytes] = field(default_factory=dict)

    def at(self, ref: CutBlock) -> Table | None:
        """Return the account table after exactly this block, or None."""
        index = self.forks.by_chain[ref.chain].watcher.index
        return index.at(ref.number, ref.hash, ref.account_root)

    async def view(self) -> AwardState:
        """Derive the next view and return its auction state."""
        await self.derive()
        state = auctions_in(self.snapshot.state.rules)
        # An auction round is named by its view, and is open until its bids are revealed.
        open_views = {state.collecting, *state.late, *(round_.view for round_ in state.revealing)}
        self.bid_commitments = [
            commit for commit in self.bid_commitments if commit.view in open_views
        ]
        return state

    async def derive(self) -> Snapshot:
        """Move the forks' clocks to the next tick, and derive a snapshot from their state."""
        network, header = self.setting.network, self.snapshot.header
        next_ms = network.genesis_time_ms + (header.tick + 1) * network.tick_ms
        await self.forks.advance(ceil_div(next_ms, 1000))
        await self.forks.wait_until_indexed()
        heads: list[SeenHead] = []
        for fork in self.forks.by_chain.values():
            heads += fork.watcher.index.recent()
        now_ms = 1000 * max(head.timestamp for head in heads)
        tick = (now_ms - network.genesis_time_ms) // network.tick_ms
        prices = await self.forks.prices()
        now = (network.genesis_time_ms + tick * network.tick_ms) // 1000
        body = ObservationBody(
            tick,
            tuple(sorted(heads)),
            tuple(replace(price, published_at=now) for price in prices),
            tuple(
                sorted(
                    SeenCommitment(commit.view, commit.bidder, commit.commitment)
                    for commit in self.bid_commitments
                )
            ),
            tuple(sorted(self.revealed_bids)),
        )
        observed = (AttachedObservation(0, self.setting.members[0], body),)
        result = derive(
            self.setting, self, self.snapshot, header.view + 1, tick, observed, self.revealed_bids
        )
        if isinstance(result, MissingInputs):
            raise LocalError(f"the drill lacks {result}", where="forks of the chains")
        self.snapshot = result[0]
        return self.snapshot

    def seal_and_proof(self, decision: Decision) -> tuple[SealTuple, tuple[bytes, ...]]:
        """Return the seal and Merkle proof of a decision in the newest view."""
        header, leaves = self.snapshot.header, self.snapshot.leaves(self.setting)
        proof = merkle_proof(leaves, leaves.index(decision.leaf))
        # An award with a price needs votes instead of a signature, and the fork accepts empty ones.
        has_votes = self.setting.network.contracts_on(decision.chain).award_names_price
        signature = (0, 0, 0) if has_votes else SIGNATURE
        return (header.epoch, header.view, self.snapshot.root, *signature), tuple(proof)
