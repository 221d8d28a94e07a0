"""`keeper network committee` between processes: one key, or the missing member's name."""

import json
import os
import re
import subprocess
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from keeper.cli.network.committee import app
from keeper.common.errors import ConfigError, KeyFileError
from keeper.network.epoch import key_files
from keeper.network.epoch.committee_files import Card, CeremonyPlan
from keeper.settings import home, keys
from p2p.frost import keyfile
from p2p.frost.keys import KeyShare
from tests.support import commands
from tests.support.models.clearing import NETWORK
from tests.support.peers.ports import free_ports
from tests.support.shared_data import ROOT

PASSWORD = "only a test"


def make_home(folder: Path, index: int, port: int) -> Path:
    (folder / "network.json").write_text(json.dumps(NETWORK.to_json()))
    (folder / "password").write_text(PASSWORD)
    place = folder / f"home{index}"
    home.create(
        place,
        folder / "network.json",
        {chain.id: ("http://127.0.0.1:1",) for chain in NETWORK.chains},
        PASSWORD,
        mode="shadow",
        p2p_port=port,
        http_port=port + 1,
        password_file=folder / "password",
        work=keyfile.TEST_KDF_COST,
    )
    return place


def start(*arguments: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-m", "keeper", "network", "committee", *arguments],
        cwd=ROOT,
        env={**os.environ, "NO_COLOR": "1", "COLUMNS": "200"},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


keeper = partial(commands.keeper, app=app)


@pytest.fixture(scope="module")
def homes(tmp_path_factory: pytest.TempPathFactory) -> list[Path]:
    folder = tmp_path_factory.mktemp("committee")
    return [make_home(folder, i, port) for i, port in enumerate(free_ports(3))]


def address(place: Path) -> str:
    match = re.search(r'listen = "([^"]+)"', (place / "keeper.toml").read_text())
    assert match is not None
    return match[1]


@pytest.mark.libp2p
def test_operators_generate_one_key_and_never_overwrite_it(homes: list[Path]) -> None:
    folder = homes[0].parent
    cards = [folder / f"card{i}.json" for i in range(3)]
    for place, card in zip(homes, cards, strict=True):
        card_options = ["--address", address(place), "--out", str(card)]
        keeper("card", "--home", str(place), *card_options)
    plan_file = folder / "committee.json"
    arguments = [*map(str, cards), "--home", str(homes[0]), "--out", str(plan_file), "--json"]
    config = json.loads(keeper("create", *arguments))["config"]

    def accept(place: Path, wait: int) -> subprocess.Popen[str]:
        options = ["--config", config, "--wait", str(wait), "--quick-keys"]
        return start("accept", str(plan_file), "--home", str(place), *options, "--json")

    # a lone operator learns which members are missing, and no key is generated
    process = accept(homes[0], 5)
    _, err = process.communicate(timeout=90)
    assert process.returncode == 1
    assert "hello: waiting for member" in err
    for missing in (1, 2):
        assert f"{CeremonyPlan.load(plan_file).name_of(missing)} sent nothing" in err
    assert not list(folder.glob("home*/keys/share-*"))

    processes = [accept(place, 60) for place in homes]
    reports: list[dict[str, Any]] = []
    for process in processes:
        out, err = process.communicate(timeout=120)
        assert process.returncode == 0, err
        reports.append(json.loads(out))
    assert len({row["group_key"] for row in reports}) == 1
    assert {row["signers"] for row in reports} == {"2 of 3"}
    assert [row["member"] for row in reports] == [0, 1, 2]

    with pytest.raises(KeyFileError, match="never overwritten"):
        keeper("accept", str(plan_file), "--home", str(homes[0]), "--config", config)
    with pytest.raises(ConfigError, match="one of them differs"):
        keeper("accept", str(plan_file), "--home", str(homes[0]), "--config", "0x" + "11" * 32)

    (row,) = json.loads(keeper("status", "--home", str(homes[1]), "--json"))
    assert row["group_key"] == reports[0]["group_key"]
    assert row["record"] == "sound"

    share_file = homes[2] / "keys" / "share-1.key"
    lost = keyfile.load_key_share(share_file, PASSWORD.encode())
    share_file.unlink()
    keeper("recover", str(homes[0] / "keys" / "recovery-1.bin"), "--home", str(homes[2]))
    recovered = keyfile.load_key_share(share_file, PASSWORD.encode())
    assert isinstance(recovered, KeyShare)
    assert recovered.signing_share == lost.signing_share

    # new shares among other members or in another order would halt the network
    peers = ", ".join(json.loads(card.read_text())["peer"] for card in cards)
    for number, chosen in enumerate([cards[:2], cards[::-1]]):
        other = folder / f"other{number}.json"
        arguments = [*map(str, chosen), "--home", str(homes[0]), "--out", str(other), "--json"]
        other_config = json.loads(keeper("create", *arguments))["config"]
        options = ["--config", other_config, "--dealers", "0,1", "--home", str(homes[0])]
        with pytest.raises(ConfigError, match=f"--epoch 1`.*{peers}"):
            keeper("reshare", str(other), *options)

    (later := homes[0] / "keys" / "share-2.key").touch()
    with pytest.raises(ConfigError, match="create --epoch 2"):
        keeper("reshare", str(plan_file), *options, "--config", config)
    later.unlink()

    # the third loses everything; the other two deal the same key anew
    for path in (homes[2] / "keys").glob("*-1.*"):
        path.unlink()
    options = ["--config", config, "--dealers", "0,1", "--wait", "60"]
    group = ["--group", str(homes[0] / "keys" / "group-1.bin")]
    processes = [
        start(
            *("reshare", str(plan_file), "--home", str(place), *options, *group),
            *("--quick-keys", "--json"),
        )
        for place in homes
    ]
    for process in processes:
        out, err = process.communicate(timeout=120)
        assert process.returncode == 0, err
        assert json.loads(out)["group_key"] == reports[0]["group_key"]
    renewed = keyfile.load_key_share(share_file, PASSWORD.encode())
    assert renewed.signing_share != lost.signing_share
    assert renewed.group.verifying_key == lost.group.verifying_key
    names = sorted(path.name for path in (homes[0] / "keys").glob("*-1.*"))
    assert names == [
        "addresses-1.txt",
        *("group-1.bin", "group-1.retired-1.bin", "recovery-1.bin", "recovery-1.retired-1.bin"),
        *("share-1.key", "share-1.retired-1.key"),
    ]
    (row,) = json.loads(keeper("status", "--home", str(homes[2]), "--json"))
    assert row["record"] == "sound"


def cards_of(homes: list[Path]) -> tuple[Card, ...]:
    opened = [keys.load(place / "keys", PASSWORD) for place in homes]
    return tuple(Card.make(NETWORK.id, k, "/ip4/127.0.0.1/tcp/4001") for k in opened)


def test_a_card_is_bound_to_both_keys(homes: list[Path], tmp_path: Path) -> None:
    first, second, _ = cards_of(homes)
    assert first.has_valid_signatures
    for forged in (
        replace(first, listen="/ip4/6.6.6.6/tcp/1"),
        replace(first, address=second.address),
        replace(first, peer_id=second.peer_id),
        replace(first, by_operator=second.by_operator),
        replace(first, by_identity=second.by_identity),
        replace(first, by_operator=bytes(65)),
        replace(first, network=bytes(32)),
    ):
        assert not forged.has_valid_signatures
        path = tmp_path / "card.json"
        path.write_text(forged.to_json())
        with pytest.raises(ConfigError, match="not signed"):
            Card.load(path)


def test_a_plan_must_match_its_hash(homes: list[Path], tmp_path: Path) -> None:
    cards = cards_of(homes)
    plan = CeremonyPlan(NETWORK.id, 1, NETWORK.digest(), cards)
    path = tmp_path / "committee.json"
    path.write_text(plan.to_json())
    assert CeremonyPlan.load(path) == plan
    assert plan.terms().min_signers == 2
    assert plan.seat_of(keys.load(homes[1] / "keys", PASSWORD)) == 1
    path.write_text(plan.to_json().replace('"epoch": 1', '"epoch": 2'))
    with pytest.raises(ConfigError, match="config hash"):
        CeremonyPlan.load(path)
    with pytest.raises(ConfigError, match="its own"):
        CeremonyPlan(NETWORK.id, 1, NETWORK.digest(), (cards[0], cards[0]))
    with pytest.raises(ConfigError, match="another network"):
        CeremonyPlan(bytes(32), 1, NETWORK.digest(), cards)
    with pytest.raises(ConfigError, match="not in the committee"):
        CeremonyPlan(NETWORK.id, 1, bytes(32), cards[:2]).seat_of(
            keys.load(homes[2] / "keys", PASSWORD)
        )


def test_a_key_of_an_epoch_is_not_made_twice(tmp_path: Path) -> None:
    files = key_files.KeyFiles(tmp_path, 7)
    files.require_absent()
    files.share.write_bytes(b"there")
    with pytest.raises(KeyFileError, match="key for that epoch"):
        files.require_absent()
    assert list(key_files.KeyFiles.all(tmp_path)) == [files]
