"""Sweep a bid against one to four rivals, and run the scenario `arena` with a keeper that joins.

`--part sweep` or `--part devnet` runs one of the two. With `--virtual`, the devnet runs on virtual
time, where no keeper waits for a CPU. Otherwise the benchmark follows every process's memory.
`--part money` compares the members' ledgers with the chains, and withdraws a keeper's funds.
`--part pages` compares ten minutes of events and liquidations on the pages with the chains and the
trader's client. `--part green` suspends a keeper and a chain while a browser watches, and
`--part holds` times the pages' requests with 20,000 accounts.

`scripts/bench arena --minutes N` sets another duration than an hour, and `--prices FILE` another
day than the invented one. The devnet is stopped after a third of the time, so the last half belongs
to one set of processes. A process's growth is its memory in the last tenth of that half, relative
to the first tenth.

Anvil keeps every block and receipt in memory, and keepers that join need all logs. Its memory
therefore grows with the chain, and this benchmark shows by how much.
"""

import argparse
import json
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from keeper.devnet.cluster import keeper_command
from keeper.devnet.scenarios.arena.game import MAX_PROFIT_ERROR, REPORTING
from keeper.devnet.scenarios.arena.money import MAX_ERROR_USD
from scripts.benches._bid_sweep import print_sweep
from tests.support.figures import at_least, at_most, figure
from tests.support.pages.arena import print_green, print_pages
from tests.support.pages.crowd import print_holds
from tests.support.resource_usage import FLAT, private_mb, progress

SAMPLE_S, PAGES_MINUTES = 2.0, 10
VIRTUAL_KEEPER = (sys.executable, "-m", "tests.support.virtual_devnet")

Samples = dict[str, list[tuple[float, float]]]
"""A process's name → (time, MB) in order. A keeper's children, its policies, are added up."""


def _name(pid: int, parent: str) -> str:
    words = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
    if "--chain-id" in words:
        return f"anvil-{words[words.index('--chain-id') + 1]}"
    if "keeper.devnet.reaper" in words:
        return "reaper"
    if parent != "devnet":
        return f"{parent}.child"
    return Path(words[words.index("--home") + 1]).name if "--home" in words else "joiner"


def _processes(pid: int, name: str) -> Iterator[tuple[str, float]]:
    """Yield the name and the memory of a process and its descendants."""
    with suppress(OSError):  # the process has ended
        yield name, private_mb(pid)
        for task in Path(f"/proc/{pid}/task").iterdir():
            with suppress(OSError):
                for child in map(int, (task / "children").read_text().split()):
                    yield from _processes(child, _name(child, name))


def _watch(devnet: subprocess.Popen[bytes], output: Path) -> tuple[Samples, float]:
    """Sample until the devnet begins its report or ends; return the samples and that time."""
    samples: Samples = defaultdict(list)
    with output.open() as lines:
        while devnet.poll() is None:
            text = lines.read()
            if REPORTING in text:
                break
            for line in text.splitlines():
                if '"step"' in line:
                    progress(line)
            sizes = defaultdict[str, float](float)
            for name, size in _processes(devnet.pid, "devnet"):
                sizes[name] += size
            for name, size in sizes.items():
                samples[name].append((time.monotonic(), size))
            time.sleep(SAMPLE_S)
    return samples, time.monotonic()


def _print_memory(samples: Samples, end: float, half_s: float) -> None:
    """Print each process's memory."""
    start, window_s = end - half_s, max(half_s / 10, 3 * SAMPLE_S)
    first, last = defaultdict[str, float](float), defaultdict[str, float](float)
    for name, rows in samples.items():
        for medians, begin in ((first, start), (last, end - window_s)):
            sizes = [size for at, size in rows if begin <= at <= begin + window_s]
            if sizes:
                medians[name] = statistics.median(sizes)
    for name in sorted(name for name in first if first[name]):
        figure(f"arena.memory.{name}", last[name], "MB")
        per_hour = (last[name] - first[name]) * 3_600 / max(SAMPLE_S, half_s - window_s)
        figure(f"arena.memory.{name}.rate", per_hour, "MB an hour")
        at_most(f"arena.memory.{name}.growth", last[name] / first[name], "x in the last half", FLAT)


def main() -> None:
    """Print every figure."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=60.0)
    parser.add_argument("--prices")
    parser.add_argument("--part", choices=("sweep", "money", "devnet", "pages", "green", "holds"))
    parser.add_argument("--virtual", action="store_true")
    options = parser.parse_args()
    if options.part in (None, "sweep"):
        print_sweep()
    if options.part in (None, "money"):
        for finality_s in ("0", "960"):
            module = "tests.support.virtual_devnet.keeper_money"
            subprocess.run([sys.executable, "-m", module, "--finality", finality_s], check=True)
    if options.part in (None, "devnet"):
        _run_devnet(options)
    if options.part in (None, "pages"):
        print_pages(60 * min(options.minutes, PAGES_MINUTES))
    if options.part in (None, "green"):
        print_green()
    if options.part in (None, "holds"):
        print_holds()


def _run_devnet(options: argparse.Namespace) -> None:
    program = VIRTUAL_KEEPER if options.virtual else keeper_command()
    seconds, folder = options.minutes * 60, Path(tempfile.mkdtemp(prefix="flowkeeper-arena-"))
    report_file, output = folder / "report.json", folder / "output"
    command = [
        *program, "devnet", "up", "--scenario", "arena", "--duration", f"{seconds:g}",
        "--dir", str(folder / "net"), "--report", str(report_file), "--json",
        *(["--prices", options.prices] if options.prices else []),
    ]  # fmt: skip
    with output.open("wb") as file, subprocess.Popen(command, stdout=file) as devnet:
        try:
            samples, end = _watch(devnet, output)
            if not options.virtual:
                _print_memory(samples, end, seconds / 2)
            devnet.wait()
        finally:
            devnet.terminate()
    if not report_file.exists():
        raise SystemExit(f"the arena ended without a report; its logs are in {folder}")
    report = json.loads(report_file.read_text())
    for key in ("auctions", "last_third_auctions", "orders_filled", "joiner_wins"):
        at_least(f"arena.{key}", report[key], "in all", 1)
    at_most("arena.ledger_error", report["ledger_error_usd"], "USD", MAX_ERROR_USD)
    for key in ("resumed", "conserved"):
        at_least(f"arena.{key}", int(report[key]), "1 for yes", 1)
    for kind in ("liquidation", "filling"):
        error = abs(report["backtest_profit_ratios"].get(kind, 0) - 1)
        at_most(f"arena.backtest_profit_error.{kind}", 100 * error, "%", 100 * MAX_PROFIT_ERROR)
    compared, awards = report["backtest_auctions"], report["joiner_awards"]
    at_most("arena.backtest_mismatches", report["backtest_mismatches"], f"of {compared}", 0)
    unrivalled = 100 * report["joiner_awards_without_rival"] / max(1, awards)
    figure("arena.wins_without_rival", unrivalled, f"% of {awards}", "< 10", unrivalled < 10)
    if at_most("arena.failed_assertions", len(report["failed"]), "assertions", 0):
        shutil.rmtree(folder)
    else:
        progress(f"failed: {'; '.join(report['failed'])}; the logs are in {folder}")


if __name__ == "__main__":
    main()
