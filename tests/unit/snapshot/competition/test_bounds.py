"""The decisions of all rules in one view always fit into one proposal."""

from keeper.common.units import ChainId
from keeper.network.epoch.member import rules
from keeper.snapshot.clearing import breakers, credit, exit_challenge, release, transfer, veto
from keeper.snapshot.competition import award, open_awards, payout, penalties
from keeper.snapshot.competition.auction import MAX_REVEALS_PER_VIEW
from keeper.snapshot.competition.bids import MAX_REVEAL_BYTES
from keeper.snapshot.decisions import Decision
from keeper.snapshot.derive import MAX_DECISIONS
from keeper.snapshot.header import DECISIONS_CODEC
from keeper.snapshot.settlement import attest, flow
from p2p.wire import MAX_PAYLOAD

Holds = tuple[tuple[bytes, int], ...]

CHAINS = 16
"""Bounds the committee changes, one per chain. No network has nearly this many chains."""
MAX_BY_RULE = {
    "breakers": breakers.MAX_PER_VIEW,
    "transfer": transfer.MAX_PER_VIEW,
    "payout": payout.MAX_PER_VIEW,
    "release": release.MAX_PER_VIEW,
    "credit": credit.MAX_PER_VIEW,
    "award": award.MAX_AWARDS_PER_VIEW
    + penalties.MAX_PENALTIES_PER_VIEW
    + open_awards.MAX_VOIDS_PER_VIEW,
    "flow": flow.MAX_PER_VIEW,
    "intent": attest.MAX_PER_VIEW,
    "committee": CHAINS,
    "stay": exit_challenge.MAX_PER_VIEW,
    "stop": veto.MAX_PER_VIEW,
}
"""Each rule's maximum number of decisions per view."""


def test_the_decisions_of_any_view_fit_into_a_proposal() -> None:
    # More decisions would fail an assertion in every keeper at once.
    assert {rule.name for rule in rules()} == set(MAX_BY_RULE)
    assert sum(MAX_BY_RULE.values()) <= MAX_DECISIONS


def test_credits_take_only_the_places_of_payments_that_are_decided_before_them() -> None:
    names, payments = [rule.name for rule in rules()], {"transfer", "payout", "release"}
    assert payments <= set(names[: names.index("credit")])
    assert sum(MAX_BY_RULE[name] for name in payments) == credit.PAYMENTS_PER_VIEW


WIDE, NARROW, WORD = 2**128 - 1, 2**64 - 1, bytes(32)
HELD = ((WORD, 2**63),)
WIDEST: dict[str, tuple[str, tuple[int | bytes | tuple[bytes, ...], ...], Holds]] = {
    "breakers": ("BreakerChange", (WORD, 5, 5, NARROW, NARROW), ()),
    "transfer": ("Transfer", (WORD, WORD, bytes(20), WIDE, NARROW, NARROW), HELD * 2),
    "payout": ("Transfer", (WORD, WORD, bytes(20), WIDE, NARROW, NARROW), HELD * 2),
    "release": ("Release", (WORD, bytes(20), WIDE, bytes(20), NARROW, NARROW), HELD),
    "credit": ("Credit", (WORD, WIDE, NARROW, NARROW), HELD),
    "award": (
        "Award",
        (
            *(WORD, WORD, bytes(20), WORD, WIDE, WIDE, (bytes(20),) * 4),
            *(NARROW, NARROW, NARROW, NARROW, WIDE),
        ),
        (),
    ),
    "flow": ("FlowOutcome", (WORD, 2), ()),
    "intent": ("StandbyClaim", (WORD, bytes(20), WIDE, WIDE), ()),
    "committee": ("CommitteeChange", (NARROW, 2**256 - 1, WORD, WORD, NARROW), ()),
    "stay": ("Stay", (NARROW, bytes(20), WORD, 1, NARROW, 0), ()),
    "stop": ("Stop", (WORD, WORD, bytes(20), WIDE, NARROW, NARROW), ()),
}
"""Each rule's largest decision in bytes."""
KEYS = {"breakers": 49, "release": 60, "intent": 52}
"""Bytes of a decision's key, where they are more than a chain and 32 bytes."""


def test_the_largest_payload_is_one_that_a_frame_carries() -> None:
    assert set(WIDEST) == set(MAX_BY_RULE)
    rows = 0
    for name, (kind, values, holds) in WIDEST.items():
        key = bytes(KEYS.get(name, 40))
        widest = Decision(kind, ChainId(NARROW), bytes(20), key, WORD, values, NARROW, holds)
        rows += MAX_BY_RULE[name] * len(DECISIONS_CODEC.encode((widest,)))
    bodies = MAX_REVEALS_PER_VIEW * MAX_REVEAL_BYTES
    header = 4_096  # sixteen chains in the cut
    assert rows + bodies + header <= MAX_PAYLOAD
