"""A policy's files are also found in the home, and a member does not start without them."""

import pytest
from msgspec.structs import replace

from keeper.cli import run
from keeper.common.errors import ConfigError
from keeper.node.policy_runtime.control import PolicyControl
from keeper.settings import config
from keeper.settings.promotion import name_policy
from tests.unit.cli.home_commands import INIT, keeper


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    keeper(*INIT, str(home := tmp_path / "home"))
    (home / "network.json").touch()  # it is a member's home now
    return home


def configure(home, kind, name):
    name_policy(home, kind, name)
    return config.load(home)


def test_the_home_has_what_the_working_directory_lacks(home):
    settings = configure(home, "liquidation", "thrifty.py:Thrifty@thrifty.toml")
    (home / "thrifty.toml").write_text("share = 3")
    for folder in (home, home.parent):
        (folder / "thrifty.py").touch()
        spec = PolicyControl().configured_spec(settings, "liquidation")
        assert (spec.target, spec.config) == (f"{folder}/thrifty.py:Thrifty", {"share": 3})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "name", "cause"),
    [
        ("liquidation", "thrifty.py:Thrifty", "home/thrifty.py"),
        ("routing", "thrifty", "no policy 'thrifty' is installed"),
        ("liquidation", "liquidation@lost.toml", "lost.toml"),
    ],
)
def test_a_member_does_not_start_without_a_policy(home, kind, name, cause, monkeypatch):
    monkeypatch.setattr(run, "start_logging", lambda *_, **__: None)
    configure(home, kind, name)
    with pytest.raises(ConfigError, match=f"the {kind} policy cannot be loaded: .*{cause}"):
        run.run(home)


@pytest.mark.parametrize("kind", ["protection", "liquidation"])
def test_a_missing_policy_that_is_switched_off_is_left_out(home, kind):
    settings = replace(configure(home, kind, "gone.py:Gone"), modes={kind: "off"})
    assert kind not in PolicyControl().checked(settings).policies
