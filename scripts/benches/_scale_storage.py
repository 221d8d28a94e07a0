"""Measure what a member writes and keeps in memory, and how long a large state takes to move.

Bytes are those of the process's write calls, so they include SQLite's log and its checkpoints.
Memory is the resident set. States travel over libp2p on loopback, also between the two revisions.
"""

import tempfile
import threading
import time
from collections import deque
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from statistics import median

import trio

from keeper.common.storage.store import Store
from keeper.network.epoch.final_state import FinalState
from keeper.snapshot.application import SnapshotApplication
from keeper.snapshot.archive import Archive
from keeper.snapshot.derive import EpochSetting, Snapshot, genesis, payload_bytes
from keeper.snapshot.header import HEADER_CODEC
from keeper.snapshot.state import decode_state
from p2p.consensus.effects import Finalized
from p2p.identity import peer_id_of, peer_id_text
from p2p.port import Network
from p2p.transport.host import Libp2pNetwork
from p2p.types import Certificate, Kind
from scripts.benches._baseline import started
from scripts.benches._crowd import Crowd
from scripts.benches._figure import at_least, at_most, figure
from tests.support.clearing_model import USD, A, trader
from tests.support.p2p_simulated import SimulatedNetwork, SimulatedWire
from tests.support.snapshots import MemoryTables, setting

ACCOUNTS, LARGE_ACCOUNTS, VIEWS = 20_000, 100_000, 64
GIVER, TAKER = b"\1" * 32, b"\2" * 32
"""The seeds of two peers' identities."""
LOOPBACK = "/ip4/127.0.0.1/tcp/0"


def _block(snapshot: Snapshot) -> Finalized:
    view, payload = snapshot.header.view, payload_bytes(snapshot, {})
    digest, parent = (sha256(b"%d" % number).digest() for number in (view, view - 1))
    proof = Certificate(1, Kind.FINALIZE, view, digest, 0, ())
    return Finalized(1, view, digest, parent, view, snapshot.root, payload, (), proof)


def _final_state(epoch: EpochSetting, file: Path, network: Network | None = None) -> FinalState:
    """Open a database as a starting member does."""
    archive = Archive(Store(file))
    state = FinalState(
        SnapshotApplication(epoch, MemoryTables(), archive),
        archive,
        network or SimulatedNetwork(SimulatedWire(1), GIVER),
        lambda: [peer_id_of(GIVER)],
        lambda _snapshot: None,
        lambda _view: None,
    )
    state.resume(1)
    return state


def _written_bytes() -> int:
    return int(Path("/proc/self/io").read_text().partition("wchar:")[2].split()[0])


def _resident_bytes() -> int:
    return 1024 * int(Path("/proc/self/status").read_text().partition("VmRSS:")[2].split()[0])


class StoringMember(Crowd):
    """A member that stores its views. Each is final one view later, and sealed after another."""

    def __init__(self, traders: int, file: Path) -> None:
        super().__init__(traders)
        for _ in range(2):
            self.step()
        self._state = _final_state(self.setting, file)
        self._unsealed = deque([self.snapshot], maxlen=3)
        self._state.application.add_state(_block(self.snapshot).digest, self.snapshot)

    async def _view(self, price_ppm: int) -> float:
        """Run a view with one deposit, and return the CPU seconds of storing it."""
        self.move_prices(price_ppm)
        self.deposit(trader(self.number), A, 500 * USD)
        self.step()
        block, parent = _block(self.snapshot), _block(self._unsealed[-1])
        began = time.process_time()
        self._state.application.add_state(block.digest, self.snapshot)
        self._state.on_finalized(parent)
        took = time.process_time() - began
        assert self._state.view == parent.view
        self._unsealed.append(self.snapshot)
        return took

    def added_memory(self) -> int:
        """Return the most bytes that views with a new price and a deposit add to the memory."""
        before = peak = _resident_bytes()
        for _ in range(VIEWS):
            trio.run(self._view, -10)
            peak = max(peak, _resident_bytes())
        return peak - before

    def writes(self) -> tuple[float, float]:
        """Return the mean bytes and the median CPU seconds of storing a view with one deposit."""
        before = _written_bytes()
        seconds = [trio.run(self._view, 0) for _ in range(VIEWS)]
        return (_written_bytes() - before) / VIEWS, median(seconds)


