"""More penalties are due at once than can wait for a place."""

from keeper.snapshot.competition import award, penalties
from tests.support.models.clearing import fields
from tests.support.models.orders import KEEPERS
from tests.support.models.standby import PENALTY, WINDOW_S, StandbyEnv


def test_no_penalty_is_dropped(monkeypatch):
    monkeypatch.setattr(penalties, "MAX_PENALTIES_PER_VIEW", 1)
    env = StandbyEnv()
    for duty in [env.guarded({keeper: 0}, salt=keeper.rjust(32)) for keeper in KEEPERS]:
        env.request(duty.order)
    env.wait(WINDOW_S + 1)
    env.pass_views(6)
    assert len({decision.fields[1] for decision in env.made("Penalty")}) == len(KEEPERS)


def test_no_duty_is_awarded_while_the_most_penalties_wait(monkeypatch):
    monkeypatch.setattr(award, "MAX_MERGED_CHARGES", 0)
    env = StandbyEnv()
    order = env.lock()
    env.view()
    env.bid([order], {KEEPERS[0]: 0})
    assert (len(env.standby.tasks), len(env.standby.roster.duties)) == (1, 0)


def test_a_keepers_penalties_beyond_those_of_one_view_are_added_up():
    """Each missed duty causes two penalties, with different beneficiaries."""
    env = StandbyEnv()
    orders = [env.lock() for _ in range(penalties.MAX_PENALTIES_PER_VIEW)]
    env.view()
    env.bid(orders, {KEEPERS[0]: 0})
    env.wait_for_notice()
    for order in orders:
        env.request(order)
    env.wait(WINDOW_S + 1)
    env.view()
    amounts = [fields(decision)[2] for decision in env.made("Penalty")]
    assert len(amounts) == penalties.MAX_PENALTIES_PER_VIEW
    assert sum(amounts) == len(orders) * env.wei(PENALTY)
