"""The layout: the order of packages, import cycles, class names and the place of unit tests."""

import re
import tomllib
from collections import Counter
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
MAX_PACKAGES = 20
MAX_PAIRS = 169
"""The number of import edges between packages that a newcomer can still draw."""
SHARED_CLASS_NAMES = {
    # Both classes are released under this name.
    "Call": 2, "Price": 2, "Venue": 2,
    # Two are released, and released flight records hash the name of the third.
    "Kind": 3,
    # Released flight records hash the name of the input of consensus.
    "Observed": 2,
    # One meaning: an account's holding, and the effects of each state machine.
    "Leg": 2, "Broadcast": 3, "Send": 3, "Refused": 2,
}  # fmt: skip


def _sources() -> dict[str, str]:
    paths = (path for top in ("keeper", "p2p", "policies") for path in ROOT.glob(f"{top}/**/*.py"))
    return {
        ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(
            ".__init__"
        ): path.read_text()
        for path in paths
    }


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


@pytest.mark.slow
def test_the_number_of_import_edges_is_bounded() -> None:
    pairs = set()
    for path in (
        source
        for top in ("keeper", "p2p", "policies", "scripts")
        for source in ROOT.glob(f"{top}/**/*.py")
    ):
        parts = path.relative_to(ROOT).parts
        here = ".".join(parts[:2]).removesuffix(".py") if parts[0] == "keeper" else parts[0]
        for there in re.findall(
            r"^ *(?:from|import) (keeper\.\w+|p2p|policies)\b", path.read_text(), re.MULTILINE
        ):
            pairs.add((here, there))
    pairs = {(here, there) for here, there in pairs if here != there}
    assert 40 < len(pairs) <= MAX_PAIRS, len(pairs)


@pytest.mark.slow
def test_no_modules_import_each_other_in_a_cycle() -> None:
    """Imports in functions and for types count too."""
    sources, imports = _sources(), {}
    for module in sources:
        imports[module] = {
            f"{origin}.{name}" if f"{origin}.{name}" in sources else origin
            for origin, names in re.findall(
                r"^ *from ([\w.]+) import (\([^)]*|.*)", sources[module], re.MULTILINE
            )
            for name in re.findall(r"\w+", names)
        }
    assert "keeper.venues.kind" in imports["keeper.venues.kinds"]
    TopologicalSorter(imports).prepare()  # raises CycleError with the modules


@pytest.mark.slow
def test_a_class_name_has_one_meaning() -> None:
    without_templates = (re.sub(r"(?s)'''.*?'''", "", text) for text in _sources().values())
    names = Counter(
        name
        for text in without_templates
        for name in re.findall(r"^class (\w+)", text, re.MULTILINE)
    )
    assert {name: count for name, count in names.items() if count > 1} == SHARED_CLASS_NAMES


@pytest.mark.slow
def test_only_the_settings_compare_a_contract_version_with_a_number() -> None:
    bare = r"generation [<>=!]=? |(spec|\))\.version [<>]=? \d"
    comparing = {module for module, text in _sources().items() if re.search(bare, text)}
    assert comparing == {"keeper.settings.network"}


@pytest.mark.slow
def test_only_readers_of_stored_data_compare_a_rule_set_with_a_number() -> None:
    bare = r"rule_set [<>=!]=? \d"
    comparing = {module for module, text in _sources().items() if re.search(bare, text)}
    assert comparing == {"keeper.chain.bitcoin.payments", "keeper.snapshot.competition.false_heads"}


@pytest.mark.slow
def test_no_module_loops_over_the_accounts_of_a_snapshot() -> None:
    """A question about all accounts goes to the book's columns. A client has only one account."""
    holder = r"\b(?:context|snapshot|newest|sealed|parent|book)\.(?:margins|legs)"
    loop = rf"{holder}\.(?:items|values|keys)\(|for \w+ in (?:\w+\.)*{holder}(?![\w.(\[])"
    looping = {module for module, text in _sources().items() if re.search(loop, text)}
    looping = {module for module in looping if not module.startswith("keeper.trader.")}
    assert looping == {"keeper.devnet.drill.network"}  # a drill prepares each account of its fork


@pytest.mark.slow
def test_commands_have_one_event_loop_and_one_sender() -> None:
    def modules_with(text: str, *packages: str) -> set[str]:
        found = (module for module, source in _sources().items() if text in source)
        return {module for module in found if module.startswith(packages)}

    commands = "keeper.cli", "keeper.guard.setup", "keeper.network.deploy", "keeper.network.verify"
    # The other two run a keeper or a devnet until a signal.
    loops = {"keeper.cli.common.loop", "keeper.cli.run", "keeper.cli.devnet.lifetime"}
    assert modules_with("trio.run(", *commands) == loops
    assert modules_with("EvmChain(", *commands, "keeper.flows") == set()
    assert modules_with("BatchSender", "keeper") == modules_with("BatchSender", "keeper.devnet")
    assert modules_with(".submit(", *commands, "keeper.trader") == set()


