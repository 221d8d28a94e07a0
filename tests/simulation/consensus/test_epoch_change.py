"""Epoch changes on virtual time: connections, the first view, late members and lost key shares."""

import os
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.timing.background import background_tasks
from keeper.contracts.records.committee import Epoch
from keeper.network.epoch.catch_up import EpochCatchUp
from keeper.network.epoch.ceremony import (
    GeneratedKey,
    KeyCeremony,
    ceremony_frame,
    fetch_committee,
    load_share,
    recover_share,
    save_share,
    terms_of,
)
from keeper.settings.keys import Keys
from p2p.consensus.chain import Start
from p2p.consensus.core import Consensus
from p2p.consensus.effects import Effect, Finalized, Timing
from p2p.consensus.signing import EcdsaSigner, sign_observation
from p2p.consensus.wal import OpenedLog
from p2p.frost.ceremony import Ceremony, Completed
from p2p.frost.ceremony_service import run_ceremony
from p2p.frost.keyfile import TEST_KDF_COST
from p2p.frost.secret import Secret
from p2p.port import StreamProtocol
from p2p.service import ConsensusService
from p2p.sync import HistoryServer
from p2p.types import Committee, History, Member
from tests.support.consensus.cluster import ToyApplication
from tests.support.consensus.memory_log import MemoryLog
from tests.support.peers.port_contract import id_of, ids, seed_of
from tests.support.peers.simulated import SimulatedNetwork, SimulatedWire

ROOTS = (bytes(32), bytes(32), bytes(32))
TIMING = Timing(genesis=0.0, tick_s=0.5, bound_s=0.15)
OLD, NEW = range(4), range(5)


def committee(epoch: int, members: range) -> Committee:
    chosen = tuple(Member(EcdsaSigner(seed_of(i)).address, id_of(i)) for i in members)
    return Committee(keccak(b"hall"), epoch, chosen, keccak(b"parameters"))


FIRST, SECOND = committee(1, OLD), committee(2, NEW)


