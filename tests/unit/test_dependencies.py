"""pyproject.toml declares every package that the product imports, and the lock file pins it."""

import re
import sys
import tomllib
from importlib.metadata import packages_distributions

import grimp
import pytest

from tests.support.shared_data import ROOT

OWN = ("keeper", "p2p", "policies")
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
FALLBACKS = {"sha3"}
"""A Keccak backend that is used only if it happens to be installed."""


def names(requirements):
    """Return the normalized package names of requirement lines."""
    return {re.match(r"[\w-]+", line)[0].lower().replace("_", "-") for line in requirements}


def imported():
    """Return the third-party top-level modules that the product imports."""
    modules = grimp.build_graph(*OWN, include_external_packages=True, cache_dir=None).modules
    return {name.partition(".")[0] for name in modules} - sys.stdlib_module_names - {*OWN}


@pytest.mark.slow
def test_every_import_is_declared_and_every_dependency_is_imported():
    providers = packages_distributions()
    used = {module: names(providers.get(module, [module])) for module in imported() - FALLBACKS}
    required = names(PROJECT["dependencies"])
    extras = PROJECT["optional-dependencies"]
    declared = required.union(*(names(lines) for name, lines in extras.items() if name != "dev"))
    assert {module for module, packages in used.items() if not packages & declared} == set()
    assert required - set().union(*used.values()) == set()


def test_every_dependency_is_locked():
    pins = re.findall(r"^[\w-]+==", (ROOT / "requirements.lock").read_text(), re.MULTILINE)
    assert names(PROJECT["dependencies"]) - names(pins) == {"coincurve"}


def test_the_relabelled_coincurve_is_the_required_version():
    folder = ROOT / "scripts" / "coincurve"
    pin = "{name}=={version}".format_map(
        tomllib.loads((folder / "pyproject.toml").read_text())["project"]
    )
    assert pin in PROJECT["dependencies"]
    assert pin in (folder / "published.lock").read_text().split()


def test_nothing_makes_an_installer_look_for_flowkeeper_on_an_index():
    """The name is not ours on PyPI, so it could fetch a stranger's package."""
    by_name = r"""(dependencies = \[|pipx? install )["']?flowkeeper(?![\w\[\],-]* @ )"""
    files = (*(ROOT / "docs").rglob("*.toml"), *(ROOT / "docs").rglob("*.md"), ROOT / "README.md")
    sources = (path for package in OWN for path in (ROOT / package).rglob("*.py"))
    assert [path for path in (*files, *sources) if re.search(by_name, path.read_text())] == []
