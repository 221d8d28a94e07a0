"""One arena for all hostile tests: starting two processes costs more than most attacks."""

from collections.abc import Iterator

import pytest

from tests.support.p2p_testbed import Testbed


@pytest.fixture(scope="package")
def arena() -> Iterator[Testbed]:
    arena = Testbed()
    yield arena
    arena.stop()
