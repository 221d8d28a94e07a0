"""The test bed for hostile peers: victim, twin and honest processes, and an attacker.

Tests require that no honest message is lost, memory grows by at most 48 MiB and no task is left.

Latency depends on the machine, so only a timed target judges it, with `pytest --latency`:
the p99 of honest traffic with the victim may be twice that with the twin at the same time. A p99
below 10 ms counts as 10 ms, because the scheduler decides below that. A harmful attack harms every
time, so the best of three attempts counts.
"""

import itertools
import json
import os
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import trio
import trio.lowlevel

from keeper.common.reasons import Reason
from keeper.devnet.cluster import scaled_timeout
from p2p.port import Role
from p2p.transport.hardening import NETWORK_FAULTS
from tests.support.peers.attacker import Attacker
from tests.support.peers.port_contract import TIMEOUT_S, id_of, seed_of
from tests.support.peers.ports import free_ports
from tests.support.peers.victim import MEMBERS, PARTS, VICTIM
from tests.support.shared_data import ROOT

ATTACK_S = 1.5
FLOOR_S = 0.010
ATTEMPTS = 3
MEMORY_BYTES = 48 * 1024 * 1024
TASKS = 12
_fresh = itertools.count(10)

Attack = Callable[[Attacker], Awaitable[None]]
Condition = Callable[[], bool]


class PeerProcess:
    """One process of the test bed, which answers JSON lines."""

    def __init__(self) -> None:
        reads, self._to = os.pipe()
        self._from, writes = os.pipe()
        self.theirs = (reads, writes)
        self._input = os.fdopen(self._to, "w")
        self._output = os.fdopen(self._from)

    def tell(self, **command: Any) -> None:
        self._input.write(json.dumps(command) + "\n")
        self._input.flush()

    def read(self) -> dict[str, Any]:
        line = self._output.readline()
        assert line, "the process ended"
        value: dict[str, Any] = json.loads(line)
        return value

    def ask(self, **command: Any) -> dict[str, Any]:
        self.tell(**command)
        return self.read()

    def hang_up(self) -> None:
        self._input.close()

    def close(self) -> None:
        self._output.close()


def _denied(stats: dict[str, Any], reason: Reason) -> float:
    return float(stats["metrics"].get(f'keeper_p2p_denied_total{{reason="{reason.value}"}}', 0.0))


@dataclass
class Outcome:
    """The effects of an attack."""

    attacker: bytes
    attacked: dict[str, Any]
    before: dict[str, Any]
    after: dict[str, Any]
    timed: bool
    was_cut_off: bool

    @property
    def drops(self) -> dict[str, int]:
        """Return the victim's drop counts for the attacker, by reason."""
        row = self.after["peers"].get(self.attacker.hex())
        return {} if row is None else dict(row["drops"])

    @property
    def standing(self) -> str:
        return str(self.after["peers"][self.attacker.hex()]["standing"])

    def denied(self, reason: Reason) -> float:
        """Return how many handshakes were refused for a reason during the attack."""
        return _denied(self.after, reason) - _denied(self.before, reason)

    @property
    def is_slowed(self) -> bool:
        """Return whether latency is judged, and the attack delayed honest traffic."""
        limit = 2 * max(self.attacked["twin_p99"], FLOOR_S)
        return self.timed and self.attacked["p99"] > limit

    def check_unharmed(self) -> None:
        """Assert that honest peers were not affected."""
        assert not self.is_slowed, self.attacked
        self.check_alive()

    def check_alive(self) -> None:
        """Assert that all honest traffic arrived, and that nothing grew."""
        assert self.attacked["back"] == self.attacked["sent"], self.attacked
        assert self.after["rss"] - self.before["rss"] <= MEMORY_BYTES
        assert self.after["tasks"] - self.before["tasks"] <= TASKS
        restarts = "keeper_p2p_restarts_total"
        assert self.after["metrics"][restarts] == self.before["metrics"][restarts]

    def check_cut_off(self, reason: Reason) -> None:
        """Assert that the offender is named with this reason, and out."""
        assert self.drops.get(reason.value), self.drops
        # A first ban lasts 10 s, so on a busy machine it can be over when the attack has ended.
        assert self.was_cut_off or self.standing == "refused", (self.standing, self.drops)


