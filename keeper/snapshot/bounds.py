"""How many decisions of a kind may be in flight, and who is answered first when not all can be.

kind ─▶ IN_FLIGHT ─▶ room        each kind has its own, so what one account asks for keeps no
                                 other kind out, and the sum is less than a book may hold
requests of strangers ─▶ drawn   by a hash of the view, so that nobody can choose to be first
"""

from collections.abc import Callable, Iterable, Mapping
from typing import TypeVar

from keeper.common.hashing import keccak
from keeper.snapshot.decisions import Context
from keeper.snapshot.state import MAX_OUTSTANDING

IN_FLIGHT: Mapping[str, int] = {
    "Transfer": 1_024,  # a venue that clears everybody at once
    "Release": 512,
    "Credit": 512,
    "Award": 512,  # with a life of a minute or two that is several liquidations a second
    "Attestation": 256,  # awards whose accounts healed
    "Penalty": 256,
    "FlowOutcome": 256,
    "Filled": 128,
    "Unfilled": 128,
    "BreakerChange": 128,
    "CommitteeChange": 32,  # one a chain
    "Revocation": 32,  # of a stolen key, one a chain
    "Stop": 64,
    "Stay": 256,  # who leaves with many accounts at once must not get one through
}
"""Kind of a decision → how many may be on their way."""
LOOKED_AT = 256
"""Requests of one kind that a view judges: a judgement costs a margin or two, 0.1 ms each."""
OF_ONE_ACCOUNT = 4
"""Answers of one kind that may be on their way for one account: who asks again and again waits."""

Asked = TypeVar("Asked")


def room(context: Context, kind: str, most: int) -> int:
    """Return how many decisions of a kind may be made now, at most `most`."""
    flying = sum(decision.kind == kind for decision in context.outstanding)
    free = MAX_OUTSTANDING - len(context.outstanding)
    return max(0, min(most, IN_FLIGHT[kind] - flying, free))


def drawn(
    context: Context, requests: Iterable[Asked], name: Callable[[Asked], bytes]
) -> list[Asked]:
    """Return requests in an order that nobody can choose: each view has another."""
    view = context.view.to_bytes(8, "big")
    return sorted(requests, key=lambda one: keccak(view + name(one)))
