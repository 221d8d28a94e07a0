"""A sweep gives the same bytes on a Ray cluster as on this machine."""

import warnings
from pathlib import Path

import pytest

import policies
from policies.api import Kind
from policies.authoring import scaffold
from policies.data.sources import Opening


def test_a_sweep_runs_unchanged_on_a_cluster(tmp_path: Path) -> None:
    pytest.importorskip("ray", reason="the extra `cluster` is not installed")
    series = tmp_path / "eth.csv"
    rows = [f"{1_700_000_000 + 60 * n},{2_000 - 8 * n}" for n in range(40)]
    series.write_text("time,close\n" + "\n".join(rows))
    scaffold.write(tmp_path, "mine", Kind.LIQUIDATION)
    for out, on in (("here.csv", ""), ("there.csv", "ray")):
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # Ray's own, of a process it leaves to end by itself
            policies.sweep(
                series,
                f"{tmp_path / 'mine' / 'mine.py'}:Mine",
                {"share_ppm": [100_000, 700_000]},
                opening=Opening(accounts=30, step_s=60),
                out=tmp_path / out,
                on=on,
            )
    assert (tmp_path / "there.csv").read_bytes() == (tmp_path / "here.csv").read_bytes()
