"""The generated reference pages match the code; `--update` regenerates them."""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.generated import (
    contract_versions_page,
    parameters_page,
    python_pages,
    reference_pages,
)

DOCS = Path(__file__).resolve().parents[2] / "docs"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "make"),
    [
        ("cli", reference_pages.commands),
        ("reason-codes", reference_pages.reasons),
        ("metrics", reference_pages.metrics),
        ("alerts", reference_pages.alerts),
        ("http-api", reference_pages.http_api),
        ("contract-versions", contract_versions_page.contract_versions),
        ("parameters", parameters_page.parameters),
        ("policy-types", python_pages.policy_types),
        ("client-methods", python_pages.client_methods),
    ],
)
def test_a_generated_page_is_current(
    name: str, make: Callable[[], str], request: pytest.FixtureRequest
) -> None:
    page = DOCS / "reference" / f"{name}.md"
    if request.config.getoption("--update"):
        page.write_text(make())
    assert page.read_text() == make(), "run pytest tests/unit/test_reference_pages.py --update"
