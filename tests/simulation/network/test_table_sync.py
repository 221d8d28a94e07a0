"""A keeper's index recovers from its peers' tables, or else from logs."""

from contextlib import asynccontextmanager
from dataclasses import astuple, replace

import pytest
import trio
from eth_abi.abi import encode

from keeper.chain.finality import DepthFinality
from keeper.chain.index.store import IndexStore
from keeper.chain.index.table import IndexedLog
from keeper.chain.index.watcher import Watcher
from keeper.chain.port import Log
from keeper.chain.simulated import SimulatedChain
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.contracts import selector
from keeper.contracts.records.committee import committee_of
from keeper.contracts.records.compaction import COMPACTION_TOPIC
from keeper.network.sync.service import TableSync
from keeper.network.sync.table_client import ask
from keeper.network.sync.table_server import REQUEST_CODEC, ROWS_CODEC, TableRequest, TableServer
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.rules import RULE_SET
from keeper.snapshot.archive import Archive
from keeper.snapshot.decisions import CutBlock
from keeper.snapshot.derive import payload_bytes
from p2p.consensus.signing import EcdsaSigner, vote_hash
from p2p.consensus.wal import Final, StoreLog
from p2p.port import StreamProtocol
from p2p.types import Certificate, Kind, Member, Proposal
from p2p.wire import digest_of
from tests.support.models.large_states import large_state, networks, snapshot_of
from tests.support.scenarios.aged_network import past_events

CHAIN, VAULT, REGISTRY = 7, b"\xaa" * 20, b"\xbb" * 20
CONTRACTS = ("Bonds", REGISTRY), ("Committee", REGISTRY), ("Vault", VAULT)
SPEC = ChainSpec(CHAIN, CONTRACTS, folds=True)
NETWORK = NetworkSpec(bytes(32), 0, 500, CHAIN, (SPEC,), rule_set=RULE_SET)
SIGNERS = [EcdsaSigner(bytes([seat + 1]) * 32) for seat in range(4)]
AGE = 50
"""The first blocks. The compaction in block 30 marks records, and that in block 60 removes them."""


