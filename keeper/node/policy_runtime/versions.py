"""Keep copies of a policy's code in the keeper's home, so that an edit never runs unannounced.

    HOME/policy-versions/HASH/        the policy's file, the modules beside it that it imports, and
                                      its data files; or its package
    HOME/policy-versions/KIND.json    the version that runs, and the one before it

Built-in policies belong to the release and are not copied. Neither are installed libraries.
"""

import hashlib
import os
import shutil
import tempfile
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import msgspec

from keeper.common.storage.files import replace_file
from keeper.node.policy_runtime.home_paths import (
    VERSIONS_FOLDER,
    absolute_target,
    moved_target,
    stored_target,
)
from policies.sandbox.discovery import installed
from policies.sandbox.own_files import files_of
from policies.sandbox.process import PolicySpec

HASH_DIGITS = 16
KEPT_COPIES = 10
"""Copies that are kept although no file names them, because a running keeper may use one."""


class CodeVersion(msgspec.Struct, frozen=True):
    """One version of a policy's code.

    Args:
        name: the policy as `keeper.toml` names it.
        source: the target that it was copied from.
        hash: of the copied files; empty for a built-in policy.
        checked: whether this copy has passed `keeper policy check`.
    """

    name: str
    source: str
    hash: str = ""
    checked: bool = False


class DeployedCode(msgspec.Struct, frozen=True):
    """The versions of one kind of policy: by source the one to run, and the last one replaced."""

    versions: dict[str, CodeVersion] = {}
    previous: CodeVersion | None = None
    checked: dict[str, CodeVersion] = {}
    """By source, the checked version that an edit has replaced in a mode that sends nothing."""

    def with_sources(self, change: Callable[[str], str]) -> DeployedCode:
        """Return the same versions with changed sources."""

        def changed(version: CodeVersion) -> CodeVersion:
            return msgspec.structs.replace(version, source=change(version.source))

        return DeployedCode(
            {one.source: one for one in map(changed, self.versions.values())},
            self.previous and changed(self.previous),
            {one.source: one for one in map(changed, self.checked.values())},
        )


def is_built_in(target: str) -> bool:
    """Return whether a policy is part of the release."""
    return target.startswith("policies.") and ".py:" not in target


def hash_of(files: Mapping[str, Path]) -> str:
    """Return the hash of files and their names.

    Raises:
        OSError: one cannot be read.
    """
    digest = hashlib.sha256()
    for name, path in sorted(files.items()):
        with path.open("rb") as file:
            digest.update(os.fsencode(name) + b"\0" + hashlib.file_digest(file, "sha256").digest())
    return digest.hexdigest()[:HASH_DIGITS]


def _hash_of_folder(folder: Path) -> str:
    files = (path for path in folder.rglob("*") if "__pycache__" not in path.parts)
    return hash_of({str(path.relative_to(folder)): path for path in files if path.is_file()})


