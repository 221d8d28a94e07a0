"""The child process of one policy. It exchanges msgpack frames with the host and nothing else.

The host is the parent process (host.py). Each request carries a view: the prices, accounts and
tasks that the policy decides on.

    host ── 4-byte length + Request ──▶ child ── 4-byte length + Reply ──▶ host

Before any plug-in code runs, the child redirects prints to stderr, sets resource limits and lets
the kernel confine it (kernel.py). An audit hook also refuses sockets, processes and files that are
not modules. The hook is not a security boundary. It names a mistake for the policy's author, even
if the policy catches the exception.
"""

import gc
import importlib
import os
import resource
import signal
import sys
from importlib.machinery import ModuleSpec, PathFinder
from types import FrameType, ModuleType
from typing import Any

import msgspec

from policies import api
from policies.sandbox.diagnosis import invalid_field
from policies.sandbox.kernel import confine
from policies.sandbox.readable import MODULE_SUFFIXES

MAX_ALARM_S = 86_400
"""One day. A manifest may declare any budget, and `setitimer` rejects very large times."""

DENIED = (
    ("socket.", "network"),
    ("subprocess.", "process"),
    ("os.fork", "process"),
    ("os.exec", "process"),
    ("os.system", "process"),
    ("os.posix_spawn", "process"),
    ("os.spawn", "process"),
    ("os.kill", "process"),
    ("ctypes.", "native code"),
    ("os.listdir", "file"),
    ("os.scandir", "file"),
    ("os.remove", "file"),
    ("os.rename", "file"),
    ("os.mkdir", "file"),
    ("os.truncate", "file"),
    ("os.chmod", "file"),
    ("os.putenv", "process"),
)
"""(prefix of a Python audit event, the cause that is reported for it)."""
MAX_DETAIL = 400


class AuditHook:
    """An audit hook that refuses what a pure function does not need; keeps the first refusal."""

    def __init__(self) -> None:
        self.first_denial: tuple[str, str] | None = None
        self.loading = True
        self.suspended = False
        """True while numpy is being imported."""

    def __call__(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Check one audit event.

        Raises:
            PermissionError: a policy may not do this.
        """
        if self.suspended:
            return
        if event == "open":
            self._open(*arguments[:3])
            return
        for prefix, cause in DENIED:
            if event.startswith(prefix):
                if self.loading and event in ("os.listdir", "os.scandir"):
                    return
                self._refuse(cause, event)

    def _open(self, path: Any, mode: Any, flags: Any) -> None:
        writes = bool(isinstance(flags, int) and flags & (os.O_WRONLY | os.O_RDWR | os.O_CREAT))
        if isinstance(path, str) and path.endswith(MODULE_SUFFIXES) and not writes:
            return
        self._refuse("file", f"open {path!r} mode {mode!r}")

    def _refuse(self, cause: str, operation: str) -> None:
        if self.first_denial is None:
            line, importing = _caller()
            if self.loading:
                hint = "; a policy may import numpy and plain Python"
            else:
                hint = "; import modules at the top of the file" if importing else ""
            self.first_denial = (cause, operation[:MAX_DETAIL] + line + hint)
        raise PermissionError(f"a policy may not use this: {operation[:MAX_DETAIL]}")


def _caller() -> tuple[str, bool]:
    """Return the innermost line of plug-in code on the stack, and whether it is an import."""
    frame: FrameType | None = sys._getframe(1)
    importing = False
    while frame is not None:
        file = frame.f_code.co_filename
        package = str(frame.f_globals.get("__name__")).partition(".")[0]
        if file != __file__ and package not in sys.stdlib_module_names:
            return f" ({os.path.basename(file)}:{frame.f_lineno})", importing
        importing |= file.startswith("<frozen importlib")
        frame = frame.f_back
    return "", importing


class NumpyFinder:
    """Finds numpy, and lets it set up its threads and native code while it loads."""

    def __init__(self, hook: AuditHook) -> None:
        self._hook = hook

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        """Return numpy's spec, or None to leave any other module to the usual finders."""
        spec = PathFinder.find_spec(name, path, target) if name == "numpy" else None
        if spec is None or spec.loader is None:
            return None
        load, hook = spec.loader.exec_module, self._hook

        def trusted(module: ModuleType) -> None:
            hook.suspended = True
            try:
                load(module)
            finally:
                hook.suspended = False

        setattr(spec.loader, "exec_module", trusted)  # noqa: B010  patches only this loader
        return spec


def load(target: str, hook: AuditHook) -> type[Any]:
    """Enter the sandbox, then import the class named `module:Class` or `file.py:Class`."""
    location, _, name = target.rpartition(":")
    if location.endswith(".py"):
        sys.path.insert(0, os.path.dirname(os.path.abspath(location)))
    confine(sys.path)
    sys.addaudithook(hook)
    sys.meta_path.insert(0, NumpyFinder(hook))
    if location.endswith(".py"):
        from importlib import util

        spec = util.spec_from_file_location("flowkeeper_policy", location)
        if spec is None or spec.loader is None:
            raise ImportError(f"{location} is not a Python file")
        module: ModuleType = util.module_from_spec(spec)
        sys.modules["flowkeeper_policy"] = module
        spec.loader.exec_module(module)
    else:
        module = importlib.import_module(location)
    policy_class: type[Any] | None = getattr(module, name, None)
    if policy_class is None:
        raise ImportError(f"{os.path.basename(location)} has no class {name!r}")
    return policy_class


def configure(policy_class: type[Any], config_json: bytes) -> Any:
    """Return the policy made from its class and a JSON configuration, checked by its schema."""
    return policy_class(msgspec.json.decode(config_json, type=policy_class.manifest.config))


def address_space() -> int:
    """Return the size of this process's address space, or 0 if the kernel does not report it."""
    try:
        with open("/proc/self/statm", "rb") as file:
            return int(file.read().split()[0]) * resource.getpagesize()
    except OSError:
        return 0


def limit(memory_bytes: int) -> None:
    """Bound memory, and forbid files and core dumps."""
    resource.setrlimit(resource.RLIMIT_AS, (memory_bytes, memory_bytes))
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))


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


