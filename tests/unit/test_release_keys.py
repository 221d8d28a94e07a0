"""A part of the release runs again after a change of what it used, and after no other change."""

import subprocess
import venv
from pathlib import Path

import pytest

from scripts.benches.floods import PARTS
from scripts.releasing.inputs import Tree
from scripts.releasing.parts import CHECKERS, Lane, Part, long_parts
from scripts.releasing.running import Release, install_tracer
from tests.support.faults.stories import PRODUCTS, STORIES

pytestmark = pytest.mark.slow

CHECK = """
import importlib, importlib.metadata, os, re, subprocess, sys
from pathlib import Path

from keeper import used

used.Rule().called()
importlib.import_module("keeper." + "lazy")
Path("keeper/Vault.vy").read_text()
Path("../shared/day.csv").read_text()
list(Path("keeper/page").glob("*.js"))
subprocess.check_call([sys.executable, "-m", "keeper.child"], env=os.environ | {"PYTHONPATH": ""})
if not os.fork():
    used.in_fork()
    os._exit(0)
os.wait()
for point in importlib.metadata.entry_points(group="plug_ins"):
    point.load()
try:
    open("keeper/optional.toml")
except FileNotFoundError:
    pass
sys.audit("flowkeeper.excerpt", "docs/tutorial.md", "`.*?`")
re.findall("`.*?`", Path("docs/tutorial.md").read_text())


def child_command(target, root=""):
    return [sys.executable, "-S", "-c", "import policies.closer"]


subprocess.run(child_command("policies.closer:Closer"), env={}, check=True)
"""
FILES = {
    ".gitignore": "__pycache__\n",
    "check.py": CHECK,
    "docs/other.md": "one",
    "docs/tutorial.md": "Type `one`. Prose.",
    "keeper/Unread.vy": "one",
    "keeper/Vault.vy": "one",
    "keeper/__init__.py": "",
    "keeper/child.py": "NAME = 'one'",
    "keeper/lazy.py": "NAME = 'one'",
    "keeper/page/app.js": "",
    "keeper/plug_in.py": "NAME = 'one'",
    "keeper/units.py": "def unit():\n    return 'one'",
    "keeper/unused.py": "NAME = 'one'",
    "keeper/used.py": (
        "LIMIT = 10  # remark\n"
        "class Rule:\n"
        "    def called(self):\n        return 'first'\n"
        "    def idle(self, signature=0):\n        return 'second'\n"
        "def in_fork():\n    return 'third'\n"
    ),
    "plug-1.dist-info/METADATA": "Name: plug\nVersion: 1",
    "plug-1.dist-info/entry_points.txt": "[plug_ins]\nplug = keeper.plug_in:NAME",
    "policies/closer.py": "from keeper import units",
    "requirements.lock": "one",
    "../shared/day.csv": "one",
}


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    """Return the program of a new environment that has the tracer."""
    folder = tmp_path_factory.mktemp("venv")
    venv.create(folder, symlinks=True)
    install_tracer(next(folder.glob("lib/*/site-packages")))
    return str(folder / "bin" / "python")


def new_checkout(folder):
    root = folder.resolve() / "checkout"
    for name, text in FILES.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    subprocess.run(["git", "init", "-q", root], check=True)
    return root


def release_of(root, seed=None):
    return Release(Tree(root), root.parent / "results", seed)


def cause(root, part):
    release = release_of(root)
    return release.results_of(part).cause(release.tree)


@pytest.fixture(scope="module")
def passed(python, tmp_path_factory):
    root, part = new_checkout(tmp_path_factory.mktemp("keys")), Part("check", (python, "check.py"))
    assert cause(root, part) == "it has not run"
    assert release_of(root).run(part)
    return root, part


def cause_after(passed, name, old, new):
    path = passed[0] / name
    path.parent.mkdir(exist_ok=True)
    path.write_text(FILES.get(name, "").replace(old, new))
    try:
        return cause(*passed)
    finally:
        path.write_text(FILES[name]) if name in FILES else path.unlink()


