"""The states of `scripts/bench reach`, its excuses, and the merging of its records."""

import json
import re

import pytest

from scripts.benches.reach import CHECKERS, read_records
from tests.support.faults.stories import STORIES
from tests.support.reach.excuses import CASES, HARMLESS, TESTED_ELSEWHERE
from tests.support.reach.states import all_states
from tests.support.shared_data import ROOT


def test_every_excuse_names_an_existing_state_once():
    groups = *HARMLESS.values(), *CASES.values(), *(one.states for one in TESTED_ELSEWHERE)
    excused = [state for states in groups for state in states]
    assert set(excused) - all_states() == set()
    assert len(excused) == len(set(excused))


@pytest.mark.parametrize("test", [excuse.test for excuse in TESTED_ELSEWHERE])
def test_every_excuse_names_an_existing_test(test):
    path, name = test.split("::")
    assert re.search(rf"^(async )?def {name}\(", (ROOT / path).read_text(), re.MULTILINE)


def test_every_case_names_a_checker_and_an_existing_story():
    for checker, *options in map(str.split, CASES):
        assert checker in CHECKERS
        assert checker != "faults" or options[options.index("--story") + 1] in STORIES


def test_the_venues_cancellations_are_found_and_none_of_its_refusals():
    reasons = ("feed unavailable", "beyond the price limit", "the position changed")
    found = {state for state in all_states() if state.startswith("cancellation")}
    assert found == {f"cancellation perps: {reason}" for reason in reasons}


def test_a_record_of_an_unknown_commit_counts_only_without_since(tmp_path, capsys):
    (tmp_path / "pairs.unknown").write_text("function Vault.exit\n")
    assert read_records(tmp_path, "") == {"function Vault.exit"}
    assert json.loads(capsys.readouterr().out)["value"] == 1
    assert read_records(tmp_path, "HEAD") == set()
    assert "since HEAD\n    pairs\n" in capsys.readouterr().err
