"""Every command, option, setting, route and import of a release still exists.

`released-names.txt` has one name a line. `--update` adds today's commands, options and settings to
it, and removes none; run that for a release, and add its new routes and documented imports by hand.
"""

import importlib
import re
from collections.abc import Iterator
from pathlib import Path
from typing import get_args, get_origin

import msgspec
import pytest
import typer

from keeper.cli.main import app
from keeper.settings.config import Config
from tests.support.reference_pages import below
from tests.support.shared_data import ROOT

LIST = Path(__file__).with_name("released-names.txt")


def released(kind: str) -> list[list[str]]:
    """Return the words of the list's lines of one kind."""
    lines = [line.split() for line in LIST.read_text().splitlines()]
    found = [words for first, *words in lines if first == kind]
    assert found
    return found


def options_of(command, *, with_hidden=True) -> set[str]:
    options = (one for one in command.params if one.param_type_name == "option")
    options = (one for one in options if with_hidden or not one.hidden)
    return {name for one in options for name in (*one.opts, *one.secondary_opts)}


def settings(section: type = Config, prefix: str = "") -> Iterator[str]:
    """Yield the dotted keys of keeper.toml. `*` stands for a name that the operator chooses."""
    for field in msgspec.structs.fields(section):
        key = prefix + field.encode_name
        yield key
        inner = field.type
        if get_origin(inner) is dict:
            inner = get_args(inner)[1]
            key += ".*"
        if isinstance(inner, type) and issubclass(inner, msgspec.Struct):
            yield from settings(inner, f"{key}.")


def test_released_commands_keep_their_options():
    root = typer.main.get_command(app)
    lost = []
    for words in released("command"):
        path = [word for word in words if not word.startswith("-")]
        command = root
        for name in path[1:]:
            command = command and command.get_command(typer.Context(command), name)
        if command is None:
            lost.append(path)
        else:
            lost += [[*path, name] for name in set(words) - set(path) - options_of(command)]
    assert lost == []


def test_released_settings_are_still_read():
    assert {key for (key,) in released("setting")} - set(settings()) == set()


def test_released_routes_are_still_in_a_table_of_routes():
    folders = (ROOT / "keeper" / name for name in ("node", "network", "web"))
    source = "".join(path.read_text() for folder in folders for path in folder.rglob("*.py"))
    served = set(re.findall(r'"(/[a-z]*)"(?::|\] =) ', source))
    assert {path for (path,) in released("route")} - served == set()


def test_released_imports_still_work():
    lost = []
    for path, *names in released("import"):
        module = importlib.import_module(path)
        lost += [f"{path}.{name}" for name in names if not hasattr(module, name)]
    assert lost == []


def test_the_list_is_sorted_without_repeats(request: pytest.FixtureRequest):
    if request.config.getoption("--update"):
        lines = set(LIST.read_text().splitlines())
        lines |= {f"setting {key}" for key in settings() if key != "home"}
        for name, command in below(typer.main.get_command(app), "keeper"):
            earlier = {line for line in lines if line.split(" -")[0] == f"command {name}"}
            options = {word for line in earlier for word in line.split() if word.startswith("-")}
            options |= options_of(command, with_hidden=False)
            lines -= earlier
            lines.add(" ".join(["command", name, *sorted(options)]))
        LIST.write_text("".join(f"{line}\n" for line in sorted(lines)))
    listed = LIST.read_text().splitlines()
    assert listed == sorted(set(listed))
