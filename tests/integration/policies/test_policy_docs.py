"""The commands of docs/reference/policy-api.md run as they are written."""

import csv
import os
import re
import subprocess
import sys
import tomllib
from collections import Counter
from pathlib import Path

from keeper.cli.policy.app import app
from keeper.settings.config import POLICY_KINDS
from keeper.venues.settings import venues_of

ROOT = Path(__file__).resolve().parents[3]
PAGE = (ROOT / "docs" / "reference/policy-api.md").read_text(encoding="utf-8")
VENUES = (ROOT / "docs" / "how-to/add-a-venue.md").read_text(encoding="utf-8")
WORKBENCH = (ROOT / "docs" / "how-to/backtest.md").read_text(encoding="utf-8")


def test_the_pages_commands_run(tmp_path: Path) -> None:
    script = "\n".join(re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL))
    assert script.count("keeper policy") >= 4
    folder = Path(sys.executable).parent
    done = subprocess.run(
        ["bash", "-euo", "pipefail", "-c", script],
        cwd=tmp_path,
        env={**os.environ, "PATH": f"{folder}:{os.environ['PATH']}"},
        capture_output=True,
        text=True,
        check=False,
        timeout=240,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "FAILED" not in done.stdout
    assert "<svg" in (tmp_path / "report.html").read_text()
    earned: Counter[str] = Counter()
    with (tmp_path / "closes.csv").open(encoding="utf-8") as file:
        for row in csv.DictReader(file):
            earned[row["policy"]] += int(row["profit"])
    assert min(earned["halfclose"], earned["liquidation"]) > 0


def test_every_built_in_check_and_subcommand_is_on_the_page() -> None:
    from policies.authoring.check import check_policy
    from policies.sandbox.discovery import installed

    for policy in installed():
        assert f"`{policy.name}`" in PAGE
    source = Path(check_policy.__code__.co_filename).read_text()
    for name in re.findall(r'judge\("([a-z -]+)"', source):
        assert f"| {name} |" in PAGE
    for command in app.registered_commands:
        assert command.callback is not None
        name = (command.name or command.callback.__name__).rstrip("_")
        assert f"keeper policy {name}" in PAGE + WORKBENCH, name


def test_a_node_accepts_the_documented_sections() -> None:
    text = "\n".join(re.findall(r"```toml\n(.*?)```", PAGE + VENUES, re.DOTALL))
    sections = tomllib.loads(text.replace('"0x…"', '"0x' + "12" * 20 + '"'))
    assert {venue.name for venue in venues_of(sections["venues"], "the page")} == {
        "aave",
        "morpho",
        "perp",
    }
    assert set(sections["policies"]) == set(sections["policy"]) <= set(POLICY_KINDS)


def test_the_documented_backtest_examples_run(tmp_path: Path) -> None:
    shell = "\n".join(re.findall(r"```sh\n(.*?)```", WORKBENCH, re.DOTALL))
    (python,) = re.findall(r"```python\n(.*?)```", WORKBENCH, re.DOTALL)
    (shown,) = re.findall(r"```text\n(.*?)```", WORKBENCH, re.DOTALL)
    (tmp_path / "it.py").write_text(python + "assert sum(won) > 0\n")
    folder = Path(sys.executable).parent
    done = subprocess.run(
        ["bash", "-euo", "pipefail", "-c", f"{shell}\n{sys.executable} it.py"],
        cwd=tmp_path,
        env={**os.environ, "PATH": f"{folder}:{os.environ['PATH']}"},
        capture_output=True,
        text=True,
        check=False,
        timeout=240,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert (tmp_path / "sweep.csv").read_text().count("\n") == 1 + 4 * 4
    assert set(shown.splitlines()) <= set(done.stdout.splitlines())
    assert (tmp_path / "report.html").exists()
