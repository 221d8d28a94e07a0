"""Control a node's policies while it runs: their settings, their code, pauses and the node's stop.

A kind of policy may run in several instances, such as one per venue, and a network node creates
them anew in each epoch. The `KindControl` outlives them, so they all run the same code and
settings. Commands reach it through files in the home, which also works across containers.
"""

import shutil
import tempfile
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Protocol
from weakref import WeakKeyDictionary, finalize

import msgspec
import structlog
import trio

from keeper.common.errors import ConfigError
from keeper.common.storage.store import Store
from keeper.common.timing.aligned_sleep import aligned_sleep
from keeper.node.policy_runtime.home_paths import absolute_target
from keeper.node.policy_runtime.reload import refusal_of, settings_stamp
from keeper.node.policy_runtime.swap import ShadowRun, SwapAnswer, SwapRequest, run_shadows
from keeper.node.policy_runtime.versions import CodeVersion, SourceWatch, VersionStore, is_built_in
from keeper.settings import config
from policies.sandbox.discovery import conflict_of, resolve, spec_of, split_settings
from policies.sandbox.host import PolicyHost, PolicySpec

log = structlog.get_logger(__name__)

POLL_S = 2.0
STOP_S = 25.0
"""The longest wait for open bids. The service files kill a keeper 30 s after SIGTERM."""


class Instance(Protocol):
    """One running policy."""

    label: str
    host: PolicyHost
    shadow: ShadowRun | None


