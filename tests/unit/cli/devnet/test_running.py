"""`keeper devnet up` says why it cannot continue a directory, and changes nothing in it."""

import socket

import msgspec
import pytest
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.devnet import control, saved
from keeper.devnet.chains import free_port
from keeper.devnet.cluster import DevBridge


@pytest.fixture
def stopped(tmp_path):
    """Return the setup of a stopped devnet whose chain was not saved."""
    setup = saved.Setup(
        {"scenario": "calm", "keepers": 1, "aave": False},
        (saved.SavedChain(31501, free_port(), 80, 256),),
        ((free_port(), free_port()),),
        DevBridge(bytes(32), free_port(), ()),
    )
    (tmp_path / control.SETUP).write_bytes(msgspec.json.encode(setup))
    return setup


def error_of(folder, *options):
    return CliRunner().invoke(app, ["devnet", "up", "--dir", str(folder), *options]).exception


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ("--aave -n 2 --keep", "started with another --keepers, --aave"),
        ("--scenario arena --keep", "started with another --scenario"),
        ("--prices day.csv", "started with another --prices"),
        ("--scenario calm", "cannot play its scenario again"),
        ("", "chain 31501 was not saved"),
        ("--scenario calm --keep -n 1", "chain 31501 was not saved"),
        ("--scenario idle --keep", "chain 31501 was not saved"),
    ],
)
def test_the_cause_and_a_way_to_start_anew_are_named(tmp_path, stopped, options, cause):
    error = error_of(tmp_path, *options.split())
    assert cause in str(error)
    assert f"rm -r {tmp_path}" in error.remedy
    assert [path.name for path in tmp_path.iterdir()] == [control.SETUP]


@pytest.mark.slow
def test_a_port_in_use_is_named(tmp_path, stopped):
    port = stopped.keepers[0][0]
    with socket.create_server(("127.0.0.1", port)):
        assert f"port {port}, which is in use" in str(error_of(tmp_path))


@pytest.mark.slow
def test_a_running_devnet_is_not_started_twice(tmp_path, stopped):
    with control.running(tmp_path):
        assert "a devnet is running in this directory" in str(error_of(tmp_path))


@pytest.mark.slow
def test_status_names_the_command_that_continues_a_devnet(tmp_path, stopped):
    control.write_chains(tmp_path, {}, ())
    error = CliRunner().invoke(app, ["devnet", "status", str(tmp_path)]).exception
    assert error.remedy == f"continue it: keeper devnet up --dir {tmp_path}"


@pytest.mark.slow
def test_the_removal_of_a_directory_without_a_devnet_is_not_advised(tmp_path):
    (tmp_path / "notes.txt").touch()
    assert error_of(tmp_path).remedy == "choose another --dir"
