"""`keeper network verify` refuses older contracts, and names venues that share a pool."""

import json
from dataclasses import replace

import pytest
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.contracts import artifact
from keeper.contracts.releases import CHANGED_SINCE_6, artifact_name
from keeper.network.verify.founder import shared_pools
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from tests.support.releases.released_contracts import released_creation

CHAIN = ChainSpec(
    1, tuple((name, name[0].encode() * 20) for name in ("Bonds", "Committee", "Perps"))
)
SPEC = NetworkSpec(b"v" * 32, 0, 500, 1, (CHAIN,))


def test_venues_with_one_address_are_named():
    assert not list(shared_pools(SPEC))
    (text,) = shared_pools(replace(SPEC, chains=(CHAIN, replace(CHAIN, id=2))))
    assert "chains 1 and 2" in text


@pytest.mark.parametrize("version", [0, 4, 5])
@pytest.mark.parametrize("command", [["verify"], ["found", "--key=key", "--record=record"]])
def test_older_contracts_are_neither_proven_nor_founded(tmp_path, command, version):
    plan = str(tmp_path / "mine.toml")
    CliRunner().invoke(app, ["network", "new", plan, "--chain=1=http://127.0.0.1:9"])
    chain = replace(CHAIN, version=version)
    spec = replace(SPEC, chains=(chain,), parameters=Parameters.devnet([1]).encode())
    (tmp_path / "mine.json").write_text(json.dumps(spec.to_json()))
    done = CliRunner().invoke(app, ["network", *command, plan])
    assert done.exit_code == 1
    assert "does not prove their code" in done.output + str(done.exception)


UNCHANGED = "Committee Escrow Factory House Insurance Intents Snapshots Standby"


@pytest.mark.parametrize("name", sorted({*CHANGED_SINCE_6, *UNCHANGED.split()}))
def test_version_6_is_proven_with_its_released_creation_code(name):
    assert artifact(artifact_name(name, 6)).bytecode == released_creation(name, 6)