class KindControl:
    """The code and the settings of one kind of policy, and its running instances."""

    def __init__(self, kind: str, home: Path, spec: PolicySpec, mode: str) -> None:
        self.kind, self._home, self._versions = kind, home, VersionStore(home)
        self._mode = mode
        """The mode that the node runs it in. `keeper.toml` may have changed since the start."""
        self.spec, self.version = spec, CodeVersion(spec.name, spec.target, checked=True)
        self.instances: list[Instance] = []
        self.paused = self._versions.pause_file(kind).exists()
        self.swapped = self.edited = False
        """Whether the source differs from the running copy."""
        self.settings_error = ""
        """Why the settings in `keeper.toml` are not the running ones."""
        self._no_copy = ""
        self._source = SourceWatch(self.version)
        self._stamp: object = settings_stamp(home)
        self._has_version = is_built_in(spec.target)
        self._starting, self._watching = trio.Lock(), trio.Lock()
        self._swapping = False

    @asynccontextmanager
    async def joined(self, instance: Instance) -> AsyncIterator[None]:
        """Give an instance the current code and settings, and list it while it runs."""
        async with self._starting:
            if not self._has_version:
                await trio.to_thread.run_sync(self._choose_version)
            instance.host.spec, instance.host.refusal = self.spec, self._no_copy
            self.instances.append(instance)
        try:
            yield
        finally:
            self.instances.remove(instance)

    def _choose_version(self) -> None:
        sends = True
        with suppress(ConfigError):
            modes = {self._mode, config.load(self._home).mode_of(self.kind)}
            sends = bool(modes & {"dry", "live"})
        try:
            try:
                self._use(self._versions.version_to_run(self.kind, self.spec, sends=sends))
            except OSError as error:
                if sends and self.spec.target in self._versions.deployment(self.kind).versions:
                    raise
                log.warning("policy_copy_not_stored", kind=self.kind, error=str(error))
                self._use_temporary_copy()
        except OSError as error:
            self._no_copy = f"there is no copy of its code to run: {error}"

    def _use_temporary_copy(self) -> None:
        """Run a copy outside the home, which cannot be written, until the keeper stops."""
        versions = VersionStore(Path(tempfile.mkdtemp(prefix="flowkeeper-")))
        finalize(self, shutil.rmtree, versions.folder.parent, ignore_errors=True)
        self._use(versions.copy(self.spec.target, self.spec.target), versions=versions)

    def _use(
        self, version: CodeVersion, name: str = "", versions: VersionStore | None = None
    ) -> None:
        spec = (versions or self._versions).spec_of(version, self.spec)
        self.spec, self.version = replace(spec, name=name or spec.name), version
        self._source, self.edited = SourceWatch(version), False
        self._has_version, self._no_copy = True, ""

    async def watch(self) -> None:
        """Follow the files until cancelled. Every instance calls this, and one does the work."""
        async with self._watching, trio.open_nursery() as nursery:
            while True:
                await aligned_sleep(POLL_S)
                self._read_pause()
                await self._read_source()
                if self._swapping:
                    continue
                if (stamp := settings_stamp(self._home)) != self._stamp:
                    await self._apply_settings()
                    self._stamp = stamp
                if (self._versions.folder / f"{self.kind}.request").exists():
                    self._swapping = True
                    nursery.start_soon(self._answer_request)

    def reread_settings(self) -> None:
        """Apply `keeper.toml` at the next poll, even if it has not changed."""
        self._stamp = None

    def _read_pause(self) -> None:
        if (paused := self._versions.pause_file(self.kind).exists()) != self.paused:
            self.paused = paused
            log.info("policy_paused" if paused else "policy_resumed", kind=self.kind)

    async def _read_source(self) -> None:
        source = self._source
        if not self.version.hash:
            return
        edited = await trio.to_thread.run_sync(source.differs)
        if source is not self._source:  # a swap has ended meanwhile
            return
        if edited and not self.edited:
            log.warning(
                "policy_source_differs",
                policy=self.version.name,
                running=self.version.hash,
                remedy="a restart does not take it in dry or live mode; run `keeper policy swap`",
            )
        self.edited = edited

    async def _apply_settings(self) -> None:
        try:
            loaded = await trio.to_thread.run_sync(config.load, self._home)
        except ConfigError as fault:
            error = str(fault)
        else:
            spec, error = _with_settings(self.spec, loaded, self.kind), ""
            if spec.config != dict(self.spec.config) and not self._no_copy:
                if await trio.to_thread.run_sync(self._names_another_policy, loaded):
                    error = "keeper.toml names another policy, which needs a restart or a swap"
                elif any(instance.host.has_loaded for instance in self.instances):
                    error = await refusal_of(self.spec, spec.config)
                async with self._starting:
                    if not (error := error or await self._switch(spec, "settings_taken")):
                        self.spec = spec
        self.settings_error = error
        if error:
            log.warning("settings_not_taken", policy=self.spec.name, kind=self.kind, error=error)

    def _names_another_policy(self, loaded: config.Config) -> bool:
        try:
            name = loaded.policies.get(self.kind, self.kind)
            return spec_of(name, home=self._home).target != self.version.source
        except LookupError, OSError, ValueError:  # the running copy's source may be gone
            return False

    async def _switch(
        self, spec: PolicySpec, event: str, state_of: Callable[[Instance], bytes] | None = None
    ) -> str:
        """Move every instance to a spec, or none. Return the error, or an empty text."""
        moved: list[tuple[PolicyHost, bytes | None]] = []
        compared = differ = 0
        for instance in tuple(self.instances):
            if instance not in self.instances:  # it has ended while another one was switched
                continue
            host, state = instance.host, state_of and state_of(instance)
            before = None if state is None else host.state
            result = await host.switch(spec, state)
            if not result.swapped:
                for other, old_state in moved:
                    await other.switch(self.spec, old_state)
                return result.fault
            moved.append((host, before))
            compared, differ = compared + result.compared, differ + result.differ
        # `compared` counts the replayed views, and `differ` those with different decisions.
        log.info(event, policy=spec.name, compared=compared, differ=differ)
        return ""

    async def _answer_request(self) -> None:
        """Handle a swap. If the epoch ends meanwhile, the request stays and is handled again."""
        versions, name, request = self._versions, f"{self.kind}.request", None
        try:
            if (request := versions.read(name, SwapRequest)) is not None:
                answer = SwapAnswer(request.id)
                versions.write(f"{self.kind}.answer", answer)
                await self._swap(request, answer)
                answer.state = "refused" if answer.error else "swapped"
                versions.write(f"{self.kind}.answer", answer)
                if answer.error:
                    log.warning("policy_swap_refused", kind=self.kind, error=answer.error)
        except OSError as error:
            log.warning("policy_swap_refused", kind=self.kind, error=str(error))
        finally:
            self._swapping = False
        with suppress(OSError):
            if request is None or versions.read(name, SwapRequest) == request:
                (versions.folder / name).unlink()

    async def _swap(self, request: SwapRequest, answer: SwapAnswer) -> None:
        version, versions = request.version, self._versions
        if not await trio.to_thread.run_sync(versions.is_intact, version):
            answer.error = f"the copy {version.hash} is damaged"
            return
        spec = replace(versions.spec_of(version, self.spec), name=_label(version))
        with suppress(ConfigError):  # new code may need settings that the old code refused
            loaded = await trio.to_thread.run_sync(config.load, self._home)
            spec, mode = _with_settings(spec, loaded, self.kind), loaded.mode_of(self.kind)
            if self._mode == "live" != mode:
                answer.error = (
                    f"keeper.toml has this policy in {mode} mode, but it runs in live mode"
                    " until you restart the keeper"
                )
                return
        fresh = request.fresh_state or version.source != self.version.source
        shadows = {one: ShadowRun(one.host, spec, answer, fresh) for one in self.instances}
        try:
            for instance, shadow in shadows.items():
                instance.shadow = shadow
            if request.shadow_s:
                await run_shadows(list(shadows.values()), request.shadow_s, answer)
        finally:
            for instance in shadows:
                instance.shadow = None
        if versions.read(f"{self.kind}.request", SwapRequest) != request:
            answer.error = "the command was interrupted"
        if answer.error:
            return

        def warm_state(instance: Instance) -> bytes:
            return shadows[instance].host.state if instance in shadows else b""

        async with self._starting:
            state_of = warm_state if fresh else None
            if error := await self._switch(spec, "policy_swapped", state_of):
                answer.error = error
            else:
                self.swapped = True
                replaced, self.spec, self.settings_error = self.version, spec, ""
                self._use(version, spec.name)
                try:
                    versions.deploy(self.kind, version, replaced)
                except OSError as fault:
                    answer.error = f"it runs now, but a restart would undo the swap: {fault}"


