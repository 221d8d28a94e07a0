"""Every file that the source places in a home is declared, so that no backup misses it unseen."""

import ast
import re
from collections import defaultdict

import pytest

from keeper.common.storage import disk_reserve
from keeper.settings.home_files import Backup, backup_of
from tests.support.shared_data import ROOT

FOLDERS = {r"(.*\.)?home(\.\w+\(\))?": "", r"(.*\.)?keys|.*home / 'keys'": "keys/"}
"""The expressions that denote a home or its folder of keys, and the prefix of their files."""


def names_in(node, constants):
    """Return the names that an expression can have, with `1` for each formatted value."""
    if isinstance(node, ast.JoinedStr):
        return {"".join(one.value if isinstance(one, ast.Constant) else "1" for one in node.values)}
    if isinstance(node, ast.Constant):
        return {node.value}
    return constants[getattr(node, "id", getattr(node, "attr", ""))]


def constants_in(tree, constants):
    for node in tree.body:
        if isinstance(node, ast.Assign) and isinstance(getattr(node.value, "value", None), str):
            constants[ast.unparse(node.targets[0])].add(node.value.value)
    return constants


def files_in_the_source():
    paths = (path for path in (ROOT / "keeper").rglob("*.py") if "scenarios" not in path.parts)
    anywhere, joined = defaultdict(set), []
    for path in paths:
        tree = ast.parse(source := path.read_bytes())
        constants_in(tree, anywhere)
        for node in ast.walk(tree) if b"home" in source or b"keys" in source else ():
            if isinstance(node, ast.BinOp) and isinstance(node.op, ast.Div):
                for pattern, prefix in FOLDERS.items():
                    if re.fullmatch(pattern, ast.unparse(node.left)):
                        joined.append((prefix, node.right, constants_in(tree, defaultdict(set))))
    for prefix, node, own in joined:
        yield from (prefix + name for name in names_in(node, anywhere | own))


@pytest.mark.slow
def test_every_file_of_a_home_is_declared():
    files = {*files_in_the_source(), disk_reserve.NAME} - {"keys"}
    assert {"published.db", "policy-versions", "keys/epoch-1.voted", "keeper.lock"} <= files
    assert not {name for name in files if backup_of(name) is None}, "add it to HOME_FILES"


def test_a_pattern_matches_within_one_name_and_a_folder_covers_its_files():
    assert backup_of("policy-versions/ab12/data/x.request") is Backup.COPY
    assert backup_of("policy-versions/routing.request") is Backup.SKIP
    assert backup_of("keys/password") is backup_of("notes/keeper.db") is None
