"""The consensus page shows the rules of the code; `pytest --update` regenerates them."""

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from p2p.consensus import core, voting

PAGE = Path(__file__).parents[4] / "docs" / "explanation/consensus.md"


@pytest.mark.parametrize(
    ("name", "draw"), [("rules", core.rules_table), ("votes", voting.voting_table)]
)
def test_the_page_shows_the_rules_of_the_code(
    name: str, draw: Callable[[], str], request: pytest.FixtureRequest
) -> None:
    text = PAGE.read_text()
    place = re.compile(rf"(<!-- drawn: {name} -->\n).*?(<!-- end -->)", re.DOTALL)
    drawn = place.sub(lambda found: found[1] + draw() + found[2], text)
    assert place.search(text)
    if request.config.getoption("--update"):
        PAGE.write_text(drawn)
    assert drawn == text or request.config.getoption("--update"), "run pytest --update"
