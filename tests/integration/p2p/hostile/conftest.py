"""One test bed for all hostile tests: starting its processes costs more than most attacks."""

from collections.abc import Iterator

import pytest

from tests.support.peers.testbed import AttackTarget


@pytest.fixture(scope="package")
def arena(request: pytest.FixtureRequest) -> Iterator[AttackTarget]:
    arena = AttackTarget(timed=request.config.getoption("--latency"))
    yield arena
    arena.stop()
