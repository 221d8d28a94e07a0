"""Name a policy's file by its path from the home, so that the name survives a move of the home."""

from os.path import isdir, isfile  # unlike those of Path, they accept a forbidden folder
from pathlib import Path

VERSIONS_FOLDER = "policy-versions"


def stored_target(target: str, home: Path) -> str:
    """Return a target as it is stored: relative if its file lies in the home."""
    if ".py:" not in target:
        return target
    path, home = Path(target), home.resolve()
    return str(path.relative_to(home)) if path.is_relative_to(home) else target


def absolute_target(stored: str, home: Path) -> str:
    """Return the target that `stored_target` has shortened."""
    return str(home.resolve() / stored) if ".py:" in stored else stored


def moved_target(stored: str, home: Path) -> str:
    """Return the target in this home, if a stored one lay in a home that was moved or copied here.

    Releases up to 0.7.0 stored absolute paths, and `keeper.toml` may hold one.
    """
    target = absolute_target(stored, home)
    location, _, class_name = target.rpartition(":")
    file, home = Path(location), home.resolve()
    if ".py:" not in target or file.is_relative_to(home):
        return target
    for former_home in reversed(file.parents):
        moved = home / file.relative_to(former_home)
        if isfile(moved) and (not isfile(file) or isdir(former_home / VERSIONS_FOLDER)):
            return f"{moved}:{class_name}"
    return target
