"""`doctor --strict` fails for old contracts only if their defects lose funds."""

import pytest
from typer.testing import CliRunner

from keeper.cli import doctor
from keeper.cli.main import app
from keeper.network.doctor.releases import check_releases
from tests.support.released_contracts import released_code


@pytest.mark.parametrize(("version", "status"), [(5, 0), (1, 1)])
def test_only_a_defect_that_loses_funds_fails(monkeypatch, version, status):
    findings = list(check_releases(1, {"Perps": released_code("Perps", version)}, amsterdam=False))
    monkeypatch.setattr(doctor, "examine", lambda *_, **__: findings)
    done = CliRunner().invoke(app, ["doctor", "--strict", "--json"])
    assert (done.exit_code, "older contracts" in done.output) == (status, True)