class StateHolder:
    """A keeper with a database, which stores, serves, fetches or reopens one state."""

    def __init__(self, file: Path) -> None:
        self._file = file

    def store(self, raw: bytes) -> bytes:
        """Make a state final in view 1, and return that view's encoded header."""
        first, state = genesis(setting()), decode_state(raw)
        header = replace(first.header, view=1, book_hash=state.hash())
        snapshot, store = replace(first, header=header, state=state), Store(self._file)
        Archive(store).add(_block(snapshot).digest, snapshot, 0)
        store.close()
        return HEADER_CODEC.encode(header)

    def reopen(self) -> float:
        """Return the CPU seconds until the stored state is a possible parent."""
        began = time.process_time()
        assert _final_state(setting(), self._file).view == 1
        return time.process_time() - began

    def serve(self, to_member: bool) -> str:
        """Serve the state until this process ends, and return the address."""
        network, is_listening = _network(GIVER, (), to_member), threading.Event()
        _final_state(setting(), self._file, network)

        async def serve() -> None:
            async with trio.open_nursery() as nursery:
                await nursery.start(network.run)
                is_listening.set()

        threading.Thread(target=trio.run, args=(serve,), daemon=True).start()
        assert is_listening.wait(60)
        return f"{network.addresses[0].partition('/p2p/')[0]}/p2p/{peer_id_text(network.me)}"

    def fetch(self, address: str, header: bytes, as_member: bool) -> float:
        """Return the seconds from learning of a final block until its state is stored here."""
        network = _network(TAKER, (address,), as_member)
        block = _block(replace(genesis(setting()), header=HEADER_CODEC.decode(header)))

        async def fetch() -> float:
            state = _final_state(setting(), self._file, network)
            with trio.fail_after(120):
                async with trio.open_nursery() as nursery:
                    await nursery.start(network.run)
                    began = trio.current_time()
                    state.on_finalized(block)
                    nursery.start_soon(state.run)
                    await state.restored.wait()
                    took = trio.current_time() - began
                    nursery.cancel_scope.cancel()
            return took

        return trio.run(fetch)


def _network(seed: bytes, known: tuple[str, ...], taker_is_member: bool) -> Libp2pNetwork:
    network = Libp2pNetwork(seed, LOOPBACK, known)
    members = (GIVER, TAKER) if taker_is_member else (GIVER,)
    network.set_roles(frozenset(map(peer_id_of, members)), frozenset())
    return network


def views(folder: Path) -> None:
    """Print the memory, the bytes and the CPU time of storing views."""

    def measure(accounts: int, baseline: bool = False) -> tuple[float, ...]:
        file = Path(tempfile.mkdtemp(dir=folder), "keeper.db")
        with started(StoringMember, accounts, file, baseline=baseline) as member:
            return member.call("added_memory"), *member.call("writes")

    old, new, tenth = measure(ACCOUNTS, baseline=True), measure(ACCOUNTS), measure(ACCOUNTS // 10)
    units = ("memory", "MB", 1e-6), ("written", "kB", 1e-3), ("cpu", "ms", 1e3)
    for (name, unit, scale), before, after in zip(units, old, new, strict=True):
        figure(f"scale.storage.{name}.baseline", before * scale, unit)
        figure(f"scale.storage.{name}", after * scale, unit)
    at_least("scale.storage.memory.reduction", old[0] / max(new[0], 1e6), "x", 15)
    at_least("scale.storage.written.reduction", old[1] / new[1], "x", 50)
    at_most("scale.storage.cpu.over_a_tenth_of_the_accounts", new[2] / tenth[2], "x", 2)


def large_state(folder: Path) -> None:
    """Print the times to reopen and to fetch a state whose accounts all have a paid result."""
    from tests.support import large_states  # the baseline imports this module, and lacks that one

    raw, old, new = large_states.large_state(LARGE_ACCOUNTS).encode(), folder / "a", folder / "b"
    figure("scale.storage.large_state", len(raw) / 1e6, "MB")
    for file in (old, new):
        with started(StateHolder, file, baseline=file == old) as keeper:
            header = keeper.call("store", raw)

    def fetch_s(source: Path, baseline: bool, as_member: bool) -> float:
        target = Path(tempfile.mkdtemp(dir=folder), "keeper.db")
        with (
            started(StateHolder, source, baseline=source == old) as giver,
            started(StateHolder, target, baseline=baseline) as taker,
        ):
            return float(taker.call("fetch", giver.call("serve", as_member), header, as_member))

    def reopen_s(file: Path, baseline: bool) -> float:
        with started(StateHolder, file, baseline=baseline) as keeper:
            return float(keeper.call("reopen"))

    # A member keeps a state for 64 views, which is 32 s at the shortest tick.
    at_most("scale.storage.fetch.follower", fetch_s(new, False, False), "s", 16)
    at_most("scale.storage.fetch.from_baseline", fetch_s(old, False, False), "s", 16)
    at_most("scale.storage.fetch.by_baseline", fetch_s(new, True, True), "s", 16)
    figure("scale.storage.reopen.baseline", reopen_s(old, True), "s")
    at_most("scale.storage.reopen", reopen_s(new, False), "s", 3)
    at_most("scale.storage.reopen.with_migration", reopen_s(old, False), "s", 6)


def run() -> None:
    """Print all figures of this part. The databases are in the temporary folder."""
    with tempfile.TemporaryDirectory() as folder:
        views(Path(folder))
        large_state(Path(folder))
