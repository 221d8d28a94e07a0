"""Load release 0.7.0 beside today's code, so that its keepers can run on the same virtual time.

Its sources come from git. Only the names of its three packages are changed, in their imports.
"""

import re
import shutil
import sys
import tempfile
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import cache, partial
from importlib import import_module
from pathlib import Path
from typing import Any
from unittest.mock import patch

import typer

from keeper.node import supervisor
from tests.support.releases.checkouts import checkout

REVISION = "cbb8971969ade62bc1ab70601287ac4b116c2b62"
_SUFFIX = "_0_7_0"
_PACKAGES = "keeper", "p2p", "policies"
_IMPORT = re.compile(
    r'(?m)(^\s*from |^\s*import |files\("|import_module\(f?")(keeper|p2p|policies)\b'
)


@cache
def _install() -> None:
    source = checkout(REVISION)
    folder = source.with_name(source.name + _SUFFIX)
    if not folder.exists():
        staged = Path(tempfile.mkdtemp(dir=folder.parent))
        for name in _PACKAGES:
            shutil.copytree(source / name, staged / f"{name}{_SUFFIX}")
        shutil.copy(source / "tests/support/faults/inline_policy.py", staged / f"keeper{_SUFFIX}")
        for path in staged.rglob("*.py"):
            path.write_text(_IMPORT.sub(rf"\1\2{_SUFFIX}", path.read_text()))
        try:
            staged.rename(folder)
        except OSError:  # another life was faster
            shutil.rmtree(staged)
    sys.path.append(str(folder))


def _module(name: str) -> Any:
    _install()
    package, dot, rest = name.partition(".")
    return import_module(f"{package}{_SUFFIX}{dot}{rest}")


@cache
def previous_command() -> Any:
    return typer.main.get_command(_module("keeper.cli.main").app)


@contextmanager
def previous_nodes(homes: Collection[Path]) -> Iterator[None]:
    """Let a node run that release if its home is in `homes` at its start."""
    supervise = supervisor.supervise
    inline = _module("keeper.inline_policy")

    async def supervise_either(settings: Any, make: Any, name: str) -> None:
        if settings.home not in homes:
            await supervise(settings, make, name)
            return
        settings = _module("keeper.settings.config").load(settings.home)
        make = partial(
            _module("keeper.network.node").Node,
            settings,
            _module("keeper.settings.network").load(settings.network_file),
            _module("keeper.settings.keys").load_from_config(settings),
            _module("keeper.common.encrypted_file").TEST_KDF_COST,
        )
        await _module("keeper.node.supervisor").supervise(settings, make, name)

    async def open_policy(spec: Any, **_: Any) -> Any:
        target = spec.target.replace("policies.", f"policies{_SUFFIX}.", 1)
        return inline._InlinePolicy(replace(spec, target=target))

    with (
        patch.object(supervisor, "supervise", supervise_either),
        patch.object(inline.ChildProcess, "open", open_policy),
    ):
        yield
