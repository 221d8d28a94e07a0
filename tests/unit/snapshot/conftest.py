"""Fixtures of the snapshot tests."""

import pytest

from tests.support.models.clearing import ClearingEnv


@pytest.fixture
def env():
    return ClearingEnv()
