"""The table of attacks on the auctions is complete and names tests that exist."""

import ast
from itertools import takewhile
from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parents[3]
PAGE = Path(__file__).with_name("attacks.md")
HEAD = "| attack | answer | test | twin |"
WANTED = (
    *("shill second bid", "selective non-reveal", "late bid", "bond used twice"),
    *("chain", "epoch", "contract", "task", "withdraw while locked", "t−1 signatures"),
    *("unpaid price", "early rank", "healed account", "heal-then-sicken", "reorg"),
    *("copied calldata", "fee-on-transfer", "re-entrant", "bidding high", "sybil"),
    *("expired epoch", "against oneself", "cannot be filled", "fill by an outsider"),
)
"""The attacks that the protocol was designed against; the page may list more."""


def rows(text: str) -> list[list[str]]:
    """Return the cells of the table's rows."""
    lines = text[text.index(HEAD) :].splitlines()[2:]
    table = takewhile(lambda line: line.startswith("|"), lines)
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in table]


def names(path: Path) -> set[str]:
    """Return the tests of a file."""
    tree = ast.parse(path.read_text())
    kinds = (ast.FunctionDef, ast.AsyncFunctionDef)
    return {node.name for node in tree.body if isinstance(node, kinds)}


def faults(text: str) -> list[str]:
    """Return the faults of a page's attack table."""
    table = rows(text)
    attacks = " / ".join(row[0].lower() for row in table)
    problems = [f"no row about {attack}" for attack in WANTED if attack not in attacks]
    for attack, _, *tests in table:
        if tests[0] == tests[1]:
            problems.append(f"{attack}: the twin is the test itself; say `same`")
        for test in tests:
            if test == "same":
                continue
            file, _, name = test.strip("`").partition("::")
            path = TESTS / file
            if not path.is_file() or name not in names(path):
                problems.append(f"{attack}: no test {test}")
    return problems


@pytest.mark.slow
def test_every_attack_names_its_tests() -> None:
    assert faults(PAGE.read_text()) == []


@pytest.mark.slow
def test_the_check_notices_a_test_that_is_gone_and_an_attack_left_out() -> None:
    text = PAGE.read_text()
    assert faults(text.replace("test_copied_calldata", "test_copied")) != []
    assert faults(text.replace("| copied calldata |", "| something else |")) != []
