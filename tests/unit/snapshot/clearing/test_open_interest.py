"""A pool backs no more open interest than the members' bonds can liquidate."""

import pytest

from keeper.contracts.records import perps
from keeper.contracts.records.bonds import BondStatus
from keeper.contracts.records.perps import AT_RISK_TOPIC
from keeper.margin.cover import PoolCover
from keeper.snapshot.clearing.open_interest import (
    liquidatable_value,
    usable_within_bonds,
    within_bonds,
)
from keeper.snapshot.competition.tasks.task import bond_lock
from tests.support.models.clearing import USD, A, B
from tests.support.models.logged_context import MEMBERS, PARAMETERS, WEI, bond, context, log

BOND = 3_000 * USD * WEI
BONDS = [bond(member, BOND) for member in MEMBERS]


def test_the_limit_is_the_value_whose_awards_lock_all_bonds():
    value = liquidatable_value(PARAMETERS, [BOND] * 4)
    assert (value, bond_lock(value, 0, PARAMETERS)) == (6_000_000 * USD, 4 * BOND)


@pytest.mark.parametrize(
    ("logs", "free", "allowed"),
    [
        (BONDS, 2_999_999, 2_999_999),
        (BONDS, 50_000_000, 3_000_000),  # at a gap of 50 %, this backs $6,000,000
        ([*BONDS, bond(b"\x99" * 20, 100 * BOND)], 50_000_000, 3_000_000),
        ([*BONDS, bond(MEMBERS[0], BOND, BondStatus.LEAVING)], 50_000_000, 2_250_000),
        ([], 50_000_000, 0),
    ],
    ids=["small pool", "large pool", "outsider", "leaving member", "no bond"],
)
def test_only_the_members_active_bonds_count(logs, free, allowed):
    assert within_bonds(context(*logs), B, free * USD, {}) == allowed * USD


def test_venues_share_the_limit_in_proportion_to_their_pools():
    view = context(*BONDS, covers={A: PoolCover(10_000_000 * USD, 0)})
    assert within_bonds(view, B, 20_000_000 * USD, {}) == 2_000_000 * USD
    assert (
        usable_within_bonds(
            view, B, 20_000_000 * USD, lambda at: perps.at_risk(at, view.tables[at.id])
        )
        == 3_000_000 * USD
    ), "the rate ignores it"


def test_a_new_pool_gets_only_what_the_other_venues_positions_leave():
    view = context(*BONDS, log(A, "Perps", [AT_RISK_TOPIC], 2_500_000 * USD))
    assert within_bonds(view, B, 20_000_000 * USD, {}) == 500_000 * USD


def test_a_new_pool_gets_only_what_the_other_venues_credits_leave():
    assert within_bonds(context(*BONDS), B, 20_000_000 * USD, {A: 2_700_000 * USD}) == 300_000 * USD
