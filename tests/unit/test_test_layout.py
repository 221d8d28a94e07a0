"""The layout of the tests: folders are small, and nothing imports a test module."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
MAX_FILES = 50
"""A reader can still look through a folder of this size."""
_IMPORT = re.compile(
    r"^ *(?:from (tests[\w.]*) import (\([^)]*|.*)|import (tests\..*))", re.MULTILINE
)


def crowded_folders(top: Path) -> dict[str, int]:
    """Return the number of files in each folder that has too many. Caches do not count."""
    crowded = {}
    for folder, subfolders, files in top.walk():
        subfolders[:] = [name for name in subfolders if not name.startswith((".", "__pycache__"))]
        if len(files) > MAX_FILES:
            crowded[str(folder.relative_to(top))] = len(files)
    return crowded


def imported_tests(source: str) -> list[str]:
    """Return the test modules that a source imports, also inside functions."""
    imports = " ".join(" ".join(parts) for parts in _IMPORT.findall(source))
    return re.findall(r"\btest_\w+", imports)


def test_no_folder_of_tests_is_crowded() -> None:
    assert crowded_folders(ROOT / "tests") == {}, "group these files by capability"


def test_a_crowded_folder_is_noticed(tmp_path: Path) -> None:
    sizes = {"full": MAX_FILES, "full/crowded": MAX_FILES + 1, "__pycache__": MAX_FILES + 1}
    for folder, size in sizes.items():
        (tmp_path / folder).mkdir()
        for number in range(size):
            (tmp_path / folder / str(number)).touch()
    assert crowded_folders(tmp_path) == {"full/crowded": MAX_FILES + 1}


@pytest.mark.slow
def test_nothing_imports_a_test_module() -> None:
    importers = {
        str(path.relative_to(ROOT)): imported
        for top in ("tests", "scripts")
        for path in (ROOT / top).rglob("*.py")
        if (imported := imported_tests(path.read_text()))
    }
    assert importers == {}, "move what they share into a module that holds no tests"


@pytest.mark.parametrize(
    ("source", "imported"),
    [
        ("from tests.unit.test_one import rig", ["test_one"]),
        ("from tests.unit import rig, test_one as one", ["test_one"]),
        ("from tests.unit import (\n    rig,\n    test_one,\n)", ["test_one"]),
        ("def late():\n    import tests.unit.test_one", ["test_one"]),
        ("from tests.support.passed_tests import latest_run\ndef test_one(): ...", []),
    ],
    ids=["names", "module", "several lines", "in a function", "support"],
)
def test_each_form_of_import_is_noticed(source: str, imported: list[str]) -> None:
    assert imported_tests(source) == imported
