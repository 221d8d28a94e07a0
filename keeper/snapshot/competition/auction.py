"""Decide which sealed bids enter an auction, as pure functions of agreed data.

A bidder gossips the hash of its bids (a commitment), and later the bids (the reveal's body).
Members report what they received in signed observations; at most f of them are Byzantine.

    f + 1 reports of a commitment ─▶ frozen        consensus, not a clock, excludes late bids
    f + 1 reports of its reveal   ─▶ its body must be attached to the proposal

keeper/common/formulas/second_price.py ranks the bids.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from keeper.snapshot.decisions import AttachedObservation

MAX_BIDDERS = 32
"""Maximum bidders per round.

Flood: each bidder locks a bond for two weeks. The smallest unlocked bonds are left out, without a
fine.
"""
MAX_REVEALS_PER_VIEW = 32
"""Maximum reveals attached per view: 70 kB, a quarter of a proposal. The rest follow later.

Flood: each reveal needs a bond and a place in its round. A delayed one costs no fine.
"""


@dataclass(frozen=True, slots=True)
class FrozenCommitments:
    """A round's commitments, sorted by bidder. `equivocations` made two different commitments."""

    commitments: tuple[tuple[bytes, bytes], ...]
    equivocations: tuple[tuple[bytes, bytes], ...]


def freeze(
    observed: Iterable[AttachedObservation], view: int, faults: int, eligible: Mapping[bytes, int]
) -> FrozenCommitments:
    """Return a round's commitments that f + 1 observers report, for the largest free bonds.

    Args:
        observed: the observations attached to the proposal.
        view: the round.
        faults: f.
        eligible: keepers that may bid, and their free bond.
    """
    reports = Counter(
        (seen.bidder, seen.commitment)
        for observation in observed
        for seen in observation.body.commitments
        if seen.view == view and seen.bidder in eligible
    )
    certified: dict[bytes, list[bytes]] = {}
    for (bidder, commitment), count in sorted(reports.items()):
        if count > faults:
            certified.setdefault(bidder, []).append(commitment)
    single = {bidder: seen[0] for bidder, seen in certified.items() if len(seen) == 1}
    largest = sorted(single, key=lambda bidder: (-eligible[bidder], bidder))[:MAX_BIDDERS]
    return FrozenCommitments(
        tuple((bidder, single[bidder]) for bidder in sorted(largest)),
        tuple((bidder, seen[0]) for bidder, seen in certified.items() if len(seen) > 1),
    )


def reported_reveals(
    observed: Iterable[AttachedObservation], commitments: Iterable[bytes], faults: int
) -> frozenset[bytes]:
    """Return those commitments whose reveals f + 1 observers hold."""
    known = frozenset(commitments)
    reports = Counter(
        reveal for observation in observed for reveal in observation.body.reveals if reveal in known
    )
    return frozenset(reveal for reveal, count in reports.items() if count > faults)
