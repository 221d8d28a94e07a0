"""Every Python file that the docs or a module docstring mention exists."""

import ast
import re
import tokenize
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SOURCES = ("keeper", "p2p", "policies", "scripts")
NAMED = re.compile(r"[\w./-]*\w\.py\b")
ELSEWHERE = {
    "web3.py",
    "restock.py",
    "half_close/half_close.py",
    "first_trade.py",
    "keen_bidder.py",
    "patient.py",
    "keen/keen.py",
    "FILE.py",
    "small_orders.py",
    "wary.py",
    "experiment.py",
    "old/mine.py",
    "new/mine.py",
}
"""A library, and the files that readers of the docs create."""


def docstring_of(module: Path) -> str:
    """Return a module's docstring without parsing the rest."""
    with module.open() as source:
        tokens = tokenize.generate_tokens(source.readline)
        first = next(one for one in tokens if one.type not in (tokenize.COMMENT, tokenize.NL))
    return ast.literal_eval(first.string) if first.type == tokenize.STRING else ""


def heads() -> Iterator[str]:
    for page in (*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")):
        yield page.read_text()
    for source in SOURCES:
        for module in (ROOT / source).rglob("*.py"):
            yield docstring_of(module)


def missing(text: str, files: set[str]) -> set[str]:
    named = {name.lstrip("./") for name in NAMED.findall(text) if "NAME" not in name} - ELSEWHERE
    return {name for name in named if not any(f"/{file}".endswith(f"/{name}") for file in files)}


@pytest.mark.slow
def test_named_files_exist() -> None:
    files = {
        str(path.relative_to(ROOT))
        for folder in (*SOURCES, "tests", "docs")
        for path in (ROOT / folder).rglob("*.py")
    }
    assert missing("`chain/evm/client.py`, `chain/evm/gone.py`", files) == {"chain/evm/gone.py"}
    assert missing("\n".join(heads()), files) == set()
