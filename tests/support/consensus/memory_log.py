"""A consensus log in memory. It passes the same tests as the keeper's `StoreLog`."""

from collections.abc import Sequence

from p2p.consensus.voting import Evidence
from p2p.consensus.wal import (
    HISTORY_VIEWS,
    PRUNE_EVERY,
    Final,
    OpenedLog,
    Record,
    Restored,
    has_space_for,
)
from p2p.types import Certificate, Kind, Proposal, Vote
from p2p.wire import digest_of


class MemoryLog:
    """A log for simulations: what was written survives a simulated crash of the core."""

    def __init__(self, history_views: int = HISTORY_VIEWS) -> None:
        self._history_views = history_views
        self._opened: set[bytes] = set()
        self._votes: dict[tuple[int, int], dict[Kind, Vote]] = {}
        self._proposals: dict[tuple[int, int, bytes], Proposal] = {}
        self._certificates: dict[tuple[int, int, Kind], Certificate] = {}
        self._finals: dict[tuple[int, int], Final] = {}
        self._evidence: list[Evidence] = []

    def write(self, records: Sequence[Record]) -> None:
        for record in records:
            match record:
                case OpenedLog():
                    self._opened.add(record.config)
                case Vote():
                    by_kind = self._votes.setdefault((record.epoch, record.view), {})
                    by_kind.setdefault(record.kind, record)
                case Proposal():
                    key = (record.epoch, record.view, digest_of(record))
                    self._proposals.setdefault(key, record)
                case Certificate():
                    certificate_key = (record.epoch, record.view, record.kind)
                    self._certificates.setdefault(certificate_key, record)
                case Final():
                    self._finals[record.epoch, record.view] = record
                    if record.view % PRUNE_EVERY == 0 and len(self._finals) > self._history_views:
                        self._prune(sorted(self._finals)[-self._history_views - 1][1])
                case Evidence():
                    if has_space_for(record, self._evidence):
                        self._evidence.append(record)

    def _prune(self, below: int) -> None:
        self._votes = {k: v for k, v in self._votes.items() if k[1] >= below}
        self._finals = {k: v for k, v in self._finals.items() if k[1] >= below}
        self._proposals = {k: v for k, v in self._proposals.items() if k[1] >= below}
        self._certificates = {k: v for k, v in self._certificates.items() if k[1] >= below}

    def restore(self, epoch: int, config: bytes) -> Restored:
        """Return the stored state of an epoch."""
        final = max(
            (f for (e, _), f in self._finals.items() if e == epoch),
            key=lambda f: f.view,
            default=None,
        )
        after = final.view if final else 0
        tick = self._proposals[epoch, final.view, final.digest].tick if final else 0
        return Restored(
            config in self._opened,
            tuple(
                vote
                for (e, view), by_kind in sorted(self._votes.items())
                if e == epoch and view >= after
                for vote in by_kind.values()
            ),
            tuple(
                self._proposals[key]
                for key in sorted(self._proposals)
                if key[0] == epoch and key[1] > after
            ),
            tuple(
                self._certificates[key]
                for key in sorted(self._certificates)
                if key[0] == epoch and key[1] >= after
            ),
            final,
            tick,
        )

    def proposal(self, epoch: int, view: int, digest: bytes) -> Proposal | None:
        """Return a block's body."""
        return self._proposals.get((epoch, view, digest))

    def certificate(self, epoch: int, kind: Kind, view: int) -> Certificate | None:
        return self._certificates.get((epoch, view, kind))

    def votes(self, epoch: int, view: int) -> tuple[Vote, ...]:
        by_kind = self._votes.get((epoch, view), {})
        return tuple(by_kind[kind] for kind in Kind if kind in by_kind)

    def finals(self, epoch: int, from_view: int, limit: int) -> tuple[Final, ...]:
        """Return final blocks after a view, oldest first."""
        views = sorted(v for e, v in self._finals if e == epoch and v > from_view)
        return tuple(self._finals[epoch, view] for view in views[:limit])

    def evidence(self) -> tuple[Evidence, ...]:
        """Return all stored evidence, oldest first."""
        return tuple(self._evidence)
