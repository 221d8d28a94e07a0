"""Run each exact case on both chains, because no clearing rule may depend on their order."""

import pytest

from tests.support.models.clearing_scene import Scene


@pytest.fixture(params=[(31_501, 31_502), (31_502, 31_501)], ids=["first", "second"])
def scene(request):
    return Scene(*request.param)
