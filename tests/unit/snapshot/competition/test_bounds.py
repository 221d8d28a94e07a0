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
from tests.unit.snapshot.competition.widest_decisions import CHAINS, NARROW, WIDEST, WORD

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
