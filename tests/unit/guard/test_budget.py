"""What is left of a daily limit."""

from keeper.guard.budget import DailyBudget


def test_nothing_is_left_of_a_limit_that_was_lowered_below_its_use():
    assert DailyBudget(100, 30).after(20).left == 50
    assert DailyBudget(100, 130).left == 0


def test_a_retry_takes_the_place_of_its_own_sources_reverted_rescue_once():
    budget = DailyBudget(100, 120, {"here": 60, "there": 30})
    assert budget.retrying("other").left == 0
    assert budget.retrying("here").left == budget.retrying("here").retrying("here").left == 40
    assert budget.retrying("here", "there").left == 70
