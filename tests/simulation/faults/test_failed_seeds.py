"""Seeds on which a checker has failed. Each runs again in every release."""

import shlex
import tomllib
from pathlib import Path

import pytest

from tests.support.figures import lines_of

FAILED_SEEDS = tomllib.loads(Path(__file__).with_name("failed_seeds.toml").read_text())


@pytest.mark.long
@pytest.mark.anvil
@pytest.mark.usefixtures("anvil_binary")
@pytest.mark.parametrize("command", FAILED_SEEDS.values(), ids=FAILED_SEEDS)
def test_a_seed_that_failed_meets_all_goals(command):
    bench, *options = shlex.split(command)
    rows = lines_of(f"scripts.benches.{bench}", *options)
    assert rows
    assert [row for row in rows if row.get("ok") is False] == []
