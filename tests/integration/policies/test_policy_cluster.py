"""A sweep and a comparison give the same bytes on a Ray cluster as on this machine."""

import os
import subprocess
import sys

import pytest

from policies.api import Kind
from policies.authoring import scaffold
from tests.support.shared_data import NO_RAY_BUILD

SWEEP = """
from pathlib import Path

import policies
from policies.data.sources import Opening

for out, on in (("here.csv", ""), ("there.csv", "ray")):
    policies.sweep(
        Path("eth.csv"),
        f"{Path.cwd()}/mine/mine.py:Mine",
        {"share_ppm": [100_000, 700_000]},
        opening=Opening(accounts=30, step_s=60),
        out=Path(out),
        on=on,
        test_worlds=0,
    )
    compared = policies.compare("mine/mine.py:Mine", "pacing", worlds=3, accounts=100, on=on)
    compared.save(f"worlds-{out}")
"""
# Ray listens on all interfaces and probes for cloud providers, so it gets a loopback-only network.
LOOPBACK_ONLY = ["unshare", "-rn", "sh", "-c", 'ip link set lo up && "$@"', "-"]
LOCAL_RAY = {"RAY_USAGE_STATS_ENABLED": "0", "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0"}


def test_a_sweep_and_a_comparison_run_unchanged_on_a_cluster(tmp_path) -> None:
    absent = (
        NO_RAY_BUILD if sys.version_info >= (3, 15) else "needs Ray, which scripts/setup --all adds"
    )
    pytest.importorskip("ray", reason=absent)
    if subprocess.run(["env", *LOOPBACK_ONLY, "true"], check=False).returncode:
        pytest.skip("needs unshare, ip and permission to create a network namespace")
    rows = [f"{1_700_000_000 + 60 * n},{2_000 - 8 * n}" for n in range(40)]
    (tmp_path / "eth.csv").write_text("time,close\n" + "\n".join(rows))
    scaffold.write(tmp_path, "mine", Kind.LIQUIDATION)
    subprocess.run(
        [*LOOPBACK_ONLY, sys.executable, "-c", SWEEP],
        cwd=tmp_path,
        env=os.environ | LOCAL_RAY,
        check=True,
        timeout=300,
    )
    assert (tmp_path / "there.csv").read_bytes() == (tmp_path / "here.csv").read_bytes()
    assert (tmp_path / "worlds-there.csv").read_text() == (tmp_path / "worlds-here.csv").read_text()
