"""Delay the rebroadcast of other members' messages, and skip it when it is redundant.

A notarize vote accepts a block, and a finalize vote follows the block's notarize certificate. Up to
f members may be Byzantine.

    own messages, replies ─────────────────────────────▶ sent at once
    certificates, others' messages ── after a delay ───▶ sent to members that may still lack them

A rebroadcast can overtake a slow link, and reaches members that a Byzantine sender skipped. Usually
every member has received the original, so two thirds of a view's messages would be redundant.

A member has a certificate if it sent it or cast a vote that requires it, and has a block if it
voted for it. No member lacks a certificate once q + f members have sent us the same vote, because q
of them are honest and broadcast it. Byzantine members that try to split the committee keep the
count below that, so the evidence against them is always forwarded.
"""

import math
from collections import OrderedDict
from collections.abc import Sequence

from p2p.consensus.effects import Broadcast, Effect, Send
from p2p.types import Certificate, Committee, Kind, Message, Proposal, Vote
from p2p.wire import digest_of

REBROADCAST_DELAY_S = 0.1
"""Shorter than any message delay that consensus allows for, so the recipient votes in time."""
MAX_FACTS = 64
"""Number of (kind, view, block) entries remembered: about ten views."""

Fact = tuple[Kind | None, int, bytes]
"""Identifies a certificate by kind, view and digest, or a block if the kind is None."""


class Rebroadcaster:
    """Delays rebroadcasts and drops those that the recipient already has. It does no I/O.

    `now` can come from any monotonic clock.
    """

    def __init__(self, committee: Committee, me: int) -> None:
        self._committee, self._me = committee, me
        self._redundancy_threshold = committee.quorum + committee.faults
        self._voters: OrderedDict[Fact, set[int]] = OrderedDict()
        self._holders: OrderedDict[Fact, set[int]] = OrderedDict()
        self._delayed: list[tuple[float, Send, Fact]] = []

    @property
    def deadline(self) -> float:
        """Return the time at which the next delayed rebroadcast is due."""
        return self._delayed[0][0] if self._delayed else math.inf

    def on_message(self, member: int, message: Message) -> None:
        """Record what a message proves that its sender, which may be this member, already has."""
        match message:
            case Vote(kind=kind, view=view, digest=digest, signer=signer) if signer == member:
                self._add_member(self._voters, (kind, view, digest), member)
                if kind is Kind.NOTARIZE:
                    self._add_member(self._holders, (None, view, digest), member)
                elif kind is Kind.FINALIZE:
                    self._add_member(self._holders, (Kind.NOTARIZE, view, digest), member)
            case Certificate(kind=kind, view=view, digest=digest):
                self._add_member(self._holders, (kind, view, digest), member)
            case Proposal(view=view):
                digest = digest_of(message)
                self._add_member(self._holders, (None, view, digest), member)
                if message.signer == member:
                    self._add_member(self._voters, (Kind.NOTARIZE, view, digest), member)
            case _:
                return
        if self._delayed:
            self._delayed = [
                delayed for delayed in self._delayed if not self._is_known(*delayed[1:])
            ]

    @staticmethod
    def _add_member(facts: OrderedDict[Fact, set[int]], fact: Fact, member: int) -> None:
        members = facts.get(fact)
        if members is None:
            members = facts[fact] = set()
            if len(facts) > MAX_FACTS:
                facts.popitem(last=False)
        members.add(member)

    def _is_known(self, send: Send, fact: Fact) -> bool:
        """Return whether a member has this fact or will receive it from its signers."""
        return (
            send.member in self._holders.get(fact, ())
            or len(self._voters.get(fact, ())) >= self._redundancy_threshold
        )

    def delay(self, effects: Sequence[Effect], now: float) -> Sequence[Effect]:
        """Delay the rebroadcasts, and return the effects to perform now."""
        at_once: list[Effect] = []
        for effect in effects:
            fact = (
                self._rebroadcast_fact(effect.message)
                if isinstance(effect, Send | Broadcast)
                else None
            )
            if fact is None:
                at_once.append(effect)
                continue
            assert isinstance(effect, Send | Broadcast)
            others = [i for i in range(self._committee.size) if i != self._me]
            members = [effect.member] if isinstance(effect, Send) else others
            for member in members:
                send = Send(member, effect.message)
                if not self._is_known(send, fact):
                    self._delayed.append((now + REBROADCAST_DELAY_S, send, fact))
        return at_once

    def _rebroadcast_fact(self, message: Message) -> Fact | None:
        """Return the fact that a message rebroadcasts, or None for a message of our own."""
        match message:
            case Certificate(kind=kind, view=view, digest=digest):
                return kind, view, digest
            case Vote(kind=kind, view=view, digest=digest, signer=signer) if signer != self._me:
                return kind, view, digest
            case Proposal(view=view, signer=signer) if signer != self._me:
                return None, view, digest_of(message)
            case _:
                return None

    def due(self, now: float) -> Sequence[Effect]:
        """Return the rebroadcasts whose delay has passed."""
        ready = [send for at, send, _ in self._delayed if at <= now]
        self._delayed = [delayed for delayed in self._delayed if delayed[0] > now]
        return ready
