"""A scenario's report is printed as labelled values with units."""

import ast
import re
from pathlib import Path

import pytest

from keeper.cli.devnet.scenarios import SCENARIOS
from keeper.devnet import scenarios
from keeper.devnet.progress import status_line
from keeper.devnet.scenarios.report_text import VERDICT_KEYS, report_rows

MODULES = {
    "arena": "arena/game",
    "cross-chain-liquidation": "report",
    "calm": "report",
    "guard": "standalone/guard",
    "crash-night": "standalone/crash_night",
    "upgrade": "upgrade",
    "standby": "standby",
    "founding": "founding",
    "trader": "trader",
    "basis": "standalone/basis_trade",
}
TIMES = {"p50": 83.0, "p99": 7822.0}
EXAMPLES = [
    ("calm", "seals_verified", {"1": 83, "2": 1590}, "83 on chain 1, 1,590 on chain 2"),
    ("calm", "conserved", True, "yes"),
    ("calm", "conserved", False, "no"),
    ("calm", "tick_to_final_ms", TIMES, "median 83 ms, p99 7,822 ms"),
    ("calm", "shock_to_claim_s", {"p50": 0, "p99": 0}, "not measured"),
    ("calm", "gas", {"seal": 72436, "execute": 1}, "seal 72,436, liquidation 1"),
    ("calm", "extra_transactions", [], "none"),
    ("calm", "extra_transactions", ["0x1: a", "0x2: b"], "0x1: a\n0x2: b"),
    ("calm", "withdrawn_uusd", {"asked": 10893640000, "got": 0},
     "requested $10,893.64, paid $0.00"),
    ("guard", "latency", 14, "14 s"),
    ("guard", "profit_realised", 3654.28, "$3,654.28"),
    ("guard", "profit_predicted", 0.29, "$0.29"),
    ("founding", "unseated_bids", None, "unknown"),
    ("founding", "dial_back", {"0": "ok"}, "keeper-0 ok"),
    ("basis", "size_kept", 0.4321, "43.2 %"),
]  # fmt: skip


@pytest.mark.parametrize(("scenario", "key", "value", "text"), EXAMPLES)
def test_a_value_is_printed_with_its_unit(scenario, key, value, text):
    ((label, printed),) = report_rows(
        SCENARIOS[scenario].lines, {"ok": True, "failed": [], key: value}
    )
    assert printed == text
    assert "_" not in label


def test_a_figure_without_a_line_is_still_printed():
    assert list(report_rows({}, {"new": [True]})) == [("new", "[true]")]


def report_keys(module: str) -> set[str]:
    """Return the literal keys of the dictionaries from which a module builds its report."""
    source = (Path(scenarios.__file__).parent / f"{module}.py").read_text(encoding="utf-8")
    keys = set(re.findall(r'report\["(\w+)"\] =', source))
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Assign | ast.AnnAssign | ast.AugAssign | ast.Return):
            statement = ast.unparse(node)
            is_report = re.match(r"(report|value)\b|return .*'ok'", statement)
            if is_report and isinstance(node.value, ast.Dict):
                keys |= {key.value for key in node.value.keys if isinstance(key, ast.Constant)}
    return keys - set(VERDICT_KEYS)


@pytest.mark.slow
def test_every_figure_of_every_scenario_has_a_label():
    assert SCENARIOS.keys() == MODULES.keys() | {"idle"}
    for scenario, module in MODULES.items():
        assert report_keys(module), scenario
        for key in report_keys(module) - SCENARIOS[scenario].lines.keys():
            ((label, _),) = report_rows({}, {key: 0})  # every scenario shares some lines
            assert label != key, scenario


def test_the_status_line_names_what_it_counts_and_leaves_out_zeros():
    status = {"final_view": 41, "sealed_view": 40, "accounts": 69, "tasks": 0, "outstanding": 26}
    assert status_line(status, 4) == "view 41 · 4 keepers up · 26 pending decisions"
    status |= {"sealed_view": 30, "outstanding": 0, "unhealthy": 1}
    assert status_line(status, 1) == (
        "view 41 · sealed up to view 30 · 1 keeper up · 1 unhealthy account"
    )