def describe_fault(error: BaseException, view: int | None = None) -> api.Fault:
    """Return a plug-in's exception as a fault, with the line and the view that raised it."""
    cause = {
        MemoryError: "memory",
        PermissionError: "forbidden",
        RecursionError: "recursion",
        msgspec.ValidationError: "schema",
        SystemExit: "exit",
    }.get(type(error), "exception")
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    where = ""
    if trace is not None and not isinstance(error, SyntaxError):  # it has its own location
        file = trace.tb_frame.f_code.co_filename
        where = "" if file == __file__ else f" ({os.path.basename(file)}:{trace.tb_lineno})"
    if view is not None:
        where += f" in view {view}"
    return api.Fault(cause, f"{type(error).__name__}: {error}"[:MAX_DETAIL] + where)


def encoding_fault(error: Exception, answer: api.Answer) -> api.Fault:
    """Return the fault for an answer that cannot be encoded."""
    detail = invalid_field(answer.view, answer.decisions) or f"view {answer.view}: {error}"
    return api.Fault("schema", detail[:MAX_DETAIL])


def denied_call_fault(hook: AuditHook, view: int | None = None) -> api.Fault | None:
    """Return the first call that the audit hook refused, if any."""
    if hook.first_denial is None:
        return None
    cause, detail = hook.first_denial
    return api.Fault(cause, detail if view is None else f"view {view}: {detail}")


def decide(policy: Any, view: api.MarketView, state: bytes) -> tuple[tuple[Any, ...], bytes]:
    """Call a policy, and return its decisions and its next state.

    Raises:
        TypeError: the policy returned something else.
    """
    result = policy.decide(view, state)
    try:
        decisions, state = result
        state, iterator = bytes(state), iter(decisions)
    except (TypeError, ValueError):
        raise TypeError(
            f"decide must return (a list of decisions, state as bytes), not {result!r:.80}"
        ) from None
    return tuple(iterator), state


def start(pipe: Pipe, target: str, config_json: bytes, hook: AuditHook) -> Any:
    """Load the policy in the sandbox and report to the host. Return None if loading failed."""
    try:
        policy_class = load(target, hook)
        policy = configure(policy_class, config_json)
    except BaseException as error:  # noqa: BLE001  a plug-in's import may raise anything
        pipe.send(denied_call_fault(hook) or describe_fault(error))
        return None
    hook.loading = False
    fault = denied_call_fault(hook)
    if fault is not None:
        pipe.send(fault)
        return None
    manifest: api.Manifest = policy_class.manifest
    pipe.send(api.Ready(manifest.api, manifest.kind, manifest.budget_ms, manifest.mem_mb))
    return policy


def _answer(policy: Any, body: bytearray, decode: Any, hook: AuditHook) -> api.Reply:
    view = None
    try:
        request: api.Request = decode(body)
        view = request.view.view
        reply: api.Reply = api.Answer(view, *decide(policy, request.view, request.state))
    except BaseException as error:  # noqa: BLE001  a plug-in's call may raise anything
        reply = describe_fault(error, view)
    return denied_call_fault(hook, view) or reply


def main(
    target: str, config_json: bytes, memory_bytes: int, alarm_s: float, budget_ms: int
) -> None:
    """Serve views until the host closes the pipe.

    Args:
        target: `module:Class` or `file.py:Class`.
        config_json: the policy's settings.
        memory_bytes: address space limit.
        alarm_s: a view that takes longer ends this process even when the host has died. With 0, it
            is twice the budget plus a second.
        budget_ms: the operator's budget. With 0, the manifest's applies, but at least a second.
    """
    pipe = Pipe()
    limit(memory_bytes)
    hook = AuditHook()
    policy = start(pipe, target, config_json, hook)
    if policy is None:
        return
    budget_ms = budget_ms or max(policy.manifest.budget_ms, 1000)
    alarm_s = alarm_s or min(2 * budget_ms / 1000 + 1, MAX_ALARM_S)
    decode = api.decoder(api.Request)
    gc.collect()
    gc.freeze()
    gc.set_threshold(50_000, 20, 20)
    while (body := pipe.receive()) is not None:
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
    sys.stdout.buffer.write(msgspec.json.encode(confine(sys.path)))


def describe(target: str) -> None:
    """Print the manifest and the configuration schema of a policy as JSON, under the limits."""
    out = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)
    limit(1 << 30)
    hook = AuditHook()
    try:
        policy_class = load(target, hook)
        manifest: api.Manifest = policy_class.manifest
    except BaseException as error:  # noqa: BLE001  a plug-in's import may raise anything
        sys.exit((denied_call_fault(hook) or describe_fault(error)).detail)
    out.write(
        msgspec.json.encode(
            {
                "api": manifest.api,
                "kind": manifest.kind,
                "budget_ms": manifest.budget_ms,
                "mem_mb": manifest.mem_mb,
                "wants": manifest.wants,
                "summary": (policy_class.__doc__ or "").strip().partition("\n")[0],
                "schema": msgspec.json.schema(manifest.config),
            }
        )
    )
    out.flush()
