"""The names of a decision's fields are those of its leaf."""

import pytest

from keeper.contracts import leaves
from keeper.snapshot import decision_fields
from keeper.snapshot.decision_fields import fields_of, payment_of
from keeper.snapshot.decisions import Decision

KINDS = (
    *(leaves.CREDIT_LEAF, leaves.HEARTBEAT_LEAF, leaves.RELEASE_LEAF, leaves.TRANSFER_LEAF),
    *(leaves.AWARD_V1_LEAF, leaves.PENALTY_LEAF, leaves.BREAKER_CHANGE, leaves.FLOW_OUTCOME),
)


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name)
def test_each_name_reads_the_field_that_the_contract_declares(kind):
    names = tuple("account" if name == "source" else name for name in kind.names)
    decision = Decision(kind.name, 1, b"", b"", b"", names)
    fields = fields_of(decision, getattr(decision_fields, f"{kind.name}Fields"))
    assert tuple(getattr(fields, name) for name in names) == names


def test_a_decision_cannot_be_read_as_another_kind():
    with pytest.raises(AssertionError, match="a Credit has no TransferFields"):
        payment_of(Decision("Credit", 1, b"", b"", b"", (b"", 1, 2, 3)))
