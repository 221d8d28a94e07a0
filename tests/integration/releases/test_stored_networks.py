"""The networks that the earlier releases stored seal on, and their funds add up after a fall."""

import json
import lzma
import subprocess
import sys
from shutil import which

import pytest

from keeper.devnet import previous_release
from keeper.settings.rules import RULE_SET
from tests.support.anvil import anvil_binary as anvil_binary
from tests.support.releases.stored_networks import RELEASES
from tests.support.shared_data import ROOT, shared_path

LOOPBACK_ONLY = ["unshare", "-rn", "sh", "-c", 'ip link set lo up && "$@"', "-"]


def unpack(source, folder):
    for file in filter(lambda path: path.is_file(), source.rglob("*")):
        copy, raw = folder / file.relative_to(source), file.read_bytes()
        if file.suffix == ".xz":
            copy, raw = copy.with_suffix(""), lzma.decompress(raw)
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_bytes(raw)
        copy.chmod(0o600)


@pytest.mark.anvil
@pytest.mark.skipif(not (which("unshare") and which("ip")), reason="needs unshare and ip")
@pytest.mark.parametrize(
    "release",
    [
        pytest.param(release, marks=() if release == previous_release.COMMIT else pytest.mark.long)
        for release in RELEASES
    ],
)
def test_a_stored_network_seals_on_and_its_funds_add_up(release, tmp_path, anvil_binary):
    stored = shared_path(f"compat/{RELEASES[release].folder}")
    unpack(stored / "data", tmp_path)
    facts = file.read_text() if (file := stored / "facts.json").exists() else "{}"
    command = [
        sys.executable,
        "-m",
        "tests.support.releases.stored_networks",
        release,
        tmp_path,
        facts,
    ]
    done = subprocess.run([*LOOPBACK_ONLY, *command], cwd=ROOT, capture_output=True, check=False)
    assert done.returncode == 0, done.stderr.decode()[-3_000:]
    report = json.loads(done.stdout)
    print(release, report)
    assert report["rule_set"] == RULE_SET
    assert (report["lost_funds"], report["failures"], report["slashes"]) == ([], [], 0)
    assert report["liquidations"] or "price_to_liquidate" not in facts
