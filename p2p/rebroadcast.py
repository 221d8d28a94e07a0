"""What members say again of others, and when it can be left out.

    own words, answers ───────────────────────────────────────────────▶ sent at once
    certificates, what a signer told us ─┬─ to a far member ──────────▶ sent at once
                                         └─ to a near one ─ `HOLD_S` ─▶ sent if it may lack it

An echo beats a slow link, and reaches whom a liar left out. Where links are quick, everybody has
heard the signers themselves before an echo comes: two of three messages of a view say nothing new.

A member has a certificate if it sent it, or voted as only its holder does; a block if it voted for
it. Nobody lacks a certificate when q + f members told us the same vote: q of them are honest and
told everybody. Liars that could split the committee leave that number incomplete, so what proves
their guilt is always passed on.
"""

import math
from collections import OrderedDict
from collections.abc import Callable, Sequence

from p2p.consensus.effects import Broadcast, Effect, Send
from p2p.types import Certificate, Committee, Kind, Message, Proposal, Vote
from p2p.wire import digest_of

HOLD_S = 0.1
"""Less than the agreement's least bound on a message: whoever needs an echo still votes in time."""
NEAR_S = 0.01
"""Round trip of a near member. Farther ones gain milliseconds from an echo, near ones nothing."""
FACTS_HELD = 64
"""Votes remembered by kind, view and block: some ten views."""

Fact = tuple[Kind | None, int, bytes]
"""What can be known: a certificate by its kind, or a block (None), of a view."""


class Rebroadcaster:
    """Holds echoes back and drops what turns out to be known; pure, driven by a service.

    `now` is any clock that is never set back.
    """

    def __init__(self, committee: Committee, me: int, is_near: Callable[[int], bool]) -> None:
        """Start with nothing known; `is_near(member)` is asked for every echo."""
        self._committee, self._me, self._is_near = committee, me, is_near
        self._enough = committee.quorum + committee.faults
        self._voted: OrderedDict[Fact, set[int]] = OrderedDict()
        self._known: OrderedDict[Fact, set[int]] = OrderedDict()
        self._held: list[tuple[float, Send, Fact]] = []

    @property
    def deadline(self) -> float:
        """Return when `due` has something to say."""
        return self._held[0][0] if self._held else math.inf

    def heard(self, member: int, message: Message) -> None:
        """Note what a member, or this one, shows to know by saying this itself."""
        match message:
            case Vote(kind=kind, view=view, digest=digest, signer=signer) if signer == member:
                self._note(self._voted, (kind, view, digest), member)
                if kind is Kind.NOTARIZE:
                    self._note(self._known, (None, view, digest), member)
                elif kind is Kind.FINALIZE:
                    self._note(self._known, (Kind.NOTARIZE, view, digest), member)
            case Certificate(kind=kind, view=view, digest=digest):
                self._note(self._known, (kind, view, digest), member)
            case Proposal(view=view):
                digest = digest_of(message)
                self._note(self._known, (None, view, digest), member)
                if message.signer == member:
                    self._note(self._voted, (Kind.NOTARIZE, view, digest), member)
            case _:
                return
        if self._held:
            self._held = [held for held in self._held if not self._is_known(*held[1:])]

    @staticmethod
    def _note(facts: OrderedDict[Fact, set[int]], fact: Fact, member: int) -> None:
        members = facts.get(fact)
        if members is None:
            members = facts[fact] = set()
            if len(facts) > FACTS_HELD:
                facts.popitem(last=False)
        members.add(member)

    def _is_known(self, send: Send, fact: Fact) -> bool:
        """Return whether a member has this, or will hear it from its signers."""
        return (
            send.member in self._known.get(fact, ())
            or len(self._voted.get(fact, ())) >= self._enough
        )

    def hold(self, effects: Sequence[Effect], now: float) -> Sequence[Effect]:
        """Return what is to be done at once of the effects of a vote, a certificate or a block."""
        at_once: list[Effect] = []
        for effect in effects:
            fact = self._echoed(effect.message) if isinstance(effect, Send | Broadcast) else None
            if fact is None:
                at_once.append(effect)
                continue
            assert isinstance(effect, Send | Broadcast)
            others = [i for i in range(self._committee.size) if i != self._me]
            members = [effect.member] if isinstance(effect, Send) else others
            near = [member for member in members if self._is_near(member)]
            if not near:
                at_once.append(effect)
                continue
            at_once += [Send(far, effect.message) for far in members if far not in near]
            for member in near:
                echo = Send(member, effect.message)
                if not self._is_known(echo, fact):
                    self._held.append((now + HOLD_S, echo, fact))
        return at_once

    def _echoed(self, message: Message) -> Fact | None:
        """Return what a message says again, or None for a word of our own."""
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
        """Return the echoes that waited long enough."""
        ready = [echo for at, echo, _ in self._held if at <= now]
        self._held = [held for held in self._held if held[0] > now]
        return ready
