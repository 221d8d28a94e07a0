"""Start a policy's child process, exchange frames with it, and kill it.

    ChildProcess.open ──▶ Ready | Fault
    decide(request)   ──▶ Answer, or PolicyFault with its cause

A child gets no site hooks and no environment except a fixed hash seed. It confines itself before it
imports the policy (kernel.py). It leads its own session, so killing it kills everything it started.

A frame is one length-prefixed message. A view is here one input of the policy, and its budget is
the time allowed to answer it. The manifest is the policy's own declaration of its kind and limits.
"""

import contextlib
import fcntl
import importlib.util
import math
import os
import signal
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Any

import msgspec
import trio

from keeper.common.text import printable
from policies import api
from policies.sandbox.diagnosis import decoding_error

BOOT_TIMEOUT_S = 10.0
"""Timeout of a child's start, which allows for imports from a cold disk."""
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


_Reply = api.Ready | _UndecodedAnswer | api.Fault
MAX_PRINT_TAIL = 64 << 10
CAUSES = frozenset(
    {
        *("exception", "exit", "file", "forbidden", "memory", "native code"),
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
SINGLE_THREAD_NUMPY_ENV = {"OPENBLAS_NUM_THREADS": "1"}
"""Numpy's threads would each reserve address space and sum in a nondeterministic order."""


class PolicyFault(Exception):
    """A policy violated its interface. `cause` is the metric label; `detail` explains it."""

    def __init__(self, cause: str, detail: str) -> None:
        cause, detail = printable(cause), printable(detail)
        super().__init__(f"{cause}: {detail}")
        self.cause, self.detail = cause, detail


@dataclass(frozen=True, slots=True)
class PolicySpec:
    """A policy to run, with its limits.

    Args:
        name: the name that the operator uses.
        target: `module:Class` or `path/to/file.py:Class`.
        config: the values of the policy's config struct.
        budget_ms: time for one view; 0: the manifest's.
        mem_mb: address space of the child; 0: 512 MB.
        hash_seed: PYTHONHASHSEED, fixed so that every keeper iterates in the same order.
    """

    name: str
    target: str
    config: Mapping[str, Any] = field(default_factory=dict)
    budget_ms: int = 0
    mem_mb: int = 0
    hash_seed: int = 0

    @property
    def memory_bytes(self) -> int:
        """The child's address space. A policy cannot raise its own limit through its manifest."""
        return (self.mem_mb or 512) << 20


def search_path(target: str) -> str:
    """Return sys.path for a child without site hooks, including the plug-in's directory."""
    paths = [path for path in sys.path if path]
    names = ["policies", "keeper"]
    location = target.rpartition(":")[0]
    if not location.endswith(".py"):
        names.append(location.partition(".")[0])
    for name in names:
        spec = importlib.util.find_spec(name)
        if spec is None:
            continue
        roots = list(spec.submodule_search_locations or ())
        origin = roots[0] if roots else spec.origin
        if origin:
            paths.append(str(Path(origin).parent))
    return os.pathsep.join(dict.fromkeys(paths))


# msgspec asks for typing_extensions, which takes 40 ms to import and is not needed from 3.11 on.
_BOOT = (
    f"import sys;sys.path[:]=sys.argv[1].split({os.pathsep!r});"
    "sys.modules['typing_extensions']=None;import msgspec;del sys.modules['typing_extensions'];"
)
_POLICY_MAIN = (
    "from policies.sandbox.worker import main;"
    "main(sys.argv[2],sys.argv[3].encode(),int(sys.argv[4]),float(sys.argv[5]),int(sys.argv[6]))"
)
_BACKTEST_MAIN = "from policies.backtest.worker import main;main()"


def child_command(target: str, code: str, *arguments: str) -> list[str]:
    """Return the command line of a child that can import `target` and runs `code`."""
    return [
        sys.executable,
        "-S",  # no `site` module
        "-s",  # no user site-packages
        "-P",  # no current directory on the path
        "-B",  # no .pyc files
        "-c",
        _BOOT + code,
        search_path(target),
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
        self.prints = b""
        self._buffer, self._unsent = bytearray(), memoryview(b"")
        self._decode = api.decoder(_Reply)
        self._decision = api.decoder(api.Decision)
        assert isinstance(process.stdin, trio.lowlevel.FdStream)
        assert isinstance(process.stdout, trio.lowlevel.FdStream)
        self._stdin_fd, self._stdout_fd = process.stdin.fileno(), process.stdout.fileno()

    @classmethod
    async def open(
        cls, spec: PolicySpec, alarm_s: float = 0, *, quiet: bool = False
    ) -> "ChildProcess":
        """Start a child and wait until its policy is loaded.

        Args:
            spec: the policy.
            alarm_s: the time per view after which the child exits, even if this process has died.
                With 0, the child derives it from the policy's budget.
            quiet: discard its prints; otherwise `drain` must run.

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
        try:
            await child.load(BOOT_TIMEOUT_S)
        except BaseException:
            await child.close()
            raise
        return child

    @classmethod
    async def open_backtest_worker(cls, spec: PolicySpec, *, quiet: bool) -> "ChildProcess":
        """Start a child that runs backtests one after another (policies/backtest/worker.py)."""
        return await cls._start(spec, _BACKTEST_MAIN, quiet=quiet)

    @classmethod
    async def _start(
        cls, spec: PolicySpec, code: str, *arguments: str, quiet: bool
    ) -> "ChildProcess":
        process = await trio.lowlevel.open_process(
            child_command(spec.target, code, *arguments),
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
        try:
            with trio.fail_after(within_s):
                reply = await self._reply()
        except trio.TooSlowError:
            raise PolicyFault("boot", f"not ready after {within_s:g} s") from None
        if not isinstance(reply, api.Ready):
            raise PolicyFault(*_cause_and_detail(reply, "boot", causes))
        if reply.api != api.API:
            raise PolicyFault("api", f"uses API version {reply.api}, this node {api.API}")
        self.ready = reply

    async def drain(self) -> None:
        """Read what the plug-in prints, so a full pipe never blocks it; keep the tail."""
        assert self.process.stderr is not None
        try:
            while data := await self.process.stderr.receive_some(65536):
                self.prints = (self.prints + data)[-MAX_PRINT_TAIL:]
        except (trio.ClosedResourceError, trio.BrokenResourceError):
            return

    @property
    def printed(self) -> str:
        """The tail of what the policy printed, with control characters escaped."""
        lines = self.prints.decode(errors="replace").expandtabs().split("\n")
        return "\n".join(map(printable, lines))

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
        reply = self._read(await self._exchange_within(budget_s))
        if not isinstance(reply, _UndecodedAnswer):
            raise PolicyFault(*_cause_and_detail(reply, "protocol"))
        if reply.view != view or self._buffer:
            raise PolicyFault("protocol", f"answered view {reply.view} when asked for {view}")
        if len(reply.state) > api.MAX_STATE_BYTES:
            raise PolicyFault("oversize", f"state of {len(reply.state)} bytes")
        return api.Answer(reply.view, await self._decisions(view, reply.decisions), reply.state)

    async def _exchange_within(self, budget_s: float) -> bytes:
        """Send the pending request, and return the next frame.

        Time that the child spent waiting for a CPU does not count against the budget.
        """
        until, extension_s = trio.current_time() + budget_s, 0.0
        waited = 0.0 if budget_s == math.inf else self._cpu_wait_s()
        while True:
            with contextlib.suppress(trio.TooSlowError), trio.fail_at(until + extension_s):
                await self._flush()
                return await self.frame()
            cpu_wait_s = min(self._cpu_wait_s() - waited, (MAX_BUDGET_MULTIPLE - 1) * budget_s)
            if cpu_wait_s - extension_s < budget_s / 10:
                raise PolicyFault("slow", f"no answer within {budget_s * 1000:.0f} ms")
            extension_s = cpu_wait_s

    def _cpu_wait_s(self) -> float:
        """Return how long the child has waited for a CPU, or 0 if the kernel does not report it."""
        try:  # this runs for every view, and `os.open` is faster than `open`
            descriptor = os.open(f"/proc/{self.process.pid}/schedstat", os.O_RDONLY)
            try:
                return int(os.read(descriptor, 128).split()[1]) / 1e9
            finally:
                os.close(descriptor)
        except (OSError, ValueError, IndexError):
            return 0.0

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

    async def _reply(self) -> _Reply:
        return self._read(await self.frame())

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
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            await self.process.wait()
            for stream in (self.process.stdin, self.process.stdout, self.process.stderr):
                if stream is not None:
                    await stream.aclose()


def _framed(body: bytes) -> memoryview:
    return memoryview(len(body).to_bytes(4, "big") + body)


def _cause_and_detail(
    reply: _Reply, default: str, causes: frozenset[str] = CAUSES
) -> tuple[str, str]:
    if isinstance(reply, api.Fault):
        cause = reply.cause if reply.cause in causes else "protocol"
        return cause, reply.detail[:MAX_DETAIL]
    return default, f"unexpected {type(reply).__name__.lower().strip('_')} frame"
