"""Find a policy's module and those beside it that it imports, without running any of them."""

import ast
import importlib.util
import os
import sys
from collections.abc import Iterator
from importlib.machinery import ModuleSpec
from pathlib import Path

MAX_MODULES = 5_000
"""Source files of one policy. More means that an import named a folder of unrelated code."""
_MAX_NAME = 60
"""Characters of a module's name. A longer text may not be a valid file name."""
_MODULE_SUFFIXES = (".py", ".so")
_RELEASE = frozenset({"keeper", "policies", "p2p"})


def find_module(name: str) -> ModuleSpec | None:
    """Find a top-level module without importing it.

    Python takes a folder without `__init__.py` in the current directory for a package, and prefers
    it to a module that is installed in editable mode. A policy's project is such a folder.
    """
    spec = importlib.util.find_spec(name)
    if spec is None or spec.origin:
        return spec
    others = (finder.find_spec(name, None) for finder in sys.meta_path)
    return next((other for other in others if other and other.origin), spec)


def own_modules(top: str, *, dynamic: bool) -> list[Path]:
    """Return a policy's file or the files of its package, and the modules that they import.

    Args:
        top: the file or the package.
        dynamic: also return the modules that it could import without an import statement.

    Raises:
        OSError: they cannot be read, or there are too many.
    """
    root = Path(top).parent
    installed = root.name in ("site-packages", "dist-packages")
    found: dict[Path, None] = {}
    waiting, seen = [Path(top)], set[str]()
    while waiting:
        for file in _modules_in(waiting.pop()):
            found[file] = None
            if len(found) > MAX_MODULES:
                raise OSError(f"{top} imports more than {MAX_MODULES:,} files below {root}")
            names = set() if installed else _imported_names(file, root, dynamic) - seen - _RELEASE
            seen |= names
            waiting += [path for name in names for path in (root / name, *root.glob(f"{name}.*"))]
    return list(found)


def _modules_in(path: Path) -> Iterator[Path]:
    if path.is_file() and path.resolve().suffix in _MODULE_SUFFIXES:
        yield path
    for folder, subfolders, names in os.walk(path):
        subfolders[:] = [name for name in subfolders if name.isidentifier()]
        for file in (Path(folder, name) for name in names if name.endswith(_MODULE_SUFFIXES)):
            if file.resolve().suffix in _MODULE_SUFFIXES:  # a link must not expose another file
                yield file


def _imported_names(file: Path, root: Path, dynamic: bool) -> set[str]:
    """Return the top-level modules that a file may import."""
    source = file.read_bytes()
    try:
        tree = ast.parse(source)
    except SyntaxError, ValueError, RecursionError:  # native code, or a mistake
        return set()
    names = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            names |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            names.add(node.module)
        elif isinstance(node, ast.ImportFrom) and node.level == len(file.relative_to(root).parts):
            names |= {node.module} if node.module else {alias.name for alias in node.names}
    if dynamic and (b"__file__" in source or b"sys.path" in source):  # it may run a file by path
        texts = (node.value for node in ast.walk(tree) if isinstance(node, ast.Constant))
        names |= {text.lstrip("./").partition("/")[0] for text in texts if isinstance(text, str)}
    loaders = (b"import_module", b"__import__", b"pickle", b"joblib")
    if dynamic and any(word in source for word in loaders):
        # These import a module whose name is known only when they run.
        names |= {path.stem for path in file.parent.glob("*.py")}
        names |= {path.parent.name for path in file.parent.glob("*/__init__.py")}
    tops = (name.partition(".")[0] for name in names)
    return {top for top in tops if top.isidentifier() and len(top) <= _MAX_NAME}