@pytest.mark.slow
def test_plumbing_has_one_helper_each() -> None:
    def modules_with(pattern: str) -> set[str]:
        return {name for name, text in _sources().items() if re.search(pattern, text)}

    assert modules_with(r"\bfcntl\.flock\(") == {"keeper.common.storage.locks"}
    # A converted record is written as a stream, because it may not fit into memory.
    writers = {"keeper.common.storage.files", "policies.data.convert"}
    assert modules_with(r"os\.(replace|link)\b|(temporary|draft)\.replace\(") == writers
    assert modules_with(r"\.encode_abi\(") <= {"keeper.devnet.contract_harness"}
    assert modules_with(r"create_default_context|SSLContext\(") == {"keeper.web.tls"}
    assert modules_with(r"cp1252|UnicodeDammit") == {"policies.data.table_reader"}


@pytest.mark.slow
def test_no_message_names_flowkeeper_as_a_package_of_pypi() -> None:
    by_name = re.compile(r"flowkeeper\[|install \W?flowkeeper\b")
    assert not {module for module, text in _sources().items() if by_name.search(text)}


@pytest.mark.slow
def test_only_the_settings_write_keeper_toml() -> None:
    writers = {module for module, text in _sources().items() if "write_settings(" in text}
    assert writers == {"keeper.settings.home", "keeper.settings.editing"}


@pytest.mark.slow
def test_only_the_web_package_reads_a_retry_after_and_carries_http() -> None:
    def modules_with(pattern: str) -> set[str]:
        found = (module for module, text in _sources().items() if re.search(pattern, text))
        return {module for module in found if not module.startswith("keeper.devnet")}

    assert modules_with(r"(?i)[\"']retry-after[\"']") == {"keeper.web.pause"}
    libraries = (
        r"(?m)^ *(import|from) (httpx|httpcore|requests|urllib3|urllib.request|http.client)\b"
    )
    assert modules_with(libraries) == set()
    assert modules_with(r"h11\.CLIENT") == {"keeper.web.connections", "keeper.web.dial"}
    assert modules_with(r"\bHttpRequest\(") == {"keeper.web.remote"}


@pytest.mark.slow
def test_readiness_and_alerts_are_derived_only_from_conditions() -> None:
    sources = _sources()

    def modules_with(pattern: str) -> set[str]:
        return {name for name, text in sources.items() if re.search(pattern, text)}

    conditions, dashboard = "keeper.node.monitoring.conditions", "keeper.node.dashboard"
    assert modules_with(r"\bHealth\(") == {conditions}
    # The dashboard loads stored alerts, and reports that its own poll is missing.
    assert modules_with(r"\bAlert\(") == {
        conditions,
        f"{dashboard}.event_log",
        f"{dashboard}.overview",
    }


@pytest.mark.slow
def test_the_guards_loop_has_no_case_for_a_hedge_a_source_or_a_kind_of_rescue() -> None:
    sources = _sources()
    cases = r"RescueMethod\.|keeper\.guard\.(margin|hedges|orders|unwind)\b|\b(draft|rescue)\.order"
    for module in ("venue_loop", "state", "account_record", "loans.lending"):
        assert not re.search(cases, sources[f"keeper.guard.{module}"]), module
    sourced = {name for name, text in sources.items() if re.search(r"def offers\(self, loan", text)}
    assert {name.rpartition(".")[0] for name in sourced} == {"keeper.guard.sources"}


@pytest.mark.slow
def test_only_the_daily_budget_subtracts_from_a_daily_limit() -> None:
    formula = r"limit - [\w.]*spent|daily_limit -"
    guard = {name: text for name, text in _sources().items() if "guard" in name.split(".")}
    assert {name for name, text in guard.items() if re.search(formula, text)} == {
        "keeper.guard.budget"
    }


def test_every_folder_of_unit_tests_mirrors_a_package() -> None:
    unit = ROOT / "tests" / "unit"
    for folder in {path.parent.relative_to(unit) for path in unit.glob("*/**/test_*.py")}:
        assert any((top / folder / "__init__.py").exists() for top in (ROOT, ROOT / "keeper"))


def test_a_unit_test_of_a_subpackage_is_in_the_subpackages_folder() -> None:
    """A file must not be named after a subpackage, or after a module that only a subpackage has."""
    unit, misplaced = ROOT / "tests" / "unit", []
    for path in unit.glob("*/**/test_*.py"):
        folder, name = path.parent.relative_to(unit), path.stem.removeprefix("test_")
        package = ROOT / folder if (ROOT / folder).is_dir() else ROOT / "keeper" / folder
        if (package / f"{name}.py").exists():
            continue
        subpackages = [init.parent for init in package.glob("*/__init__.py")]
        if any(
            f"{name}_".startswith(f"{subpackage.name}_") or (subpackage / f"{name}.py").exists()
            for subpackage in subpackages
        ):
            misplaced.append(str(path.relative_to(unit)))
    assert misplaced == []