@pytest.mark.parametrize(
    ("name", "old", "new", "changed"),
    [
        ("keeper/used.py", "first", "other", "function keeper/used.py Rule.called"),
        ("keeper/used.py", "third", "other", "function keeper/used.py in_fork"),
        ("keeper/used.py", "10", "11", "outline keeper/used.py"),
        ("keeper/used.py", "signature", "other", "outline keeper/used.py"),
        ("keeper/used.py", "return 'second'", "yield", "outline keeper/used.py"),
        ("keeper/used/__init__.py", "", "", "outline keeper/used.py"),
        ("keeper/lazy.py", "one", "two", "outline keeper/lazy.py"),
        ("keeper/child.py", "one", "two", "outline keeper/child.py"),
        ("keeper/plug_in.py", "one", "two", "outline keeper/plug_in.py"),
        ("keeper/units.py", "one", "two", "sandbox policies.closer"),
        ("keeper/Vault.vy", "one", "two", "file keeper/Vault.vy"),
        ("keeper/optional.toml", "", "", "file keeper/optional.toml"),
        ("keeper/page/new.js", "", "", "folder keeper/page"),
        ("../shared/day.csv", "one", "two", "file ../shared/day.csv"),
        ("docs/tutorial.md", "one", "two", "excerpt docs/tutorial.md `.*?`"),
        ("requirements.lock", "one", "two", "always"),
    ],
)
def test_a_change_of_an_input_repeats_the_part(passed, name, old, new, changed):
    assert cause_after(passed, name, old, new) == f"changed: {changed}"


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("keeper/used.py", "second", "other"),
        ("keeper/used.py", "remark", "other"),
        ("keeper/unused.py", "one", "two"),
        ("keeper/new.py", "", ""),
        ("keeper/Unread.vy", "one", "two"),
        ("docs/other.md", "one", "two"),
        ("docs/tutorial.md", "Prose", "Other words"),
    ],
)
def test_another_change_does_not(passed, name, old, new):
    assert cause_after(passed, name, old, new) == ""


@pytest.mark.parametrize(
    "child", ["[sys.executable, '-V'], env={}", "[sys.executable, '-S', '-V']"]
)
def test_every_file_counts_for_a_child_that_cannot_be_followed(python, tmp_path, child):
    root = new_checkout(tmp_path)
    part = Part("hidden", (python, "-c", f"import subprocess, sys; subprocess.run({child})"))
    assert release_of(root).run(part)
    assert cause_after((root, part), "docs/other.md", "one", "two") == "changed: everything python"


def test_a_failed_part_keeps_its_seed_until_its_inputs_change(python, tmp_path):
    root = new_checkout(tmp_path)
    code = "import keeper.lazy; exit(keeper.lazy.NAME == 'one')"
    good, bad = Part("good", (python, "-V", "{seed}")), Part("bad", (python, "-Bc", code, "{seed}"))
    assert release_of(root, seed=7).run_all([good, bad]) == [bad]
    assert not release_of(root).run(bad)
    assert release_of(root).results_of(bad).attempt.seed == 7

    (root / "keeper/lazy.py").write_text("NAME = 'two'")
    assert cause(root, good) == ""
    assert (release := release_of(root)).run(bad)
    assert release.results_of(bad).attempt.seed != release.results_of(good).attempt.seed == 7


def test_a_part_does_not_pass_if_files_change_while_it_runs(python, tmp_path):
    root, part = new_checkout(tmp_path), Part("edit", (python, "-c", "open('new', 'w').close()"))
    assert not release_of(root).run(part)
    assert cause(root, part) == "it has not run"


def test_the_long_tests_are_split_by_file_or_by_test():
    tests = "a/test_x.py::test_1", "a/test_x.py::test_2", "a/test_geth.py::test_1[a b]"
    parts = long_parts(f"tests/{test}" for test in tests)
    assert [(part.name, part.lane) for part in parts] == [
        ("long/a/test_geth.py::test_1[a b]", Lane.DEVNETS),
        ("long/a/test_x.py", Lane.OTHERS),
    ]
    assert parts[1].words(1, Path("/kept"))[-2:] == ["--passed=/kept/passed", "tests/a/test_x.py"]


def test_the_parts_have_every_story_and_every_flood():
    commands = {part.name: part.command for part in CHECKERS}
    assert {commands[f"gate/{product}"][-1] for product in PRODUCTS} == PRODUCTS.keys()
    assert sorted(name for names in PRODUCTS.values() for name in names) == sorted(STORIES)
    assert {name for name in commands if "floods" in name} == {f"floods/{it}" for it in PARTS}