class VersionStore:
    """The copies and deployments in one home. Every method may raise `OSError`."""

    def __init__(self, home: Path) -> None:
        self.home, self.folder = home, home.absolute() / VERSIONS_FOLDER

    def copy(self, name: str, target: str) -> CodeVersion:
        """Copy a policy's code as it is now. The hash is that of the copy."""
        if is_built_in(target):
            return CodeVersion(name, target, checked=True)
        self.folder.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(dir=self.folder, prefix=".") as temporary:
            copy = Path(temporary, "copy")
            for relative, path in files_of(target).items():
                (copy / relative).parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(path, copy / relative)
            version = CodeVersion(name, target, _hash_of_folder(copy))
            if not self.is_intact(version):
                shutil.rmtree(self.folder / version.hash, ignore_errors=True)
                copy.rename(self.folder / version.hash)
        return version

    def is_intact(self, version: CodeVersion) -> bool:
        """Return whether a version's copy exists and still has its hash."""
        return not version.hash or _hash_of_folder(self.folder / version.hash) == version.hash

    def spec_of(self, version: CodeVersion, spec: PolicySpec) -> PolicySpec:
        """Return the spec that runs a version with the settings and limits of another spec."""
        location, _, class_name = version.source.rpartition(":")
        copy = self.folder / version.hash
        if version.hash and location.endswith(".py"):
            return replace(spec, target=f"{copy / Path(location).name}:{class_name}", root="")
        return replace(spec, target=version.source, root=str(copy) if version.hash else "")

    def deployment(self, kind: str) -> DeployedCode:
        """Return the recorded versions of a kind, with absolute sources."""
        stored = self.read(f"{kind}.json", DeployedCode) or DeployedCode()
        code = stored.with_sources(lambda source: absolute_target(source, self.home))
        previous = code.with_sources(lambda source: moved_target(source, self.home)).previous
        return DeployedCode(
            self._with_moved(code.versions), previous, self._with_moved(code.checked)
        )

    def _with_moved(self, versions: dict[str, CodeVersion]) -> dict[str, CodeVersion]:
        """Add each version under its other path, if the home was moved or copied.

        `keeper.toml` may name the file in this home, or still the one in the former home.
        """
        found = dict(versions)
        for version in versions.values():
            here = moved_target(version.source, self.home)
            found.setdefault(here, msgspec.structs.replace(version, name=here, source=here))
            former = version.name
            still_exists = os.path.isabs(former) and os.path.isfile(former.rpartition(":")[0])
            if still_exists and moved_target(former, self.home) == here:
                found.setdefault(former, msgspec.structs.replace(version, source=former))
        return found

    def deploy(
        self,
        kind: str,
        version: CodeVersion,
        replaces: CodeVersion | None = None,
        *,
        checked: CodeVersion | None = None,
    ) -> None:
        """Record the version to run, and delete old copies. Dry and live mode prefer `checked`."""
        before = self.deployment(kind)
        replaces = replaces or (before.versions | before.checked).get(version.source)
        is_new = replaces and (replaces.source, replaces.hash) != (version.source, version.hash)
        versions = before.versions | {version.source: version}
        kept = {source: one for source, one in before.checked.items() if source != version.source}
        kept |= {version.source: checked} if checked else {}
        previous = replaces if is_new and not checked else before.previous
        code = DeployedCode(versions, previous, kept)
        self.write(f"{kind}.json", code.with_sources(lambda one: stored_target(one, self.home)))
        named = b"".join(path.read_bytes() for path in self.folder.glob("*.json"))
        copies = (path for path in self.folder.glob("[0-9a-f]*") if path.is_dir())
        for copy in sorted(copies, key=lambda path: path.stat().st_mtime)[:-KEPT_COPIES]:
            if copy.name.encode() not in named:
                shutil.rmtree(copy, ignore_errors=True)

    def version_to_run(self, kind: str, spec: PolicySpec, *, sends: bool) -> CodeVersion:
        """Return the version that a starting keeper runs.

        That is the recorded one. The code is copied anew if there is none, or if the policy's mode
        `sends` nothing. Such a copy replaces a checked version only until the mode sends again.
        """
        if is_built_in(spec.target):
            return CodeVersion(spec.name, spec.target, checked=True)
        deployment = self.deployment(kind)
        recorded = deployment.versions.get(spec.target)
        checked = recorded if recorded and recorded.checked else deployment.checked.get(spec.target)
        if sends and checked is not None and checked != recorded:
            recorded = checked
            with suppress(OSError):  # the next start makes the same choice
                self.deploy(kind, checked)
        if recorded is not None and sends and self.is_intact(recorded):
            return recorded
        names = (policy.name for policy in installed() if policy.target == spec.target)
        version = self.copy(next(names, spec.target), spec.target)
        if recorded is not None and version.hash == recorded.hash:
            return recorded
        if recorded is not None and sends:
            raise OSError(f"the copy {recorded.hash} is damaged, and the source has changed since")
        self.deploy(kind, version, checked=checked)
        return version

    def read[T](self, name: str, kind: type[T]) -> T | None:
        """Return the content of a JSON file in the folder, or None if there is none."""
        try:
            return msgspec.json.decode((self.folder / name).read_bytes(), type=kind)
        except FileNotFoundError:
            return None
        except msgspec.DecodeError as error:
            raise OSError(f"{self.folder / name} is damaged: {error}") from error

    def write(self, name: str, content: object) -> None:
        """Replace a JSON file in the folder atomically."""
        self.folder.mkdir(exist_ok=True)
        replace_file(self.folder / name, msgspec.json.encode(content))

    def pause_file(self, kind: str) -> Path:
        """Return the file that exists while a kind of policy is paused."""
        return self.folder / f"{kind}.paused"


class SourceWatch:
    """Tells whether a policy's source differs from a version. It hashes only changed files."""

    def __init__(self, version: CodeVersion) -> None:
        self.version = version
        self._files: dict[str, Path] = {}
        self._stamps: list[tuple[int, int]] | None = None
        self._differs = False

    def differs(self) -> bool:
        """Return whether the source was edited, or can no longer be read."""
        if not self.version.hash:
            return False
        try:
            if self._stamps != self._read_stamps():
                self._files = files_of(self.version.source)
                self._stamps = self._read_stamps()
                self._differs = hash_of(self._files) != self.version.hash
        except OSError:
            self._files, self._stamps, self._differs = {}, None, True
        return self._differs

    def _read_stamps(self) -> list[tuple[int, int]]:
        return [(stat.st_mtime_ns, stat.st_size) for stat in map(Path.stat, self._files.values())]
