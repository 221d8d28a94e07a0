"""Print the test files that the changes since a commit can affect, the nearest first.

A file depends on the modules that it imports or names in a string, on its packages, and on the
other files whose names it contains. An integration test depends on the whole product through the
processes that it starts, so it is listed only if it names a changed file itself.
"""

import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

_DOTTED = re.compile(r"\b(?:keeper|p2p|policies|scripts|tests)(?:\.\w+)+")
_FROM_IMPORT = re.compile(r"^\s*from ([\w.]+) import (\([^)]*|.*)", re.MULTILINE)
_MANUAL_TESTS = "tests/unit/test_docs_links.py", "tests/unit/test_named_files.py"


def _dependencies(path: str, text: str) -> Iterator[str]:
    """Yield the paths of the modules that a file may load. Some of them do not exist."""
    names = set(_DOTTED.findall(text))
    for package, imported in _FROM_IMPORT.findall(text):
        names |= {f"{package}.{name}" for name in re.findall(r"\w+", imported)}
    for name in names:
        parts = name.split(".")
        for length in range(1, len(parts) + 1):
            stem = "/".join(parts[:length])
            yield from (f"{stem}.py", f"{stem}/__init__.py")
    if Path(path).name.startswith("test_"):
        yield from (f"{folder}/conftest.py" for folder in Path(path).parents)


def affected(changed: Sequence[str], sources: Mapping[str, str]) -> list[str]:
    """Return the test files among the Python `sources` that depend on a changed file."""
    users = defaultdict[str, set[str]](set)
    for path, text in sources.items():
        for dependency in _dependencies(path, text):
            users[dependency].add(path)
    for file in (Path(path) for path in changed if not path.endswith(".py")):
        names = file.name, f'"{file.stem}"', f'"{file.parent.name or file.name}"'
        users[str(file)] = {path for path in sources if any(n in sources[path] for n in names)}
        users[str(file)].update(_MANUAL_TESTS if file.suffix == ".md" else ())
    distances, queue = dict.fromkeys(changed, 0), list(changed)
    for path in queue:
        for user in sorted(users[path] - distances.keys()):
            distances[user] = distances[path] + 1
            queue.append(user)
    return [
        path
        for path in queue
        if path in sources and path.startswith("tests/") and Path(path).name.startswith("test_")
        if distances[path] <= 1 or not path.startswith("tests/integration/")
    ]


def _git(*arguments: str) -> list[str]:
    return subprocess.check_output(["git", *arguments], text=True).splitlines()


if __name__ == "__main__":
    new = _git("ls-files", "--others", "--exclude-standard")
    files = (Path(path) for path in (*_git("ls-files"), *new) if path.endswith(".py"))
    texts = {str(file): file.read_text() for file in files if file.exists()}
    edited = _git("diff", "--name-only", "--no-renames", sys.argv[1], "--")
    print(*affected([*edited, *new], texts), sep="\n")
