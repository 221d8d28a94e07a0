"""The certificates and block bodies that a keeper holds above its last final block.

    final ── view 8 N ── view 9 Z ── view 10 N ── (view 11: a leader builds on 10)
                body                    body

A block may extend a notarized block if all views between them are nullified. A body is a block's
content, which may be missing, because certificates arrive without it. A block is adopted once the
application holds the state after it. The voting rules are in `p2p.consensus.rules`.
"""

from collections.abc import Set
from dataclasses import dataclass, field

from p2p.types import Certificate, Kind, Proposal


@dataclass(frozen=True, slots=True)
class BlockId:
    """A reference to a block: its view and digest."""

    view: int
    digest: bytes


@dataclass(frozen=True, slots=True)
class Start:
    """The start of an epoch: the view and tick of the block that closed the previous epoch.

    The first block of the epoch follows that view, and names the committee's hash as its parent.
    """

    view: int = 0
    tick: int = 0


@dataclass(slots=True)
class ConsensusChain:
    """Certificates and bodies since the final block.

    Invariants: there is at most one notarized digest per view (a second would need f + 1 Byzantine
    members, and is ignored). `final` never moves back. A body is adopted only after its parent.
    """

    final: BlockId
    final_tick: int = 0
    notarized: dict[int, Certificate] = field(default_factory=dict)
    nullified: dict[int, Certificate] = field(default_factory=dict)
    finalizing: Certificate | None = None
    """The highest finalize certificate; its block is final once every body below is here."""
    bodies: dict[BlockId, Proposal] = field(default_factory=dict)
    adopted: set[BlockId] = field(default_factory=set)
    skipped_to: int = 0
    """The highest nullified skip view. Views below it need no certificate (`recovery.py`)."""
    abandons: bool = False
    """Whether a block may omit skipped blocks that are notarized, but cannot be obtained."""

    def add_certificate(self, certificate: Certificate) -> bool:
        """Store a verified certificate and return whether it is new."""
        view = certificate.view
        if certificate.kind is Kind.NULLIFY:
            if view in self.nullified or view <= self.final.view:
                return False
            self.nullified[view] = certificate
            return True
        notarization = self.notarized.get(view)
        if certificate.kind is Kind.NOTARIZE:
            if notarization is not None or view <= self.final.view:
                return False
            self.notarized[view] = certificate
            return True
        if view <= max(self.final.view, self.finalizing.view if self.finalizing else 0):
            return False
        self.finalizing = certificate
        if notarization is None or notarization.digest != certificate.digest:
            self.notarized[view] = certificate
        return True

    def is_redundant(self, kind: Kind, view: int) -> bool:
        """Return whether a certificate of this kind and view would be redundant."""
        if kind is Kind.FINALIZE:
            top = max(self.final.view, self.finalizing.view if self.finalizing else 0)
            return view <= top
        if view <= self.final.view:
            return True
        table = self.nullified if kind is Kind.NULLIFY else self.notarized
        return view in table

    def highest_certified(self) -> int:
        """Return the highest certified view."""
        return max(self.final.view, max(self.notarized, default=0), max(self.nullified, default=0))

    def certified(self, view: int) -> BlockId | None:
        """Return the notarized or final block of a view."""
        if view == self.final.view:
            return self.final
        notarization = self.notarized.get(view)
        return BlockId(view, notarization.digest) if notarization else None

    def parent_for(self, view: int) -> BlockId | None:
        """Return the highest notarized block that a block of `view` may follow."""
        below = view - 1
        while below > self.final.view and below not in self.notarized and below in self.nullified:
            if below == self.skipped_to:
                return self.certified(max(self.before_skip(), default=self.final.view))
            below -= 1
        return self.certified(below) if below >= self.final.view else None

    def before_skip(self) -> list[int]:
        """Return the skipped views above the final one whose notarized blocks still count."""
        return [
            view
            for view, certificate in self.notarized.items()
            if self.final.view < view < self.skipped_to
            and (not self.abandons or BlockId(view, certificate.digest) in self.adopted)
        ]

    def _between(self, parent: BlockId, view: int) -> range:
        """Return the views between a parent and its child that need a nullify certificate."""
        return range(max(parent.view + 1, self.skipped_to), view)

    def justifies(self, parent: BlockId, view: int) -> bool:
        """Return whether a block of `view` may follow `parent`."""
        return (
            parent.view >= self.final.view
            and self.certified(parent.view) == parent
            and all(between in self.nullified for between in self._between(parent, view))
            and all(old <= parent.view or old in self.nullified for old in self.before_skip())
        )

    def proofs(self, parent: BlockId, view: int, limit: int) -> tuple[Certificate, ...]:
        """Return up to `limit` certificates that show why a block of `view` may follow `parent`."""
        nullifications = [self.nullified[between] for between in self._between(parent, view)]
        notarization = self.notarized.get(parent.view)
        return ((notarization,) if notarization else ()) + tuple(nullifications[-(limit - 1) :])

    def first_gap(self, view: int) -> int | None:
        """Return the highest view below `view` that is neither notarized nor nullified, or None.

        The search stops at the highest notarized view, because the next block builds on it.
        """
        below = view - 1
        while below > max(self.final.view, self.skipped_to) and below not in self.notarized:
            if below not in self.nullified:
                return below
            below -= 1
        return None

    def missing_body(self) -> BlockId | None:
        """Return the highest block between the final one and a certified tip that has no body."""
        tips = [self.finalizing] if self.finalizing else []
        if self.notarized:
            tips.append(self.notarized[max(self.notarized)])
        if self.finalizing and self.finalizing.view < self.skipped_to:
            tips.reverse()  # its blocks may be lost for good
        for tip in tips:
            ref = BlockId(tip.view, tip.digest)
            while ref.view > self.final.view:
                body = self.bodies.get(ref)
                if body is None:
                    return ref
                ref = BlockId(body.parent_view, body.parent)
        return None

    def tick_of(self, ref: BlockId) -> int | None:
        """Return a block's tick, if its body is here."""
        if ref == self.final:
            return self.final_tick
        body = self.bodies.get(ref)
        return body.tick if body else None

    def adoptable(self) -> tuple[BlockId, ...]:
        """Return unadopted certified blocks whose parent is adopted, lowest view first."""
        return tuple(
            ref
            for ref in sorted(self.bodies, key=lambda ref: ref.view)
            if ref not in self.adopted
            and self.certified(ref.view) == ref
            and self.is_adopted(BlockId(self.bodies[ref].parent_view, self.bodies[ref].parent))
        )

    def is_adopted(self, ref: BlockId) -> bool:
        """Return whether the application knows the state after a block."""
        return ref == self.final or ref in self.adopted

    def path(self, tip: BlockId) -> tuple[BlockId, ...] | None:
        """Return the non-final blocks up to `tip`, oldest first, or None if a body is missing."""
        refs = []
        while tip.view > self.final.view:
            body = self.bodies.get(tip)
            if body is None:
                return None
            refs.append(tip)
            tip = BlockId(body.parent_view, body.parent)
        return tuple(reversed(refs)) if tip == self.final else None

    def drop_rejected(self, below: int, keep: Set[BlockId]) -> None:
        """Drop uncertified bodies of old views, so that Byzantine leaders cannot fill memory.

        Nothing is dropped while a block waits for its ancestors' bodies, which may be among them.
        """
        if self.finalizing is not None:
            return
        for ref in [ref for ref in self.bodies if ref.view < below]:
            if ref not in keep and self.certified(ref.view) != ref:
                del self.bodies[ref]

    def mark_final(self, ref: BlockId, tick: int) -> None:
        """Mark a block as final and drop the certificates and bodies below it."""
        self.final, self.final_tick = ref, tick
        if self.finalizing and self.finalizing.view <= ref.view:
            self.finalizing = None
        for table in (self.notarized, self.nullified):
            for view in [view for view in table if view < ref.view]:
                del table[view]
        for block_id in [block_id for block_id in self.bodies if block_id.view < ref.view]:
            del self.bodies[block_id]
        self.adopted = {block_id for block_id in self.adopted if block_id.view > ref.view}
