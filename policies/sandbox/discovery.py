"""Find policies by entry point or by path, without running their code in this process.

    [project.entry-points."keeper.policies"]
    half_close = "acme_policies.half:HalfClose"

A target is a policy's location, `module:Class` or `file.py:Class`. Its manifest (kind, limits and
settings) is read in a sandboxed child process, so not even `keeper policy schema` imports untrusted
code here.
"""

import contextlib
import json
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass, replace
from importlib.machinery import PathFinder
from importlib.metadata import entry_points
from pathlib import Path
from typing import Any

import msgspec

from keeper.common.storage.files import finite_number, parse_json, parse_toml, read_text
from policies.api import Fault
from policies.sandbox.kernel import Isolation
from policies.sandbox.own_modules import find_module
from policies.sandbox.process import (
    MAX_LOAD_S,
    SINGLE_THREAD_NUMPY_ENV,
    PolicyFault,
    PolicySpec,
    child_command,
)

GROUP = "keeper.policies"
DESCRIBE_TIMEOUT_S = MAX_LOAD_S


@dataclass(frozen=True, slots=True)
class InstalledPolicy:
    """One installed policy."""

    name: str
    target: str
    distribution: str
    version: str


def installed() -> tuple[InstalledPolicy, ...]:
    """Return the installed policies by name, without importing any."""
    policies = []
    for point in entry_points(group=GROUP):
        dist = point.dist
        policies.append(
            InstalledPolicy(
                point.name,
                point.value,
                dist.name if dist is not None else "",
                dist.version if dist is not None else "",
            )
        )
    return tuple(sorted(policies, key=lambda policy: policy.name))


def _find_file(location: str, home: Path | None) -> Path:
    """Return a file's path from the working directory, or from a home if only that has it."""
    path = Path(location)
    return home / path if home and not path.is_file() and (home / path).is_file() else path


def resolve(name: str, home: Path | None = None) -> tuple[str, str]:
    """Return (name, target) of an installed name, a `module:Class` or a `path.py:Class`.

    Raises:
        LookupError: nothing of that name is installed, and it is not a path.
    """
    location, colon, class_name = name.rpartition(":")
    if colon and location.endswith(".py"):
        path = _find_file(location, home).resolve()
        if not path.is_file():
            places = dict.fromkeys([path, (home / location).resolve() if home else path])
            raise LookupError(f"there is no file {' or '.join(map(str, places))}")
        return class_name.lower(), f"{path}:{class_name}"
    if colon:
        return class_name.lower(), name
    if name.endswith(".py"):
        raise LookupError(f"the policy's class is missing; write {name}:Class")
    known = {policy.name: policy.target for policy in installed()}
    if name not in known:
        raise LookupError(
            f"no policy {name!r} is installed (known: {', '.join(known)});"
            " give a name, module:Class or path/to/file.py:Class"
        )
    return name, known[name]


def source_of(target: str, root: str = "") -> Path | None:
    """Return the file of a target without importing it."""
    location = target.rpartition(":")[0]
    if location.endswith(".py"):
        return Path(location)
    names = location.split(".")
    spec = PathFinder.find_spec(names[0], [root]) if root else find_module(names[0])
    for depth in range(2, len(names) + 1):  # find_spec would import the packages above
        if spec is None or spec.submodule_search_locations is None:
            return None
        spec = PathFinder.find_spec(".".join(names[:depth]), spec.submodule_search_locations)
    return Path(spec.origin) if spec is not None and spec.origin else None


def spec_of(
    name: str,
    config: Mapping[str, Any] | None = None,
    budget_ms: int = 0,
    mem_mb: int = 0,
    *,
    home: Path | None = None,
) -> PolicySpec:
    """Return the spec of a policy by name or path.

    `name@setting=value,other=value` and `name@FILE` supply settings beside those of `config`.
    `budget_ms` limits the time to decide, and `mem_mb` the memory; 0 selects the default.
    A file that the working directory lacks is also looked for in `home`.

    Raises:
        LookupError: there is no such policy.
        OSError: a file of settings cannot be read.
        ValueError: its settings are invalid, or one has two values.
    """
    bare_name, inline_settings = split_settings(name, home)
    label, target = resolve(bare_name, home)
    label += name[len(bare_name) :]
    return with_settings(PolicySpec(label, target, inline_settings, budget_ms, mem_mb), config)


def with_settings(
    spec: PolicySpec, config: Mapping[str, Any] | None, source: str = "the other settings"
) -> PolicySpec:
    """Return a spec with further settings, which come from `source`.

    Raises:
        ValueError: the spec already has another value for one of them.
    """
    if conflict := conflict_of(spec.config, config or {}, source):
        raise ValueError(f"{conflict}; remove one")
    return replace(spec, config={**spec.config, **(config or {})})


