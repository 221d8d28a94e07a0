"""Start a policy's child process, exchange frames with it, and kill it.

    ChildProcess.open ──▶ Ready | Fault
    decide(request)   ──▶ Answer, or PolicyFault with its cause

A child gets no site hooks and no environment except a fixed hash seed. It confines itself before it
imports the policy (kernel.py). It leads its own session, so killing it kills everything it started.

A view is here one input of the policy, and its budget is the time allowed to answer it.
"""

import contextlib
import fcntl
import math
import os
import select
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Any

import msgspec
import trio

from keeper.common.text import printable
from policies import api
from policies.sandbox.audit import MAX_TRACE
from policies.sandbox.diagnosis import decoding_error
from policies.sandbox.kernel import Isolation
from policies.sandbox.own_modules import find_module
from policies.sandbox.worker import IMPORT_S, Confined, Importing

MAX_FRAME = 8 << 20
"""Longest answer: 25,000 decisions of 300 bytes."""
MIN_READ = 64 << 10
"""Minimum size of a read from the pipe. A much larger buffer is mapped anew for every read."""
DECODE_BYTES_PER_YIELD = 16 << 10
"""Bytes of decisions that are decoded before yielding to the event loop."""


class _UndecodedAnswer(msgspec.Struct, frozen=True, tag="answer"):
    """An answer whose decisions are still bytes."""

    view: int
    decisions: Annotated[tuple[msgspec.Raw, ...], msgspec.Meta(max_length=api.MAX_DECISIONS)]
    state: bytes
    plotted: Annotated[dict[str, float], msgspec.Meta(max_length=api.MAX_PLOTS)] = {}


_Reply = api.Ready | _UndecodedAnswer | api.Fault | Importing | Confined
MAX_PRINT_TAIL = 64 << 10
CAUSES = frozenset(
    {
        *("exception", "exit", "file", "forbidden", "memory"),
        *("network", "process", "recursion", "schema"),
    }
)
"""The fault causes that a child may report. Each is a metric label, so the set must be closed."""
MAX_DETAIL = 1_000
"""Length limit of a fault's detail. A well-behaved child sends half of that."""
MAX_BUDGET_MULTIPLE = 20
"""The number of budgets that a child may take, including time spent waiting for a CPU."""
EXIT_OUTPUT_S = 1.0
"""How long to wait for a child's last prints after its input was closed."""
MAX_LOAD_S = 120.0
"""The longest start of a child, including time spent waiting for a CPU."""
BUSY = "busy"
"""The cause when the machine gave a child too little CPU time. The policy is not at fault."""
SINGLE_THREAD_NUMPY_ENV = {
    "OPENBLAS_NUM_THREADS": "1",
    "OMP_NUM_THREADS": "1",
    "JOBLIB_MULTIPROCESSING": "0",
    "ARROW_DEFAULT_MEMORY_POOL": "system",
}
"""Threads and memory pools would each reserve address space, and threads sum in no fixed order."""


class PolicyFault(Exception):
    """A policy violated its interface. `cause` is the metric label; `detail` explains it."""

    def __init__(self, cause: str, detail: str, trace: str = "") -> None:
        cause, detail = printable(cause), printable(detail)
        super().__init__(f"{cause}: {detail}")
        self.cause, self.detail = cause, detail
        self.trace = printable_lines(trace[-MAX_TRACE:]).rstrip()
        """The traceback in the policy's process, if it raised an exception."""
        if self.trace:
            self.add_note(self.trace)

    def add_output(self, printed: str) -> None:
        """Attach what the policy printed before the fault."""
        if printed:
            self.add_note(f"printed before the fault:\n{printed.rstrip()}")


def printable_lines(text: str) -> str:
    """Return a policy's output with its control characters escaped, except line breaks."""
    return "\n".join(map(printable, text.expandtabs().split("\n")))


