"""Notebook classes, ranges of time, a policy's own values, held-out days and exact exports."""

import csv
import json
import sys
from decimal import Decimal

import pyarrow.parquet
import pytest

import policies
from policies import api
from policies.authoring import scaffold
from policies.backtest.sweeps.setting_ranges import parse_range
from policies.closer import Closer, CloserConfig
from policies.data import export
from policies.data.sources import Opening
from policies.records.pretty import readable
from policies.testing import crash_views, load_views, make_view

START_S, OPENING = 1_699_999_200, Opening(accounts=30, step_s=60)  # 2023-11-14T22:00


class Plotting(Closer):
    manifest = api.Manifest(api.Kind.LIQUIDATION, CloserConfig, history=5)

    def decide(self, view, state):
        api.plot("past prices", len(view.history[0].prices))
        return super().decide(view, state)


@pytest.fixture
def prices(tmp_path):
    rows = "".join(f"{START_S + 60 * at},{2_000 - 12 * at}\n" for at in range(60))
    (tmp_path / "eth.csv").write_text("time,price\n" + rows)
    return tmp_path / "eth.csv"


def test_a_class_gives_the_results_of_the_sandbox_and_exports_are_exact(prices, tmp_path):
    results = policies.run(prices, Plotting, "closer", opening=OPENING, decisions=True)
    (here,), (sandboxed,) = results.scores
    assert (here.decisions_hash, here.net) == (sandboxed.decisions_hash, sandboxed.net)
    assert results.values["value"][:6] == [1, 2, 3, 4, 5, 5]
    largest = max(results.decisions["size"])
    assert largest > 2**63
    for name in ("it.csv", "it.parquet"):
        export.save(results.decisions, tmp_path / name)
    with (tmp_path / "it.csv").open() as file:
        assert max(int(row["size"]) for row in csv.DictReader(file)) == largest
    sizes = pyarrow.parquet.read_table(tmp_path / "it.parquet")["size"].to_pylist()
    assert max(sizes) == Decimal(largest)


def test_a_class_raises_its_own_exception(prices):
    class Broken(Closer):
        def decide(self, view, state):
            return {}["missing"]

    with pytest.raises(KeyError, match="missing"):
        policies.run(prices, Broken, opening=OPENING)


def test_a_range_of_time_starts_with_a_full_history(prices, monkeypatch):
    results = policies.run(
        prices, Plotting, opening=OPENING, start="2023-11-14T22:20", end="2023-11-14 23:30+01:00"
    )
    times = results.values["time"]
    assert (f"{times[0]:%H:%M}", f"{times[-1]:%H:%M}") == ("22:20", "22:29")
    assert set(results.values["value"]) == {5}
    assert "Plotly.newPlot" in results.page()
    monkeypatch.setitem(sys.modules, "plotly.subplots", None)
    assert "<figcaption>past prices" in results.page()
    assert "<script" not in results.page()
    with pytest.raises(ValueError, match="they run from 2023-11-14T22:0"):
        policies.run(prices, Plotting, opening=OPENING, start="2024-01-01")


def test_a_sweep_scores_its_best_settings_on_other_prices(prices):
    choices, end = {"bid_share_ppm": [1_000, 990_000]}, "2023-11-14T22:30"
    result = policies.sweep(prices, Plotting, choices, opening=OPENING, end=end, test_worlds=0)
    best = {"bid_share_ppm": result.best()[0]["bid_share_ppm"]}
    rest = policies.run(prices, Plotting, "pacing", config=best, opening=OPENING, start=end)
    (row,) = result.held_out
    assert [row["net"], row["built_in_net"]] == rest.table["net"]
    assert row["net"] > 0
    assert "Net profit with rewards in USD over bid_share_ppm" in result.page()


@pytest.mark.parametrize(
    ("text", "values"),
    [
        ("0.5..0.9..0.2", (0.5, 0.7, 0.9)),
        ("0..0.3..0.1", (0.0, 0.1, 0.2, 0.3)),
        ("1..4..2", (1, 3)),
    ],
)
def test_a_range_has_exact_steps(text, values):
    assert repr(parse_range(f"share={text}").values) == repr(values)


def test_a_printed_view_loads_unchanged(tmp_path):
    views = [*crash_views(api.Kind.FILLING)[-2:], make_view({"ETH": 2}, history={"ETH": [1, 2]})]
    (tmp_path / "views.json").write_text(json.dumps(readable(views)))
    assert load_views(tmp_path / "views.json") == views


@pytest.mark.parametrize("kind", list(api.Kind))
def test_the_example_test_of_a_new_policy_passes(kind, tmp_path, monkeypatch):
    name = f"new_{kind}"
    written = scaffold.write(tmp_path, name, kind)
    (test_file,) = (path for path in written if path.name.startswith("test_"))
    monkeypatch.syspath_prepend(test_file.parent)
    module = {"__file__": str(test_file)}
    exec(compile(test_file.read_text(), test_file, "exec"), module)
    del sys.modules[name]
    (example,) = (test for key, test in module.items() if key.startswith("test_it_"))
    example()