class EpochCluster:
    """Five keepers that can connect to each other. Each runs one epoch at a time."""

    def __init__(self, nursery: trio.Nursery, env: SimulatedWire) -> None:
        self.nursery, self.env = nursery, env
        self.networks: dict[int, SimulatedNetwork] = {}
        self.logs = {index: MemoryLog() for index in NEW}
        self.finals: dict[tuple[int, int], dict[int, Finalized]] = {}
        self.cores: dict[int, Consensus] = {}
        self.services: dict[int, ConsensusService] = {}
        self._scopes: dict[int, trio.CancelScope] = {}

    async def open(self) -> None:
        for index in NEW:
            network = self.networks[index] = SimulatedNetwork(self.env, seed_of(index))
            network.set_roles(ids(*NEW), frozenset())
            await self.nursery.start(network.run)

    async def work(self, index: int, epoch: Committee, begins: Start = Start()) -> None:  # noqa: B008
        """Stop a keeper's current epoch and start it in the given one."""
        if index in self._scopes:
            self._scopes[index].cancel()
        log, signer = self.logs[index], EcdsaSigner(seed_of(index))
        log.write((OpenedLog(epoch.config),))
        core = self.cores[index] = Consensus(
            epoch, index, signer, ToyApplication(epoch.config), log, TIMING, begins
        )
        finalized = self.finals.setdefault((index, epoch.epoch), {})

        def tell(effect: Effect) -> None:
            if isinstance(effect, Finalized):
                finalized[effect.view] = effect

        service = self.services[index] = ConsensusService(
            core,
            self.networks[index],
            log,
            tell,
            lambda _seen: True,
            clock=trio.current_time,
            in_thread=False,
        )
        HistoryServer(log, lambda: epoch.epoch).attach(self.networks[index])

        async def run(task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
            with trio.CancelScope() as self._scopes[index]:
                async with trio.open_nursery() as own:
                    await own.start(service.run)
                    own.start_soon(observe)
                    task_status.started()

        async def observe() -> None:
            while True:
                tick = TIMING.tick_at(trio.current_time()) + 1
                await trio.sleep_until(TIMING.start_of(tick))
                await service.observe(sign_observation(epoch, signer, tick, ROOTS, b""))

        await self.nursery.start(run)

    async def start(self, indices: Iterable[int], *epoch: Any) -> None:
        for index in indices:
            await self.work(index, *epoch)

    def drops(self, index: int) -> set[Reason]:
        """Return the reasons for which this keeper dropped peers' frames."""
        return {reason for row in self.networks[index].peers() for reason, _ in row.drops}


@pytest.fixture
async def hall(nursery: trio.Nursery) -> EpochCluster:
    env = SimulatedWire(1)
    await nursery.start(env.run)
    hall = EpochCluster(nursery, env)
    await hall.open()
    return hall


def start_after(hall: EpochCluster, index: int = 0) -> Start:
    last = max(hall.finals[index, 1].values(), key=lambda one: one.view)
    return Start(last.view, last.tick)


@pytest.mark.slow
async def test_the_next_epoch_continues_view_numbers_with_its_config_as_parent(
    hall,
    autojump_clock,
) -> None:
    await hall.start(OLD, FIRST)
    await trio.sleep(5)
    begins = start_after(hall)
    await hall.start(NEW, SECOND, begins)
    await trio.sleep(5)
    chains = [hall.finals[index, 2] for index in NEW]
    first = min(chains[0])
    assert first > begins.view
    assert chains[0][first].parent == SECOND.config
    assert chains[0][first].tick > begins.tick
    assert len({max(chain) for chain in chains}) <= 2
    assert all(chain[first].digest == chains[0][first].digest for chain in chains)


async def test_a_peer_in_another_epoch_is_not_penalised(hall, autojump_clock) -> None:
    await hall.start(OLD, FIRST)
    await trio.sleep(3)
    begins = start_after(hall)
    await hall.start((1, 2, 3, 4), SECOND, begins)  # keeper 0 does not know yet
    await trio.sleep(3)
    assert max(hall.finals[1, 2]) > begins.view, "four of five are a quorum"
    for index in NEW:
        assert hall.drops(index) <= {Reason.OTHER_EPOCH, Reason.STALE, Reason.DUPLICATE}
        assert all(row.connected for row in hall.networks[index].peers()), "connections stay up"
    assert Reason.OTHER_EPOCH in hall.drops(0), "the epoch check was exercised"


async def test_a_non_member_cannot_vote_in_an_epoch(hall, autojump_clock) -> None:
    await hall.start(OLD, FIRST)
    await hall.work(4, committee(1, NEW))  # it wrongly assumes it is already a member
    await trio.sleep(3)
    assert Reason.NOT_A_MEMBER in hall.drops(0)


@pytest.mark.parametrize("gap", [2.0, 20.0])
@pytest.mark.slow
async def test_a_member_that_does_not_know_the_start_learns_it(
    hall, autojump_clock, gap: float
) -> None:
    await hall.start(OLD, FIRST)
    await trio.sleep(gap)
    begins = start_after(hall)
    await hall.start((0, 1, 2, 3), SECOND, begins)
    await trio.sleep(2)
    await hall.work(4, SECOND)
    await trio.sleep(8)
    assert max(hall.finals[4, 2]) >= max(hall.finals[0, 2]) - 2
    assert hall.finals[4, 2][max(hall.finals[4, 2])].parent != SECOND.config


def catch_up(hall: EpochCluster, index: int, newest: Committee) -> EpochCatchUp:
    async def follow(history: History) -> None:
        core = hall.cores[index]
        await hall.services[index].call(lambda: core.jump(history, trio.current_time()))

    view = lambda: max(hall.finals[index, 1], default=0)  # noqa: E731
    return EpochCatchUp(FIRST, hall.networks[index], lambda: newest, view, follow)


@pytest.mark.slow
async def test_a_late_member_finishes_its_epoch_from_peers_in_the_next(
    hall, autojump_clock
) -> None:
    await hall.start(OLD, FIRST)
    await trio.sleep(2)
    hall.env.partition(ids(0), ids(1, 2, 3, 4))
    await trio.sleep(3)
    begins = start_after(hall, 1)
    assert max(hall.finals[0, 1]) < begins.view
    await hall.start((1, 2, 3, 4), SECOND, begins)
    await trio.sleep(1)
    hall.env.partition()
    with trio.move_on_after(10):
        await catch_up(hall, 0, SECOND).run()
    assert max(hall.finals[0, 1]) >= begins.view


@pytest.mark.slow
async def test_catch_up_returns_when_the_next_epoch_runs_and_history_is_pruned(
    hall,
    autojump_clock,
) -> None:
    await hall.start(OLD, FIRST)
    await trio.sleep(2)
    begins = start_after(hall)
    for index in (1, 2, 3, 4):
        hall.logs[index] = MemoryLog()  # they have pruned the first epoch
    with trio.move_on_after(8) as waiting:
        await catch_up(hall, 0, SECOND).run()
    assert waiting.cancelled_caught, "it waits until the second epoch runs"
    await hall.start((1, 2, 3, 4), SECOND, begins)
    with trio.fail_after(20):
        await catch_up(hall, 0, SECOND).run()


# key generation for the next committee


def keys_of(index: int) -> Keys:
    return Keys(seed_of(index), seed_of(index))


async def pump(network: SimulatedNetwork, ceremony: KeyCeremony) -> None:
    while True:
        item = await network.inbox.receive()
        frame = ceremony_frame(item)
        if frame is not None:
            network.report(item.peer, ceremony.on_frame(item.peer, frame))


async def generate_keys(hall: EpochCluster, chosen: Committee) -> list[GeneratedKey]:
    """Run key generation and return each member's result."""
    ceremonies = [KeyCeremony(chosen, keys_of(i), hall.networks[i]) for i in range(chosen.size)]
    async with background_tasks() as nursery:
        for index, ceremony in enumerate(ceremonies):
            nursery.start_soon(pump, hall.networks[index], ceremony)
            nursery.start_soon(ceremony.run)
        for ceremony in ceremonies:
            await ceremony.done.wait()
    generated = [ceremony.result for ceremony in ceremonies if ceremony.result is not None]
    assert len(generated) == chosen.size
    return generated


async def test_a_member_that_crashed_before_saving_recovers_its_share_from_the_record(
    hall, autojump_clock, tmp_path: Path
) -> None:
    generated = await generate_keys(hall, SECOND)
    assert await recover_share(SECOND, keys_of(4), hall.networks[4]) is None, "nobody serves it"
    for index in (0, 1, 2, 3):  # keeper 4 crashes before it saves its share
        folder = tmp_path / str(index)
        folder.mkdir()
        save_share(folder, 2, generated[index], "secret", TEST_KDF_COST)
        assert load_share(folder, SECOND, "secret") == generated[index][0]
    hall.networks[0].serve(
        StreamProtocol.RECOVERY, lambda *_: (tmp_path / "0/recovery-2.bin").read_bytes()
    )
    recovered = await recover_share(SECOND, keys_of(4), hall.networks[4])
    assert recovered is not None
    assert recovered[0].signing_share == generated[4][0].signing_share
    other = committee(2, range(1, 5))
    assert await recover_share(other, keys_of(4), hall.networks[4]) is None, "of another committee"


async def test_a_new_node_learns_the_committee_from_the_recovery_record(
    hall, autojump_clock, tmp_path: Path
) -> None:
    generated = (await generate_keys(hall, SECOND))[0]
    save_share(tmp_path, 2, generated, "secret", TEST_KDF_COST)
    hall.networks[0].serve(
        StreamProtocol.RECOVERY, lambda *_: (tmp_path / "recovery-2.bin").read_bytes()
    )
    hall.networks[1].serve(StreamProtocol.RECOVERY, lambda *_: b"no record")
    rules = SimpleNamespace(digest=lambda: SECOND.parameters_digest)
    spec: Any = SimpleNamespace(id=SECOND.network, rule_set=1, with_rule_set=lambda _: rules)
    seated = tuple(member.address for member in SECOND.members)
    for config, known in ((SECOND.config, SECOND), (bytes(32), None)):
        epoch = Epoch(2, 1, config, seated)
        peers = [id_of(index) for index in (2, 1, 0)]
        assert await fetch_committee(spec, epoch, peers, hall.networks[4]) == known


async def test_the_share_of_a_committee_that_never_took_office_is_retired(
    hall, autojump_clock, tmp_path: Path
) -> None:
    generated = []
    for chosen in (SECOND, committee(2, OLD)):
        generated.append((await generate_keys(hall, chosen))[0])
        save_share(tmp_path, 2, generated[-1], "secret", TEST_KDF_COST)
    assert load_share(tmp_path, SECOND, "secret") is None
    assert load_share(tmp_path, committee(2, OLD), "secret") == generated[1][0]
    assert (tmp_path / "share-2.retired-1.key").exists(), "nothing is lost"


async def test_a_lost_share_can_be_saved_again_next_to_its_record(
    hall, autojump_clock, tmp_path: Path
) -> None:
    generated = (await generate_keys(hall, SECOND))[0]
    save_share(tmp_path, 2, generated, "secret", TEST_KDF_COST)
    (tmp_path / "share-2.key").unlink()
    assert load_share(tmp_path, SECOND, "secret") is None
    save_share(tmp_path, 2, generated, "secret", TEST_KDF_COST)
    assert load_share(tmp_path, SECOND, "secret") == generated[0]


async def test_an_interrupted_share_replacement_can_be_repeated(
    hall, autojump_clock, tmp_path: Path
) -> None:
    generated = (await generate_keys(hall, SECOND))[0]
    save_share(tmp_path, 2, generated, "secret", TEST_KDF_COST)
    fresh = tmp_path / "fresh"
    fresh.mkdir()
    save_share(fresh, 2, generated, "secret", TEST_KDF_COST)  # and then the power failed
    (fresh / ".share-2.key.1").touch()
    save_share(tmp_path, 2, generated, "secret", TEST_KDF_COST)
    assert load_share(tmp_path, SECOND, "secret") == generated[0]
    assert (tmp_path / "share-2.retired-2.key").exists(), "nothing is lost"


async def test_a_share_from_a_reshare_can_be_recovered(hall, autojump_clock) -> None:
    generated = await generate_keys(hall, SECOND)
    terms = replace(terms_of(SECOND), old=generated[0][0].group, dealers=(0, 1, 2, 3))
    again: dict[int, Completed] = {}

    async def deal(index: int) -> None:
        host = Secret(seed_of(index))
        share = generated[index][0] if index in terms.dealers else None
        ceremony = Ceremony(terms, host, random_bytes=os.urandom, hello_number=1, share=share)
        outcome = await run_ceremony(ceremony, hall.networks[index], lambda _: None)
        assert isinstance(outcome, Completed)
        again[index] = outcome

    async with trio.open_nursery() as nursery:
        for index in NEW:
            nursery.start_soon(deal, index)
    record = again[0].recovery.encode()
    hall.networks[0].serve(StreamProtocol.RECOVERY, lambda _, __: record)
    recovered = await recover_share(SECOND, keys_of(4), hall.networks[4])
    assert recovered is not None
    assert recovered[0].signing_share == again[4].share.signing_share
    assert recovered[0].signing_share != generated[4][0].signing_share
