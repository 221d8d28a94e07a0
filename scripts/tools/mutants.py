"""Create mutants: a seeded sample from Cosmic Ray's operators, and the list in mutants.toml."""

import copy
import itertools
import os
import random
import sys
import tomllib
import warnings
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

from scripts.tools.mutant_runner import Statement, digest, statements

sys.path.append(os.environ["TOOL"])  # last, so that the locked packages keep precedence

from cosmic_ray import plugins
from cosmic_ray.ast import ast_nodes, get_ast

RECORDS = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())


@dataclass(frozen=True)
class Mutant:
    """One source file with one mutation."""

    path: str
    code: str

    @cached_property
    def _change(self) -> tuple[int, str, str]:
        pairs = itertools.zip_longest(
            Path(self.path).read_text().splitlines(), self.code.splitlines(), fillvalue=""
        )
        return next((at, *pair) for at, pair in enumerate(pairs, 1) if pair[0] != pair[1])

    @property
    def statement(self) -> Statement:
        """Return the statement that holds the first changed line."""
        return statements(self.path)[self._change[0]]

    @property
    def name(self) -> str:
        """Return an identifier that stays the same while the mutated line and its function do."""
        _, before, after = self._change
        return digest(f"{self.statement.key}\n{before.strip()}\n{after.strip()}")[:8]

    @property
    def equivalence(self) -> str | None:
        """Return the recorded reason why no test can notice this mutant."""
        return RECORDS["equivalent"].get(self.name)

    def __str__(self) -> str:
        line, before, after = self._change
        location = f"{self.path}:{line} {self.statement.scope}"
        return f"{self.name} {location}\n  - {before.strip()}\n  + {after.strip()}"


def listed() -> Iterator[Mutant]:
    """Yield the hand-written mutants."""
    for entry in RECORDS["listed"]:
        source = Path(entry["file"]).read_text()
        if source.count(entry["old"]) != 1:
            sys.exit(f"error: {entry['file']} changed; update {entry['fault']!r} in mutants.toml")
        yield Mutant(entry["file"], source.replace(entry["old"], entry["new"]))


def _is_behaviour(node: Any) -> bool:
    """Return whether a node is executed logic, and not part of an annotation or a decorator."""
    while (parent := node.parent) is not None:
        before = node.get_previous_sibling()
        annotates = parent.type in ("tfpdef", "annassign") and before == ":"
        if annotates or before == "->" or node.type == "decorator":
            return False
        node = parent
    return True


def _places(path: str, seed: int) -> Iterator[tuple[str, str, Any]]:
    """Yield each syntax node of a file with a random rank that ignores line numbers."""
    source = Path(path).read_text()
    lines, by_line, seen = source.splitlines(), statements(path), Counter()
    for node in ast_nodes(get_ast(source)):
        if statement := by_line.get(line := node.start_pos[0]):
            key = f"{seed}:{statement.key}:{lines[line - 1].strip()}:{node.type}"
            seen[key] += 1
            yield digest(f"{key}:{seen[key]}"), path, node


def _mutated(source: str, node: Any, operator: Any, index: int) -> str:
    lines = source.splitlines(keepends=True)
    start, end = (
        sum(map(len, lines[: line - 1])) + column for line, column in (node.start_pos, node.end_pos)
    )
    changed = operator.mutate(copy.deepcopy(node, {id(node.parent): node.parent}), index)
    prefix = node.get_first_leaf().prefix
    return source[:start] + changed.get_code().removeprefix(prefix).lstrip(" ") + source[end:]


def sample(folders: Iterable[str], seed: int) -> Iterator[Mutant]:
    """Yield mutants in a seeded order: every place is equally likely, with one mutation each."""
    kinds = [plugins.get_operator(name) for name in sorted(plugins.operator_names())]
    operators = [kind() for kind in kinds if not kind.arguments() and kind.__name__ != "NoOp"]
    paths = [str(path) for folder in folders for path in Path(folder).rglob("*.py")]
    places = [place for path in paths for place in _places(path, seed)]
    for rank, path, node in sorted(places, key=lambda place: place[:2]):
        if not _is_behaviour(node):
            continue
        counts = [
            (candidate, len(list(candidate.mutation_positions(node)))) for candidate in operators
        ]
        if not (fitting := [pair for pair in counts if pair[1]]):
            continue
        rng, source = random.Random(rank), Path(path).read_text()
        operator, count = rng.choice(fitting)
        code = _mutated(source, node, operator, rng.randrange(count))
        try:
            with warnings.catch_warnings(action="error"):
                compile(code, path, "exec")
        except SyntaxError:
            continue
        if code != source:
            yield Mutant(path, code)
