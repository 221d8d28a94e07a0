"""Choose the proof that a contract needs for a decision.

committee change or revocation ────────────────────▶ the finality votes of the deciding view
the key is revoked, or "seal: needs votes" ────────▶ store the root by votes, then refer to it
otherwise ─────────────────────────────────────────▶ the seal
"""

from collections.abc import Mapping

from keeper.chain.index.watcher import Watcher
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.calls import BY_VOTES, bring, bring_by_votes
from keeper.contracts.port import Call
from keeper.contracts.records.committee import revoked
from keeper.settings.network import SECONDS, NetworkSpec
from keeper.snapshot.archive import Archive
from keeper.snapshot.decisions import Decision
from keeper.snapshot.seals import SealedView, SealedViews, voted_view
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import SETTLE
from p2p.consensus.wal import VoteLog


def needs_votes(network: NetworkSpec, decision: Decision) -> bool:
    """Return whether no seal is enough for a decision."""
    return network.generation == SECONDS and decision.kind in BY_VOTES


def call_of(network: NetworkSpec, decision: Decision, view: SealedView) -> Call:
    """Return the call that brings a decision with the word of a view."""
    certified = view.certify(decision.leaf)
    if view.votes is not None and needs_votes(network, decision):
        return bring_by_votes(decision, view.votes, certified.proof)
    return bring(decision, certified.seal, certified.proof)


def named(task: bytes, view: SealedView) -> bytes:
    """Return a task's name: shown with votes it is another call, and so another task."""
    return task if view.votes is None else task + b"votes"


class Authorizations:
    """Finds the word that stands for a decision, and prepares its chain for it."""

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

    def view(self, number: int) -> SealedView | None:
        """Return a view, or None while it is not sealed here."""
        return self._sealed.view(number)

    def deciding(self, chain: ChainId, leaf: bytes, from_view: int = 0) -> SealedView | None:
        """Return a view that decided a leaf, with a word that this chain takes; or None."""
        view = self._sealed.deciding(leaf, from_view)
        shut = self._shut(chain)
        if not shut or (view is not None and view.archived.header.epoch not in shut):
            return view
        return self.voted(leaf, from_view)

    def of(self, decision: Decision) -> SealedView | None:
        """Return what is to be shown with a decision, or None while it is not here."""
        if needs_votes(self._network, decision):
            return self.voted(decision.leaf)
        return self.deciding(decision.chain, decision.leaf)

    async def prepare(self, decision: Decision, view: SealedView, deadline: int) -> None:
        """Have a decision's chain keep the root of a view whose seal it does not take.

        Another member may have been faster: then this is refused, and costs nothing.
        """
        chain = decision.chain
        snapshots = self._network.chain(chain).contract("Snapshots")
        if view.votes is None or snapshots is None or needs_votes(self._network, decision):
            return
        data = encode_call("Snapshots", "ensure_votes", *view.votes)
        place = chain.to_bytes(8, "big") + deadline.to_bytes(8, "big")  # another decision's differs
        key = keccak(b"root" + place + view.archived.root)
        intent = SETTLE.intent(key, Call(chain, snapshots, data), deadline, "keep a root by votes")
        await self._executor.submit(intent, settled=False)

    def voted(self, leaf: bytes, from_view: int = 0) -> SealedView | None:
        """Return a view that decided a leaf, with its finality votes; None if there is none."""
        return voted_view(self._network.id, self._archive, self._votes, leaf, from_view)

    def _shut(self, chain: ChainId) -> frozenset[int]:
        newest = self._watchers[chain].index.newest if chain in self._watchers else None
        return frozenset() if newest is None else revoked(self._network.chain(chain), newest.table)
