"""Policies that bid against the tested one in the auctions of a simulated backtest.

A built-in rival runs in the backtest's process. Any other runs in a sandbox of its own, as on a
node. The backtest starts that process before it confines itself, and then only uses its pipes.
"""

import os
import signal
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import msgspec

from policies import api
from policies.sandbox import worker as sandbox
from policies.views import ViewFeed

MAX_RIVAL_POLICIES = 8
"""Each may be a process beside every backtest's own."""
MAX_ANSWER = 8 << 20
"""A node accepts no longer answer."""


class RivalPolicy(msgspec.Struct, frozen=True):
    """A policy with its settings, as in `PolicySpec`."""

    name: str
    target: str
    config: dict[str, Any] = {}
    role: str = "rival"
    """The policy's role in an error message."""

    @property
    def is_built_in(self) -> bool:
        """Whether the policy is part of the release."""
        return self.target.startswith("policies.") and ".py:" not in self.target


def built_in_rival(policy: str, **config: int) -> RivalPolicy:
    """Return a built-in policy as a rival, under the name that `--against` takes."""
    settings = ",".join(f"{name}={value}" for name, value in config.items())
    name = f"{policy}@{settings}" if settings else policy
    return RivalPolicy(name, f"policies.{policy}:{policy.title()}", config)


class Launch(msgspec.Struct, frozen=True):
    """The command line and the environment of a rival's sandbox."""

    command: tuple[str, ...]
    environment: Mapping[str, str]


class RivalFault(ValueError):
    """A rival policy did not load, or failed on a view."""

    def __init__(self, rival: RivalPolicy, detail: str) -> None:
        super().__init__(f"the {rival.role} {rival.name} failed: {detail}")


class _Frame(msgspec.Struct):
    type: str


class RunningRival:
    """One rival policy with its state and its past prices."""

    def __init__(self, rival: RivalPolicy, launch: Launch | None) -> None:
        """Load the policy, in this process if there is no `launch`.

        Raises:
            RivalFault: it did not load.
        """
        self.name, self._state, self._pid = rival.name, b"", 0
        self._rival = rival
        self._policy: api.Policy | None = None
        if launch is not None:
            self._spawn(launch)
            self.feed = ViewFeed(self._receive(api.Ready))
            return
        try:
            policy_class = sandbox.import_class(rival.target)
            self._policy = sandbox.configure(policy_class, msgspec.json.encode(rival.config))
        except msgspec.ValidationError as error:
            raise RivalFault(rival, str(error)) from error
        self.feed = ViewFeed(sandbox.ready_of(policy_class.manifest))

    @property
    def is_sandboxed(self) -> bool:
        """Whether the policy has a process of its own. Any other needs only the views with work."""
        return self._policy is None

    def decide(self, view: api.MarketView) -> tuple[api.Decision, ...]:
        """Return the decisions on the next view.

        Raises:
            RivalFault: the policy crashed, timed out or gave an invalid answer.
        """
        return self._answer(self.feed.next(view))

    def is_idle_on(self, view: api.MarketView) -> bool:
        """Return whether the policy would neither act on a view nor change its state."""
        state = self._state
        try:
            decisions = self._answer(self.feed.preview(view))
        finally:
            is_unchanged, self._state = self._state == state, state
        return is_unchanged and not any(isinstance(one, api.Act) for one in decisions)

    def _answer(self, shown: api.MarketView) -> tuple[api.Decision, ...]:
        if self._policy is not None:
            plotted = dict(api.plotted)  # the charts show only the tested policy's values
            decisions, self._state = sandbox.decide(self._policy, shown, self._state)
            api.plotted.clear()
            api.plotted.update(plotted)
            return decisions
        body = self._encode(api.Request(shown, self._state))
        with suppress(BrokenPipeError):  # its last frame, or the lack of one, gives the cause
            self._requests.write(len(body).to_bytes(4, "big") + body)
            self._requests.flush()
        answer: api.Answer = self._receive(api.Answer)
        self._state = answer.state
        return answer.decisions

    def close(self) -> None:
        """End the rival's process. A confined backtest cannot; the process then ends with it."""
        pid, self._pid = self._pid, 0
        if pid:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
            self._answers.close()
            with suppress(BrokenPipeError):
                self._requests.close()

    def _spawn(self, launch: Launch) -> None:
        (stdin, requests), (answers, stdout) = os.pipe(), os.pipe()
        actions = (
            (os.POSIX_SPAWN_DUP2, stdin, 0),
            (os.POSIX_SPAWN_DUP2, stdout, 1),
            (os.POSIX_SPAWN_OPEN, 2, os.devnull, os.O_WRONLY, 0),
        )
        command = launch.command
        self._pid = os.posix_spawn(command[0], command, launch.environment, file_actions=actions)
        os.close(stdin)
        os.close(stdout)
        self._requests, self._answers = os.fdopen(requests, "wb"), os.fdopen(answers, "rb")
        self._encode = api.encoder().encode
        self._decode = api.decoder(api.Ready | api.Answer | api.Fault)

    def _receive(self, expected: type[api.Ready | api.Answer]) -> Any:
        """Return the next reply, and skip the sandbox's reports that precede it."""
        problem = "its process ended, or took too long"
        while 0 < (size := int.from_bytes(self._answers.read(4), "big")) <= MAX_ANSWER:
            body = self._answers.read(size)
            try:
                if msgspec.msgpack.decode(body, type=_Frame).type in ("confined", "importing"):
                    continue
                reply = self._decode(body)
            except (msgspec.DecodeError, ValueError) as error:
                problem = f"an invalid answer: {error}"
                break
            if isinstance(reply, expected):
                return reply
            problem = reply.detail if isinstance(reply, api.Fault) else "an unexpected answer"
            break
        if expected is api.Ready:
            self.close()
        raise RivalFault(self._rival, problem)
