"""The conditions that components report."""

from keeper.common.condition import Condition, State, bad, check, graded, ok, unknown

GRADES = ("gas", "little_gas", "slow")


def states(found: Condition) -> list[State]:
    return [condition.state for condition in graded(GRADES, found)]


def test_a_check_is_ok_only_without_a_cause() -> None:
    assert check("gas", "1", "") == ok("gas", "1")
    assert check("gas", "1", "it is empty") == bad("gas", "1", "it is empty")


def test_a_bad_grade_clears_the_worse_grades_and_leaves_the_milder_ones_open() -> None:
    assert states(bad("little_gas", "1", "it is low")) == [State.OK, State.BAD, State.UNKNOWN]


def test_all_grades_share_a_result_that_is_not_bad() -> None:
    assert states(ok("gas", "1")) == [State.OK] * 3
    assert states(unknown("gas", "1", "it is not read yet")) == [State.UNKNOWN] * 3
