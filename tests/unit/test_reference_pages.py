"""Reference pages say what the code says; `--update` writes them again."""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support import pages

DOCS = Path(__file__).resolve().parents[2] / "docs"


@pytest.mark.parametrize("make", [pages.commands, pages.reasons, pages.metrics])
def test_a_page_is_what_the_code_says(
    make: Callable[[], str], request: pytest.FixtureRequest
) -> None:
    page = DOCS / f"{make.__name__}.md"
    if request.config.getoption("--update"):
        page.write_text(make())
    assert page.read_text() == make(), "run pytest tests/unit/test_reference_pages.py --update"
