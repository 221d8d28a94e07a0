"""`keeper network approve` writes what the running member puts into its observations."""

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from keeper.chain.index.observation import MAX_APPROVALS
from keeper.cli.network.approve import app
from keeper.common.crypto.encrypted_file import TEST_KDF_COST
from keeper.common.timing.clock import CLOCK
from keeper.margin.feeds import exclusion_scope
from keeper.network.epoch import own_approvals
from keeper.network.epoch.own_approvals import FILE, LIFETIME_S, OwnApprovals
from keeper.settings import home as homes
from keeper.settings.parameters import Parameters
from keeper.snapshot.committee import approvals
from tests.support.models.clearing import ETH, NETWORK, A, B

KEEPER = b"\x12" * 20


@pytest.fixture
def home(tmp_path):
    spec = replace(NETWORK, parameters=Parameters.devnet([A, B]).encode())
    (tmp_path / "network.json").write_text(json.dumps(spec.to_json()))
    endpoints = dict.fromkeys((A, B), ("http://127.0.0.1:9",))
    options = {"mode": "off", "p2p_port": 1, "http_port": 2, "work": TEST_KDF_COST}
    place = tmp_path / "home", tmp_path / "network.json", endpoints
    homes.create(*place, "password", bootstrap=(), password_file=None, **options)
    return tmp_path / "home"


def approve(home, line):
    """Return the command's output, or its error."""
    done = CliRunner().invoke(app, [*line.split(), "--home", str(home)])
    return str(done.exception) if done.exit_code else done.output


def test_a_running_member_sees_each_approval_and_its_withdrawal(home):
    member = OwnApprovals(home)
    feed = next(feed for feed in NETWORK.chain(B).feeds if feed.market == ETH)
    for line, subjects in (
        (f"proposal 0x{'ab' * 32}", (b"\xab" * 32,)),
        (f"member 0x{KEEPER.hex()}", (approvals.admission(KEEPER),)),
        (f"removal 0x{KEEPER.hex()}", (approvals.removal(KEEPER),)),
        ("pause", (approvals.pause(A), approvals.pause(B))),
        (f"exclusion ETH-USD --chain {B}", (exclusion_scope(B, feed),)),
    ):
        approve(home, line)
        assert member.subjects() == subjects
        assert len(json.loads(approve(home, "list --json"))) == len(subjects)
        approve(home, f"{line} --withdraw")
        assert member.subjects() == ()


def test_a_removal_replaces_the_admission_of_the_same_keeper(home):
    for verb in ("member", "removal"):
        approve(home, f"{verb} 0x{KEEPER.hex()}")
    assert OwnApprovals(home).subjects() == (approvals.removal(KEEPER),)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("proposal 0x12", "not 32 bytes"),
        ("member bob", "ADDRESS"),
        ("pause --chain 5", "no chain 5"),
        (f"exclusion DOGE-USD --chain {A}", "no feed of DOGE-USD"),
        (f"exclusion ETH-USD --chain {A}", "the last feed of ETH-USD"),
    ],
)
def test_a_mistake_approves_nothing(home, line, error):
    approve(home, f"exclusion ETH-USD --chain {B}")
    assert error in approve(home, line)
    assert len(OwnApprovals(home).subjects()) == 1


def test_a_pause_neither_lapses_nor_makes_room_for_other_approvals(home, monkeypatch):
    own = OwnApprovals(home)
    own.add(approvals.pause(A), "", lapses=False)
    for number in range(MAX_APPROVALS):
        own.add(bytes([number]) * 32, "", lapses=True)
    assert (len(own.subjects()), bytes(32) in own.subjects()) == (MAX_APPROVALS, False)
    later = CLOCK.unix_s() + LIFETIME_S + 1
    monkeypatch.setattr(own_approvals, "CLOCK", SimpleNamespace(unix_s=lambda: later))
    assert own.subjects() == (approvals.pause(A),)


def test_a_damaged_file_stops_the_command_but_not_the_member(home):
    member = OwnApprovals(home)
    approve(home, f"pause --chain {A}")
    assert member.subjects()
    (home / FILE).unlink()
    (home / FILE).write_text('[{"subject": "AA==", "text": "", "until": 0}]')
    assert "cannot read the approvals" in approve(home, "pause")
    assert member.subjects() == (approvals.pause(A),)
