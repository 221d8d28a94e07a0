"""The consensus service, history sync and followers on the simulated network, on virtual time."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
import trio

from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from p2p.consensus.core import Consensus
from p2p.consensus.effects import Effect, Finalized, Timing
from p2p.consensus.signing import EcdsaSigner, sign_observation
from p2p.consensus.wal import OpenedLog
from p2p.port import Topic
from p2p.service import ConsensusService
from p2p.sync import Follower, HistoryServer
from p2p.types import Certificate, Committee, Kind, Member
from p2p.wire import encode
from tests.support.consensus.cluster import ToyApplication
from tests.support.consensus.memory_log import MemoryLog
from tests.support.peers.port_contract import id_of, ids, seed_of
from tests.support.peers.simulated import LinkFaults, SimulatedNetwork, SimulatedWire

SIZE, FOLLOWER, OUTSIDER = 4, 8, 9
ROOTS = (bytes(32), bytes(32), bytes(32))


def committee() -> Committee:
    members = tuple(
        Member(EcdsaSigner(seed_of(index)).address, id_of(index)) for index in range(SIZE)
    )
    return Committee(keccak(b"cluster"), 1, members, keccak(b"parameters"))


class Cluster:
    """Four keepers and a follower on one simulated network."""

    def __init__(self, nursery: trio.Nursery, env: SimulatedWire) -> None:
        self.nursery, self.env = nursery, env
        self.committee = committee()
        self.finals: dict[int, dict[int, bytes]] = {}
        self.networks: dict[int, SimulatedNetwork] = {}

    def tell(self, index: int) -> Callable[[Effect], None]:
        chain = self.finals.setdefault(index, {})

        def told(effect: Effect) -> None:
            if isinstance(effect, Finalized):
                chain[effect.view] = effect.digest

        return told

    async def network(self, index: int, bonded: frozenset[bytes] = frozenset()) -> Any:
        network = self.networks[index] = SimulatedNetwork(self.env, seed_of(index))
        network.set_roles(ids(*range(SIZE)), bonded)
        await self.nursery.start(network.run)
        return network

    async def keeper(self, index: int) -> None:
        network = await self.network(index)
        signer, log = EcdsaSigner(seed_of(index)), MemoryLog()
        log.write((OpenedLog(self.committee.config),))
        timing = Timing(genesis=0.0, tick_s=0.5, bound_s=0.15)
        core = Consensus(
            self.committee, index, signer, ToyApplication(self.committee.config), log, timing
        )
        service = ConsensusService(
            core,
            network,
            log,
            self.tell(index),
            lambda _: True,
            clock=trio.current_time,
            in_thread=False,
        )
        HistoryServer(log, lambda: 1).attach(network)
        await self.nursery.start(service.run)
        self.nursery.start_soon(self._observe, service, signer, timing)

    async def _observe(
        self, service: ConsensusService, signer: EcdsaSigner, timing: Timing
    ) -> None:
        while True:
            tick = timing.tick_at(trio.current_time()) + 1
            await trio.sleep_until(timing.start_of(tick))
            await service.observe(sign_observation(self.committee, signer, tick, ROOTS, b""))

    async def follower(self, index: int = FOLLOWER) -> Follower:
        network = await self.network(index)
        follower = Follower(self.committee, network, MemoryLog(), self.tell(index), in_thread=False)
        await self.nursery.start(follower.run)
        return follower

    def check_one_chain(self) -> int:
        merged: dict[int, bytes] = {}
        for chain in self.finals.values():
            for view, digest in chain.items():
                assert merged.setdefault(view, digest) == digest
        return max(merged, default=0)


async def started(
    nursery: trio.Nursery, faults: LinkFaults | None = None, seed: int = 1
) -> Cluster:
    env = SimulatedWire(seed, faults)
    await nursery.start(env.run)
    cluster = Cluster(nursery, env)
    for index in range(SIZE):
        await cluster.keeper(index)
    return cluster


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.more_seeds) for n in range(1, 3))]
)
@pytest.mark.slow
async def test_blocks_are_finalized_despite_loss_duplication_and_reordering(
    seed: int, nursery, autojump_clock
):
    cluster = await started(nursery, LinkFaults(loss=0.15, duplicate=0.1, reorder=0.1), seed)
    await trio.sleep(15)
    cluster.env.faults = replace(cluster.env.faults, loss=0.0, duplicate=0.0, reorder=0.0)
    await trio.sleep(10)
    assert cluster.check_one_chain() >= 10
    assert all(max(cluster.finals[i]) >= 10 for i in range(SIZE))


@pytest.mark.slow
async def test_a_partition_heals_into_one_chain(nursery, autojump_clock):
    cluster = await started(nursery)
    await trio.sleep(5)
    cluster.env.partition(ids(0, 1), ids(2, 3))
    await trio.sleep(1)
    before = cluster.check_one_chain()
    await trio.sleep(10)
    assert cluster.check_one_chain() == before, "two of four cannot decide"
    cluster.env.partition()
    await trio.sleep(20)
    assert cluster.check_one_chain() > before + 5


@pytest.mark.slow
async def test_no_honest_member_is_blamed(nursery, autojump_clock):
    cluster = await started(nursery, LinkFaults(loss=0.1, duplicate=0.2, reorder=0.2))
    await trio.sleep(20)
    for network in cluster.networks.values():
        assert all(row.score < 5 for row in network.peers()), network.peers()


@pytest.mark.slow
async def test_a_partitioned_member_rejoins_quickly_and_is_not_penalised(nursery, autojump_clock):
    cluster = await started(nursery)
    await trio.sleep(2)
    cluster.env.partition(ids(0, 1, 2), ids(3))
    await trio.sleep(25)
    assert max(cluster.finals[0]) > max(cluster.finals[3]) + 20
    cluster.env.partition()
    await trio.sleep(5)
    assert max(cluster.finals[3]) >= max(cluster.finals[0]) - 2
    for network in cluster.networks.values():
        assert all(row.score == 0 for row in network.peers()), network.peers()


@pytest.mark.slow
async def test_a_follower_catches_up_and_follows(nursery, autojump_clock):
    cluster = await started(nursery)
    await trio.sleep(8)
    follower = await cluster.follower()
    cluster.networks[FOLLOWER].peers()
    for index in range(SIZE):
        cluster.networks[FOLLOWER].admitted(id_of(index))
    await trio.sleep(12)
    top = cluster.check_one_chain()
    assert follower.view >= top - 3
    assert len(cluster.finals[FOLLOWER]) >= top // 2, "from the first block on"


async def test_a_follower_refuses_a_forged_certificate(nursery, autojump_clock):
    cluster = await started(nursery)
    await trio.sleep(5)
    follower = await cluster.follower()
    byzantine = cluster.networks[0]
    for count in (2, 3):
        forged = Certificate(
            1, Kind.FINALIZE, 1000, keccak(b"no block"), (1 << count) - 1,
            tuple(EcdsaSigner(seed_of(0)).sign(keccak(b"x")) for _ in range(count)),
        )  # fmt: skip
        byzantine.publish(Topic.CERTIFICATES, encode(forged))
    await trio.sleep(2)
    gate = cluster.networks[FOLLOWER].gate
    assert dict(gate.scores.drops(id_of(0)))[Reason.BELOW_QUORUM] == 2
    assert follower.view < 1000


@pytest.mark.slow
async def test_a_follower_serves_history_to_other_followers(nursery, autojump_clock):
    cluster = await started(nursery)
    await trio.sleep(6)
    first = await cluster.follower()
    for index in range(SIZE):
        cluster.networks[FOLLOWER].admitted(id_of(index))
    await trio.sleep(6)
    second = await cluster.follower(OUTSIDER)
    assert await second._fetch(id_of(FOLLOWER))
    assert 0 < second.view <= first.view
    cluster.check_one_chain()


@pytest.mark.slow
async def test_a_follower_that_is_far_behind_skips_to_the_newest_blocks(
    monkeypatch, nursery, autojump_clock
):
    monkeypatch.setattr("p2p.sync.MAX_BLOCKS", 8)
    cluster = await started(nursery)
    await trio.sleep(10)
    network = await cluster.network(FOLLOWER)
    for index in range(SIZE):
        network.admitted(id_of(index))
    follower = Follower(
        cluster.committee, network, MemoryLog(), cluster.tell(FOLLOWER), in_thread=False
    )
    await trio.sleep(2)  # certificates arrive while the tables are fetched
    while (item := network.inbox.receive_nowait()) is not None:
        follower.on_frame(item)
    await cluster.nursery.start(follower.run)
    await trio.sleep(2)
    assert follower.view >= cluster.check_one_chain() - 3
    assert min(cluster.finals[FOLLOWER]) > 10
