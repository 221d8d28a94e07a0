"""Print the test files that the changes since a commit can affect, the nearest first.

A file depends on the modules that it imports or names in a string, on its packages, and on the
other files whose names it contains. An integration test depends on the whole product through the
processes that it starts, so it is listed only if it or its rigs name a changed file. A browser
test depends on the files of all pages.
"""

import fnmatch
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

_DOTTED = re.compile(r"\b(?:keeper|p2p|policies|scripts|tests)(?:\.\w+)+")
_FROM_IMPORT = re.compile(r"^\s*from ([\w.]+) import (\([^)]*|.*)", re.MULTILINE)
_COMPUTED_NAME = re.compile(r'f"((?:keeper|p2p|policies|scripts|tests)\.(?:\w+\.)+)\{')
_BROWSER, _PAGE_FILES = "tests/support/pages/browser.py", (".js", ".html", ".css")
_TREE_TESTS = [
    f"tests/unit/test_{name}.py" for name in ("docs_links", "named_files", "architecture")
]
"""These read every file."""


def _is_test(path: str) -> bool:
    return path.startswith("tests/") and Path(path).name.startswith("test_")


def modules_named_in(path: str, text: str) -> Iterator[str]:
    """Yield the paths of the modules that a file may load. Some of them do not exist."""
    names = set(_DOTTED.findall(text))
    for package, imported in _FROM_IMPORT.findall(text):
        names |= {f"{package}.{name}" for name in re.findall(r"\w+", imported)}
    for name in names:
        parts = name.split(".")
        yield "/".join((*parts, "__main__.py"))
        for length in range(1, len(parts) + 1):
            stem = "/".join(parts[:length])
            yield from (f"{stem}.py", f"{stem}/__init__.py")
    if _is_test(path):
        yield from (f"{folder}/conftest.py" for folder in Path(path).parents)


def _users(changed: Sequence[str], sources: Mapping[str, str]) -> dict[str, set[str]]:
    """Return the sources that depend directly on each module and each changed file."""
    users = defaultdict[str, set[str]](set)
    for path, text in sources.items():
        for dependency in modules_named_in(path, text):
            users[dependency].add(path)
        for package in _COMPUTED_NAME.findall(text):
            for module in fnmatch.filter(sources, package.replace(".", "/") + "*"):
                users[module].add(path)
    for file in (Path(path) for path in changed if not (users[path] or _is_test(path))):
        names = [file.name, f'"{file.stem}"', f'"{file.parent.name or file.name}"']
        readers = list(sources)
        if file.suffix in (".md", *_PAGE_FILES):  # no result of the product's code depends on them
            names, readers = [file.name], fnmatch.filter(sources, "tests/*")
        users[str(file)] = {path for path in readers if any(n in sources[path] for n in names)}
        users[str(file)].update(users[_BROWSER] if file.suffix in _PAGE_FILES else ())
    return users


def _reached(changed: Sequence[str], users: Mapping[str, set[str]], through: str) -> list[str]:
    """Return the changed files and their users within a folder, the nearest first."""
    queue, seen = list(changed), set(changed)
    for path in queue:
        queue += (new := sorted(user for user in users[path] - seen if user.startswith(through)))
        seen.update(new)
    return queue


def affected(changed: Sequence[str], sources: Mapping[str, str]) -> list[str]:
    """Return the test files among the Python `sources` that depend on a changed file."""
    users = _users(changed, sources)
    direct = set(_reached(changed, users, "tests/"))
    return [
        path
        for path in _reached(changed, users, "")
        if path in sources and _is_test(path)
        if path in direct or not path.startswith("tests/integration/")
    ]


def _git(*arguments: str) -> list[str]:
    return subprocess.check_output(["git", *arguments], text=True).splitlines()


if __name__ == "__main__":
    new = _git("ls-files", "--others", "--exclude-standard")
    files = (Path(path) for path in (*_git("ls-files"), *new) if path.endswith(".py"))
    texts = {str(file): file.read_text() for file in files if file.exists()}
    edited = _git("diff", "--name-only", "--no-renames", sys.argv[1], "--")
    if edited or new:
        if not (tests := affected([*edited, *new], texts)):
            print("No test names these changes, so only a full run checks them.", file=sys.stderr)
        print(*dict.fromkeys([*tests, *_TREE_TESTS]), sep="\n")
