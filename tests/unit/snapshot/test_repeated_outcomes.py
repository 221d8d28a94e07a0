"""A flow's outcome, a curse and a pool's credit can need votes, so later views repeat them."""

from types import SimpleNamespace

import pytest

from keeper.contracts.leaves import BREAKER_CHANGE, CREDIT_LEAF, FLOW_OUTCOME
from keeper.contracts.records.positions import pool_account
from keeper.snapshot.decisions import Decision
from keeper.snapshot.outstanding import REPEAT_VIEWS, decisions_to_repeat
from tests.support.models.clearing import NETWORK, A, trader


def test_an_outstanding_outcome_is_repeated():
    fields = (bytes(32), 1, 0)
    leaf = FLOW_OUTCOME.leaf(NETWORK.id, 1, A, bytes(20), *fields)
    outcome = Decision(
        kind="FlowOutcome", chain=A, contract=bytes(20), key=b"", leaf=leaf, fields=fields, expiry=9
    )
    context = SimpleNamespace(
        network=NETWORK,
        epoch=1,
        view=REPEAT_VIEWS,
        outstanding=(outcome,),
    )
    assert decisions_to_repeat(context) == [outcome]


@pytest.mark.parametrize(("level", "count"), [(2, 0), (3, 1)])
def test_an_outstanding_curse_is_repeated(level, count):
    fields = (bytes(32), 2, level, 1, 0)
    leaf = BREAKER_CHANGE.leaf(NETWORK.id, 1, A, bytes(20), *fields)
    change = Decision("BreakerChange", A, bytes(20), b"", leaf, fields)
    context = SimpleNamespace(network=NETWORK, epoch=1, view=REPEAT_VIEWS, outstanding=(change,))
    assert decisions_to_repeat(context) == [change] * count


@pytest.mark.parametrize(
    ("is_pool", "limit", "count"), [(True, 30, 1), (True, 10, 0), (False, 30, 0)]
)
def test_a_credit_that_raises_a_pools_is_repeated(is_pool, limit, count):
    fields = (pool_account(NETWORK, A) if is_pool else trader(1), limit, 2, 9)
    leaf = CREDIT_LEAF.leaf(NETWORK.id, 1, A, bytes(20), *fields)
    credit = Decision("Credit", A, bytes(20), b"", leaf, fields)
    granted = b"".join(word.to_bytes(32, "big") for word in (10, 1, 9))
    context = SimpleNamespace(network=NETWORK, epoch=1, view=REPEAT_VIEWS, outstanding=(credit,))
    context.tables = {A: SimpleNamespace(get=lambda *_: granted)}
    assert decisions_to_repeat(context) == [credit] * count
