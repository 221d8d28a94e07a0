"""The search shares its time, continues from its stored seeds, and pins each failure."""

import json
import subprocess
import tomllib
from collections import Counter

import psutil
import pytest

from scripts.searching.checkers import CHECKERS, Checker
from scripts.searching.schedule import CHANGED_SHARE, Progress, Schedule
from scripts.searching.search import FAILED_SEEDS, FIRST_SEED, PROGRESS, Search
from tests.support.shared_data import ROOT

BENCH = """#!/bin/sh
echo "$@" >>calls
case $1 in
  replayed) printf 'scripts/bench lives --seeds 7 --verbose\\n  paid twice\\n' >&2; exit 1 ;;
  crashing) exit 3 ;;
  endless) sleep 600 & wait ;;
esac
"""


def play(schedule, seconds_of, runs):
    """Return the time that each checker gets."""
    spent = Counter()
    for _ in range(runs):
        name = schedule.next(())
        schedule.charge(name, seconds_of[name], has_finished=True)
        spent[name] += seconds_of[name]
    return spent


def test_time_is_shared_whatever_a_run_takes_and_changed_packages_get_more():
    seconds_of = {"quick": 30, "slow": 300, "changed": 90}
    progress = {name: Progress(0, "old") for name in seconds_of}
    schedule = Schedule(progress, {"quick": "old", "slow": "old", "changed": "new"}, ())
    assert schedule.next(()) == "changed"
    spent = play(schedule, seconds_of, 2_000)
    assert spent["slow"] == pytest.approx(spent["quick"], rel=0.05)
    assert spent["changed"] == pytest.approx(CHANGED_SHARE * spent["quick"], rel=0.05)


def test_searches_of_one_run_take_the_checkers_in_turn():
    codes = dict.fromkeys("abc", "same")
    progress = {name: Progress(0, "same") for name in codes}
    for _ in range(6):
        play(Schedule(progress, codes, ()), dict.fromkeys(codes, 60), 1)
    assert [one.seed for one in progress.values()] == [2, 2, 2]


def test_a_checker_without_seeds_runs_once_for_each_change():
    progress = {"fixed": Progress(0)}
    schedule = Schedule(progress, {"fixed": "first"}, {"fixed"})
    play(schedule, {"fixed": 60}, 1)
    assert schedule.next(()) is None
    assert Schedule(progress, {"fixed": "first"}, {"fixed"}).next(()) is None
    assert Schedule(progress, {"fixed": "second"}, {"fixed"}).next(()) == "fixed"


def commit(root, text):
    (root / "rules").write_text(text)
    identity = "-c", "user.name=Test", "-c", "user.email=test@example.org"
    for words in (("init",), ("add", "rules"), (*identity, "commit", "-m", text)):
        subprocess.run(["git", *words], cwd=root, check=True, capture_output=True)


@pytest.fixture
def root(tmp_path):
    for path, text in {"scripts/bench": BENCH, PROGRESS: "{}", FAILED_SEEDS: ""}.items():
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(text)
    (tmp_path / "scripts/bench").chmod(0o755)
    commit(tmp_path, "first")
    return tmp_path


def searched(root, *names, seconds=600):
    """Return a search in which each checker has had one run."""
    checkers = {
        name: Checker(("rules",), lambda seed, name=name: f"{name} {seed}", is_fixed=True)
        for name in names
    }
    search = Search(root, checkers)
    search.run(seconds, workers=2)
    return search


def test_the_next_search_continues_with_the_next_seed(root):
    assert searched(root, "sound").failures == []
    commit(root, "second")
    searched(root, "sound")
    calls = (root / "calls").read_text().splitlines()
    assert calls == [f"sound {FIRST_SEED}", f"sound {FIRST_SEED + 1}"]
    assert (root / FAILED_SEEDS).read_text() == ""


def test_each_failure_is_pinned_once_with_its_run_and_its_replay(root):
    expected = {"lives --seeds 7", f"replayed {FIRST_SEED}", f"crashing {FIRST_SEED}"}
    assert set(searched(root, "replayed", "crashing", "sound").failures) == expected
    commit(root, "second")
    searched(root, "replayed")
    assert sorted(tomllib.loads((root / FAILED_SEEDS).read_text()).values()) == sorted(
        {*expected, f"replayed {FIRST_SEED + 1}"}
    )


@pytest.mark.slow
def test_the_deadline_ends_a_run_with_its_children_and_keeps_its_seed(root):
    search = searched(root, "endless", seconds=1)
    assert (search.finished, search.failures) == ({"endless": 0}, [])
    assert json.loads((root / PROGRESS).read_text())["endless"]["seed"] == FIRST_SEED
    left = [one for one in psutil.process_iter(["cwd"]) if one.info["cwd"] == str(root)]
    assert psutil.wait_procs(left, timeout=30)[1] == []


def test_every_checker_names_a_benchmark_and_folders_that_exist():
    for checker in CHECKERS.values():
        assert (ROOT / "scripts" / "benches" / f"{checker.arguments(0).split()[0]}.py").exists()
        assert all((ROOT / package).is_dir() for package in checker.packages)
