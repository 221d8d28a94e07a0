"""The child process of one policy. It exchanges msgpack frames with the host and nothing else.

Each request carries a view: the prices, accounts and tasks that the policy decides on.

    host ── 4-byte length + Request ──▶ child ── 4-byte length + Reply ──▶ host

Before any plug-in code runs, the child redirects prints to stderr, sets resource limits and lets
the kernel confine it (kernel.py).
"""

import gc
import importlib
import io
import os
import signal
import sys
from collections.abc import Callable
from types import ModuleType
from typing import Any

import msgspec

from policies import api
from policies.sandbox.audit import MAX_DETAIL, AuditHook
from policies.sandbox.data_files import data_files, top_level_path
from policies.sandbox.diagnosis import invalid_field
from policies.sandbox.kernel import FileRules, Isolation, confine
from policies.sandbox.limits import ProcessLimits
from policies.sandbox.readable import readable
from policies.views import unfilled

FILE_MODULE = "flowkeeper_policy"
"""The name under which a policy's file is imported."""
MAX_ALARM_S = 86_400
"""One day. A manifest may declare any budget, and `setitimer` rejects very large times."""
IMPORT_S = 30.0
"""The time for a policy's imports. Without cached bytecode, scikit-learn and pandas need 10 s."""


class Importing(msgspec.Struct, frozen=True, tag="importing"):
    """Child to host, before an answer: the policy loads a module, which its budget does not pay."""


class Confined(msgspec.Struct, frozen=True, tag="confined"):
    """Child to host, first: its isolation. No plug-in code has run yet, so none can forge this."""

    isolation: Isolation


class _Access(msgspec.Struct, frozen=True):
    """A policy's own file or package, its import path, and what it may read."""

    own: str
    search_path: list[str]
    paths: list[str]
    rules: FileRules


_prepared: dict[tuple[str, ...], _Access] = {}
"""By target and import path. A comparison has at most eight policies."""


def prepare(target: str, search_path: list[str]) -> _Access:
    """Return what a policy may read. That takes long, so a process that forks asks beforehand."""
    key = (target, *search_path)
    if key not in _prepared:
        own = top_level_path(target, search_path)
        is_file = target.rpartition(":")[0].endswith(".py")
        searched = [os.path.dirname(own), *search_path] if is_file else list(search_path)
        paths = [*readable(searched), *(data_files(own) if own else ())]
        _prepared[key] = _Access(own, searched, paths, FileRules(searched, paths))
    return _prepared[key]


def _confine(limits: ProcessLimits, files: FileRules | None = None) -> Isolation:
    return msgspec.structs.replace(confine(sys.path, files), memory_limit=limits.limits_memory)


def load(
    target: str,
    hook: AuditHook,
    limits: ProcessLimits,
    report: Callable[[Confined], None] = lambda _: None,
) -> type[Any]:
    """Enter the sandbox, then import the class named `module:Class` or `file.py:Class`."""
    access = prepare(target, sys.path)
    own = access.own
    sys.path[:] = access.search_path
    if own:
        os.chdir(os.path.dirname(own))  # a relative path means the same file wherever it runs
    hook.permit(own, access.paths)
    isolation = _confine(limits, access.rules)
    while _prepared:
        _prepared.popitem()[1].rules.close()
    report(Confined(isolation))
    sys.addaudithook(hook)
    sys.breakpointhook = _skip_breakpoint
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True, errors="backslashreplace")
    policy_class = import_class(
        f"{own}:{target.rpartition(':')[2]}" if ".py:" in target else target
    )
    if (logging := sys.modules.get("logging")) is not None:
        logging.basicConfig(level=logging.INFO, format="%(levelname)s %(message)s")
    return policy_class


def _skip_breakpoint(*_: object, **__: object) -> None:
    sys.stderr.write("breakpoint() is skipped in the sandbox; backtest with --in-process\n")


