"""Every command is part of a set-up of `scripts/bench defaults`, or has an excuse."""

import json
import lzma
import re
from collections import Counter
from itertools import chain

import pytest
import typer

from keeper.cli.main import app
from tests.support.faults.defaults.excuses import MOVES_NO_MONEY, TESTED
from tests.support.faults.defaults.set_ups import SET_UPS
from tests.support.faults.defaults.user import CLOSES, RECOVERY
from tests.support.generated.reference_pages import below
from tests.support.shared_data import ROOT, shared_path

FIRST_MINUTE_MS = 1_738_547_040_000


@pytest.mark.slow
def test_every_command_has_one_set_up_or_excuse():
    tree = below(typer.main.get_command(app), "keeper")
    commands = {
        name.removeprefix("keeper ") for name, one in tree if not hasattr(one, "list_commands")
    }
    lines = {step for set_up in SET_UPS for step in set_up.steps if isinstance(step, str)}
    typed = {name for name in commands if any(f"{line} ".startswith(f"{name} ") for line in lines)}
    classes = Counter(chain(typed, *MOVES_NO_MONEY.values(), *TESTED.values()))
    assert not commands - classes.keys(), "add a set-up or an excuse in support/faults/defaults"
    assert not classes.keys() - commands, "these commands do not exist"
    assert not [name for name, count in classes.items() if count > 1]


@pytest.mark.parametrize("test", TESTED)
def test_an_excuse_names_a_test_that_exists(test):
    file, _, name = test.partition("::")
    assert re.search(rf"(?m)^(async )?def {name}\(", (ROOT / "tests" / file).read_text())


def test_the_crash_has_the_recorded_closes():
    with lzma.open(shared_path("data/kraken_ETH_USD_2025-02-03.jsonl.xz")) as file:
        closes = [row[4] for row in map(json.loads, file) if row[0] >= FIRST_MINUTE_MS]
    assert closes[: len(CLOSES + RECOVERY)] == pytest.approx(CLOSES + RECOVERY, abs=0.5)
