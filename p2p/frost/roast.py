"""Robust signing despite silent, late and Byzantine signers (ROAST, Ruffing et al. 2022, §4).

A coordinator needs FROST signature shares from t of the n members. An attempt asks one set of t.

    ready ── t are chosen ───────▶ attempt k ── all shares right ──▶ signature
      ▲                              │  │
      │  share arrived               │  └─ share wrong, or refused ──▶ excluded for good
      └──────────────────────────────┘
    a signer is pending until it answers, and joins no other attempt

A new attempt opens after the caller's timeout or when a culprit is found. A faulty member stays
pending or is excluded, so it disrupts only one attempt. n − t faulty members therefore cost at most
n − t + 1 attempts. Shares are verified individually only when an attempt is late or its sum is
invalid. A signer is ready if the coordinator holds an unused nonce commitment of it.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from p2p.frost.aggregate import Culprits, Signature, aggregate, verify_share
from p2p.frost.keys import GroupKey
from p2p.frost.nonces import CommitmentStore, PublishedNonce
from p2p.frost.round1 import sorted_commitments
from p2p.frost.round2 import SignatureShare, SigningPackage, SigningSession
from p2p.frost.suite import Identifier


@dataclass(frozen=True, slots=True)
class SigningAttempt:
    """One FROST session: its number, and each signer's nonce, ascending by signer."""

    number: int
    nonces: tuple[PublishedNonce, ...]

    @property
    def signers(self) -> tuple[Identifier, ...]:
        """The signers that are asked for a share."""
        return tuple(nonce.commitments.identifier for nonce in self.nonces)


@dataclass(slots=True)
class _OpenSession:
    attempt: SigningAttempt
    session: SigningSession
    shares: dict[Identifier, SignatureShare] = field(default_factory=dict)
    late: bool = False

    @property
    def missing(self) -> tuple[Identifier, ...]:
        return tuple(i for i in self.session.identifiers if i not in self.shares)


class Coordinator:
    """Collects the shares of one message.

    Invariants: a signer is pending in at most one attempt; an excluded signer is asked no more; at
    most n − t + 1 attempts are opened; a nonce is spent in one attempt.
    """

    def __init__(
        self,
        group: GroupKey,
        message: bytes,
        commitments: CommitmentStore,
        preference: Sequence[Identifier] = (),
    ) -> None:
        self._group, self._message, self._commitments = group, message, commitments
        rank = {identifier: position for position, identifier in enumerate(preference)}
        self._order = sorted(group.identifiers, key=lambda i: (rank.get(i, len(rank)), i))
        self._open: dict[int, _OpenSession] = {}
        self._pending: set[Identifier] = set()
        self.excluded: set[Identifier] = set()
        self.attempts_opened = 0
        self.signature: Signature | None = None

    def open_attempt(self) -> SigningAttempt | None:
        """Start an attempt with t ready signers, or return None if fewer are ready."""
        self._verify_late_shares()
        ready = [i for i in self._order if self._is_ready(i)][: self._group.min_signers]
        if len(ready) < self._group.min_signers or self.signature is not None:
            return None
        nonces = [nonce for i in sorted(ready) if (nonce := self._commitments.take(i)) is not None]
        package = SigningPackage(
            self._message, sorted_commitments([nonce.commitments for nonce in nonces])
        )
        attempt = SigningAttempt(self.attempts_opened, tuple(nonces))
        self.attempts_opened += 1
        try:
            session = SigningSession(self._group, package)
        except ValueError:  # a malicious signer made the commitments cancel out
            return None
        self._open[attempt.number] = _OpenSession(attempt, session)
        self._pending.update(ready)
        return attempt

    def _is_ready(self, identifier: Identifier) -> bool:
        idle = identifier not in self._pending and identifier not in self.excluded
        return idle and self._commitments.available(identifier) > 0

    def _verify_late_shares(self) -> None:
        """Check every share of attempts that did not finish in time."""
        for attempt in self._open.values():
            attempt.late = True
            for share in attempt.shares.values():
                if not verify_share(attempt.session, share):
                    self.excluded.add(share.identifier)

    def add_share(self, number: int, share: SignatureShare) -> Signature | Culprits | None:
        """Take a share; return the signature, newly found culprits, or None to go on waiting."""
        attempt, i = self._open.get(number), share.identifier
        if attempt is None or i not in attempt.missing or self.signature is not None:
            return None
        self._pending.discard(i)
        if attempt.late and not verify_share(attempt.session, share):
            self.excluded.add(i)
            return Culprits((i,))
        attempt.shares[i] = share
        if attempt.missing:
            return None
        result = aggregate(attempt.session, attempt.shares)
        if isinstance(result, Signature):
            self.signature = result
        else:
            self.excluded.update(result.identifiers)
        del self._open[number]
        return result

    def on_refusal(self, number: int, identifier: Identifier) -> bool:
        """Exclude a signer that refuses, and return whether it had been asked."""
        attempt = self._open.get(number)
        if attempt is None or identifier not in attempt.missing:
            return False
        self._pending.discard(identifier)
        self.excluded.add(identifier)
        return True

    @property
    def waiting(self) -> tuple[tuple[SigningAttempt, tuple[Identifier, ...]], ...]:
        """The open attempts, each with the signers that have not answered."""
        return tuple(
            (open_attempt.attempt, tuple(i for i in open_attempt.missing if i not in self.excluded))
            for open_attempt in self._open.values()
        )

    @property
    def is_blocked(self) -> bool:
        """Whether every open attempt includes an excluded signer and so cannot finish."""
        return all(
            self.excluded.intersection(open_attempt.session.identifiers)
            for open_attempt in self._open.values()
        )
