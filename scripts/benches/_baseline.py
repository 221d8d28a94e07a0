"""Run an object of a benchmark in a process of its own, on today's code or on the baseline's.

    with started(Subject, 20_000, baseline=True) as old, started(Subject, 20_000) as new:
        ratio = old.call("measure") / new.call("measure")

The baseline is the product and its test support at `REVISION`, which git exports to `.cache`. The
subject's own module is today's in both processes, so it may import only what both revisions have.
"""

import gc
import os
import pickle
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any

ROOT = Path(__file__).resolve().parents[2]
REVISION = "5e8cc6d61b2afef645a2e72e5eef856255db9760"
"""The last revision in which a member evaluated each account in Python and stored whole states."""
PACKAGES = ("keeper", "p2p", "policies", "tests")


def _git(*arguments: str) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, check=False)


def checkout(revision: str = REVISION) -> Path:
    """Return the folder of the baseline. A shallow clone fetches the revision first."""
    folder = ROOT / ".cache" / "bench" / revision
    if folder.exists():
        return folder
    if _git("cat-file", "-e", revision).returncode:
        _git("fetch", "origin", revision)
    archive = _git("archive", revision, *PACKAGES)
    if archive.returncode:
        cause = archive.stderr.decode(errors="replace").strip()
        sys.exit(f"this benchmark needs a git clone that has revision {revision}: {cause}")
    folder.parent.mkdir(parents=True, exist_ok=True)
    partial = tempfile.mkdtemp(dir=folder.parent)
    subprocess.run(["tar", "-x", "-C", partial], input=archive.stdout, check=True)
    try:
        Path(partial).rename(folder)
    except OSError:
        if not folder.exists():  # otherwise another process has just made it
            raise
        shutil.rmtree(partial)
    return folder


class Worker:
    """The handle of an object in another process."""

    def __init__(self, requests: IO[bytes], answers: IO[bytes]) -> None:
        self._requests, self._answers = requests, answers

    def send(self, *request: object) -> None:
        """Send a request without waiting for its answer."""
        pickle.dump(request, self._requests)
        self._requests.flush()

    def call(self, method: str, *arguments: object) -> Any:
        """Return the result of one of the object's methods."""
        self.send(method, arguments)
        try:
            return pickle.load(self._answers)
        except EOFError:
            sys.exit(f"the benchmark's process failed in {method}")


@contextmanager
def started(
    subject: type, *arguments: object, baseline: bool = False, revision: str = REVISION
) -> Iterator[Worker]:
    """Make `subject(*arguments)` in a new process, which ends with the block."""
    code = checkout(revision) if baseline else ROOT
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, (code, ROOT)))}
    command = [sys.executable, "-m", "scripts.benches._baseline"]
    with subprocess.Popen(
        command, cwd=code, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        worker = Worker(process.stdin, process.stdout)
        try:
            worker.send(subject, arguments)
            yield worker
        except BaseException:
            process.kill()
            raise


def _serve() -> None:
    """Answer the requests of `Worker` until its pipe closes."""
    answers, sys.stdout = sys.stdout.buffer, sys.stderr
    subject, arguments = pickle.load(sys.stdin.buffer)
    product = Path(str(sys.modules["keeper"].__file__))
    assert product.is_relative_to(Path.cwd() / "keeper"), f"{product} is another revision"
    gc.freeze()  # as `keeper run` does
    gc.set_threshold(20_000)
    instance = subject(*arguments)
    while True:
        try:
            method, arguments = pickle.load(sys.stdin.buffer)
        except EOFError:
            return
        pickle.dump(getattr(instance, method)(*arguments), answers)
        answers.flush()


if __name__ == "__main__":
    _serve()
