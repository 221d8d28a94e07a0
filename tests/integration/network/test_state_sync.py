"""Whole keepers join, are restored and repair their index, on endpoints without old logs."""

import json

import pytest

from tests.support.figures import run_module

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p]


@pytest.mark.parametrize(
    ("events", "views"), [(20_000, 300), pytest.param(1_000_000, 20_000, marks=pytest.mark.long)]
)
def test_keepers_recover_on_an_aged_network(anvil_binary, tmp_path, record_property, events, views):
    module = "tests.support.virtual_devnet.recovery"
    output = run_module(module, tmp_path, events, views, timeout_s=900)
    results = json.loads(output.splitlines()[-1])
    record_property("seconds", results["seconds"])
    assert max(results["seconds"]) < 30, "in virtual time"
    assert results["endpoint"].removeprefix("http://") in results["report"]
    assert results["old_queries"] == 0
    assert results["owners"] >= 8, "the depositors from before the newcomer joined"