@pytest.fixture(autouse=True)
def _no_threads_and_small_parts(monkeypatch):
    async def inline(work, *arguments):
        await trio.lowlevel.checkpoint()
        return work(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", inline)
    for module in ("server", "client"):
        monkeypatch.setattr(f"keeper.network.sync.table_{module}.PART_BYTES", 4_000)
    monkeypatch.setattr("keeper.chain.index.store.FOLD_EVENTS", 20)


class Endpoint(SimulatedChain):
    """One keeper's view of a chain that has an event in each block."""

    def __init__(self, committee):
        super().__init__(CHAIN, DepthFinality(0), contracts={REGISTRY: self.registry}, stall_s=600)
        self.committee, self.is_active, self.pruned_to, self.omitted = committee, True, 0, ()
        self.mine(AGE)

    def registry(self, frame):
        data, peers = frame.call.data, dict(map(astuple, self.committee.members))
        return {
            selector("Committee", "is_active"): encode(["bool"], [self.is_active]),
            selector("Committee", "config"): self.committee.config,
            selector("Committee", "members"): encode(["address[]"], [list(peers)]),
            selector("Bonds", "peer"): encode(["bytes"], [peers.get(data[-20:], b"")]),
        }.get(data[:4], (1).to_bytes(32))

    def _matching(self, block, *_):
        ref = block.header.ref
        if ref.number < self.pruned_to:
            raise RemoteFault("endpoint", Reason.RPC_ERROR, "pruned")
        (event,) = past_events(VAULT, bytes(20), range(ref.number, ref.number + 1))
        if ref.number % 30 == 0:
            event = IndexedLog(REGISTRY, (COMPACTION_TOPIC,), ref.number.to_bytes(32))
        log = Log(ref, 0, bytes(32), event.address, event.topics, event.data)
        return [] if ref.number in self.omitted else [log]


class Rig:
    """Three members that share a right index, and the fourth member under test."""

    def __init__(self, nursery, nodes):
        self.nursery, self.nodes, self.store = nursery, nodes, Store(":memory:")
        members = tuple(
            map(Member, (it.address for it in SIGNERS), (it.me for it in nodes), strict=False)
        )
        self.committee = committee_of(NETWORK, 1, members, NETWORK.rule_set)
        self.right, self.endpoint = (
            Watcher(SPEC, Endpoint(self.committee)),
            Endpoint(self.committee),
        )
        self.watcher = Watcher(SPEC, self.endpoint, None, IndexStore(self.store, SPEC))
        self.stores = [Store(":memory:") for _ in range(3)]
        for node in nodes[:3]:
            nodes[3].admitted(node.me)
        nursery.start_soon(self.right.run)

    @property
    def head(self):
        return self.right.index.recent()[-1]

    def serve(self, *seats, watcher=None):
        for seat in seats:
            store = self.stores[seat]
            server = TableServer({CHAIN: watcher or self.right}, Archive(store), StoreLog(store))
            server.attach(self.nodes[seat], lambda _: b"")
        return server

    def certify(self, head, seats=(0, 1, 2), signers=SIGNERS[:3]):
        view = head.number
        snapshot = snapshot_of(view, large_state(1))
        header = replace(snapshot.header, cut=(CutBlock(*astuple(head)),))
        snapshot = replace(snapshot, header=header)
        payload = payload_bytes(snapshot, {})
        block = Proposal(1, view, 0, bytes(32), view, payload, bytes(32), (), (), 0, bytes(64))
        digest = digest_of(block)
        vote = vote_hash(self.committee, Kind.FINALIZE, view, digest)
        votes = tuple(signer.sign(vote) for signer in signers)
        proof = Certificate(1, Kind.FINALIZE, view, digest, 0b111, votes)
        for seat in seats:
            StoreLog(self.stores[seat]).write((block, proof, Final(1, view, digest)))
            Archive(self.stores[seat]).add(digest, snapshot, 0)

    async def start(self, seconds=40, **options):
        sync = TableSync(NETWORK, {CHAIN: self.watcher}, self.nodes[3], **options)
        self.nursery.start_soon(sync.run)
        self.nursery.start_soon(self.watcher.run)
        await trio.sleep(seconds)

    async def mine(self, blocks):
        for chain in (self.right.chain, self.endpoint):
            chain.mine(blocks)
        await trio.sleep(0.1)

    @property
    def is_right(self):
        return self.watcher.index.recent()[-1:] == (self.head,)


@asynccontextmanager
async def rig_of(*servers):
    async with networks(4) as nodes, trio.open_nursery() as nursery:
        rig = Rig(nursery, nodes)
        await trio.sleep(1)
        rig.certify(rig.head)
        if servers:
            rig.serve(*servers)
        yield rig
        nursery.cancel_scope.cancel()


async def test_an_adopted_table_survives_a_restart_and_the_next_compaction(autojump_clock):
    async with rig_of(0, 1, 2) as rig:
        rig.endpoint.pruned_to, cut = AGE, rig.head
        await rig.start()
        assert (rig.is_right, rig.watcher.last_error) == (True, "")
        await rig.mine(20)
        assert rig.is_right
        stored = IndexStore(rig.store, SPEC)
        assert stored.table(AGE).root == cut.account_root
        stored.fold(AGE + 20)
        assert stored.table(AGE + 20).root == rig.head.account_root


FALSE_ROWS = {
    "value": lambda rows: tuple((key, b"\1" + data[1:]) for key, data in rows),
    "key": lambda rows: tuple((key[:5], key[5:] + data) for key, data in rows),
    "trickle": lambda rows: rows[:1],
    "repeated": lambda rows: rows[:1] * len(rows),
}


@pytest.mark.parametrize("lie", [*FALSE_ROWS, "marks", "certificate", "garbage", "silence"])
async def test_a_lying_member_only_delays_the_table(autojump_clock, lie):
    async with rig_of() as rig:
        honest, liar = rig.serve(0, 1, 2), rig.nodes[0]

        async def slowly(peer, frame):  # the liar is then asked first
            await trio.sleep(0.5)
            return await honest.table(peer, frame)

        async def falsely(peer, frame):
            answer = await honest.table(peer, frame)
            if REQUEST_CODEC.decode(frame).start < 0:
                return answer
            if lie in FALSE_ROWS:
                return ROWS_CODEC.encode(FALSE_ROWS[lie](ROWS_CODEC.decode(answer)))
            await trio.sleep(100 * (lie == "silence"))
            return b"\xc1"

        for node in rig.nodes[:3]:
            node.serve(StreamProtocol.TABLE, falsely if node is liar else slowly)
        if lie == "marks":
            block = rig.right.index.newest
            other = Watcher(SPEC, rig.right.chain)
            other.index.begin(AGE, block.hash, 0, replace(block.table, marked={}))
            rig.serve(0, watcher=other)
        if lie == "certificate":
            rig.certify(replace(rig.head, number=AGE + 1), seats=[0], signers=SIGNERS[:1] * 3)
        rig.endpoint.pruned_to = AGE
        await rig.start()
        await rig.mine(20)
        assert rig.is_right


async def test_a_silent_member_costs_only_seconds(autojump_clock):
    async def silently(*_):
        await trio.sleep_forever()

    async with rig_of(1, 2) as rig:
        for protocol in (StreamProtocol.CHECKPOINT, StreamProtocol.TABLE):
            rig.nodes[0].serve(protocol, silently)
        await rig.start(seconds=8)
        assert rig.is_right


async def test_a_member_that_stalls_until_the_block_is_dropped_is_not_first_again(autojump_clock):
    async with rig_of() as rig:
        honest, dropped = rig.serve(0, 1, 2), set()

        async def slowly(peer, frame):
            await trio.sleep(0.5)
            is_dropped = REQUEST_CODEC.decode(frame).number in dropped
            return b"" if is_dropped else await honest.table(peer, frame)

        async def stalling(peer, frame):
            if (request := REQUEST_CODEC.decode(frame)).start < 0:
                return await honest.table(peer, frame)
            dropped.add(request.number)
            await rig.mine(1)
            rig.certify(rig.head)
            return b""

        for node, handler in zip(rig.nodes, (stalling, slowly, slowly), strict=False):
            node.serve(StreamProtocol.TABLE, handler)
        rig.endpoint.pruned_to = AGE
        await rig.start()
        assert (rig.is_right, dropped) == (True, {AGE})


async def test_only_the_wait_for_a_table_counts_as_starting(autojump_clock):
    async with rig_of() as rig:
        rig.endpoint.pruned_to = AGE
        await rig.start(seconds=4)
        assert rig.watcher.is_fetching_table
        await trio.sleep(20)
        assert not rig.watcher.is_fetching_table


@pytest.mark.parametrize("cause", ["expired", "one member", "other block", "not final", "auditor"])
async def test_a_table_is_not_adopted_without_every_check(autojump_clock, cause):
    async with rig_of(*((0,) if cause == "one member" else (0, 1, 2))) as rig:
        rig.endpoint.pruned_to, rig.endpoint.is_active = AGE, cause != "expired"
        if cause == "other block":
            rig.endpoint.reorg(2)
        if cause == "not final":
            rig.endpoint.finality = DepthFinality(5)
        await rig.start(full_history=cause == "auditor")
        assert rig.watcher.index.newest is None
        assert ("not final here" if cause == "not final" else "pruned") in rig.watcher.last_error


async def test_a_failing_read_of_history_ends_when_members_can_serve_the_table(autojump_clock):
    async with rig_of() as rig:
        rig.endpoint.pruned_to = AGE
        await rig.start()
        rig.serve(1, 2)
        await trio.sleep(20)
        assert (rig.is_right, rig.watcher.last_error) == (True, "")


@pytest.mark.parametrize("servers", [(), (0, 1, 2)], ids=["older peers", "peers"])
@pytest.mark.parametrize("is_final", [True, False], ids=["final view", "proposal"])
async def test_an_omitted_log_is_reported_and_repaired_without_old_logs(
    autojump_clock, servers, is_final
):
    async with rig_of(*servers) as rig:
        await rig.start()
        rig.watcher.on_final_cut(rig.head)
        rig.endpoint.omitted, rig.endpoint.pruned_to = [AGE + 2], AGE
        await rig.mine(5)
        if not (servers and is_final):  # no certified table has that block
            rig.endpoint.omitted = ()
        if is_final:
            rig.certify(rig.head)
            rig.watcher.on_final_cut(rig.head)
        else:
            assert rig.watcher.table_at(rig.head) is None
        assert (rig.watcher.differs_at, rig.watcher.is_contradicted) == (AGE + 5, True)
        await trio.sleep(20)
        assert rig.is_right
        rig.watcher.on_final_cut(rig.head)
        assert (rig.watcher.differs_at, rig.watcher.needs_table) == (None, False)


async def test_without_a_peers_table_an_index_that_never_matched_reads_all_logs_again(
    autojump_clock,
):
    async with rig_of() as rig:
        rig.endpoint.omitted = [7]
        await rig.start()
        rig.watcher.on_final_cut(rig.head)
        await trio.sleep(15)
        assert rig.watcher.differs_at == AGE, "the endpoint has omitted the log again"
        rig.endpoint.omitted = ()
        rig.watcher.on_final_cut(rig.head)
        await trio.sleep(60)
        assert rig.is_right
        assert IndexStore(rig.store, SPEC).folded_to > 0, "events are folded while they are read"


async def test_a_long_absence_needs_none_of_the_missed_logs(autojump_clock):
    async with rig_of(0, 1, 2) as rig:
        await rig.start()
        rig.endpoint.pruned_to = AGE + 1_000
        await rig.mine(1_000)
        rig.certify(rig.head)
        await trio.sleep(20)
        assert rig.is_right


async def test_a_peers_request_for_another_root_starts_no_repair(autojump_clock):
    async with rig_of() as rig:
        server = rig.serve(0)
        for root, start in ((bytes(32), 0), (rig.head.account_root, 2**63), (b"", -2)):
            request = REQUEST_CODEC.encode(TableRequest(CHAIN, AGE, root, start))
            assert await server.table(b"", request) == b""
        with pytest.raises(RemoteFault, match="not a table request"):
            await server.table(b"", b"\x01")
        assert not rig.right.needs_table


async def test_the_downloads_of_five_chains_stay_within_a_followers_rate(autojump_clock):
    async with networks(1, followers=1) as (member, follower):
        member.serve(StreamProtocol.TABLE, lambda *_: b"rows")

        async def download():
            for _ in range(20):
                assert await ask(follower, member.me, StreamProtocol.TABLE, b"") == b"rows"

        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(download)
        assert [row.drops for row in member.peers() if row.peer == follower.me] == [()]
