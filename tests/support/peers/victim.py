"""A victim, its unharmed twin and an honest peer as processes of their own, driven over pipes.

    pytest (attacker) ──TCP──► victim ◄──TCP──┐
            │                                 ├── honest: a stamped frame each 10 ms, echoed
            │                  twin   ◄──TCP──┘
            └── commands as JSON lines to all three

The victim runs the whole transport and the agreement shell. The honest peer measures both at the
same time, so what the machine does to everybody is not blamed on the attack.
"""

import json
import os
import sys
import time
from typing import Any

import structlog
import trio
import trio.lowlevel

from keeper.common.formulas.quantile import P99, quantile
from keeper.common.hashing import keccak
from keeper.common.metrics import Metrics
from p2p.consensus.core import Consensus
from p2p.consensus.effects import Timing
from p2p.consensus.signing import EcdsaSigner
from p2p.identity import peer_id_text
from p2p.port import Limits
from p2p.scoring import ACCEPT, Verdict
from p2p.service import Channel, ConsensusService
from p2p.transport.host import Libp2pNetwork
from p2p.types import Committee, Member
from tests.support.consensus.cluster import ToyApplication
from tests.support.consensus.memory_log import MemoryLog
from tests.support.peers.port_contract import TIMEOUT_S, id_of, seed_of
from tests.support.resource_usage import resident_mb
from tests.support.timeouts import fail_after

VICTIM, HONEST, TWIN = 0, 1, 2
MEMBERS = (3, 4, 5)
"""Hostile members of the agreement; each attacks once, because its ban outlives a test."""
PACE_S = 0.01
LIMITS = Limits(followers=4)


def committee() -> Committee:
    """Return the committee of victim, honest peer and the members that attack as such."""
    members = tuple(
        Member(EcdsaSigner(seed_of(index)).address, id_of(index))
        for index in (VICTIM, HONEST, *MEMBERS)
    )
    return Committee(keccak(b"arena"), 1, members, keccak(b"parameters"))


class Victim:
    """Echoes the honest peer's frames and reports its own status."""

    def __init__(self, port: int, index: int) -> None:
        self.metrics = Metrics()
        self.network = Libp2pNetwork(
            seed_of(index), f"/ip4/127.0.0.1/tcp/{port}", (), LIMITS, self.metrics
        )
        self.allow([], [])
        log = MemoryLog()
        core = Consensus(
            committee(), VICTIM, EcdsaSigner(seed_of(VICTIM)),
            ToyApplication(committee().config), log, Timing(genesis=time.time() + 3600),
        )  # fmt: skip
        self.service = ConsensusService(
            core, self.network, log, lambda _effect: None, lambda _observation: True,
            {Channel.SEALING: self.echo},
        )  # fmt: skip

    def echo(self, peer: bytes, frame: bytes) -> Verdict:
        self.network.send(peer, bytes((Channel.SEALING,)) + frame)
        return ACCEPT

    def allow(self, members: list[str], bonded: list[str]) -> None:
        self.network.set_roles(
            frozenset({id_of(HONEST), *map(bytes.fromhex, members)}),
            frozenset(map(bytes.fromhex, bonded)),
        )

    def stats(self) -> dict[str, Any]:
        return {
            "rss": resident_mb(os.getpid()) * 1e6,
            "tasks": trio.lowlevel.current_statistics().tasks_living,
            "peers": {
                row.peer.hex(): {
                    "standing": row.standing.value,
                    "connected": row.connected,
                    "score": row.score,
                    "drops": {reason.value: count for reason, count in row.drops},
                }
                for row in self.network.peers()
            },
            "metrics": {
                line.split(" ")[0]: float(line.split(" ")[1])
                for line in self.metrics.exposition().decode().splitlines()
                if line.startswith(("keeper_p2p_denied", "keeper_p2p_cut", "keeper_p2p_restarts"))
            },
        }

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            await nursery.start(self.network.run)
            await nursery.start(self.service.run)
            write_line({"ready": True})
            async for line in lines():
                if "allow" in line:
                    self.allow(line["allow"], line.get("bonded", []))
                await trio.lowlevel.checkpoint()
                write_line(self.stats())
            nursery.cancel_scope.cancel()