@dataclass(frozen=True, slots=True)
class PolicySpec:
    """A policy to run, with its limits.

    Args:
        name: the name that the operator uses.
        target: `module:Class` or `path/to/file.py:Class`.
        config: the values of the policy's config struct.
        budget_ms: time for one view; 0: the manifest's.
        mem_mb: address space of the child; 0: the manifest's `mem_mb` applies.
        hash_seed: PYTHONHASHSEED, fixed so that every keeper iterates in the same order.
        root: a folder that is searched first for the policy's module, such as a node's copy.
    """

    name: str
    target: str
    config: Mapping[str, Any] = field(default_factory=dict)
    budget_ms: int = 0
    mem_mb: int = 0
    hash_seed: int = 0
    root: str = ""

    @property
    def memory_bytes(self) -> int:
        """The operator's limit of the child's address space, or 0."""
        return self.mem_mb << 20


def search_path(target: str, root: str = "") -> str:
    """Return sys.path for a child without site hooks, including the plug-in's directory."""
    paths = [os.path.abspath(path) for path in (root, *sys.path) if path]
    names = ["policies", "keeper"]
    location = target.rpartition(":")[0]
    if not location.endswith(".py"):
        names.append(location.partition(".")[0])
    for name in names:
        spec = find_module(name)
        if spec is None:
            continue
        roots = list(spec.submodule_search_locations or ())
        origin = roots[0] if roots else spec.origin
        if origin:
            paths.append(str(Path(origin).parent))
    return os.pathsep.join(dict.fromkeys(paths))


# msgspec asks for typing_extensions, which takes 40 ms to import and is not needed.
_BOOT = (
    f"import sys;sys.path[:]=sys.argv[1].split({os.pathsep!r});"
    "sys.modules['typing_extensions']=None;import msgspec;del sys.modules['typing_extensions'];"
)
_POLICY_MAIN = (
    "from policies.sandbox.worker import main;"
    "main(sys.argv[2],sys.argv[3].encode(),int(sys.argv[4]),float(sys.argv[5]),int(sys.argv[6]))"
)
_BACKTEST_MAIN = "from policies.backtest.worker import main;main()"


def child_command(target: str, code: str, *arguments: str, root: str = "") -> list[str]:
    """Return the command line of a child that can import `target` and runs `code`."""
    return [
        sys.executable,
        "-S",  # no `site` module
        "-s",  # no user site-packages
        "-P",  # no current directory on the path
        "-B",  # no .pyc files
        "-c",
        _BOOT + code,
        search_path(target, root),
        *arguments,
    ]


def _enlarge_pipes(process: trio.Process) -> None:
    """Give both pipes a megabyte, so that a large view crosses in a few context switches."""
    for stream in (process.stdin, process.stdout):
        if isinstance(stream, trio.lowlevel.FdStream) and hasattr(fcntl, "F_SETPIPE_SZ"):
            with contextlib.suppress(PermissionError):  # above the user's limit: keep 64 KiB
                fcntl.fcntl(stream.fileno(), fcntl.F_SETPIPE_SZ, 1 << 20)


