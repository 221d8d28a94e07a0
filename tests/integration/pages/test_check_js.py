"""Each check of the pages' JavaScript finds a planted fault, and none passes without its tool."""

import shutil
import sys

import pytest

from keeper.common.errors import UnreachableError
from scripts.tools import check_js


@pytest.mark.npm
@pytest.mark.parametrize(
    ("line", "failed"),
    [
        ("health(1);", []),
        ("health( 1 )", ["format"]),
        ("const unused = health(1);", ["lint"]),
        ('health("1");', ["types"]),
    ],
)
def test_a_fault_in_a_new_file_fails_its_check(tmp_path, line, failed):
    folder = shutil.copytree(check_js.WEB, tmp_path / "web")
    source = f'import {{ health }} from "../common.js";\n\n{line}\n'
    (folder / "page/trade/planted.js").write_text(source)
    assert check_js.failed_checks(folder) == failed


def test_a_tool_that_cannot_be_fetched_fails_with_the_cause(tmp_path, monkeypatch):
    def refuse(name, _):
        raise UnreachableError(f"{name} cannot be fetched")

    monkeypatch.setattr("keeper.devnet.protocols.packages.fetch_archive", refuse)
    monkeypatch.setattr(check_js, "CACHE", tmp_path)
    monkeypatch.setattr(sys, "argv", ["check_js.py"])
    with pytest.raises(SystemExit, match=r"cannot be checked: @biomejs/\S+ cannot be fetched"):
        check_js.main()
