"""The risk report's stress tests, figures, gauges and plot."""

import re
from xml.etree import ElementTree

import pytest

from keeper.common.legs import LegKind
from keeper.common.metrics import Metrics
from keeper.margin import positions
from keeper.margin.audit.plot import compact_dollars, svg
from keeper.margin.audit.report import STRESSES, export, exposure, report
from keeper.settings.parameters import RiskGroup
from tests.support.models import margin_books as support
from tests.support.models.round_margins import (
    COIN,
    DEVNET,
    SOL,
    USD,
    B,
    book_of,
    collateral,
    position,
)

# Each position is worth $2,000 and requires $120.
ACCOUNTS = (
    [collateral(90_500_000), position(COIN)],
    [collateral(144 * USD, chain=B), position(-COIN)],
    [collateral(308 * USD), position(COIN)],
)


@pytest.mark.parametrize("name", STRESSES)
def test_a_stress_test_applies_the_moves_in_its_name(name):
    groups = {"majors": {RiskGroup.MAJOR}, "alts": {RiskGroup.ALT}, "stables": {RiskGroup.STABLE}}
    stated = {
        group: int(percent) * 10_000
        for label, percent in re.findall(r"(\w+) ([+-]\d+) %", name)
        for group in groups.get(label, {RiskGroup.MAJOR, RiskGroup.ALT})
    }
    assert STRESSES[name] == stated


def report_of(*accounts, **options):
    book = book_of(*accounts)
    return report(book.positions, book.marks, DEVNET.breakers, **options)


def gauges(risk):
    metrics = Metrics()
    export(risk, metrics)
    lines = metrics.exposition().decode().splitlines()
    pairs = (
        line.removeprefix("keeper_risk_").split()
        for line in lines
        if line.startswith("keeper_risk_")
    )
    return {name: float(value) for name, value in pairs}


def test_the_gauges_are_in_dollars_and_ratios():
    expected = {
        "equity_usd": 542.5,
        "imr_usd": 300,
        "mmr_usd": 180,
        "depth_usd": 10**8,
        "probe_bad_debt_usd": 9.5,  # a fall of 5 % costs the first account $100
        "unhealthy_accounts": 1,
        "watched_accounts": 1,  # the second has a health factor of exactly 1.2
        "cascade_ratio": 0.002,  # $2,000 per 1 %, over the depth
        "concentration_hhi": 3_333,
        "var_usd": 0,
        "shortfall_usd": 0,
        'liquidated_usd{fall="0.05"}': 2_000,
        'liquidated_usd{fall="0.1"}': 4_000,
        'exposure_usd{class="canonical"}': 398.5,
        'exposure_usd{class="multisig"}': 144,
    }
    exported = gauges(report_of(*ACCOUNTS))
    assert {name: exported[name] for name in expected} == expected


def test_a_health_factor_on_an_edge_belongs_to_the_bin_above():
    # A requirement of $9 makes 9 µUSD one ppm. Each edge has an account on it and one just below.
    percents = (0, 50, 90, 100, 105, 120, 150, 200, 500)
    accounts = (
        [position(COIN, 90_000 * percent - less, SOL)] for percent in percents for less in (0, 1)
    )
    assert report_of(*accounts).histogram == (1, 2, 2, 2, 2, 2, 2, 2, 2, 1)


def test_a_long_without_equity_leaves_20_dollars_of_bad_debt_for_each_percent():
    risk = report_of([position(COIN)])
    assert [point.bad_debt / USD for point in risk.points] == [
        20,
        40,
        100,
        200,
        300,
        400,
        600,
        1_000,
    ]
    assert not any(point.bad_debt for point in risk.rising)


def test_a_stress_test_values_all_accounts_again():
    assert [(stress.unhealthy, stress.bad_debt) for stress in report_of(*ACCOUNTS).stresses] == [
        (1, 109_500_000),  # the third account keeps exactly 6 % of $1,800
        (2, 509_500_000 + 292 * USD),
        (1, 456 * USD),
        (1, 0),
        (2, 314_025_000 + 107_400_000),  # $400 less 95 % of each balance
    ]


