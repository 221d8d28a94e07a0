"""A proposal says which of its changes reach no contract."""

import json
from unittest.mock import AsyncMock, Mock

from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.cli.network import parameters
from keeper.settings.parameters.json_format import to_json
from tests.support.models.statements import PARAMETERS


def test_a_proposal_warns_of_each_value_that_a_contract_keeps(monkeypatch, tmp_path):
    monkeypatch.setattr(
        parameters, "home_state", AsyncMock(return_value=Mock(parameters=PARAMETERS))
    )
    monkeypatch.setattr(parameters, "refused_proposal", lambda *_: None)
    monkeypatch.setattr(parameters.config, "load", Mock())
    proposed = to_json(PARAMETERS)
    for name in ("lane_rate", "outflow_retained_ppm", "hold_s"):
        proposed["breakers"][name] += 1
    proposed["liquidation"]["public_after_blocks"] += 1
    (file := tmp_path / "set.json").write_text(json.dumps(proposed))
    result = CliRunner().invoke(
        app, ["network", "parameters", "propose", str(file), "--dry", "--json"]
    )
    answer = json.loads(result.stdout)
    assert (len(answer["changes"]), len(answer["warnings"])) == (4, 3)
    assert "breakers.outflow_retained_ppm changes no contract" in result.stderr
    assert "set_outflow" in result.stderr
