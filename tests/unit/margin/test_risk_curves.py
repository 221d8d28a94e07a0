"""Risk curves against brute force; the report's figures, file, plot and commands."""

import json
import random
from dataclasses import replace
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import msgpack
import numpy as np
import pytest
from typer.testing import CliRunner

from keeper.cli.audit import breaker as breaker_cli
from keeper.cli.audit import risk as risk_cli
from keeper.common.errors import LocalError
from keeper.common.legs import Leg, LegKind
from keeper.common.metrics import Metrics
from keeper.common.units import PPM, ChainId, symbol
from keeper.margin import positions, stress
from keeper.margin.audit import dump
from keeper.margin.audit.plot import compact_dollars, svg
from keeper.margin.audit.report import Report, cascade_reading, export, report
from keeper.margin.batch import evaluate_book
from keeper.margin.breaker import next_board
from keeper.margin.marks import Marks
from keeper.margin.readings import ScopePaused
from keeper.network.status.risk import AGE_TOLERANCE_S, gives_same_report
from keeper.settings.parameters import Parameters

A = ChainId(31337)
ETH, USDC = symbol("ETH-USD"), symbol("USDC")
PARAMETERS = Parameters.devnet((31337, 31338))
DEPTH = 10**12
runner = CliRunner()


def tick(count: int = 200, age: int = 5) -> dump.TickFile:
    """Return longs and shorts of one ETH each, with more and more collateral."""
    rows = {}
    for i in range(count):
        size, cash = (10**8, -2_000 * PPM) if i % 3 else (-(10**8), 2_000 * PPM)
        legs = [
            Leg(A, b"\x01" * 20, USDC, LegKind.COLLATERAL, (100 + 5 * i) * PPM),
            Leg(A, b"\x02" * 20, ETH, LegKind.PERP, size, cash),
        ]
        rows[i.to_bytes(32, "big")] = legs
    marks = Marks({ETH: 2_000 * 10**8, USDC: 10**8}, {}, PARAMETERS.margin, {A: age})
    return dump.TickFile(PARAMETERS, marks, positions.build(rows))


def sample_report(count: int = 200) -> Report:
    sample = tick(count)
    return report(
        sample.book, sample.marks, PARAMETERS.breakers, DEPTH, returns=[-0.3, 0.2, -0.01] * 50
    )


def test_a_report_is_recomputed_when_its_inputs_change() -> None:
    sample = tick()
    assert gives_same_report(tick(age=5 + AGE_TOLERANCE_S - 1), sample)
    dearer = replace(sample, marks=Marks({ETH: 1, USDC: 10**8}, {}, PARAMETERS.margin, {A: 5}))
    for other in (tick(age=5 + AGE_TOLERANCE_S), tick(199), dearer):
        assert not gives_same_report(other, sample)


@pytest.mark.parametrize("falling", [True, False])
def test_the_curve_matches_full_repricing(falling: bool) -> None:
    sample = tick()
    margins = evaluate_book(sample.book, sample.marks)
    curve = stress.curve(margins, falling)
    for move in (0, 10_000, 50_000, 100_000, 300_000, 450_000):
        signed = -move if falling else move
        again = evaluate_book(sample.book, stress.shocked(sample.marks, {0: signed, 1: signed}))
        liquidatable = again.equity < again.requirement
        exact = int(margins.gross[liquidatable].sum())
        assert abs(curve.liquidated(move) - exact) <= 3 * 2_000 * PPM  # accounts at the threshold
        debt = -int(np.minimum(again.equity, 0).sum())
        assert abs(curve.bad_debt(move) - debt) <= 2 + len(sample.book) * 20


