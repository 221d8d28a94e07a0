"""The consensus page shows the rules of the code; `pytest --update` regenerates them."""

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from p2p.consensus.rules import RULES
from p2p.consensus.voting import VOTING_RULES, F, N, Z

PAGE = Path(__file__).parents[4] / "docs" / "explanation/consensus.md"


def rules_table() -> str:
    """Return the rules as a Markdown table."""
    rows = ["| | when | then |", "|---|---|---|"]
    rows += [f"| {rule.name} | {rule.when} | {rule.then} |" for rule in RULES]
    return "\n".join(rows) + "\n"


def voting_table() -> str:
    """Return `VOTING_RULES` as a Markdown table."""
    rows = ["| signed | then N | then Z | then F |", "|---|---|---|---|"]
    for signed in (N, Z, F):
        cells = " | ".join(VOTING_RULES[signed, kind].value for kind in (N, Z, F))
        rows.append(f"| {signed.name.lower()} | {cells} |")
    return "\n".join(rows) + "\n"


@pytest.mark.parametrize(("name", "draw"), [("rules", rules_table), ("votes", voting_table)])
def test_the_page_shows_the_rules_of_the_code(
    name: str, draw: Callable[[], str], request: pytest.FixtureRequest
) -> None:
    text = PAGE.read_text()
    place = re.compile(rf"(<!-- drawn: {name} -->\n).*?(<!-- end -->)", re.DOTALL)
    drawn = place.sub(lambda match: match[1] + draw() + match[2], text)
    assert place.search(text)
    if request.config.getoption("--update"):
        PAGE.write_text(drawn)
    assert drawn == text or request.config.getoption("--update"), "run pytest --update"