class ChildProcess:
    """A policy's running child process, with which this process exchanges frames."""

    def __init__(self, process: trio.Process, ready: api.Ready | None = None) -> None:
        self.process = process
        self.ready = ready
        """The child's first message, with its policy's kind and budget."""
        self.isolation: Isolation | None = None
        """How the child was confined before it imported the policy."""
        self.prints = b""
        self.imported = False
        """Whether the policy loaded a module while it decided on the latest view."""
        self._import_s = IMPORT_S
        """The time that such imports may still take."""
        self._buffer, self._unsent = bytearray(), memoryview(b"")
        self._decode = api.decoder(_Reply)
        self._decision = api.decoder(api.Decision)
        assert isinstance(process.stdin, trio.lowlevel.FdStream)
        assert isinstance(process.stdout, trio.lowlevel.FdStream)
        self._stdin_fd, self._stdout_fd = process.stdin.fileno(), process.stdout.fileno()

    @classmethod
    async def open(
        cls,
        spec: PolicySpec,
        alarm_s: float = 0,
        *,
        quiet: bool = False,
        on_output: Callable[[bytes], None] = lambda _: None,
    ) -> ChildProcess:
        """Start a child and wait until its policy is loaded.

        Args:
            spec: the policy.
            alarm_s: the time per view after which the child exits, even if this process has died.
                With 0, the child derives it from the policy's budget.
            quiet: discard its prints; otherwise `drain` must run.
            on_output: receives its output while it loads.

        Raises:
            PolicyFault: it did not load.
        """
        config = msgspec.json.encode(dict(spec.config)).decode()
        child = await cls._start(
            spec,
            _POLICY_MAIN,
            spec.target,
            config,
            str(spec.memory_bytes),
            str(alarm_s),
            str(spec.budget_ms),
            quiet=quiet,
        )
        fault = None
        try:
            async with trio.open_nursery() as nursery:
                if not quiet:
                    nursery.start_soon(child.drain, on_output)
                try:
                    await child.load(IMPORT_S)
                except PolicyFault as error:
                    fault = error
                nursery.cancel_scope.cancel()
            if fault is not None:
                on_output(child.read_pending_output())
                fault.add_output(child.printed)
                raise fault
        except BaseException:
            await child.close()
            raise
        return child

    @classmethod
    async def open_backtest_worker(cls, spec: PolicySpec, *, quiet: bool) -> ChildProcess:
        """Start a child that runs backtests one after another (policies/backtest/worker.py)."""
        return await cls._start(spec, _BACKTEST_MAIN, quiet=quiet)

    @classmethod
    async def _start(
        cls, spec: PolicySpec, code: str, *arguments: str, quiet: bool
    ) -> ChildProcess:
        process = await trio.lowlevel.open_process(
            child_command(spec.target, code, *arguments, root=spec.root),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL if quiet else subprocess.PIPE,
            env={"PYTHONHASHSEED": str(spec.hash_seed), **SINGLE_THREAD_NUMPY_ENV},
            start_new_session=True,
        )
        child = cls(process)
        _enlarge_pipes(process)
        return child

    async def load(self, within_s: float, causes: frozenset[str] = CAUSES) -> None:
        """Wait until its policy is loaded. The child may report a fault with one of `causes`.

        Raises:
            PolicyFault: it did not load.
        """
        limit_s = max(within_s, MAX_LOAD_S)
        try:
            reply = self._read(await self._exchange_within(within_s, limit_s))
            if isinstance(reply, Confined):
                self.isolation = reply.isolation
                reply = self._read(await self._exchange_within(within_s, limit_s))
        except PolicyFault as fault:
            if fault.cause != "slow":
                raise
            raise PolicyFault("boot", f"not ready after {within_s:g} s") from None
        if not isinstance(reply, api.Ready):
            raise _fault_of(reply, "boot", causes)
        if reply.api != api.API:
            raise PolicyFault("api", f"uses API version {reply.api}, this node {api.API}")
        self.ready = reply

    async def drain(self, on_output: Callable[[bytes], None] = lambda _: None) -> None:
        """Read the plug-in's output, so a full pipe never blocks it; keep the tail."""
        assert self.process.stderr is not None
        try:
            while data := await self.process.stderr.receive_some(65536):
                self.prints = (self.prints + data)[-MAX_PRINT_TAIL:]
                on_output(data)
        except trio.ClosedResourceError, trio.BrokenResourceError:
            return

    def read_pending_output(self) -> bytes:
        """Return the prints that `drain` has not read yet, without waiting."""
        data, stream = b"", self.process.stderr
        if isinstance(stream, trio.lowlevel.FdStream):
            with contextlib.suppress(OSError):
                data = os.read(stream.fileno(), MAX_PRINT_TAIL)
        self.prints = (self.prints + data)[-MAX_PRINT_TAIL:]
        return data

    @property
    def printed(self) -> str:
        """The tail of what the policy printed, with control characters escaped."""
        return printable_lines(self.prints.decode(errors="replace"))

    async def close_input(self) -> None:
        """Close the child's input, so that it exits and `drain` ends after its last print."""
        if self.process.stdin is not None:
            await self.process.stdin.aclose()

    async def decide(self, body: bytes, view: int, budget_s: float = math.inf) -> api.Answer:
        """Send a request and return its answer.

        Raises:
            PolicyFault: the child timed out, exited, sent an invalid frame, or reported a fault.
        """
        self._unsent = _framed(body)
        limit_s = MAX_BUDGET_MULTIPLE * budget_s
        try:
            reply = self._read(await self._exchange_within(budget_s, limit_s))
            self.imported = isinstance(reply, Importing)
            if self.imported:
                began, extra_s = trio.current_time(), self._import_s
                reply = self._read(
                    await self._exchange_within(budget_s + extra_s, limit_s + extra_s)
                )
                self._import_s = max(0, extra_s - max(0, trio.current_time() - began - budget_s))
        except PolicyFault as fault:
            if fault.cause != "slow" and self.process.returncode != -signal.SIGALRM:
                raise
            raise PolicyFault("slow", f"no answer within {budget_s * 1000:.0f} ms") from None
        if not isinstance(reply, _UndecodedAnswer):
            raise _fault_of(reply, "protocol")
        if reply.view != view or self._buffer:
            raise PolicyFault("protocol", f"answered view {reply.view} when asked for {view}")
        if len(reply.state) > api.MAX_STATE_BYTES:
            raise PolicyFault("oversize", f"state of {len(reply.state)} bytes")
        decisions = await self._decisions(view, reply.decisions)
        return api.Answer(reply.view, decisions, reply.state, reply.plotted)

    async def _exchange_within(self, budget_s: float, limit_s: float) -> bytes:
        """Send the pending request, and return the next frame.

        The budget pays for the time in which the child computes or sleeps. Time in which it or this
        process waits for a CPU counts only against `limit_s`.
        """
        began = trio.current_time()
        before = self.cpu_times()
        deadline = began + budget_s
        while True:
            with contextlib.suppress(trio.TooSlowError), trio.fail_at(deadline):
                await self._flush()
                return await self.frame()
            now = trio.current_time()
            ran_s, waited_s = (a - b for a, b in zip(self.cpu_times(), before, strict=True))
            # The kernel adds a wait to `waited_s` only once it has ended.
            used_s = ran_s if self._is_runnable() else now - began - waited_s
            if used_s >= budget_s and not self._waits_for_host():
                raise PolicyFault("slow", "no answer within its budget")
            if now - began >= limit_s:
                if ran_s >= budget_s:
                    raise PolicyFault("slow", "no answer within its budget")
                raise PolicyFault(
                    BUSY,
                    f"the machine was too slow: the policy got {ran_s * 1000:.0f} ms of CPU time"
                    f" in {now - began:.1f} s",
                )
            deadline = now + max(budget_s - used_s, budget_s / 5)

    def _waits_for_host(self) -> bool:
        """Return whether the child has written or read something that this process has missed."""
        poll = select.poll()
        poll.register(self._stdout_fd, select.POLLIN)
        if self._unsent:
            poll.register(self._stdin_fd, select.POLLOUT)
        return bool(poll.poll(0))

    def _is_runnable(self) -> bool:
        return self._proc("stat").rpartition(b") ")[2].startswith(b"R")

    def cpu_times(self) -> tuple[float, float]:
        """Return how long the child has run and waited for a CPU; zeros if that is unknown."""
        fields = self._proc("schedstat").split()
        return (int(fields[0]) / 1e9, int(fields[1]) / 1e9) if len(fields) > 1 else (0.0, 0.0)

    def _proc(self, name: str) -> bytes:
        try:  # this runs for every view, and `os.open` is faster than `open`
            descriptor = os.open(f"/proc/{self.process.pid}/{name}", os.O_RDONLY)
            try:
                return os.read(descriptor, 128)
            finally:
                os.close(descriptor)
        except OSError:
            return b""

    async def _decisions(
        self, view: int, raws: tuple[msgspec.Raw, ...]
    ) -> tuple[api.Decision, ...]:
        """Decode the decisions a few at a time, so that the event loop stays responsive."""
        decisions: list[api.Decision] = []
        decoded_bytes = steps = 0
        for raw in raws:
            size = len(memoryview(raw))
            if size > api.MAX_DECISION_BYTES:
                raise PolicyFault("oversize", f"a decision of {size} bytes")
            decoded_bytes += size
            if decoded_bytes > DECODE_BYTES_PER_YIELD:
                decoded_bytes = size
                await trio.lowlevel.checkpoint()
            try:
                decision: api.Decision = self._decision(raw)
            except (msgspec.DecodeError, ValueError) as error:
                raise PolicyFault("protocol", decoding_error(view, raw, error)) from None
            steps += len(decision.steps) if isinstance(decision, api.Act) else 0
            if steps > api.MAX_ALL_STEPS:
                raise PolicyFault("oversize", f"more than {api.MAX_ALL_STEPS} steps")
            decisions.append(decision)
        return tuple(decisions)

    async def frame(self) -> bytes:
        """Return the next frame, undecoded.

        Raises:
            PolicyFault: it is too long, or the child has ended.
        """
        await self._fill_buffer(4)
        size = int.from_bytes(self._buffer[:4], "big")
        if size > MAX_FRAME:
            raise PolicyFault("protocol", f"a frame of {size} bytes")
        await self._fill_buffer(4 + size)
        body = bytes(memoryview(self._buffer)[4 : 4 + size])
        self._buffer = self._buffer[4 + size :]
        return body

    def _read(self, body: bytes) -> _Reply:
        try:
            reply: _Reply = self._decode(body)
        except (msgspec.DecodeError, ValueError) as error:
            raise PolicyFault("protocol", str(error)) from None
        return reply

    async def _fill_buffer(self, size: int) -> None:
        while len(self._buffer) < size:
            data = await self._receive(max(size - len(self._buffer), MIN_READ))
            if not data:
                raise PolicyFault("exit", await self._exit_description())
            self._buffer += data

    async def send(self, body: bytes) -> None:
        """Write a frame directly, because a stream's checkpoints double a small view's latency.

        Raises:
            PolicyFault: the child has ended.
        """
        self._unsent = _framed(body)
        await self._flush()

    async def _flush(self) -> None:
        while self._unsent:
            try:
                self._unsent = self._unsent[os.write(self._stdin_fd, self._unsent) :]
            except BlockingIOError:
                await trio.lowlevel.wait_writable(self._stdin_fd)
            except BrokenPipeError:
                raise PolicyFault("exit", await self._exit_description()) from None

    async def _receive(self, max_bytes: int) -> bytes:
        while True:
            await trio.lowlevel.wait_readable(self._stdout_fd)
            with contextlib.suppress(BlockingIOError):
                return os.read(self._stdout_fd, max_bytes)

    async def _exit_description(self) -> str:
        with trio.move_on_after(1):
            await self.process.wait()
        code = self.process.returncode
        if code is None:
            return "closed its pipe"
        return f"killed by {signal.Signals(-code).name}" if code < 0 else f"exit status {code}"

    async def close(self) -> None:
        """Kill the child and every process in its session, and reap it."""
        with trio.CancelScope(shield=True):
            # macOS answers EPERM for a group whose processes have all ended.
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self.process.pid, signal.SIGKILL)
            await self.process.wait()
            for stream in (self.process.stdin, self.process.stdout, self.process.stderr):
                if stream is not None:
                    await stream.aclose()


def _framed(body: bytes) -> memoryview:
    return memoryview(len(body).to_bytes(4, "big") + body)


def _fault_of(reply: _Reply, default: str, causes: frozenset[str] = CAUSES) -> PolicyFault:
    if isinstance(reply, api.Fault):
        cause = reply.cause if reply.cause in causes else "protocol"
        return PolicyFault(cause, reply.detail[:MAX_DETAIL], reply.trace)
    return PolicyFault(default, f"unexpected {type(reply).__name__.lower().strip('_')} frame")
