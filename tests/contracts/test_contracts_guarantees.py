"""The documentation lists each contract's guarantees and the tests that check them."""

import ast
from pathlib import Path

import pytest

from tests.contracts.contracts_page import NAMES, PAGE

TESTS = Path(__file__).resolve().parents[1]
BEGIN, END = "<!-- guarantees: begin -->\n", "\n<!-- guarantees: end -->"


def faults(text: str) -> list[str]:
    """Return the errors in the page's table."""
    lines = text[text.index(BEGIN) + len(BEGIN) : text.index(END)].splitlines()[2:]
    rows = [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]
    errors = [
        f"nothing about {name}" for name in sorted({*NAMES} - {"Repay"} - {r[0] for r in rows})
    ]
    for _, _, test in rows:
        file, _, name = test.strip("`").partition("::")
        path = TESTS / file
        tree = ast.parse(path.read_text()) if path.is_file() else ast.Module([], [])
        if name not in {
            node.name
            for node in tree.body
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        }:
            errors.append(f"no test {test}")
    return errors


def test_every_guarantee_names_an_existing_test() -> None:
    assert faults(PAGE.read_text()) == []


@pytest.mark.slow
def test_the_check_notices_a_test_that_is_gone() -> None:
    text = PAGE.read_text()
    assert faults(text.replace("::test_the_vault_owes", "::test_the_vault_has")) != []
    assert faults(text.replace("| Escrow | ", "| Vault | ")) != []
