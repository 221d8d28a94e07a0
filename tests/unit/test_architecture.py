"""The architecture page lists the packages in the order that the import rules enforce."""

import re
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
MAX_PACKAGES = 17
MAX_PAIRS = 135
"""The number of import edges between packages that a newcomer can still draw."""


def _layers() -> list[set[str]]:
    rules = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]
    layers = next(rule["layers"] for rule in rules["contracts"] if rule["type"] == "layers")
    return [set(layer.replace(".", "/").split(" | ")) for layer in layers]


def test_the_page_has_the_enforced_order() -> None:
    page = (ROOT / "docs" / "explanation/architecture.md").read_text().partition("## Packages")[2]
    rows = re.findall(r"^\| (`.*?) \|", page, re.MULTILINE)
    assert [set(re.findall(r"`(.*?)`", row)) for row in rows] == _layers()


def test_every_package_has_a_layer_and_a_docstring() -> None:
    packages = {path.parent for path in (ROOT / "keeper").glob("*/__init__.py")}
    named = set().union(*_layers()) - {"p2p", "policies"}
    assert {str(package.relative_to(ROOT)) for package in packages} == named
    assert len(packages) <= MAX_PACKAGES
    for package in packages:
        text = (package / "__init__.py").read_text()
        assert not text.startswith('"""Package'), f"{package.name} has a placeholder docstring"


def test_the_number_of_import_edges_is_bounded() -> None:
    pairs = set()
    for path in (
        found
        for top in ("keeper", "p2p", "policies", "scripts")
        for found in ROOT.glob(f"{top}/**/*.py")
    ):
        parts = path.relative_to(ROOT).parts
        here = ".".join(parts[:2]).removesuffix(".py") if parts[0] == "keeper" else parts[0]
        for there in re.findall(
            r"^ *(?:from|import) (keeper\.\w+|p2p|policies)\b", path.read_text(), re.MULTILINE
        ):
            pairs.add((here, there))
    pairs = {(here, there) for here, there in pairs if here != there}
    assert 40 < len(pairs) <= MAX_PAIRS, len(pairs)
