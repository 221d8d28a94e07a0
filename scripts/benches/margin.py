"""Margin of many accounts, six legs each, end to end, and the risk curve of a million.

End to end is parse → margin → sort, on one core, in CPU time, best of six.
"""

import gc
import json
import resource
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial

from keeper.common.hashing import BACKEND
from keeper.margin import positions, stress
from keeper.margin.batch import NUMBA, NUMPY, PYTHON, available_engines, evaluate_book
from scripts.benches import _account_books
from scripts.benches._figure import at_least, at_most, figure
from tests.support.margin_ranking import assess

MILLION = 1_000_000


def cpu(run: Callable[[], object], times: int = 6) -> float:
    """Return the least CPU seconds of some runs, without the garbage collector."""
    best = float("inf")
    gc.collect()
    gc.freeze()
    gc.disable()
    for _ in range(times):
        start = time.process_time()
        run()
        best = min(best, time.process_time() - start)
    gc.enable()
    gc.unfreeze()
    return best


def end_to_end(raw: bytes, engine: str) -> int:
    """Return the number of accounts below the watch line."""
    return len(assess(positions.load(raw), _account_books.marks(), engine).watched)


def throughput() -> None:
    """Accounts per second of every engine, alone and end to end."""
    goals = {PYTHON: 80_000.0, NUMBA: 600_000.0}
    for engine, count in ((PYTHON, 50_000), (NUMPY, 50_000), (NUMBA, 200_000)):
        if engine not in available_engines():
            at_least(f"margin.end_to_end.{engine}", 0.0, "accounts/s", goals.get(engine, 0.0))
            continue
        book = _account_books.book(count)
        raw = positions.dump(book)
        first = end_to_end(raw, engine)
        assert first == end_to_end(raw, NUMPY if engine == PYTHON else PYTHON)
        rate = count / cpu(partial(end_to_end, raw, engine))
        name = f"margin.end_to_end.{engine}"
        if engine in goals:
            at_least(name, rate, "accounts/s", goals[engine])
        else:
            figure(name, rate, "accounts/s")
        alone = cpu(partial(assess, book, _account_books.marks(), engine))
        figure(f"margin.tick.{engine}", count / alone, "accounts/s")
        figure(f"margin.watched.{engine}", first / count, "share")


def whole_model() -> None:
    """Accounts per second where every account gets the whole model, scenarios included."""
    small, large = _account_books.book(5_000), _account_books.book(200_000)
    for engine, book in ((PYTHON, small), (NUMPY, large), (NUMBA, large)):
        if engine in available_engines():
            seconds = cpu(partial(evaluate_book, book, _account_books.marks(), engine))
            figure(f"margin.whole_model.{engine}", len(book) / seconds, "accounts/s")


def million() -> None:
    """One million accounts: memory, curve, cascades. Run in a process of its own."""
    book = _account_books.book(MILLION)
    engine = available_engines()[0]
    margins = evaluate_book(book, _account_books.marks(), engine)
    seconds = cpu(lambda: stress.curve(margins), 2)
    at_most("margin.risk_curve.1M", seconds, "s", 0.6)
    curve = stress.curve(margins)
    depth = 10**15
    cascade_s = cpu(lambda: [curve.cascade_ppm(50_000 + i, depth) for i in range(100)], 2) / 100
    at_most("margin.cascade.1M", cascade_s * 1_000, "ms", 1.0)
    again = cpu(lambda: evaluate_book(book, _account_books.marks(), engine), 2)
    figure("margin.whole_model.1M", again, "s")
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 2**20
    at_most("margin.memory.1M", peak, "GiB", 2.0)


def main() -> None:
    """Print every figure."""
    if sys.argv[1:] == ["million"]:
        million()
        return
    sys.stderr.write(f"keccak: {BACKEND}; engines: {', '.join(available_engines())}\n")
    throughput()
    whole_model()
    done = subprocess.run(
        [sys.executable, __file__, "million"], check=True, capture_output=True, text=True
    )
    for line in done.stdout.splitlines():
        json.loads(line)
        sys.stdout.write(line + "\n")


if __name__ == "__main__":
    main()