def test_a_cascade_goes_further_in_a_thin_market() -> None:
    sample = tick()
    curve = stress.curve(evaluate_book(sample.book, sample.marks))
    deep, thin = curve.cascade_ppm(100_000, 10**15), curve.cascade_ppm(100_000, 10**11)
    assert 100_000 <= deep < thin <= PPM
    assert curve.multiplier_ppm(100_000, 10**11) > PPM > curve.multiplier_ppm(100_000, 10**15)
    multipliers = [curve.multiplier_ppm(300_000 * i // 60, 10**11) for i in range(60)]
    assert stress.worst_multiplier_ppm(curve, 10**11, 300_000) == max(multipliers)
    assert curve.cascade_ppm(0, 10**18) < 1_000


def test_value_at_risk_is_the_tail() -> None:
    losses = np.arange(1.0, 101.0)
    assert stress.value_at_risk(losses, 0.95) == (95.0, 97.5)
    for wrong in ((losses, 1.0), (np.zeros(0), 0.5)):
        with pytest.raises(ValueError, match="value at risk"):
            stress.value_at_risk(*wrong)


def test_concentration_is_the_herfindahl_index() -> None:
    assert stress.concentration(np.array([5, 0, 0])) == 10_000
    assert stress.concentration(np.ones(100, np.int64)) == 100
    assert stress.concentration(np.zeros(3, np.int64)) == 0


def test_the_report_adds_up() -> None:
    sample, of = tick(), sample_report()
    margins = evaluate_book(sample.book, sample.marks)
    assert (of.equity, of.imr, of.mmr) == margins.totals()
    assert sum(of.histogram) == of.count == 200
    assert sum(of.histogram[:4]) == of.unhealthy
    assert sum(of.histogram[:6]) == of.watched
    assert of.exposure == (sum(100 + 5 * i for i in range(200)) * PPM, 0, 0, 0)
    assert [p.liquidated for p in of.points] == sorted(p.liquidated for p in of.points)
    assert of.stresses[1].bad_debt > of.stresses[0].bad_debt
    assert 0 < of.var <= of.shortfall
    reading = cascade_reading(of, 5)
    assert (reading.bad_debt, reading.insurance) == (of.probe_bad_debt, 5)
    with pytest.raises(ValueError, match="depth"):
        report(sample.book, sample.marks, PARAMETERS.breakers, -1)


def test_an_empty_book_has_a_report_and_a_plot() -> None:
    of = sample_report(0)
    assert (of.count, of.gross, of.hhi, of.unhealthy) == (0, 0, 0, 0)
    ElementTree.fromstring(svg(of))


def test_every_figure_is_exported() -> None:
    metrics = Metrics()
    export(sample_report(), metrics)
    export(sample_report(), metrics)
    text = metrics.exposition().decode()
    for name in (
        'keeper_risk_health_accounts{below="1.2"}',
        'keeper_risk_liquidated_usd{fall="0.05"}',
        'keeper_risk_exposure_usd{class="canonical"}',
        'keeper_risk_state_age_seconds{chain="31337"} 5.0',
        "keeper_risk_cascade_ratio",
        "keeper_risk_concentration_hhi",
        "keeper_risk_var_usd",
        "keeper_risk_shortfall_usd",
    ):
        assert name in text


def test_the_plot_is_svg_with_both_curves() -> None:
    root = ElementTree.fromstring(svg(sample_report()))
    lines = root.findall("{http://www.w3.org/2000/svg}polyline")
    assert [line.get("stroke") for line in lines] == ["#c0392b", "#2c3e50"]
    points = [p.split(",") for p in str(lines[0].get("points")).split()]
    assert all(0 <= float(x) <= 760 and 0 <= float(y) <= 420 for x, y in points)


@pytest.mark.parametrize(
    ("amount", "text"), [(0, "0 $"), (1_500_000 * PPM, "1.5 M$"), (-2_000 * PPM, "-2.0 k$")]
)
def test_dollar_amounts_are_abbreviated(amount: int, text: str) -> None:
    assert compact_dollars(amount) == text


def test_a_tick_round_trips_through_its_file(tmp_path: Path) -> None:
    sample = tick(20)
    board = next_board((), [ScopePaused(ETH)], 7, PARAMETERS.breakers)
    raw = dump.dump(dump.TickFile(sample.parameters, sample.marks, sample.book, board))
    again = dump.load(raw)
    assert again.board == board
    assert dump.dump(again) == raw
    broken = tmp_path / "broken"
    broken.write_bytes(raw[:-3])
    with pytest.raises(LocalError, match="not a tick file"):
        dump.read(broken)
    with pytest.raises(LocalError, match="cannot read"):
        dump.read(tmp_path / "absent")


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "tick"
    path.write_bytes(dump.dump(tick(60, age=90)))
    return path


@pytest.mark.slow
def test_keeper_risk_prints_a_table_json_and_a_plot(file: Path, tmp_path: Path) -> None:
    shown = runner.invoke(risk_cli.app, [str(file)])
    assert shown.exit_code == 0
    for expected in ("cascade multiplier", "Prices fall", "bridge class", "90 s"):
        assert expected in shown.output
    plot = tmp_path / "curve.svg"
    value = runner.invoke(
        risk_cli.app, [str(file), "--json", "--svg", str(plot), "--engine", "numpy"]
    )
    assert json.loads(value.stdout)["count"] == 60
    ElementTree.fromstring(plot.read_text())
    assert runner.invoke(risk_cli.app, [str(file), "--engine", "abacus"]).exit_code == 2


def test_keeper_breaker_lists_and_explains(file: Path, tmp_path: Path) -> None:
    shown = runner.invoke(breaker_cli.app, ["list", str(file), "--json", "--insurance", "0"])
    rows = {row["rule"]: row for row in json.loads(shown.stdout)}
    assert rows["state_age"]["scope"] == "chain:31337"
    assert "90 s old" in rows["state_age"]["why"]
    assert rows["state_age"]["grades"]["withdraw"] == "stop"
    table = runner.invoke(breaker_cli.app, ["list", str(file)])
    assert "state_age" in table.output
    calm = tmp_path / "calm"
    calm.write_bytes(dump.dump(tick(10)))
    assert "no breaker is tripped" in runner.invoke(breaker_cli.app, ["list", str(calm)]).output
    explained = runner.invoke(breaker_cli.app, ["explain", "curse"])
    assert "a quorum lifts it" in explained.output
    every = json.loads(runner.invoke(breaker_cli.app, ["explain", "--json"]).output)
    assert len(every) == 10


@pytest.mark.parametrize("is_ignored", [False, True])
def test_the_multiplier_trips_a_breaker_only_under_rules_that_read_it(file, is_ignored) -> None:
    state = replace(dump.read(file), ignores_cascade_multiplier=is_ignored)
    file.write_bytes(dump.dump(state))
    board = breaker_cli.evaluate_breakers(dump.read(file), depth=1, insurance=10**18)
    assert any(trip.rule == "cascade" for trip in board) != is_ignored


@pytest.mark.parametrize(("usual_s", "is_stale"), [(13_200, False), (1, True)])
def test_a_coin_chains_usual_age_trips_no_breaker(file: Path, usual_s: int, is_stale: bool) -> None:
    file.write_bytes(dump.dump(replace(dump.read(file), usual_ages={A: usual_s})))
    listed = runner.invoke(breaker_cli.app, ["list", str(file), "--json"]).stdout
    assert any(row["rule"] == "state_age" for row in json.loads(listed)) == is_stale


# --- untrusted files ---

ODD_VALUES = [0, -1, 2**63 - 1, -(2**63), 2**64 - 1, b"", bytes(32), None, True, 1.5, "x", [], {}]


def corrupted(value: Any, draw: random.Random, share: float = 0.08) -> Any:
    """Return a decoded file with some values exchanged and some bits flipped."""
    if draw.random() < share:
        return draw.choice(ODD_VALUES)
    if isinstance(value, list):
        return [corrupted(item, draw, share) for item in value]
    if isinstance(value, bytes) and value and draw.random() < share:
        raw = bytearray(value)
        raw[draw.randrange(len(raw))] ^= 1 << draw.randrange(8)
        return bytes(raw)
    return value


@pytest.mark.slow
def test_a_corrupted_tick_file_raises_only_local_errors() -> None:
    draw, refused = random.Random(8), 0
    original = msgpack.unpackb(dump.dump(tick(5)), strict_map_key=False)
    inner = msgpack.unpackb(original[6], strict_map_key=False)
    for turn in range(600):
        book = msgpack.packb(corrupted(inner, draw)) if turn % 2 else original[6]
        body = [corrupted(item, draw) for item in original[2:]] if not turn % 2 else original[2:]
        parts = [*original[:2], *body]
        parts[6] = book if turn % 2 else parts[6]
        raw = msgpack.packb(parts)
        try:
            risk_cli.report_of_tick(dump.load(raw), None, draw.choice(["python", "numpy"]))
        except LocalError:
            refused += 1
    assert 100 < refused < 600


def test_a_saved_book_with_numbers_out_of_range_is_refused() -> None:
    sample = tick(3)
    sample.book.rows[1, 1] = 2**62
    with pytest.raises(ValueError, match="62 bits"):
        positions.load(positions.dump(sample.book))
    sample = tick(3)
    sample.book.rows[2, 0] = -1
    with pytest.raises(ValueError, match="low digits"):
        positions.load(positions.dump(sample.book))


def test_a_leg_without_a_price_is_reported(tmp_path: Path) -> None:
    sample = tick(3)
    bare = Marks({USDC: 10**8}, {}, PARAMETERS.margin, {A: 5})
    path = tmp_path / "tick"
    path.write_bytes(dump.dump(dump.TickFile(PARAMETERS, bare, sample.book)))
    for app, arguments in ((risk_cli.app, [str(path)]), (breaker_cli.app, ["list", str(path)])):
        done = runner.invoke(app, arguments)
        assert isinstance(done.exception, LocalError)
        assert "ETH-USD" in done.exception.what


def test_the_reports_notional_counts_longs_and_shorts() -> None:
    assert sample_report(3).gross == 3 * 2_000 * PPM
