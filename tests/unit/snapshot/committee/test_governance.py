"""Exact cases of when a proposal takes effect."""

import pytest

from keeper.common.hashing import abi_encode
from keeper.snapshot.committee import governance
from keeper.snapshot.committee.governance import PROPOSED_TOPIC, GovernanceState
from tests.support.models.clearing import USD, A
from tests.support.models.logged_context import DAY, HOUR, NOW, PARAMETERS, context, log, tuned
from tests.support.models.orders import CURRENT

CHANGED = tuned("competition", lock_minimum=11 * USD)
NO_PROPOSAL = GovernanceState()


def advance(raw, age=0, state=NO_PROPOSAL, is_approved=True):
    carried = (governance.digest_of_proposal(NOW, raw),) if is_approved else ()
    event = log(A, "Breaker", [PROPOSED_TOPIC], abi_encode(["uint64", "bytes"], [NOW, raw]))
    return governance.advance(state, CURRENT, context(event).tables, NOW + age, PARAMETERS, carried)


@pytest.mark.parametrize(
    ("age", "expected", "is_refused"),
    [
        (3 * DAY - 1, PARAMETERS, False),
        (3 * DAY, CHANGED, False),
        (3 * DAY + 6 * HOUR, CHANGED, False),
        (3 * DAY + 6 * HOUR + 1, PARAMETERS, True),
    ],
)
def test_a_proposal_is_adopted_in_the_six_hours_after_three_days(age, expected, is_refused):
    state = advance(CHANGED.encode(), age)
    assert governance.in_force(PARAMETERS, state) == expected
    assert bool(state.why) is is_refused
    assert (governance.digest_of(b"first", state) == b"first") == (expected == PARAMETERS)


@pytest.mark.parametrize(
    "raw",
    [b"junk", tuned("competition", lock_minimum=11 * USD + 1).encode()],
    ids=["junk", "more than a tenth"],
)
def test_a_refused_proposal_is_judged_once(raw):
    state = advance(raw, 3 * DAY, GovernanceState(settled=b"\xff" * 32))
    assert (state.adopted, bool(state.why)) == (b"", True)
    assert advance(raw, 9 * DAY, state) == state
    assert advance(b"", 3 * DAY, state).why == state.why


def test_a_proposal_without_a_quorums_approval_waits_and_then_expires():
    assert advance(CHANGED.encode(), 3 * DAY + 6 * HOUR, is_approved=False) == NO_PROPOSAL
    after = advance(CHANGED.encode(), 4 * DAY, is_approved=False)
    assert (after.adopted, after.why) == (b"", "no quorum approved it")


@pytest.mark.parametrize("data", [(), (NOW, 64, 2**254)])
def test_a_malformed_record_is_no_proposal(data):
    tables = context(log(A, "Breaker", [PROPOSED_TOPIC], *data)).tables
    assert governance.proposal(CURRENT, tables) is None
    assert governance.proposal(CURRENT, {}) is None
