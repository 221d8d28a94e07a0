"""Exact cases of the bonuses that a pool refunds after a deleveraging."""

from dataclasses import replace

import pytest

from keeper.contracts.records.positions import pool_account
from keeper.snapshot.clearing.deleveraging_refunds import refund_entries
from keeper.snapshot.competition.state import AwardState
from keeper.snapshot.decisions import Decision
from tests.support.models.auction_cases import (
    NETWORK,
    OWNER,
    C,
    award_of,
    task_of,
    view_of,
    with_execution,
)
from tests.support.models.clearing import A, B, address


def refunds(pool=B, logged_on=B, kind="Award", is_new=True, **changes):
    """Return the entries for a close on chain B, for which the venue took 777 µUSD."""
    task = task_of(100, pool=pool)
    award, key = award_of(task), task.id if is_new else bytes(32)
    context = view_of(
        executed=(Decision(kind, B, address(B, "Awards"), key, award.leaf, ()),),
        previous_states={"award": AwardState(awards=(award,)).encode()},
        **changes,
    )
    logged = replace(award, task=task_of(100, logged_on, id=task.id))
    return list(refund_entries(with_execution(context, logged, bonus=777)))


@pytest.mark.parametrize("pool", [B, C], ids=["own venue", "other side of a hedge"])
def test_the_pool_that_needed_a_close_refunds_its_bonus(pool):
    venue = address(pool, "Perps")
    assert refunds(pool) == [
        ((pool, venue, OWNER), -777),
        ((pool, venue, pool_account(NETWORK, pool)), 777),
    ]


@pytest.mark.parametrize(
    "changes",
    [
        {"pool": 0},
        {"logged_on": A},
        {"logged_on": C},
        {"kind": "Attestation"},
        {"kind": "Penalty"},
        {"is_new": False},
    ],
    ids=str,
)
def test_only_a_new_deleveraging_on_the_tasks_own_chain_is_refunded(changes):
    assert refunds(**changes) == []
