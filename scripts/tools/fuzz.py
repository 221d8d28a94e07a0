"""Fuzz the file readers of tests/support/parsers.py with Atheris, which is guided by coverage.

A reader may accept a file or refuse it with a message. Any other exception is a finding, and so is
an input that takes ten seconds or 2 GiB. Findings and the corpus are kept in .cache/fuzz/READER.
"""

import argparse
import json
import multiprocessing
import os
import random
import sys
import tempfile
import traceback
from pathlib import Path
from typing import Any

sys.path.append(os.environ["TOOL"])  # last, so that the locked packages keep precedence

import atheris

with atheris.instrument_imports(include=["keeper", "policies"]):
    from tests.support.parsers import READERS

FOLDER = Path(".cache/fuzz")
ODD_VALUES = (None, True, 0, -1, 0.5, 1e308, 2**64, 10**400, "", "0x", "é", "1e999", [], [[]], {})


def _with_odd_value(value: Any, rng: random.Random) -> Any:
    if isinstance(value, dict | list) and value and rng.random() < 0.9:
        key = rng.choice(list(value) if isinstance(value, dict) else range(len(value)))
        value[key] = _with_odd_value(value[key], rng)
        return value
    return rng.choice(ODD_VALUES)


def _mutate(data: bytes, max_size: int, seed: int) -> bytes:
    """Change bytes, or one value of a JSON document, since changed bytes rarely stay valid JSON."""
    rng = random.Random(seed)
    if data[:1] in b"[{" and rng.random() < 0.7:
        try:
            return json.dumps(_with_odd_value(json.loads(data), rng)).encode()[:max_size]
        except ValueError, RecursionError:
            pass
    return bytes(atheris.Mutate(data, max_size))


def _work(name: str, seconds: int, seeds: list[str], scratch: Path) -> None:
    """Fuzz one reader, logging to its folder. libFuzzer ends the process."""
    reader, folder = READERS[name], FOLDER / name
    (folder / "corpus").mkdir(parents=True, exist_ok=True)
    os.dup2(os.open(folder / "log", os.O_WRONLY | os.O_CREAT | os.O_TRUNC), 2)
    for number, seed in enumerate(reader.seeds):
        (folder / "corpus" / f"seed-{number}").write_bytes(seed)

    def attempt(data: bytes) -> None:
        try:
            reader.feed(data, scratch)
        except Exception as error:  # noqa: BLE001  saved as a finding, so that fuzzing can go on
            frames = traceback.extract_tb(error.__traceback__)
            last = [frame for frame in frames if frame.filename.startswith(os.getcwd())][-1]
            place = f"{type(error).__name__}-{Path(last.filename).stem}-{last.lineno}"
            saved = folder / f"finding-{place}"
            if not saved.exists() or len(data) < saved.stat().st_size:
                saved.write_bytes(data)

    limits = [f"-max_total_time={seconds}", "-timeout=10", "-rss_limit_mb=2048", "-max_len=65536"]
    arguments = [*limits, f"-artifact_prefix={folder}/finding-", str(folder / "corpus"), *seeds]
    atheris.Setup([sys.argv[0], *arguments], attempt, custom_mutator=_mutate)
    atheris.Fuzz()


def main() -> int:
    """Fuzz each reader in its own process, and return 1 if there are findings."""
    parser = argparse.ArgumentParser(prog="scripts/fuzz", description=__doc__)
    parser.add_argument("readers", nargs="*", help=f"any of {', '.join(READERS)}; default: all")
    parser.add_argument("--seconds", type=int, default=60, help="for each reader")
    parser.add_argument("--seeds", action="append", default=[], help="a folder of valid files")
    options = parser.parse_args()
    if unknown := set(options.readers) - set(READERS):
        parser.error(f"unknown reader {min(unknown)}")
    failed = False
    for name in options.readers or READERS:
        # Earlier findings are tried again. They come back only if they are not fixed.
        for old in (FOLDER / name).glob("finding-*"):
            old.replace(old.parent / "corpus" / old.name)
        with tempfile.TemporaryDirectory(prefix="flowkeeper-fuzz-") as scratch:
            # A fork keeps the instrumented modules, which take long to load.
            worker = multiprocessing.get_context("fork").Process(
                target=_work, args=(name, options.seconds, options.seeds, Path(scratch))
            )
            worker.start()
            worker.join()
        findings = sorted(map(str, (FOLDER / name).glob("finding-*")))
        log = (FOLDER / name / "log").read_text(errors="replace").splitlines()
        summary = log[-20:] if worker.exitcode else [line for line in log if "\tDONE" in line]
        print(f"{name}: " + "\n  ".join((*summary, *findings)), flush=True)
        # Without coverage the run was blind, so its lack of findings proves little.
        failed |= bool(findings or worker.exitcode) or " cov: " not in "".join(summary)
    return failed


if __name__ == "__main__":
    sys.exit(main())
