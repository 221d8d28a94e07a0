"""One arena for all hostile tests: starting two processes costs more than most attacks."""

from collections.abc import Iterator

import pytest

from tests.support.p2p_testbed import AttackTarget


@pytest.fixture(scope="package")
def arena() -> Iterator[AttackTarget]:
    arena = AttackTarget()
    yield arena
    arena.stop()
