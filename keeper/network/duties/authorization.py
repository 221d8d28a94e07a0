"""Choose the proof that a contract needs for a decision.

A view's seal is the committee's threshold signature of the Merkle root of its decisions. The votes
that finalized the view (its quorum certificate) are a stronger proof, because a stolen threshold
key cannot produce them.

a committee change, or the revocation of a stolen key ─▶ the votes
the epoch's key is stolen, or the contract reverts ────▶ store the root on the chain with the votes,
  with "seal: needs votes", or the view has had          then submit the decision under that root
  no seal for `SEAL_WAIT_S`
otherwise ─────────────────────────────────────────────▶ the seal
"""

from collections.abc import Mapping

from keeper.chain.index.watcher import Watcher
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.calls import BY_VOTES, decision_call, decision_call_by_votes
from keeper.contracts.port import Call
from keeper.contracts.records.committee import revoked
from keeper.settings.network import NetworkSpec
from keeper.snapshot.archive import Archive
from keeper.snapshot.committee.rotation import rotation_in
from keeper.snapshot.decisions import Decision
from keeper.snapshot.seals import SealedView, SealedViews, voted_view
from keeper.snapshot.types import Snapshot
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import SETTLEMENT_PROFILE
from keeper.transactions.request import Status
from p2p.consensus.wal import VoteLog

FAILED_STATUSES = (Status.REFUSED, Status.REVERTED, Status.DROPPED)
SEAL_WAIT_S = 10
"""A seal takes about a second. Members that have lost their key shares never make one."""


def needs_votes(network: NetworkSpec, decision: Decision) -> bool:
    """Return whether a decision needs finality votes instead of a seal."""
    return network.contracts.checks_votes and decision.kind in BY_VOTES


def build_decision_call(network: NetworkSpec, decision: Decision, view: SealedView) -> Call:
    """Return the call that submits a decision with a view's seal or votes."""
    proven = view.prove(decision.leaf)
    if view.votes is not None and needs_votes(network, decision):
        return decision_call_by_votes(decision, view.votes, proven.proof)
    return decision_call(decision, proven.seal, proven.proof)


def submission_id(subject: bytes, view: SealedView) -> bytes:
    """Return an idempotency key. A submission with votes is another call, so it gets its own.

    A restored keeper may hold the votes of another quorum than the one in its earlier call.
    """
    return subject if view.votes is None else subject + keccak(repr(view.votes).encode())


def first_deadline(network: NetworkSpec, view: SealedView) -> int:
    """Return the first deadline of a decision without expiry. It is the same in every retry.

    It counts from the view's time, not from the cut, because a finalized block may be 30 minutes
    old.
    """
    return time_s(network, view.archived.header.tick) + SETTLEMENT_PROFILE.lifetime_s


def time_s(network: NetworkSpec, tick: int) -> int:
    """Return the start of a tick, the network's fixed time step, in unix seconds."""
    return (network.genesis_time_ms + tick * network.tick_ms) // 1000


class Authorizations:
    """Finds the seal or votes that authorize a decision, and prepares its chain for them."""

    def __init__(
        self,
        network: NetworkSpec,
        archive: Archive,
        votes: VoteLog,
        watchers: Mapping[ChainId, Watcher],
        executor: Executor,
    ) -> None:
        self._network, self._archive, self._votes = network, archive, votes
        self._watchers, self._executor = watchers, executor
        self._sealed = SealedViews(network.id, archive)
        self._stolen: tuple[int, ...] = ()
        self._recent: dict[int, int] = {}
        """The views whose seal is not overdue yet → their ticks."""
        self._voted: SealedView | None = None

    def on_final(self, snapshot: Snapshot) -> None:
        """Note the stolen keys. Chains refuse their seals long before the revocation is final."""
        rotation = rotation_in(snapshot.state.rules)
        self._stolen = rotation.stolen if rotation else ()
        tick = self._recent[snapshot.header.view] = snapshot.header.tick
        overdue = tick - 1000 * SEAL_WAIT_S // self._network.tick_ms
        self._recent = {view: at for view, at in self._recent.items() if at > overdue}

    def view(self, number: int) -> SealedView | None:
        """Return a view, or None while this node has no seal for it."""
        return self._sealed.view(number)

    def view_for_leaf(self, chain: ChainId, leaf: bytes, from_view: int = 0) -> SealedView | None:
        """Return a view that decided a leaf, with a proof that this chain accepts; or None."""
        view = self._sealed.containing(leaf, from_view)
        epoch = None if view is None else view.archived.header.epoch
        revoked_epochs = self._revoked_epochs(chain)
        if epoch in revoked_epochs or (view is None and revoked_epochs):
            return self.view_with_votes(leaf, from_view)
        if epoch in self._stolen:
            return self.view_with_votes(leaf, from_view) or view
        return view or self._overdue_view(leaf, from_view)

    def _overdue_view(self, leaf: bytes, from_view: int) -> SealedView | None:
        """Return a view that decided a leaf, with its votes, if its seal is overdue."""
        if not self._network.contracts.checks_votes:
            return None
        if self._recent.keys() >= set(self._archive.decided_in(leaf, from_view)):
            return None  # thousands of decisions can wait for a seal, so no view is read for them
        return self.view_with_votes(leaf, from_view)

    def view_for_decision(self, decision: Decision) -> SealedView | None:
        """Return the view that authorizes a decision, or None while it is not available."""
        if needs_votes(self._network, decision):
            return self.view_with_votes(decision.leaf)
        return self.view_for_leaf(decision.chain, decision.leaf)

    async def store_root_if_needed(
        self, decision: Decision, view: SealedView, deadline: int
    ) -> bool:
        """Store a view's root with its votes on a chain that does not accept the view's seal.

        Return whether this keeper has paid for it. If another was faster, the simulation fails.
        """
        chain = decision.chain
        snapshots = self._network.chain(chain).contract("Snapshots")
        if view.votes is None or snapshots is None or needs_votes(self._network, decision):
            return False
        data = encode_call("Snapshots", "ensure_votes", *view.votes)
        salt = chain.to_bytes(8, "big") + deadline.to_bytes(8, "big")  # differs per decision
        idempotency_key = keccak(b"root" + salt + data)
        request = SETTLEMENT_PROFILE.request(
            idempotency_key, Call(chain, snapshots, data), deadline, "keep a root by votes"
        )
        return bool((await self._executor.submit(request, wait_for_finality=False)).transaction)

    def view_with_votes(self, leaf: bytes, from_view: int = 0) -> SealedView | None:
        """Return a view that decided a leaf, with its finality votes; None if there is none."""
        # A view's awards are sent one after the other, and it is read and hashed only once.
        last, numbers = self._voted, self._archive.decided_in(leaf, from_view)
        if last is not None and numbers[:1] == [last.archived.header.view]:
            return last
        view = voted_view(self._network.id, self._archive, self._votes, leaf, from_view)
        self._voted = view or last
        return view

    def _revoked_epochs(self, chain: ChainId) -> frozenset[int]:
        newest = self._watchers[chain].index.newest if chain in self._watchers else None
        return frozenset() if newest is None else revoked(self._network.chain(chain), newest.table)
