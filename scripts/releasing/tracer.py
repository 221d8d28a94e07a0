"""Note what a Python process takes from the repository, while a part of the release runs.

The source alone cannot tell that, because commands, stories and plug-ins are imported by name, and
tests start other processes. So a `.pth` file runs this file in every process that inherits
`VARIABLE`, and each appends its inputs to the file named there. `inputs.py` explains their kinds.

It imports nothing from the project. It counts everything as an input of a child that it cannot
follow.
"""

import os
import re
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import CodeType
from typing import Any

VARIABLE = "FLOWKEEPER_INPUTS"
"""The repository's folder and the file of the inputs, separated as in PATH."""
_TOOL = 4
"""An id of `sys.monitoring` that no debugger, profiler or coverage tool uses."""
_GENERATED = ".cache/", ".git/", ".venv/"
_FOREIGN_PROGRAMS = re.compile(r"anvil|cargo|chrom|geth|git$|go$|ldconfig|litecoind|node$|np[mx]$")
"""They start no Python code of the project. `inputs.ALWAYS` has the sources that they read."""
_ISOLATING_FLAG = re.compile(r"-[BEIPbsu]*S")
_IMPORTS = re.compile(r"(?m)^\s*(?:from|import) (?:[^(\n]*\([^)]*\))?.*")


class Tracer:
    """The hooks of one process."""

    def __init__(self, root: str, record: str) -> None:
        self._root, self._record = root + "/", record
        self._shared = os.path.realpath(f"{root}/../shared") + "/"
        self._names: dict[str, str] = {}
        self._seen: set[str] = set()
        self._offset = 0
        self._excerpt = ""
        self._policies: set[tuple[str, str]] = set()

    def start(self) -> None:
        """Follow this process and its forks."""
        self._catch_up()
        os.register_at_fork(before=self._catch_up)
        sys.addaudithook(self._on_event)
        sys.monitoring.use_tool_id(_TOOL, "release")
        sys.monitoring.register_callback(_TOOL, sys.monitoring.events.PY_START, self._on_start)
        sys.monitoring.set_events(_TOOL, sys.monitoring.events.PY_START)

    def _catch_up(self) -> None:
        """Read what other processes have noted, because thousands of forks would repeat it."""
        descriptor = os.open(self._record, os.O_RDONLY | os.O_CREAT, 0o666)
        offset = self._offset
        added = os.pread(descriptor, os.fstat(descriptor).st_size - offset, offset)
        os.close(descriptor)
        whole = added[: added.rfind(b"\n") + 1]
        self._seen.update(whole.decode().splitlines())
        self._offset = offset + len(whole)

    def _note(self, *fields: str) -> None:
        if (line := "\t".join(fields)) not in self._seen:
            self._seen.add(line)
            descriptor = os.open(self._record, os.O_WRONLY | os.O_APPEND)
            os.write(descriptor, f"{line}\n".encode(errors="replace"))
            os.close(descriptor)

    def _name_of(self, path: Any) -> str:
        """Return a path from the root, if it is in the repository or in ../shared."""
        if isinstance(path, int) or path == self._record:
            return ""
        absolute = os.path.abspath(os.fsdecode(path or "."))
        if (name := self._names.get(absolute)) is None:
            real, name = os.path.realpath(absolute) + "/", ""
            if real.startswith(self._shared):
                name = "../shared/" + real.removeprefix(self._shared)
            elif real.startswith(self._root):
                name = real.removeprefix(self._root) or "./"
            name = self._names[absolute] = "" if name.startswith(_GENERATED) else name[:-1]
        return name

    def _on_start(self, code: CodeType, _: int) -> object:
        if name := self._name_of(code.co_filename):
            if code.co_name == "<module>":
                self._note("outline", name)
            else:
                self._note("function", name, code.co_qualname.partition(".<locals>")[0])
        if code.co_name == "child_command":
            arguments = sys._getframe(1).f_locals
            self._on_policy(arguments["target"], arguments["root"])
            return None
        return sys.monitoring.DISABLE

    def _on_policy(self, target: str, root: str) -> None:
        """Note what a policy's sandbox may import, because no hook can run in it."""
        if (target, root) in self._policies:
            return
        self._policies.add((target, root))
        module = target.rpartition(":")[0]
        self._note("sandbox", self._name_of(module) if module.endswith(".py") else module)
        folder = os.path.dirname(os.path.abspath(module)) if module.endswith(".py") else root
        for path in Path(folder).rglob("*.py") if folder and not self._name_of(folder) else ():
            for statement in _IMPORTS.findall(path.read_text(errors="replace")):
                self._note("sandbox", " ".join(statement.split()))

    def _on_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event == "open":
            self._on_open(arguments[0])
        elif event in ("os.listdir", "os.scandir"):
            if (name := self._name_of(arguments[0])) and not _is_searching_modules():
                self._note("folder", name)
        elif event == "flowkeeper.excerpt":
            self._excerpt = self._name_of(arguments[0])
            self._note("excerpt", self._excerpt, arguments[1])
        elif event == "subprocess.Popen":
            self._on_child(arguments[1], arguments[3])
        elif event in ("os.exec", "os.posix_spawn"):
            self._on_child(arguments[1], arguments[2])

    def _on_open(self, path: Any) -> None:
        if not (name := self._name_of(path)):
            return
        if name == self._excerpt:
            self._excerpt = ""
        elif not _caller().startswith("<frozen importlib"):  # `_on_start` notes what is imported
            self._note("file", re.sub(r"__pycache__/(\w+)\..*", r"\1.py", name))

    def _on_child(self, command: Sequence[Any], environment: Mapping[Any, Any] | None) -> None:
        program, *words = map(os.fsdecode, [command] if isinstance(command, str) else command)
        variables = map(os.fsdecode, os.environ if environment is None else environment)
        has_no_site = program == sys.executable and any(map(_ISOLATING_FLAG.match, words))
        is_followed = VARIABLE in variables and not has_no_site
        is_sandbox = bool(self._policies) and has_no_site and "-c" in words
        if not (is_followed or is_sandbox or _FOREIGN_PROGRAMS.match(os.path.basename(program))):
            self._note("everything", os.path.basename(program))


def _caller() -> str:
    """Return the file of the code that has caused the present event."""
    frame: Any = sys._getframe()
    while frame and frame.f_globals is globals():
        frame = frame.f_back
    return frame.f_code.co_filename if frame else ""


def _is_searching_modules() -> bool:
    """Return whether Python or pytest lists a folder. They only look for a name in it."""
    return bool(re.search(r"<frozen importlib|/importlib/metadata/|/_pytest/", _caller()))


# `site` may run a .pth file twice.
if __name__ == "__flowkeeper_tracer__" and not sys.monitoring.get_tool(_TOOL):
    Tracer(*os.environ[VARIABLE].split(os.pathsep)).start()
