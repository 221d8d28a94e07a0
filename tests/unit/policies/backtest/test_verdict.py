"""A verdict claims no more than its worlds show."""

import random
from statistics import fmean, stdev

import pytest

from policies.api import USD
from policies.backtest.comparison import PolicyComparison
from policies.backtest.verdict import MIN_WORLDS, Outcomes, World, interval_of


def comparison(**dollars) -> PolicyComparison:
    outcomes = tuple(
        Outcomes(name, tuple(one if isinstance(one, str) else round(one * USD) for one in values))
        for name, values in dollars.items()
    )
    worlds = tuple(World(10 + at, f"day {at}") for at in range(len(outcomes[0].by_world)))
    return PolicyComparison(worlds, outcomes)


def test_the_interval_of_a_symmetric_sample_is_students() -> None:
    low, high = interval_of([value * USD for value in range(1, 11)])
    assert (low / USD, high / USD) == pytest.approx((3.3341, 7.6659), abs=1e-3)


def test_the_interval_covers_a_heavy_tailed_mean_more_often_than_students() -> None:
    rng, mean = random.Random(1), 3.0802 * USD  # that of the lognormal distribution below
    samples = [[round(rng.lognormvariate(0, 1.5) * USD) for _ in range(30)] for _ in range(500)]
    covered = sum(low <= mean <= high for low, high in map(interval_of, samples))
    by_student = sum(abs(fmean(one) - mean) <= 2.045 * stdev(one) / 30**0.5 for one in samples)
    assert by_student < 425 < 445 < covered


def test_a_small_steady_gain_is_found_among_worlds_that_differ_widely() -> None:
    luck = [5, 9_000, 40, 700, 20_000, 3, 150, 80]
    result = comparison(old=luck, new=[one + 10 + at % 3 for at, one in enumerate(luck)])
    assert result.winner == "new"
    assert result.sentence.startswith("new is better than old: it earns $10.88 more per world (95")


def test_one_lucky_world_names_no_winner_and_the_worst_world_is_shown() -> None:
    result = comparison(lucky=[0, 0, 9_000, 0, 0, 0, 0, 0], steady=[9, 9, 9, 9, 50, 9, 9, 9])
    assert result.winner is None
    assert result.sentence.startswith("8 worlds cannot tell whether lucky is better than steady (")
    assert result.details() == ["lucky does worst against steady in world 14 (day 4)."]
    assert result.as_json()["differences"][0]["worst"] == -50 * USD


def test_too_few_worlds_give_no_interval() -> None:
    result = comparison(one=[9] * (MIN_WORLDS - 1), other=[1] * (MIN_WORLDS - 1))
    assert (result.winner, result.differences[0].interval) == (None, None)
    assert "needs 6 worlds" in str(result)


def test_policies_that_earn_the_same_are_said_to() -> None:
    result = comparison(one=range(9), other=range(9))
    assert result.winner is None
    assert "earned the same in each" in result.sentence


def test_among_many_equal_policies_a_difference_is_rarely_called_clear() -> None:
    rng, wrong = random.Random(2), 0
    for _ in range(100):
        result = comparison(**{name: [rng.gauss(0, 9) for _ in range(12)] for name in "abcdef"})
        wrong += any(difference.is_clear for difference in result.differences)
    assert wrong <= 8, "about 35 without the correction for 15 pairs"


def test_a_policy_that_beats_only_some_is_no_winner() -> None:
    result = comparison(a=[9, 12] * 4, b=[11, 9] * 4, c=[-90, -91] * 4)
    assert result.winner is None
    assert result.sentence.endswith(
        "whether a is better than b (about 560 would), but a is better than c."
    )


def test_a_policy_that_fails_in_a_world_is_shown_and_not_ranked() -> None:
    result = comparison(bold=[99] * 7 + ["exception: <KeyError>"], a=[5, 6] * 4, b=[1] * 8)
    assert result.winner == "a"
    assert result.sentence.endswith("; bold failed in 1 of 8 worlds and is not ranked.")
    assert "bold first failed in world 17 (day 7): exception: <KeyError>" in str(result)
    assert "&lt;KeyError&gt;" in result.page()
    bold = result.as_json()["policies"][0]
    assert (bold["mean"], bold["by_world"][-1], bold["faults"][0]["seed"]) == (None, None, 17)
    alone = comparison(bold=["exit"] * 8, a=[5] * 8)
    assert alone.winner is None
    assert "bold failed in 8 of 8 worlds" in alone.page()


def test_as_many_worlds_as_an_undecided_verdict_names_decide_it() -> None:
    gains = [30, -20, 25, -22, 10, -5, 14, -8]
    few = comparison(new=gains, old=[0] * 8)
    needed = few.leads[0].worlds_needed
    assert few.sentence.endswith(f"(about {needed} would).")
    for repeats, winner in ((needed // 8, "new"), (needed // 32, None)):
        assert comparison(new=gains * repeats, old=[0] * 8 * repeats).winner == winner
    assert "nor would 5,000" in comparison(new=[9, -9] * 4, old=[0] * 8).sentence