def test_the_tail_takes_falls_from_longs_and_rises_from_shorts():
    risk = report_of(*ACCOUNTS, returns=[0.0] * 98 + [-0.125, 0.25])  # $250 − 90.5 and $500 − 144
    assert (risk.var, risk.shortfall) == (159_500_000, 257_750_000)


@pytest.mark.parametrize(
    ("dollars", "text"),
    [
        (0, "0 $"),
        (999, "999 $"),
        (1_000, "1.0 k$"),
        (-1_260, "-1.3 k$"),
        (10**6, "1.0 M$"),
        (25 * 10**8, "2.5 B$"),
        (10**12, "1.0 T$"),
        (1.75, "2 $"),
    ],
)
def test_dollars_are_shown_in_the_largest_unit_that_they_reach(dollars, text):
    assert compact_dollars(int(dollars * USD)) == text


def test_the_plot_puts_falls_on_the_left_and_rises_on_the_right():
    root = ElementTree.fromstring(svg(report_of(*ACCOUNTS)))
    left, right = (float(root.find("{*}line").get(end)) for end in ("x1", "x2"))
    places = [float(pair.split(",")[0]) for pair in root.find("{*}polyline").get("points").split()]
    percents = [round(100 * (x - left) / (right - left) - 50) for x in places]
    assert percents == [-50, -30, -20, -15, -10, -5, -2, -1, 1, 2, 5, 10, 15, 20, 30, 50]


@pytest.mark.parametrize(
    ("accounts", "labels"),
    [((), ["1 $", "10 $", "100 $"]), (ACCOUNTS, ["1 $", "10 $", "100 $", "1.0 k$", "10.0 k$"])],
)
def test_the_plots_scale_ends_at_the_next_power_of_ten(accounts, labels):
    texts = ElementTree.fromstring(svg(report_of(*accounts))).findall("{*}text")
    assert [text.text for text in texts if text.text.endswith("$")] == labels


def test_the_legend_is_one_line_below_the_plot_and_spans_its_width():
    root = ElementTree.fromstring(svg(report_of(*ACCOUNTS, depth=160_000 * USD)))
    axis, legend = root.find("{*}line"), root.findall("{*}text")[-3:]
    (y,) = {float(text.get("y")) for text in legend}
    assert float(axis.get("y1")) < y < float(root.find("{*}rect").get("height"))
    first, second, last = (float(text.get("x")) for text in legend)
    assert float(axis.get("x1")) == first < second < last == float(axis.get("x2"))
    assert legend[-1].text.endswith("cascade multiplier 1.25")


def test_the_gauges_keep_cents():
    exported = gauges(report_of([position(1_250_000, 0, SOL)]))
    assert (exported['liquidated_usd{fall="0.01"}'], exported["watched_accounts"]) == (1.25, 1)


def test_amounts_outside_the_scale_are_drawn_on_its_edges():
    # Nothing is liquidated, so the scale ends at $100, below the bad debt.
    root = ElementTree.fromstring(svg(report_of([position(0, -5_000 * USD)])))
    bottom, *_, top = (float(line.get("y1")) for line in root.findall("{*}line"))
    heights = [
        {float(pair.split(",")[1]) for pair in curve.get("points").split()}
        for curve in root.findall("{*}polyline")
    ]
    assert heights == [{bottom}, {top}]


def test_exposure_counts_every_unit_of_collateral_once() -> None:
    rows = support.accounts(300, 11, 0.1)
    book, marks = positions.build(rows), support.marks(11)
    sums: dict[tuple[int, bytes, bytes], int] = {}
    for legs in rows.values():
        for leg in legs:
            if leg.kind == LegKind.COLLATERAL:
                key = (leg.chain, leg.venue, leg.market)
                sums[key] = sums.get(key, 0) + leg.size
    classes = [0] * 4
    for (chain, _, market), size in sums.items():
        at = support.CHAINS.index(chain)
        decimals = marks.parameters.asset_of[market].decimals
        classes[at] += size * marks.prices[market] // 10 ** (decimals + 2)
    assert exposure(book, marks) == tuple(classes)
