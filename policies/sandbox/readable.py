"""List the files that a sandboxed policy may read: installed libraries and Python modules.

A directory on `sys.path` is not readable as a whole unless it holds installed packages. The folder
of a policy file, or the current directory, may also contain a keeper's keys or a `.env` file, so
only its Python modules are listed, one by one.
"""

import os
import sys
from collections import deque
from collections.abc import Iterable, Iterator

MODULE_SUFFIXES = (".py", ".pyc", ".so", ".pyd")
MAX_NON_PACKAGE_FOLDERS = 300
"""Folders without `__init__.py` that are searched for modules, nearest first.

They may be namespace packages. The limit keeps the start quick in a large directory tree.
"""
_SYSTEM = (
    "/lib", "/lib64", "/usr/lib", "/usr/lib64", "/usr/local/lib", "/nix/store",
    "/etc/ld.so.cache", "/usr/share/zoneinfo", "/dev/null", "/dev/urandom",
)  # fmt: skip
"""Shared libraries of native modules, and data that the standard library reads."""


def readable(search_path: Iterable[str]) -> Iterator[str]:
    """Yield the files and whole directories that a policy needs to import its modules."""
    source = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
    trees = {
        *_SYSTEM,
        os.path.dirname(os.__file__),
        os.path.join(sys.base_prefix, "lib"),
        os.path.join(sys.base_prefix, "share", "zoneinfo"),  # a conda Python has its own
        os.path.join(source, "policies"),
        os.path.join(source, "keeper"),
    }
    roots = []
    for entry in dict.fromkeys(search_path):
        installed = os.path.basename(entry) in ("site-packages", "dist-packages", "lib-dynload")
        if installed or entry.endswith((".zip", ".egg", ".whl")):
            trees.add(entry)
        else:
            roots.append(entry)
    yield from trees
    for root in roots:
        if root not in trees:
            yield from _modules_below(root, trees)


def _modules_below(root: str, skipped: set[str]) -> Iterator[str]:
    folders, non_packages = deque([root]), 0
    while folders:
        try:
            entries = list(os.scandir(folders.popleft()))
        except OSError:
            continue
        for entry in entries:
            if entry.name.endswith(MODULE_SUFFIXES):
                # A link named `x.py` must not expose a key file or a directory.
                target = os.path.realpath(entry.path) if entry.is_symlink() else entry.path
                if target.endswith(MODULE_SUFFIXES) and os.path.isfile(target):
                    yield target
            elif not entry.name.isidentifier() or entry.path in skipped:
                continue
            elif entry.name == "__pycache__":
                if not entry.is_symlink():
                    yield entry.path
            elif not entry.is_symlink() and os.path.exists(f"{entry.path}/__init__.py"):
                folders.append(entry.path)
            elif non_packages < MAX_NON_PACKAGE_FOLDERS and os.path.isdir(entry.path):
                non_packages += 1
                folders.append(entry.path)
