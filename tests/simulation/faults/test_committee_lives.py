"""Lives of a committee. They replace the system clocks, so each runs in its own process."""

import pytest

from tests.support.committee_lives.plan import Event, Mishap, Plan
from tests.support.figures import figures_of


def test_any_twenty_seeds_in_a_row_have_every_change_and_mishap():
    plans = [Plan.of(seed) for seed in range(7, 27)]
    assert {event for plan in plans for event in plan.events} == set(Event)
    assert {plan.mishap for plan in plans} == {None, *Mishap}
    forgotten = Mishap.ALL_RESTORE, Mishap.ALL_RESTORE_LATE
    assert len({(plan.mishap, plan.is_harder) for plan in plans if plan.mishap in forgotten}) == 4


@pytest.mark.long
@pytest.mark.anvil
@pytest.mark.usefixtures("anvil_binary")
@pytest.mark.parametrize(
    ("seed", "reached"),
    [(5, "advice_followed"), (6, "kills_before_seal"), (2, "upgrades")],
    ids=["a forgotten key", "a view without a seal", "an old share after an upgrade"],
)
def test_a_life_has_no_violation(seed, reached):
    figures = figures_of("scripts.benches.committee_lives", f"--seeds={seed}")
    assert figures[f"committee_lives_{reached}"] >= 1