def conflict_of(inline: Mapping[str, Any], config: Mapping[str, Any], source: str) -> str:
    """Name the settings with one value after a policy's @ and another in `source`, if any."""
    return "; ".join(
        f"{name} has two values: {value!r} after the @, and {config[name]!r} in {source}"
        for name, value in inline.items()
        if config.get(name, value) != value
    )


def absolute_name(name: str) -> str:
    """Return a policy's name and settings in a form that resolves from any directory.

    It raises like `spec_of`.
    """
    bare_name, _ = split_settings(name)
    settings, (_, target) = name[len(bare_name) :], resolve(bare_name)
    if settings.endswith((".json", ".toml")):
        settings = f"@{Path(settings[1:]).resolve()}"
    return (target if ".py:" in bare_name else bare_name) + settings


def split_settings(name: str, home: Path | None = None) -> tuple[str, dict[str, Any]]:
    """Split `name@settings` into the policy's name and its settings.

    Raises:
        OSError: a file of settings cannot be read.
        ValueError: the file does not hold valid settings.
    """
    bare_name, _, text = name.rpartition("@")
    if bare_name and text.endswith((".json", ".toml")):
        return bare_name, read_settings(_find_file(text, home))
    if not bare_name or "=" not in text:
        return name, {}
    pairs = (part.partition("=") for part in text.split(","))
    return bare_name, {key.strip(): value_of(value) for key, _, value in pairs}


def value_of(text: str) -> Any:
    """Parse a setting from the command line as a number, boolean or list, otherwise as text."""
    text = text.strip()
    with contextlib.suppress(ValueError):
        return int(text)
    try:
        return parse_json(text, finite_number)
    except ValueError:
        return text


def read_settings(path: Path) -> dict[str, Any]:
    """Return the settings of a policy from a JSON or TOML file.

    Raises:
        OSError: it cannot be read.
        ValueError: it is neither.
    """
    try:
        text = read_text(path)
        if not text.strip():
            raise ValueError("the file is empty")
        is_json = text.lstrip()[0] == "{" or path.suffix.lower() == ".json"
        settings = parse_json(text, finite_number) if is_json else parse_toml(text)
    except ValueError as error:
        raise ValueError(f"{path}: no settings in JSON or TOML: {error}") from error
    if not isinstance(settings, dict):
        raise ValueError(f"{path}: the settings must be a JSON object of names and values")
    return settings


def describe(target: str, root: str = "") -> dict[str, Any]:
    """Return the manifest of a policy and the JSON schema of its configuration.

    Raises:
        PolicyFault: the policy cannot be loaded.
    """
    code = "from policies.sandbox.worker import describe;describe(sys.argv[2])"
    command = child_command(target, code, target, root=root)
    description: dict[str, Any] = json.loads(_output_of(command))
    return description


def isolation() -> Isolation:
    """Return the kernel features that confine policies here, by confining a child that runs none.

    Raises:
        PolicyFault: the sandbox cannot be set up.
    """
    code = "from policies.sandbox.worker import print_isolation;print_isolation()"
    return msgspec.json.decode(_output_of(child_command("policies:", code)), type=Isolation)


def _output_of(command: list[str]) -> bytes:
    try:
        done = subprocess.run(  # noqa: S603  our own interpreter; the target is an argument
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            env={"PYTHONHASHSEED": "0", **SINGLE_THREAD_NUMPY_ENV},
            start_new_session=True,
            timeout=DESCRIBE_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise PolicyFault("boot", f"did not load within {DESCRIBE_TIMEOUT_S:g} s") from None
    if done.returncode:
        with contextlib.suppress(msgspec.DecodeError):
            fault = msgspec.json.decode(done.stdout, type=Fault)
            raise PolicyFault("boot", fault.detail, fault.trace)
        last = done.stderr.decode(errors="replace").strip().splitlines()[-1:]
        raise PolicyFault("boot", last[0] if last else f"exit status {done.returncode}")
    return done.stdout


def fields_of(schema: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a configuration schema's fields: name → default, range, description, updatable."""
    properties: Mapping[str, Any] = body_of(schema).get("properties", {})
    return properties


def body_of(schema: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a JSON schema's top-level object, following its `$ref` if it has one."""
    if "$ref" not in schema:
        return schema
    definition: Mapping[str, Any] = schema["$defs"][schema["$ref"].rpartition("/")[2]]
    return definition