def import_class(target: str) -> type[Any]:
    """Import a policy's class into this process.

    Raises:
        ImportError: there is no such module or class.
    """
    location, _, name = target.rpartition(":")
    if location.endswith(".py"):
        from importlib import util

        # The file stands for its folder's package, so that relative imports find its neighbours.
        folder = os.path.dirname(os.path.abspath(location))
        spec = util.spec_from_file_location(
            FILE_MODULE, location, submodule_search_locations=[folder]
        )
        for earlier in [one for one in sys.modules if one.startswith(f"{FILE_MODULE}.")]:
            del sys.modules[earlier]
        if spec is None:
            raise ImportError(f"{location} is not a Python file")
        module: ModuleType = util.module_from_spec(spec)
        sys.modules[FILE_MODULE] = module
        with open(location, "rb") as file:  # cached bytecode may be older than a quick edit
            code = compile(file.read(), location, "exec", dont_inherit=True)
        try:
            exec(code, module.__dict__)  # noqa: S102  this is the import
        except ImportError as error:
            if error.name != FILE_MODULE and "beyond top-level" not in str(error):
                raise
            raise ImportError(
                f"{error}; a policy file imports only modules in its folder, so install its"
                " package and name the policy as package.module:Class"
            ) from error
    else:
        module = _imported(location)
    policy_class: type[Any] | None = getattr(module, name, None)
    if policy_class is None:
        raise ImportError(f"{os.path.basename(location)} has no class {name!r}")
    return policy_class


def _imported(name: str) -> ModuleType:
    """Import a module, also if a folder of the same name hides it."""
    module = importlib.import_module(name)
    if hasattr(module, "__path__") and module.__file__ is None and "." not in name:
        from importlib import util

        from policies.sandbox.own_modules import find_module

        if (spec := find_module(name)) and spec.origin and spec.loader:
            module = sys.modules[name] = util.module_from_spec(spec)
            spec.loader.exec_module(module)
    return module


def ready_of(manifest: api.Manifest) -> api.Ready:
    """Return the message that describes a loaded policy.

    Raises:
        ValueError: the manifest asks for something that no node provides.
    """
    if problem := unfilled(manifest.kind, manifest.needs):
        raise ValueError(problem)
    if not 0 <= manifest.history <= api.MAX_HISTORY or manifest.history_step_s < 1:
        raise ValueError(f"history must be 0 to {api.MAX_HISTORY}, and history_step_s at least 1")
    return api.Ready(**{name: getattr(manifest, name) for name in api.Ready.__struct_fields__})


def configure(policy_class: type[Any], config_json: bytes) -> Any:
    """Return the policy made from its class and a JSON configuration, checked by its schema."""
    return policy_class(msgspec.json.decode(config_json, type=policy_class.manifest.config))


class Pipe:
    """Frames over two descriptors that the plug-in's prints cannot reach."""

    def __init__(self) -> None:
        self._read = os.fdopen(os.dup(0), "rb")
        self._write = os.fdopen(os.dup(1), "wb")
        quiet = os.open(os.devnull, os.O_RDONLY)
        os.dup2(quiet, 0)
        os.close(quiet)
        os.dup2(2, 1)
        self._encode = api.encoder().encode

    def receive(self) -> bytearray | None:
        """Return the next frame, or None when the host has gone."""
        head = self._read.read(4)
        if len(head) < 4:
            return None
        size = int.from_bytes(head, "big")
        body = bytearray(size)
        return body if self._read.readinto(body) == size else None

    def send(self, reply: object) -> None:
        """Write one frame whole."""
        body = self._encode(reply)
        self._write.write(len(body).to_bytes(4, "big") + body)
        self._write.flush()


def encoding_fault(error: Exception, answer: api.Answer) -> api.Fault:
    """Return the fault for an answer that cannot be encoded."""
    detail = invalid_field(answer.view, answer.decisions) or f"view {answer.view}: {error}"
    return api.Fault("schema", detail[:MAX_DETAIL])


def decide(policy: Any, view: api.MarketView, state: bytes) -> tuple[tuple[Any, ...], bytes]:
    """Call a policy, and return its decisions and its next state.

    Raises:
        TypeError: the policy returned something else.
    """
    result = policy.decide(view, state)
    try:
        decisions, state = result
        state, iterator = bytes(state), iter(decisions)
    except TypeError, ValueError:
        raise TypeError(
            f"decide must return (a list of decisions, state as bytes), not {result!r:.80}"
        ) from None
    return tuple(iterator), state


