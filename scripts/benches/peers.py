"""Compare the CPU time of threshold signing, gossip and route planning with a peer's, in one run.

signing   @noble/curves   11 of 16 members commit and sign, and one aggregates and verifies
gossip    js-libp2p       four processes on loopback each publish 50 messages of 1 kB a second
routes    Clarabel        the best sale of one token over 4,000 pools of 120 tokens

`--only NAME` selects one. The first two need Node.js and npm.
"""

import argparse
import struct
import subprocess
import sys
import time
import timeit
from collections.abc import Callable
from contextlib import ExitStack
from itertools import combinations
from pathlib import Path
from random import Random
from typing import Any

import trio

from keeper.route.cfmm import market_of
from keeper.route.conic import solve_conic
from keeper.route.pools import ConstantProduct, Problem
from keeper.route.solve import solve
from p2p.frost.aggregate import Signature, aggregate
from p2p.frost.round1 import generate_nonces, sorted_commitments
from p2p.frost.round2 import SigningPackage, SigningSession, sign
from p2p.frost.suite import TAPROOT_SUITE
from p2p.identity import peer_id_text
from p2p.port import Topic
from scripts.benches import _forked_nodes
from scripts.benches._figure import at_least, at_most, figure
from tests.support import frost_noble, p2p_js
from tests.support.frost import deal, seeded
from tests.support.p2p_port_contract import id_of, seed_of
from tests.support.p2p_ports import free_ports

THRESHOLD, MEMBERS = 11, 16
NODES, RATE, SECONDS, BYTES = 4, 50, 8, 1_024
POOLS, TOKENS = 4_000, 120


def cpu_s(work: Callable[[], object]) -> float:
    """Return the least CPU time of five calls."""
    return min(timeit.repeat(work, timer=time.process_time, number=1, repeat=5))


def compare(name: str, own_s: float, peer_s: float) -> None:
    """Print both times and their ratio."""
    figure(f"{name}.own", 1_000 * own_s, "ms")
    figure(f"{name}.peer", 1_000 * peer_s, "ms")
    at_least(f"{name}.speed_against_peer", peer_s / own_s, "x", 1)


def signing() -> None:
    """Compare one whole signing."""
    if reason := frost_noble.install():
        sys.exit(f"error: {reason}")
    group, keys = deal(THRESHOLD, MEMBERS, TAPROOT_SUITE, "bench")
    signers, draw = group.identifiers[:THRESHOLD], seeded("nonces")

    def sign_once() -> None:
        nonces = {signer: generate_nonces(keys[signer], draw) for signer in signers}
        commitments = sorted_commitments([pair.commitments for pair in nonces.values()])
        package = SigningPackage(b"\x07" * 32, commitments)
        shares = {
            signer: sign(SigningSession(group, package), keys[signer], nonces[signer])
            for signer in signers
        }
        assert isinstance(aggregate(SigningSession(group, package), shares), Signature)

    script = Path(__file__).with_name("_frost_noble_bench.mjs")
    command = ["node", *map(str, (script, frost_noble.FOLDER, THRESHOLD, MEMBERS))]
    compare("signing", cpu_s(sign_once), float(subprocess.check_output(command, timeout=300)))


async def _publish(node: _forked_nodes.Node) -> dict[str, Any]:
    trips: list[float] = []
    start_s = time.process_time()

    async def listen() -> None:
        while True:
            frame = (await node.network.inbox.receive()).frame
            trips.append(time.monotonic() - struct.unpack_from(">d", frame)[0])

    async with trio.open_nursery() as nursery:
        nursery.start_soon(listen)
        for number in range(RATE * SECONDS):
            await node.until(number / RATE)
            stamp = struct.pack(">dI", time.monotonic(), number)
            node.network.publish(Topic.BIDS, stamp.ljust(BYTES, b"\0"))
        await trio.sleep(1)
        nursery.cancel_scope.cancel()
    return {"trips": trips, "cpu": time.process_time() - start_s}


def _publish_with_js() -> list[dict[str, Any]]:
    ports, nodes, results = free_ports(NODES), [], []
    with ExitStack() as stack:
        for index, port in enumerate(ports):
            nodes.append(node := p2p_js.JsNode(seed_of(index), port, Topic.BIDS))
            stack.callback(node.stop)
            node.until("ready")
        for dialler, listener in combinations(range(NODES), 2):
            peer = peer_id_text(id_of(listener))
            nodes[dialler].tell(dial=f"/ip4/127.0.0.1/tcp/{ports[listener]}/p2p/{peer}")
            nodes[dialler].until("dialled")
        time.sleep(_forked_nodes.MESHED_S)
        for _ in range(2):  # the first round lets Node.js compile its code
            for node in nodes:
                node.tell(measure={"rate": RATE, "seconds": SECONDS, "bytes": BYTES})
            results = [node.until("sent") for node in nodes]
        return results


def gossip() -> None:
    """Compare the time of all nodes for each delivered message."""
    if reason := p2p_js.missing():
        sys.exit(f"error: {reason}")
    times = []
    for side, results in ("own", _forked_nodes.run(NODES, _publish)), ("peer", _publish_with_js()):
        delivered = sum(len(result["trips"]) for result in results)
        due = NODES * (NODES - 1) * RATE * SECONDS
        at_least(f"gossip.{side}.delivered", 100 * delivered / due, "%", 99)
        times.append(sum(result["cpu"] for result in results) / delivered)
    compare("gossip", *times)


def routes() -> None:
    """Compare the planner's solver with a general one, on pools within 1 % of common prices."""
    rng = Random(1)
    prices, pools = [rng.uniform(0.1, 1) for _ in range(TOKENS)], []
    for _ in range(POOLS):
        (first, second), value = rng.sample(range(TOKENS), 2), rng.uniform(100, 1_000)
        reserves = value / prices[first], value / prices[second] * rng.uniform(0.99, 1.01)
        pools.append(ConstantProduct((first, second), reserves, 0.997))
    others = (0.0,) * (TOKENS - 1)
    problem = Problem((1.0, *others), (*others, 1_000.0), tuple(pools), ())
    compare("routes", cpu_s(lambda: solve(problem)), cpu_s(lambda: solve_conic(market_of(problem))))
    shortfall = 1 - solve(problem).value / solve_conic(market_of(problem)).value
    at_most("routes.output_below_peer", 1e6 * shortfall, "ppm", 1)


if __name__ == "__main__":
    parts = {"signing": signing, "gossip": gossip, "routes": routes}
    parser = argparse.ArgumentParser(description="Compare three components with their peers.")
    parser.add_argument("--only", action="append", choices=parts)
    for part in parser.parse_args().only or parts:
        parts[part]()
