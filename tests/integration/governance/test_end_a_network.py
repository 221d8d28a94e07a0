"""The commands of docs/how-to/end-a-network.md bring everybody's money to their wallets.

The long tests have four members, 16 minutes to finality, and a lender of $3 million.
"""

import pytest

from tests.support.figures import lines_of

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p, pytest.mark.usefixtures("anvil_binary")]

LENT_USD = 3_000_000


def play(story, members=4, final_s=960, lent_usd=LENT_USD):
    (seen,) = lines_of("tests.support.wind_down.stories", story, members, final_s, lent_usd)
    return seen


def assert_all_is_paid(seen, lent_usd):
    assert all(abs(dollars) < 1 for dollars in seen["left_usd"].values()), seen
    assert seen["lender_usd"] >= lent_usd
    assert seen["exit_share"] == seen["bonds_returned"] == 1


def test_every_command_of_the_page_does_its_job():
    seen = play("end", members=1, final_s=60, lent_usd=60_000)
    assert seen["not_run"] == []
    assert_all_is_paid(seen, 60_000)


@pytest.mark.long
def test_a_large_lender_is_paid_as_scheduled_and_delays_no_small_withdrawal():
    seen = play("end")
    assert_all_is_paid(seen, LENT_USD)
    assert seen["taken_s"] == pytest.approx(seen["shown_s"], rel=0.2)
    assert seen["small_s"] <= 60


@pytest.mark.long
def test_nobody_gains_when_all_members_return_to_old_backups():
    seen = play("old_backups")
    assert seen["age_s"] >= 3_600
    assert seen["lost_decisions"] >= 1
    for party, dollars in seen["change_usd"].items():
        discount = seen["discount_usd"] if party == "loser" else 0  # the rules return it
        assert dollars <= 0.99 + discount, party
    assert seen["stolen"] == 0


@pytest.mark.long
def test_a_distant_member_earns_as_much_as_a_near_one():
    seen = play("distance")
    assert seen["round_trip_ms"] >= 299
    assert seen["rewards_share"] >= 0.95


@pytest.mark.long
def test_neither_a_late_lender_nor_a_hedged_owner_gains_from_a_retired_feed():
    seen = play("retired_feed")
    assert seen["newcomer_usd"] <= 0
    assert seen["owner_usd"] <= 0
