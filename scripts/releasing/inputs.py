"""Compute the digest of each input of a part. A part's key is the set of these digests.

An input is a line of the tracer, with its kind first:

    file PATH                 was read; it may also be absent
    folder PATH               was listed
    excerpt PATH PATTERN      a test has used only these matches of a page
    outline PATH              was imported: the module without its functions' bodies
    function PATH NAME        has run
    sandbox TEXT              a policy's sandbox may import this, and all of `policies`
    everything PROGRAM        a child could not be followed, so every file counts
    always                    the lock files, the installed packages, and the sources of peers

If none of them has changed, a new run would read the same bytes and execute the same code.
"""

import ast
import hashlib
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator
from fnmatch import fnmatch
from functools import cached_property
from importlib.metadata import distributions
from pathlib import Path

from scripts.tools.affected_tests import modules_named_in

ALWAYS = (
    "*.lock",
    ".python-version",
    "pyproject.toml",
    "scripts/bench",
    "scripts/releasing/tracer.py",
    "scripts/setup",
)
"""Files that programs other than Python read. So are those of tests/support that are not Python."""
Function = ast.FunctionDef | ast.AsyncFunctionDef


def _digest(value: object) -> str:
    raw = value if isinstance(value, bytes) else repr(value).encode()
    return hashlib.sha256(raw).hexdigest()[:16]


def _functions(node: ast.AST, prefix: str = "") -> Iterator[tuple[str, Function]]:
    """Yield the functions and methods that are not inside a function, by their qualified names."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, Function):
            yield prefix + child.name, child
        elif isinstance(child, ast.ClassDef):
            yield from _functions(child, f"{prefix}{child.name}.")
        elif not isinstance(child, ast.expr):
            yield from _functions(child, prefix)


def _split(source: bytes) -> dict[str, str]:
    """Return the digest of each function, and under "" that of the module's outline.

    The outline keeps what a caller can observe of a function that never starts: its signature, its
    docstring, and whether it is a generator.
    """
    try:
        module = ast.parse(source)
    except SyntaxError:
        return {"": _digest(source)}
    bodies = defaultdict[str, list[str]](list)
    for name, function in list(_functions(module)):
        bodies[name].append(text := ast.dump(function))
        is_generator = "Yield(" in text or "YieldFrom(" in text
        function.body = [ast.Expr(ast.Constant(f"{is_generator} {ast.get_docstring(function)}"))]
    return {name: _digest(texts) for name, texts in bodies.items()} | {
        "": _digest(ast.dump(module))
    }


class Tree:
    """The files of a checkout as they are now, without those that git ignores."""

    def __init__(self, root: Path) -> None:
        self.root = root
        command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        names = sorted(subprocess.check_output(command, cwd=root, text=True).split("\0"))
        self._files = {
            name: (root / name).read_bytes() for name in names if (root / name).is_file()
        }
        self._modules: dict[str, dict[str, str]] = {}
        self._digests: dict[str, str] = {}

    @cached_property
    def id(self) -> str:
        """The digest of all files."""
        return self._of_files(self._files)

    def digest(self, line: str) -> str:
        """Return the digest of an input."""
        if line not in self._digests:
            self._digests[line] = self._compute(*line.split("\t", 2))
        return self._digests[line]

    def _compute(self, kind: str, path: str = "", detail: str = "") -> str:
        match kind:
            case "file":
                return _digest(self._content(path))
            case "folder":
                return _digest(self._listing(path))
            case "excerpt":
                return _digest(re.findall(detail, (self._content(path) or b"").decode(), re.DOTALL))
            case "outline":
                is_hidden = f"{path.removesuffix('.py')}/__init__.py" in self._files
                return _digest((self._module(path).get(""), is_hidden))
            case "function":
                return self._module(path).get(detail, "")
            case "sandbox":
                return self._of_files(self._sandboxed | self._imported(path, self._sandboxed))
            case "always":
                return self._always()
            case _:
                return self.id

    def _of_files(self, names: Iterable[str]) -> str:
        return _digest([(name, self.digest(f"file\t{name}")) for name in sorted(names)])

    def _content(self, path: str) -> bytes | None:
        if path.startswith("../") and (self.root / path).is_file():
            return (self.root / path).read_bytes()
        return self._files.get(path)

    def _listing(self, path: str) -> list[str]:
        if path.startswith("../"):
            return sorted(entry.name for entry in (self.root / path).glob("*"))
        prefix = "" if path == "." else f"{path}/"
        below = (name.removeprefix(prefix) for name in self._files if name.startswith(prefix))
        return sorted({name.partition("/")[0] for name in below})

    def _module(self, path: str) -> dict[str, str]:
        if path not in self._modules:
            source = self._content(path)
            self._modules[path] = {} if source is None else _split(source)
        return self._modules[path]

    @cached_property
    def _sandboxed(self) -> set[str]:
        own = {name for name in self._files if name.startswith("policies/")}
        return own | self._imported(b"\n".join(map(self._files.__getitem__, own)).decode(), own)

    def _imported(self, text: str, known: set[str]) -> set[str]:
        """Return the unknown modules that a text names, and all that those may import."""
        waiting, found = [text, *modules_named_in("", text)], set[str]()
        while waiting:
            name = waiting.pop()
            if name in self._files and name not in found and name not in known:
                found.add(name)
                waiting += modules_named_in(name, self._files[name].decode())
        return found

    def _always(self) -> str:
        names = [
            name
            for name in self._files
            if any(fnmatch(name, pattern) for pattern in ALWAYS)
            or (name.startswith("tests/support/") and not name.endswith(".py"))
        ]
        fixtures = [name for name in self._files if name.endswith("conftest.py")]
        installed = sorted({(one.name, one.version) for one in distributions()})
        return _digest((self._of_files(names), fixtures, installed, sys.version))
