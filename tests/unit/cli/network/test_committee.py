"""`keeper network committee recover` restores a lost key share and its public files."""

import json
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from keeper.cli.network import committee
from keeper.common.errors import KeyFileError
from keeper.common.units import ChainId
from keeper.network.epoch.ceremony import load_share, save_share
from keeper.settings import home
from p2p.frost.keyfile import TEST_KDF_COST, save_key_share
from tests.support.signing.ceremony import Ceremonies
from tests.support.signing.committee_keys import KeyedCommittee

NAMES = ("share-1.key", "recovery-1.bin", "group-1.bin")


def run(*arguments: object) -> str:
    result = CliRunner().invoke(committee.app, [str(argument) for argument in arguments])
    if result.exception:
        raise result.exception
    return result.output


@pytest.mark.slow
def test_a_share_is_restored_with_its_public_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KEEPER_PASSWORD", "word")
    save_quickly = partial(save_key_share, cost=TEST_KDF_COST)
    folder, recovery = tmp_path / "home", tmp_path / "given.bin"
    urls = {ChainId(1): ("http://127.0.0.1:1",)}
    created = home.create(
        folder, None, urls, "word", mode="off", p2p_port=None, http_port=1, work=TEST_KDF_COST
    )
    net = Ceremonies(2, 3).run()
    member = replace(created, identity=net.seeds[0].reveal())
    monkeypatch.setattr("keeper.settings.keys.load", lambda *_: member)
    recovery.write_bytes(net.recovery().encode())
    arguments = ("recover", recovery, "--home", folder)
    for lost in (NAMES, NAMES[1:], NAMES[:1]):  # all, all but the share, the share alone
        for name in lost:
            (folder / "keys" / name).unlink(missing_ok=True)
        assert "the share of member 0 " in run(*arguments)
        assert {(folder / "keys" / name).stat().st_mode & 0o777 for name in NAMES} == {0o600}
        (row,) = json.loads(run("status", "--home", folder, "--json"))
        assert (row["member"], row["identifier"], row["record"]) == (0, 1, "sound")
        # Only the first share is written and read at the real cost, which is a second each time.
        monkeypatch.setattr("p2p.frost.keyfile.save_key_share", save_quickly)
    assert "recovery record can restore this share" in run("status", "--home", folder)
    (folder / "keys" / NAMES[0]).write_bytes(b"damaged")
    with pytest.raises(KeyFileError, match="never overwritten"):
        run(*arguments)


@pytest.mark.slow
def test_a_later_record_replaces_a_share_and_another_keys_record_is_kept(tmp_path, monkeypatch):
    net, given = KeyedCommittee(), tmp_path / "given.bin"
    settings = SimpleNamespace(keys=tmp_path, password=lambda: "word")
    monkeypatch.setattr("keeper.settings.config.load", lambda _: settings)
    monkeypatch.setattr("keeper.settings.keys.load", lambda *_: net.keys)
    monkeypatch.setattr("p2p.frost.keyfile.PRODUCTION_KDF_COST", TEST_KDF_COST)
    first = net.ceremony()
    second, other = net.ceremony(first), net.ceremony()
    save_share(tmp_path, 1, first[0], "word", TEST_KDF_COST)
    for generated in (second, other):
        given.write_bytes(generated[0][1].encode())
        run("recover", given, "--home", tmp_path)
        assert load_share(tmp_path, net.committee, "word") == second[0][0]
    assert (tmp_path / "recovery-1.copy-1.bin").read_bytes() == given.read_bytes()
