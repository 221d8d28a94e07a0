"""Snapshot states across restarts: voted states persist, and missing ones come from peers."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import Any, cast

import pytest
import trio
from trio.testing import MockClock

from keeper.common.hashing import keccak
from keeper.common.storage.store import Store
from keeper.network.epoch.final_state import ACCOUNTS_PER_POLL, MAX_PENDING, POLL_S, FinalState
from keeper.settings.rules import RULE_SET
from keeper.snapshot.application import STATES_KEPT, SnapshotApplication
from keeper.snapshot.archive import Archive
from keeper.snapshot.state import OutdatedError
from p2p.consensus.application import Candidate, Wrong
from p2p.consensus.effects import Finalized
from p2p.identity import peer_id_of, peer_id_text
from tests.support.models.snapshots import (
    CONFIG,
    EchoRule,
    MemoryTables,
    balance_log,
    body,
    run_views,
    setting,
    signed,
)
from tests.support.peers.simulated import SimulatedNetwork, SimulatedWire

SEEDS = tuple(bytes([number]) * 32 for number in range(3))


def digest(view: int) -> bytes:
    return keccak(b"digest" + view.to_bytes(8, "big"))


def blocks(*numbers: int) -> MemoryTables:
    tables = MemoryTables()
    for number in numbers:
        tables.add(number, [])
    return tables


def after(parent: bytes, view: int, tables: MemoryTables, block: int) -> Candidate:
    """Return a leader's candidate: three observations of the given chain block."""
    observed = (signed(member, body(view, [tables.head(block)])) for member in range(3))
    return Candidate(parent, view, view, tuple(observed))


def proposed(application: SnapshotApplication, candidate: Candidate) -> Candidate:
    proposal = application.propose(candidate)
    assert proposal is not None
    return replace(candidate, payload=proposal.payload)


class Machine:
    """A keeper's application and final state, on a database that survives restarts."""

    def __init__(self, network: SimulatedNetwork, sources: Callable[[], Sequence[bytes]]) -> None:
        self.store = Store(":memory:")
        self._network, self._sources = network, sources
        self.boot(blocks(1))

    def boot(self, tables: MemoryTables) -> None:
        """Restart with an index that contains only the blocks in `tables`."""
        self.tables, self.archive = tables, Archive(self.store)
        self.application = SnapshotApplication(setting((EchoRule(),)), tables, self.archive)
        self.state = FinalState(
            self.application, self.archive, self._network, self._sources,
            lambda _snapshot: None, lambda _view: None,
        )  # fmt: skip
        self.state.resume(1)

    def agree(self, views: int, final: int) -> None:
        """Run `views` views and finalize the first `final` of them."""
        run_views({0: self.application}, [self.tables.head(1)], views)
        for view in range(1, final + 1):
            self.archive.add(digest(view), self.application.states[digest(view)], 0)


def isolated_machine() -> Machine:
    return Machine(SimulatedNetwork(SimulatedWire(1), SEEDS[0]), tuple)


def test_a_block_can_extend_an_unfinalized_parent_after_a_restart() -> None:
    machine, later = isolated_machine(), blocks(1, 2, 3)
    machine.agree(views=4, final=2)
    later.blocks.pop(1)  # the chain advanced, so no index has the old block any more
    machine.boot(later)
    assert machine.state.view == 2
    assert machine.application.propose(after(digest(4), 5, later, 3)) is not None
    assert machine.application.missing == {}


def test_control_without_persisted_states_no_member_can_propose() -> None:
    machine, later = isolated_machine(), blocks(1, 2, 3)
    machine.agree(views=4, final=2)
    for kept, _ in machine.archive.pending_states():
        machine.archive.delete_state(kept)
    machine.boot(later)
    assert machine.application.propose(after(digest(4), 5, later, 3)) is None


def test_persisted_states_are_bounded_and_a_parent_outlives_its_failed_children() -> None:
    machine = isolated_machine()
    machine.agree(views=1, final=0)
    tables, application = machine.tables, machine.application
    for view in range(2, 2 + 2 * STATES_KEPT):
        candidate = proposed(application, after(digest(1), view, tables, 1))
        application.adopt(digest(view), candidate)
    assert len(application.states) == STATES_KEPT
    assert len(machine.archive.pending_states()) <= STATES_KEPT
    machine.archive.add(digest(view), application.states[digest(view)], 0)
    assert machine.archive.pending_states() == []


def test_finalized_blocks_without_a_state_are_bounded() -> None:
    machine = isolated_machine()
    for view in range(2, 2 + 2 * MAX_PENDING):
        place = (1, view, digest(view), digest(view - 1), view)
        machine.state.on_finalized(Finalized(*place, bytes(32), b"", (), cast(Any, None)))
    assert sorted(machine.state._pending) == list(range(2 + MAX_PENDING, 2 + 2 * MAX_PENDING))


