"""Backtests, sweeps and their files, as a notebook and a shell use them."""

import csv
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

import policies
from keeper.cli.policy.app import app
from policies.api import Kind
from policies.backtest.notebook import kind_of
from policies.backtest.sweeps import runs as sweep_runs
from policies.backtest.sweeps.setting_ranges import SettingRange, combinations, parse_range
from policies.data.datasets import DAYS, save_day, series_of
from policies.data.series import read
from policies.data.sources import Opening, as_record
from tests.support.shared_data import shared_path

SMALL = Opening(accounts=30, step_s=60)
SERIES = "time,close\n" + "\n".join(f"{1_700_000_000 + 60 * n},{2_000 - 4 * n}" for n in range(90))


@pytest.fixture
def series(tmp_path: Path) -> Path:
    (tmp_path / "eth.csv").write_text(SERIES)
    return tmp_path / "eth.csv"


def test_a_notebook_runs_backtests_and_exports_their_tables(series: Path, tmp_path: Path) -> None:
    results = policies.run(
        series, "closer", "liquidation@min_profit=0", rivals="crowd", seeds=2, opening=SMALL
    )
    table, closes = results.table, results.closes
    assert table["policy"] == ["closer"] * 2 + ["liquidation@min_profit=0"] * 2
    assert table["seed"] == [1, 2, 1, 2]
    won = [at for at, result in enumerate(closes["result"]) if result == "executed"]
    assert len(won) == sum(table["executed"]) > 0
    assert sum(closes["profit"][at] for at in won) == sum(table["net"])
    assert "net profit" in str(results)
    assert results._repr_html_().startswith('<iframe srcdoc="&lt;!doctype html&gt;')
    results.save(tmp_path / "closes.csv")
    with (tmp_path / "closes.csv").open(encoding="utf-8") as file:
        rows = list(csv.DictReader(file))
    assert [int(row["price"]) for row in rows] == closes["price"]
    arrow = pytest.importorskip("pyarrow.parquet", reason="the extra `data` is not installed")
    results.save(tmp_path / "closes.parquet")
    assert arrow.read_table(tmp_path / "closes.parquet").to_pydict() == closes


def test_a_resumed_sweep_writes_the_same_bytes_as_an_uninterrupted_one(
    series: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def swept(out: str, at_once: int) -> bytes:
        choices = {"min_profit": [0, 10**9]}
        results = policies.sweep(
            series, "closer", choices, stretches=2, opening=SMALL, out=tmp_path / out,
            at_once=at_once, test_worlds=0, unlimited_bond=True,
        )  # fmt: skip
        assert len(results.rows) == 4
        assert results.best()[0]["net"] > results.best()[-1]["net"]
        assert results.forward()[0]["net"] <= results.forward()[0]["best"]
        return (tmp_path / out).read_bytes()

    uninterrupted = swept("whole.csv", 2)
    calls = 0
    add = sweep_runs._SavedRows.add

    def interrupted(self: Any, row: dict[str, Any]) -> None:
        nonlocal calls
        calls += 1
        if calls == 2:
            raise KeyboardInterrupt
        add(self, row)

    monkeypatch.setattr(sweep_runs._SavedRows, "add", interrupted)
    with pytest.raises(BaseException):  # noqa: B017  alone, or in the group of its nursery
        swept("again.csv", 1)
    assert (tmp_path / "again.csv.part").exists()
    calls = 2
    assert swept("again.csv", 1) == uninterrupted
    assert calls == 2 + 4 - 1
    assert not (tmp_path / "again.csv.part").exists()


def test_choices_are_lists_ranges_and_distributions() -> None:
    assert parse_range("a=1,true,x") == SettingRange("a", (1, True, "x"))
    assert combinations([parse_range("a=1..5..2"), parse_range("b=x")], 0, 1) == [
        {"a": 1, "b": "x"}, {"a": 3, "b": "x"}, {"a": 5, "b": "x"}
    ]  # fmt: skip
    drawn = combinations([parse_range("a=1..9")], 50, 1)
    assert drawn == combinations([parse_range("a=1..9")], 50, 1)
    assert {row["a"] for row in drawn} <= set(range(1, 10))
    for text in ("a", "a=", "a=5..1", "a=1..x"):
        with pytest.raises(ValueError, match=r"write|in order"):
            parse_range(text)
    with pytest.raises(ValueError, match="a grid needs a step"):
        combinations([parse_range("a=1..9")], 0, 1)
    with pytest.raises(ValueError, match="combinations, more than"):
        combinations([parse_range("a=1..9000..1"), parse_range("b=1..9000..1")], 0, 1)


def test_kinds_without_a_common_market_are_refused() -> None:
    assert kind_of(["observer", "routing"]) is Kind.ROUTING
    with pytest.raises(ValueError, match="cannot be compared"):
        kind_of(["routing", "liquidation"])


def test_the_synthetic_day_needs_no_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "sample").mkdir()
    with as_record("sample", opening=Opening(1, 1, 3_600)) as record:
        assert record.stat().st_size > 1_000
    save_day("sample", tmp_path / "eth.csv")
    (saved,) = read(tmp_path / "eth.csv")
    assert list(saved) == list(series_of("sample"))
    lowest = min(bar.low for bar in saved)
    assert 0.87 < lowest / saved.rows[0, 1] < 0.88
    with pytest.raises(ValueError, match="no scenario of that name"), as_record("crash"):
        pass


def test_every_real_day_is_read_from_its_public_file(tmp_path: Path) -> None:
    data = shared_path("data")
    for name in (name for name, day in DAYS.items() if day.files):
        assert len(series_of(name, data)) == 1_440
        save_day(name, tmp_path / "eth.csv", data)
        assert list(read(tmp_path / "eth.csv")[0]) == list(series_of(name, data))


def test_a_real_day_without_its_file_says_where_it_is(tmp_path: Path) -> None:
    arguments = ["backtest", "--scenario", "gmx-2025-11-11", "--data", str(tmp_path)]
    done = CliRunner().invoke(app, arguments)
    file = "arbitrum-GmxV2-0x70d95587d40a2caf56bd97485ab3eec10bee6336-2025-11-11.minute.csv"
    for part in (file, "zelos-alpha/demeter", "MIT", "--data"):
        assert part in str(done.exception)
    (tmp_path / file).write_text(SERIES)
    assert len(series_of("gmx-2025-11-11", tmp_path)) == 90


@pytest.mark.parametrize(
    ("words", "why"),
    [
        (["backtest", "--scenario", "1929"], "no scenario of that name"),
        (["backtest", "eth.csv", "--html", "nowhere/x.html"], "there is no such folder"),
        (["backtest", "eth.csv", "--export", "x.xlsx"], "written as .csv or .parquet"),
        (["backtest", "eth.csv", "--policy", "closer@most=true"], "unknown field `most`"),
        (["backtest", "eth.csv", "--config", "eth.csv"], "no settings in JSON or TOML"),
        (["backtest", "eth.csv", "--rivals", "eth.csv"], "holds no rivals"),
        (["sweep", "eth.csv", "--set", "most=1"], "has no setting 'most'"),
    ],
    ids=range(7),
)
def test_an_impossible_run_is_refused_at_once(
    series: Path, monkeypatch: pytest.MonkeyPatch, words: list[str], why: str
) -> None:
    monkeypatch.chdir(series.parent)
    done = CliRunner().invoke(app, words)
    assert done.exit_code == 1
    assert why in str(done.exception)
