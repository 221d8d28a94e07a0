"""A backtest stops at a policy's mistake, and names the view."""

import pytest
from typer.testing import CliRunner

from keeper.cli.main import app
from policies.backtest import runner

STEP = "PlanStep('x', 1, 'liquidate', bytes(20), (('sise', Wide(1)),))"


def backtest(folder, line):
    rows = "".join(f"{1_700_000_000 + 60 * at},{2_000 - 50 * at}\n" for at in range(10))
    (folder / "eth.csv").write_text("time,price\n" + rows)
    (folder / "it.py").write_text(
        "from policies.api import Act, PlanStep, Wide\n"
        "from policies.observer import Observer\n"
        "class It(Observer):\n"
        "    def decide(self, view, state):\n"
        f"        {line}\n"
    )
    arguments = [
        "policy",
        "backtest",
        str(folder / "eth.csv"),
        "--policy",
        f"{folder / 'it.py'}:It",
    ]
    result = CliRunner().invoke(app, arguments)
    assert result.exit_code
    return str(result.exception)


def test_a_step_without_a_size_is_not_paid(tmp_path):
    error = backtest(tmp_path, f"return [Act(b'a', 0, Wide(1), 1, '', 0, ({STEP},))], state")
    assert "task 61: the act lacks the number 'size' in step 'x', which has ['sise']" in error


@pytest.mark.parametrize("line", ["while True: pass", "sum(range(10**15))"])
def test_an_endless_loop_names_its_view(tmp_path, monkeypatch, line):
    monkeypatch.setattr(runner, "TIMEOUT_S", 0.5)
    assert "no answer to view " in backtest(tmp_path, line)


def test_time_without_the_cpu_is_not_an_endless_loop(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "TIMEOUT_S", 1.0)
    line = "import time; time.sleep(1.2 * (not state)); return [], b'1' if not state else 1 / 0"
    assert "ZeroDivisionError" in backtest(tmp_path, line)


def test_a_policy_that_blocks_ends_the_backtest(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "TIMEOUT_S", 0.1)
    assert "no answer to view " in backtest(tmp_path, "import time; time.sleep(10**6)")
