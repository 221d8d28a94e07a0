"""More penalties are due at once than can wait for a place."""

from keeper.snapshot.competition import award, penalties
from tests.support.order_model import KEEPERS
from tests.support.standby_model import WINDOW_S, StandbyEnv


def test_no_penalty_is_dropped(monkeypatch):
    monkeypatch.setattr(award, "MAX_CHARGES", 1)
    monkeypatch.setattr(penalties, "MAX_PENALTIES_PER_VIEW", 1)
    env = StandbyEnv()
    for duty in [env.guarded({keeper: 0}, salt=keeper.rjust(32)) for keeper in KEEPERS]:
        env.request(duty.order)
    env.wait(WINDOW_S + 1)
    for _ in range(6):
        env.view()
    assert len({decision.fields[1] for decision in env.made("Penalty")}) == len(KEEPERS)


def test_no_duty_is_awarded_while_the_most_penalties_wait(monkeypatch):
    monkeypatch.setattr(award, "MAX_MERGED_CHARGES", 0)
    env = StandbyEnv()
    order = env.lock()
    env.view()
    env.bid([order], {KEEPERS[0]: 0})
    assert (len(env.standby.tasks), len(env.standby.roster.duties)) == (1, 0)
