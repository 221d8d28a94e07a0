"""Snapshots with many accounts, made without deriving them, and keepers that exchange them."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import cache
from hashlib import sha256

import trio

from keeper.common.storage.store import Store
from keeper.contracts.records.ledger import LossLedger
from keeper.contracts.records.positions import LEDGER_STATE
from keeper.network.epoch.final_state import FinalState
from keeper.snapshot.application import DerivationWorker, SnapshotApplication
from keeper.snapshot.archive import Archive
from keeper.snapshot.derive import genesis, payload_bytes
from keeper.snapshot.registry import RegisteredAccount
from keeper.snapshot.state import SnapshotState
from keeper.snapshot.types import Snapshot
from p2p.consensus.effects import Finalized
from p2p.identity import peer_id_of
from p2p.port import Network
from p2p.types import Certificate, Kind
from tests.support.models.clearing import B, address
from tests.support.models.snapshots import MemoryTables, setting
from tests.support.peers.simulated import SimulatedNetwork, SimulatedWire


def name(kind: str, number: int) -> bytes:
    """Return 32 bytes that look random."""
    return sha256(f"{kind} {number}".encode()).digest()


@cache
def large_state(accounts: int) -> SnapshotState:
    """Return a state in which every account is registered and has a settled amount."""
    names = [name("account", number) for number in range(accounts)]
    registry = {one: RegisteredAccount(at, 1, name("legs", at)) for at, one in enumerate(names)}
    venue = address(B, "Perps")
    ledger = LossLedger({(B, venue, one): 10**8 + at for at, one in enumerate(names)})
    return SnapshotState({}, dict(sorted(registry.items())), {LEDGER_STATE: ledger.encode()}, ())


def after_deposit(state: SnapshotState, number: int) -> SnapshotState:
    """Return a state in which the legs of one account have changed."""
    account = name("account", number)
    entry = state.registry[account]
    changed = RegisteredAccount(entry.index, entry.sequence + 1, sha256(entry.legs_hash).digest())
    return replace(state, registry={**state.registry, account: changed})


def snapshot_of(view: int, state: SnapshotState) -> Snapshot:
    first = genesis(setting())
    header = replace(first.header, view=view, tick=view, book_hash=state.hash())
    return replace(first, header=header, state=state)


def final_block(snapshot: Snapshot) -> Finalized:
    """Return the final block of a snapshot, which no keeper can derive."""
    view = snapshot.header.view
    digest, parent = name("block", view), name("block", view - 1)
    proof = Certificate(1, Kind.FINALIZE, view, digest, 0, ())
    payload = payload_bytes(snapshot, {})
    return Finalized(1, view, digest, parent, view, snapshot.root, payload, (), proof)


class StateKeeper:
    """The parts of a keeper that store, serve and fetch states."""

    def __init__(
        self,
        network: Network,
        sources: Sequence[bytes] = (),
        store: Store | None = None,
        worker: DerivationWorker | None = None,
    ) -> None:
        self.archive, self.tables = Archive(store or Store(":memory:")), MemoryTables()
        self.application = SnapshotApplication(setting(), self.tables, self.archive, worker)
        self.finals: list[Snapshot] = []
        self.state = FinalState(
            self.application, self.archive, network, lambda: sources,
            self.finals.append, lambda _view: None,
        )  # fmt: skip
        self.state.resume(1)

    def finalize(self, snapshot: Snapshot) -> None:
        """Adopt a snapshot and make it final."""
        block = final_block(snapshot)
        self.application.add_state(block.digest, snapshot)
        self.state.on_finalized(block)

    async def reach(self, view: int) -> None:
        """Fetch states until a view is final here."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.state.run)
            while self.state.view < view:
                await self.state.restored.wait()
            nursery.cancel_scope.cancel()


@asynccontextmanager
async def networks(members: int, followers: int = 0) -> AsyncIterator[list[SimulatedNetwork]]:
    """Yield connected networks with the limits of a real one, the members' first."""
    wire, seeds = SimulatedWire(1), [bytes([at]) * 32 for at in range(members + followers)]
    nodes = [SimulatedNetwork(wire, seed) for seed in seeds]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(wire.run)
        for node in nodes:
            node.set_roles(frozenset(map(peer_id_of, seeds[:members])), frozenset())
            await nursery.start(node.run)
        yield nodes
        nursery.cancel_scope.cancel()
