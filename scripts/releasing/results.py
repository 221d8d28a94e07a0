"""Keep a part's seed, its inputs and its result, for as long as those inputs stay the same."""

import shutil
import time
from pathlib import Path

import msgspec

from scripts.releasing.inputs import Tree


class Attempt(msgspec.Struct):
    """The newest run of a part. A run that was killed has no digests for its last inputs."""

    command: tuple[str, ...]
    seed: int
    tree: str = ""
    digests: dict[str, str] = {}
    has_passed: bool = False
    seconds: int = 0


class Results:
    """The folder of one part. Its program keeps its finished cases there too."""

    def __init__(self, folder: Path, command: tuple[str, ...], seed: int | None = None) -> None:
        self.folder, self._command, self._seed = folder, command, seed
        self.trace, self._file = folder / "inputs.txt", folder / "attempt.json"
        self.attempt = None
        if self._file.exists():
            self.attempt = msgspec.json.decode(self._file.read_bytes(), type=Attempt)

    def _inputs(self) -> list[str]:
        return ["always", *(self.trace.read_text().splitlines() if self.trace.exists() else ())]

    def change(self, tree: Tree) -> str:
        """Return why the stored results do not hold for a tree; an empty string if they do."""
        attempt = self.attempt
        if attempt is None:
            return "it has not run"
        if attempt.command != self._command or self._seed not in (None, attempt.seed):
            return "its command or its seed has changed"
        for line in self._inputs():
            known = attempt.digests.get(line)
            if known is None and attempt.tree != tree.id:
                return "it was killed, and files have changed since"
            if known not in (None, tree.digest(line)):
                return "changed: " + line.replace("\t", " ")
        return ""

    def cause(self, tree: Tree) -> str:
        """Return why the part must run; an empty string if it has passed with this key."""
        has_passed = self.attempt is not None and self.attempt.has_passed
        return self.change(tree) or ("" if has_passed else "it has failed, or was stopped")

    def begin(self, tree: Tree) -> Attempt:
        """Continue the stored attempt with its seed, or begin a new one after a change."""
        if self.attempt is None or self.change(tree):
            self.discard()
            seed = int(time.time()) if self._seed is None else self._seed
            self.attempt = Attempt(self._command, seed)
        self.folder.mkdir(parents=True, exist_ok=True)
        self.end(tree, has_passed=False, seconds=0)
        return self.attempt

    def end(self, tree: Tree, *, has_passed: bool, seconds: int) -> None:
        """Store the result of a run on a tree, with the digests of its inputs."""
        assert self.attempt is not None
        self.attempt.tree, self.attempt.has_passed = tree.id, has_passed
        self.attempt.seconds += seconds
        self.attempt.digests = {line: tree.digest(line) for line in self._inputs()}
        staged = self._file.with_suffix(".new")
        staged.write_bytes(msgspec.json.encode(self.attempt))
        staged.replace(self._file)

    def discard(self) -> None:
        """Delete the results."""
        shutil.rmtree(self.folder, ignore_errors=True)
        self.attempt = None