def _with_settings(spec: PolicySpec, loaded: config.Config, kind: str) -> PolicySpec:
    """Return a spec with its section's settings, and those that follow its name after an @.

    If a setting has two values, the section's applies. Commands refuse that, but a keeper that has
    run with such a file must still start.
    """
    inline: dict[str, Any] = {}
    with suppress(OSError, ValueError):
        inline = split_settings(loaded.policies.get(kind, ""), loaded.home)[1]
    if conflict := conflict_of(inline, loaded.settings_of(kind), f"[policy.{kind}]"):
        remedy = f"the value in [policy.{kind}] applies; remove one from keeper.toml"
        log.warning("setting_has_two_values", kind=kind, error=conflict, remedy=remedy)
    return replace(spec, config=inline | loaded.settings_of(kind))


def _label(version: CodeVersion) -> str:
    """Return the name under which a version's decisions are logged."""
    try:
        return resolve(version.name)[0]
    except LookupError:  # its source is gone
        return version.source.rpartition(":")[2].lower()


class PolicyControl:
    """All policies of one node."""

    def __init__(self) -> None:
        self.kinds: dict[str, KindControl] = {}
        self._modes: dict[str, str] = {}
        self.stopping = False
        """Whether the node is about to stop, so that no policy starts anything new."""
        self.open_work: Callable[[], str] = str
        """Returns the work that a stop could be penalised for, or an empty text."""

    def configured_spec(self, settings: config.Config, kind: str) -> PolicySpec:
        """Return the policy for a new instance of a kind. Only its copy needs to exist.

        Raises:
            LookupError: there is no such policy.
        """
        if kind in self.kinds:  # after a swap, `settings` still names the replaced policy
            return self.kinds[kind].spec
        self._modes[kind] = settings.mode_of(kind)
        name, values = settings.policies.get(kind, kind), settings.settings_of(kind)
        try:
            return _with_settings(spec_of(name, home=settings.home), settings, kind)
        except LookupError:
            with suppress(OSError):
                recorded = VersionStore(settings.home).deployment(kind).versions.values()
                source = absolute_target(name, settings.home)
                copies = [one for one in recorded if one.source == source]
                copies = copies or [one for one in recorded if one.name in (name, source)]
                if len(copies) == 1:
                    return PolicySpec(_label(copies[0]), copies[0].source, values)
            raise

    def checked(self, settings: config.Config) -> config.Config:
        """Find each configured policy now, because a member first needs it when its epoch begins.

        Return the settings without the missing policies that are switched off.

        Raises:
            ConfigError: another policy or its file of settings cannot be found or read.
        """
        for kind in settings.policy_modes:
            try:
                self.configured_spec(settings, kind)
            except (LookupError, OSError, ValueError) as error:
                if settings.mode_of(kind) == "off":
                    log.warning("policy_left_out", kind=kind, error=str(error))
                    names = {one: name for one, name in settings.policies.items() if one != kind}
                    values = {one: rows for one, rows in settings.policy.items() if one != kind}
                    settings = msgspec.structs.replace(settings, policies=names, policy=values)
                    continue
                raise ConfigError(
                    f"the {kind} policy cannot be loaded: {error}",
                    where=str(settings.home / "keeper.toml"),
                    remedy="correct [policies]; `keeper policy list` shows the installed ones",
                ) from error
        return settings

    def as_running(self, settings: config.Config) -> config.Config:
        """Return a node's settings with the policies that were swapped or configured since."""
        names = {kind: one.version.name for kind, one in self.kinds.items() if one.swapped}
        values = {kind: dict(one.spec.config) for kind, one in self.kinds.items()}
        return msgspec.structs.replace(
            settings, policies=settings.policies | names, policy=settings.policy | values
        )

    def of_kind(self, kind: str, home: Path, spec: PolicySpec) -> KindControl:
        """Return the control of a kind. The first call's spec is the one that it starts with."""
        if kind not in self.kinds:
            self.kinds[kind] = KindControl(kind, home, spec, self._modes.get(kind, "off"))
        return self.kinds[kind]

    async def finish(self) -> None:
        """Place no more bids, and wait until those that are open have ended."""
        self.stopping = True
        if work := self.open_work():
            log.info("stop_waits", open=work, remedy="a second signal stops the keeper at once")
        with trio.move_on_after(STOP_S) as scope:
            while work:
                await trio.sleep(0.2)
                work = self.open_work()
        if scope.cancelled_caught:
            log.warning("stopped_with_open_work", open=work)


_CONTROLS = WeakKeyDictionary[Store, PolicyControl]()


def control_of(store: Store) -> PolicyControl:
    """Return the control of the node that owns a database. All of its components have that."""
    return _CONTROLS.setdefault(store, PolicyControl())