def test_a_state_of_a_later_release_is_refused(monkeypatch) -> None:
    async def main() -> None:
        env = SimulatedWire(1)
        networks = [SimulatedNetwork(env, seed) for seed in SEEDS[:2]]
        peers = [peer_id_of(seed) for seed in SEEDS]
        for network in networks:
            network.set_roles(frozenset(peers), frozenset())
        giver, taker = Machine(networks[0], tuple), Machine(networks[1], lambda: [peers[0]])
        with monkeypatch.context() as later:
            later.setattr("keeper.snapshot.preparation.RULE_SET", RULE_SET + 1)
            giver.agree(views=1, final=0)
            candidate = proposed(giver.application, after(CONFIG, 1, giver.tables, 1))
        assert isinstance(taker.application.validate(candidate), Wrong)
        taker.application.adopt(digest(1), candidate)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(env.run)
            for network in networks:
                await nursery.start(network.run)
            with trio.fail_after(10):
                await taker.state.run()
            nursery.cancel_scope.cancel()
        assert f"rule set {RULE_SET + 1}" in taker.state.outdated.what
        assert digest(1) not in taker.application.states
        with pytest.raises(OutdatedError):  # a downgrade does not continue from its own store
            giver.boot(blocks(1))

    trio.run(main, clock=MockClock(autojump_threshold=0))


@pytest.mark.parametrize("held", [True, False])
def test_an_underivable_state_is_fetched_from_a_peer_or_reported(held: bool) -> None:
    async def main() -> None:
        env = SimulatedWire(1)
        networks = [SimulatedNetwork(env, seed) for seed in SEEDS]
        peers = [peer_id_of(seed) for seed in SEEDS]
        for network in networks:
            network.set_roles(frozenset(peers), frozenset())
        giver, taker = Machine(networks[0], tuple), Machine(networks[1], lambda: [peers[0]])
        giver.agree(views=2, final=0)
        candidate = proposed(giver.application, after(CONFIG, 1, giver.tables, 1))
        if not held:
            giver.archive.delete_state(digest(1))
        taker.boot(blocks(2))  # its index begins after the candidate's block
        taker.application.adopt(digest(1), candidate)
        assert list(taker.application.missing) == [digest(1)]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(env.run)
            for network in networks[:2]:
                await nursery.start(network.run)
            nursery.start_soon(taker.state.run)
            await trio.sleep(10)
            nursery.cancel_scope.cancel()
        assert (digest(1) in taker.application.states) is held
        named = f"the state after view 1 is missing here; {peer_id_text(peers[0])} did not have it"
        assert taker.state.last_error.startswith(named) is not held

    trio.run(main, clock=MockClock(autojump_threshold=0))


async def test_an_overloaded_peer_gets_one_request_at_a_time_with_growing_timeouts(autojump_clock):
    requests = []

    async def request(*_):
        began = trio.current_time()
        try:
            await trio.sleep_forever()
        finally:
            requests.append((began, trio.current_time()))

    giver, network = isolated_machine(), SimulatedNetwork(SimulatedWire(1), SEEDS[1])
    network.request = request
    taker = Machine(network, lambda: [peer_id_of(SEEDS[0])])
    candidate = proposed(giver.application, after(CONFIG, 1, giver.tables, 1))
    taker.boot(blocks(2))
    taker.application.adopt(digest(1), candidate)
    with trio.move_on_after(60):
        await taker.state.run()
    assert [round(end - began) for began, end in requests[:5]] == [2, 4, 8, 16, 16]
    assert all(request[1] <= following[0] for request, following in pairwise(requests))


def test_a_block_that_is_not_final_is_adopted_once_its_chain_block_is_indexed() -> None:
    leader, member = isolated_machine(), isolated_machine()
    leader.boot(blocks(1, 2))
    member.application.adopt(
        digest(1), proposed(leader.application, after(CONFIG, 1, leader.tables, 2))
    )
    assert list(member.application.missing) == [digest(1)]
    member.tables.add(2, [])
    member.state.retry()
    assert (member.application.missing, digest(1) in member.application.states) == ({}, True)


@pytest.mark.parametrize(("accounts", "polls"), [(1, 2), (ACCOUNTS_PER_POLL, 3)])
async def test_a_keeper_with_many_accounts_waits_longer_before_it_fetches(
    autojump_clock, accounts, polls
):
    async def request(*_):
        waiting.cancel()
        await trio.sleep_forever()

    giver, network = isolated_machine(), SimulatedNetwork(SimulatedWire(1), SEEDS[1])
    network.request = request
    taker = Machine(network, lambda: [peer_id_of(SEEDS[0])])
    for machine in (giver, taker):
        machine.tables.add(1, [balance_log(digest(at), 10**9) for at in range(accounts)])
        machine.agree(views=1, final=0)
    giver.tables.add(2, [])
    late = proposed(giver.application, after(digest(1), 2, giver.tables, 2))
    taker.application.adopt(digest(2), late)
    with trio.move_on_after(60) as waiting:
        await taker.state.run()
    assert round(trio.current_time() / POLL_S) == polls