class Honest:
    """Sends stamped frames to victim and twin and measures their way there and back."""

    def __init__(self, port: int, victim: int, twin: int) -> None:
        known = tuple(
            f"/ip4/127.0.0.1/tcp/{other}/p2p/{peer_id_text(id_of(index))}"
            for index, other in ((VICTIM, victim), (TWIN, twin))
        )
        self.network = Libp2pNetwork(seed_of(HONEST), f"/ip4/127.0.0.1/tcp/{port}", known, LIMITS)
        self.network.set_roles(frozenset(map(id_of, (VICTIM, HONEST, TWIN))), frozenset())
        self.trips: dict[bytes, dict[int, float]] = {id_of(VICTIM): {}, id_of(TWIN): {}}

    async def listen(self) -> None:
        while True:
            item = await self.network.inbox.receive()
            if item.frame[:1] == bytes((Channel.SEALING,)):
                number, at = json.loads(item.frame[1:])
                self.trips[item.peer][number] = time.monotonic() - at

    async def measure(self, seconds: float, with_twin: bool = True) -> dict[str, Any]:
        peers = list(self.trips) if with_twin else [id_of(VICTIM)]
        for trips in self.trips.values():
            trips.clear()
        count = int(seconds / PACE_S)
        began = trio.current_time()
        for number in range(count):
            await trio.sleep_until(began + number * PACE_S)
            for peer in peers:
                stamp = json.dumps([number, time.monotonic()]).encode()
                self.network.send(peer, bytes((Channel.SEALING,)) + stamp)
        with trio.move_on_after(TIMEOUT_S):
            while any(len(self.trips[peer]) < count for peer in peers):  # noqa: ASYNC110
                await trio.sleep(0.01)
        victim, twin = (self.trips[id_of(index)].values() for index in (VICTIM, TWIN))
        return {
            "sent": count,
            "back": len(victim),
            "p99": quantile(victim, P99) if victim else 9.0,
            "twin_p99": quantile(twin, P99) if twin else 9.0,
        }

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            await nursery.start(self.network.run)
            nursery.start_soon(self.listen)
            with fail_after(60):
                while not all(self.trips.values()):  # only an echo shows that both ends are linked
                    with trio.move_on_after(1):
                        await self.measure(PACE_S)
            write_line({"ready": True})
            async for line in lines():
                write_line(await self.measure(line["measure"], line.get("with_twin", True)))
            nursery.cancel_scope.cancel()


def write_line(value: dict[str, Any]) -> None:
    sys.stdout.write(json.dumps(value) + "\n")
    sys.stdout.flush()


async def lines() -> Any:
    """Yield the commands of the test, one JSON line each, until it hangs up."""
    async with trio.lowlevel.FdStream(sys.stdin.fileno()) as stdin:
        buffer = b""
        async for chunk in stdin:
            buffer += chunk
            while b"\n" in buffer:
                line, buffer = buffer.split(b"\n", 1)
                yield json.loads(line)


def play(part: str, ports: list[int]) -> None:
    victim, twin, honest = ports
    if part == "victim":
        trio.run(Victim(victim, VICTIM).run)
    elif part == "twin":
        trio.run(Victim(twin, TWIN).run)
    else:
        trio.run(Honest(honest, victim, twin).run)


PARTS = ("victim", "twin", "honest")


def main() -> None:
    """Import once, then fork the three parts: importing costs more than an attack.

    Arguments: the ports, then the descriptor pairs each part reads and writes.
    """
    numbers = [int(argument) for argument in sys.argv[1:]]
    ports, pairs = numbers[:3], list(zip(numbers[3::2], numbers[4::2], strict=True))
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))
    children = []
    for part, (reads, writes) in zip(PARTS, pairs, strict=True):
        child = os.fork()
        if child == 0:
            os.dup2(reads, 0)
            os.dup2(writes, 1)
            for descriptor in numbers[3:]:
                os.close(descriptor)
            play(part, ports)
            return
        children.append(child)
    for descriptor in numbers[3:]:
        os.close(descriptor)
    for child in children:
        os.waitpid(child, 0)


if __name__ == "__main__":
    main()
