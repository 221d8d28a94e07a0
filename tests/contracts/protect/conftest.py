"""One deployment per session, and a fresh copy of it per test."""

import pytest
import trio

from tests.support.guard.order_chain import OrderChain, deploy


@pytest.fixture(scope="session")
def deployment(anvil_binary):
    return trio.run(deploy, anvil_binary)


@pytest.fixture
def chain(deployment):
    return OrderChain(deployment)
