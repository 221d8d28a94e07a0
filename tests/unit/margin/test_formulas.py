"""Exact values and edge cases of the margin model's small formulas."""

from dataclasses import replace
from itertools import product
from types import SimpleNamespace
from xml.etree import ElementTree

import numpy as np
import pytest

from keeper.common.formulas.liquidation_size import close_to_target
from keeper.common.legs import LegKind
from keeper.common.units import PPM, symbol
from keeper.margin import positions
from keeper.margin.adl import pro_rata
from keeper.margin.audit import plot
from keeper.margin.cascade import market_depth
from keeper.margin.latency import time_to_act
from keeper.margin.marks import Marks
from keeper.margin.portfolio import Scenarios
from keeper.margin.stress import concentration
from keeper.margin.tree import Tree
from keeper.settings.parameters import BridgeClass, ChainParameters
from tests.support.models import margin_books


def test_the_time_to_act_is_the_sum_of_all_delays():
    chain = ChainParameters(1, 20, 300, 4_000, BridgeClass(0))
    assert time_to_act(chain, 1) == 4_321


@pytest.mark.parametrize(("equity", "notional"), [(100, 250), (119, 13), (120, 0)])
def test_closing_restores_the_target_health(equity, notional):
    """A unit frees 10 % and costs 4 %, so it gains 1.2 · 0.1 − 0.04 = 0.08."""
    assert close_to_target(equity, 100, 100_000, 40_000, 1_200_000) == notional


def test_a_loss_of_zero_is_shared_by_none():
    assert pro_rata(0, {b"a": 5}) == {}


@pytest.mark.parametrize(
    ("values", "index"), [([], 0), ([0, -3], 0), ([1, -3], 10_000), ([1, 3], 6_250)]
)
def test_concentration_counts_only_positive_values(values, index):
    assert concentration(np.array(values)) == index


@pytest.mark.parametrize("index", [-1, 3])
def test_a_proof_needs_an_existing_leaf(index):
    with pytest.raises(IndexError, match=f"leaf {index} of 3"):
        Tree([bytes([n]) * 32 for n in (1, 2, 3)]).proof(index)


def test_the_plot_puts_each_power_of_ten_on_its_grid_line():
    def point(fall_ppm, dollars):
        return SimpleNamespace(fall_ppm=fall_ppm, liquidated=dollars * PPM, bad_debt=0)

    points = [point(10_000, 1), point(20_000, 10), point(30_000, 55), point(40_000, 100)]
    report = SimpleNamespace(points=points, rising=[], count=1, gross=0, multiplier_ppm=PPM)
    root = ElementTree.fromstring(plot.svg(report))
    assert [float(line.get("y1")) for line in root.findall("{*}line")] == [370, 260, 150, 40]
    curve = root.find("{*}polyline").get("points").split()
    assert [float(pair.split(",")[1]) for pair in curve] == [150, 205, 260, 370]


@pytest.mark.parametrize("size", [1, 10**12])
def test_open_interest_in_one_market_has_exactly_that_markets_depth(size):
    base = margin_books.parameters()
    underlyings = tuple(replace(underlying, depth=10**14) for underlying in base.underlyings)
    marks = Marks(
        margin_books.PRICES, {}, replace(base, underlyings=underlyings), margin_books.AGES
    )
    key = LegKind.PERP, 1, margin_books.VENUES[0], symbol("ETH-USD")
    assert market_depth({key: size}, marks) == 10**14


@pytest.mark.parametrize("deltas", list(product((-7 * PPM, 0, 3 * PPM + 1), repeat=3)))
def test_the_worst_loss_is_that_of_the_worst_scenario_for_any_signs(deltas):
    shocks = margin_books.parameters().scenarios
    worst = min(sum(map(int.__mul__, deltas, row, strict=False)) for row in shocks)
    assert Scenarios(shocks).worst_loss(deltas) == -(worst // PPM)


def test_the_plots_horizontal_axis_is_labelled_symmetrically():
    points = [SimpleNamespace(fall_ppm=400_000, liquidated=0, bad_debt=0)]
    report = SimpleNamespace(points=points, rising=[], count=1, gross=0, multiplier_ppm=PPM)
    labels = [text.text for text in ElementTree.fromstring(plot.svg(report)).findall("{*}text")]
    ticks = [label for label in labels if label.endswith(" %")]
    assert ticks == ["-40 %", "-20 %", "0 %", "20 %", "40 %"]


def test_a_saved_book_with_a_short_column_is_refused():
    book = positions.build(margin_books.accounts(3, 4, 0.2))
    for broken in (replace(book, ids=book.ids[1:]), replace(book, rows=book.rows[:, 1:])):
        with pytest.raises(ValueError, match="columns do not fit"):
            positions.load(positions.dump(broken))