def start(pipe: Pipe, target: str, config_json: bytes, hook: AuditHook, memory_bytes: int) -> Any:
    """Load the policy in the sandbox and report to the host. Return None if loading failed."""
    limits = ProcessLimits(memory_bytes)
    try:
        policy_class = load(target, hook, limits, pipe.send)
        ready = ready_of(policy_class.manifest)
        limits.apply_manifest(ready.mem_mb)
        policy = configure(policy_class, config_json)
        settings = msgspec.json.decode(config_json, type=policy_class.manifest.config)
        if getattr(settings, "early_risk_ppm", 0):  # the class may set it, unseen by the node
            ready = msgspec.structs.replace(ready, wants=(*ready.wants, "early_orders"))
    except BaseException as error:  # noqa: BLE001  a plug-in's import may raise anything
        pipe.send(hook.fault_of(error))
        return None
    fault = hook.denial()
    pipe.send(fault or ready)
    return None if fault else policy


def _answer(policy: Any, body: bytearray, decode: Any, hook: AuditHook) -> api.Reply:
    view = None
    try:
        request: api.Request = decode(body)
        view = request.view.view
        reply = api.Answer(view, *decide(policy, request.view, request.state), api.plotted)
    except BaseException as error:  # noqa: BLE001  a plug-in's call may raise anything
        return hook.fault_of(error, view)
    return hook.denial(view) or reply


def main(
    target: str, config_json: bytes, memory_bytes: int, alarm_s: float, budget_ms: int
) -> None:
    """Serve views until the host closes the pipe.

    Args:
        target: `module:Class` or `file.py:Class`.
        config_json: the policy's settings.
        memory_bytes: the operator's address space limit; 0: the manifest decides.
        alarm_s: a view that takes longer ends this process even when the host has died. With 0, it
            is twice the budget plus a second.
        budget_ms: the operator's budget. With 0, the manifest's applies, but at least a second.
    """
    pipe = Pipe()
    hook = AuditHook()
    policy = start(pipe, target, config_json, hook, memory_bytes)
    if policy is None:
        return
    budget_ms = budget_ms or max(policy.manifest.budget_ms, 1000)
    alarm_s = alarm_s or min(2 * budget_ms / 1000 + 1, MAX_ALARM_S)
    decode = api.decoder(api.Request)
    gc.collect()
    gc.freeze()
    gc.set_threshold(50_000, 20, 20)

    def announce_import() -> None:
        hook.on_import = lambda: None
        signal.setitimer(signal.ITIMER_REAL, alarm_s + IMPORT_S)
        pipe.send(Importing())

    while (body := pipe.receive()) is not None:
        hook.on_import = announce_import
        signal.setitimer(signal.ITIMER_REAL, alarm_s)
        reply = _answer(policy, body, decode, hook)
        signal.setitimer(signal.ITIMER_REAL, 0)
        del body
        try:
            pipe.send(reply)
        except (TypeError, OverflowError, ValueError) as error:
            assert isinstance(reply, api.Answer)
            reply = encoding_fault(error, reply)
            pipe.send(reply)
        if isinstance(reply, api.Fault):
            return


def print_isolation() -> None:
    """Enter the sandbox without a policy, and print the isolation in force as JSON."""
    sys.stdout.buffer.write(msgspec.json.encode(_confine(ProcessLimits())))


def describe(target: str) -> None:
    """Print the manifest and the configuration schema of a policy as JSON, under the limits."""
    out = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)
    limits = ProcessLimits()
    hook = AuditHook()
    try:
        out.write(msgspec.json.encode(description_of(load(target, hook, limits))))
    except BaseException as error:  # noqa: BLE001  a plug-in's import may raise anything
        out.write(msgspec.json.encode(hook.fault_of(error)))
        sys.exit(1)
    finally:
        out.flush()


def description_of(policy_class: type[Any]) -> dict[str, Any]:
    """Return a policy's manifest, its summary and the JSON schema of its settings."""
    return {
        **msgspec.structs.asdict(ready_of(policy_class.manifest)),
        "summary": (policy_class.__doc__ or "").strip().partition("\n")[0],
        "schema": msgspec.json.schema(policy_class.manifest.config),
    }