class AttackTarget:
    """Victim and honest peer, for a whole session."""

    def __init__(self, *, timed: bool = True) -> None:
        self._timed = timed
        ports = free_ports(3)
        self.port = ports[0]
        self.parts = [PeerProcess() for _ in PARTS]
        self.victim, _, self.honest = self.parts
        target_descriptors = [descriptor for part in self.parts for descriptor in part.theirs]
        self.process = subprocess.Popen(
            [
                sys.executable,
                "-m",
                "tests.support.peers.victim",
                *map(str, ports + target_descriptors),
            ],
            cwd=ROOT,
            pass_fds=target_descriptors,
        )
        for descriptor in target_descriptors:
            os.close(descriptor)
        for part in self.parts:
            part.read()
        self._members = iter(MEMBERS)

    def attack(
        self,
        attack: Attack,
        role: Role,
        seconds: float = ATTACK_S,
        until: Reason | Condition | None = None,
    ) -> Outcome:
        """Run an attack from fresh identities with a role, and return what it did.

        Args:
            attack: what the peer does, again and again.
            role: what it is to the victim.
            seconds: how long, while honest traffic is measured.
            until: it goes on, if need be, until this reason cuts it off or this condition holds,
                because a busy machine is slow.
        """
        outcome = self._attack(attack, bytes([0xA0, next(_fresh)]) * 16, role, seconds, until)
        for _ in range(ATTEMPTS - 1):
            if outcome.is_slowed:
                seed = bytes([0xA0, next(_fresh)]) * 16
                outcome = self._attack(attack, seed, role, seconds, until)
        return outcome

    def attack_as_member(self, attack: Attack, until: Reason | None = None) -> Outcome:
        """Run an attack from identities that are members of the agreement."""
        first = seed_of(next(self._members))
        outcome = self._attack(attack, first, Role.COMMITTEE, ATTACK_S, until)
        for member in self._members:
            if outcome.is_slowed:
                again = seed_of(member)
                outcome = self._attack(attack, again, Role.COMMITTEE, ATTACK_S, until)
        return outcome

    def denied(self, reason: Reason) -> float:
        """Return how many handshakes the victim has refused for a reason since its start."""
        return _denied(self.victim.ask(stats=True), reason)

    def _is_cut_off(self, peer: bytes, reason: Reason) -> bool:
        row = self.victim.ask(stats=True)["peers"].get(peer.hex(), {"drops": {}})
        return row.get("standing") == "refused" and bool(row["drops"].get(reason.value))

    def _attack(
        self,
        attack: Attack,
        seed: bytes,
        role: Role,
        seconds: float,
        until: Reason | Condition | None,
    ) -> Outcome:
        attacker = Attacker(seed, f"/ip4/127.0.0.1/tcp/{self.port}", id_of(VICTIM))
        me = [attacker.me.hex()]
        before = self.victim.ask(
            allow=me if role is Role.COMMITTEE else [],
            bonded=me if role is Role.BONDED else [],
        )
        self.honest.tell(measure=seconds, with_twin=self._timed)

        def condition() -> bool:
            return (
                self._is_cut_off(attacker.me, until)
                if isinstance(until, Reason)
                else until is None or until()
            )

        async def come_back() -> None:
            while True:  # a hostile peer comes back as long as it can
                with suppress(*NETWORK_FAULTS):
                    await attack(attacker)
                await trio.sleep(0.02)

        async def main() -> bool:
            reached = False
            async with attacker.running(), trio.open_nursery() as nursery:
                nursery.start_soon(come_back)
                await trio.sleep(seconds)
                with trio.move_on_after(scaled_timeout(TIMEOUT_S)):
                    while until and not reached:
                        await trio.sleep(0.1)
                        reached = await trio.to_thread.run_sync(condition)
                nursery.cancel_scope.cancel()
            return reached and isinstance(until, Reason)

        was_cut_off = trio.run(main)
        attacked = self.honest.read()
        after = self.victim.ask(stats=True)
        deadline = time.monotonic() + scaled_timeout(TIMEOUT_S)
        # A busy victim may not have noticed yet that the attacker's connections are closed.
        while after["tasks"] - before["tasks"] > TASKS and time.monotonic() < deadline:
            time.sleep(0.1)
            after = self.victim.ask(stats=True)
        return Outcome(attacker.me, attacked, before, after, self._timed, was_cut_off)

    def stop(self) -> None:
        for part in self.parts:
            part.hang_up()
        try:
            self.process.wait(10)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait(5)
        for part in self.parts:
            part.close()
