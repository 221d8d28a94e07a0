"""Settings of all unit tests."""

import pytest
import structlog
from structlog.dev import ConsoleRenderer, plain_traceback


@pytest.fixture(autouse=True, scope="session")
def _plain_tracebacks() -> None:
    """Log tracebacks without rich, as the commands do. It takes up to a second for each."""
    *first, _ = structlog.get_config()["processors"]
    renderer = ConsoleRenderer(colors=False, exception_formatter=plain_traceback)
    structlog.configure(processors=[*first, renderer])
