"""A backup holds the newest certified state, and a halted member finds the newest of all."""

from contextlib import closing

import pytest
import trio

from keeper.common.crypto.encrypted_file import TEST_KDF_COST
from keeper.common.storage.store import Store
from keeper.contracts.records.committee import committee_of
from keeper.network.epoch.state_transfer import StateServer
from keeper.network.sync.newest_state import NewestState
from keeper.network.sync.table_server import TableServer
from keeper.node import backup
from keeper.node.backup_state import BackupState
from keeper.settings import keys
from keeper.settings.encryption_key import remember_public_key
from keeper.snapshot.archive import Archive
from keeper.snapshot.derive import payload_bytes
from p2p.consensus.signing import EcdsaSigner, vote_hash
from p2p.consensus.wal import Final, StoreLog
from p2p.types import Certificate, Kind, Member, Proposal
from p2p.wire import digest_of
from tests.support.models.clearing import NETWORK
from tests.support.models.large_states import large_state, networks, snapshot_of

SIGNERS = [EcdsaSigner(bytes([seat + 1]) * 32) for seat in range(4)]
MEMBERS = tuple(Member(signer.address, signer.address) for signer in SIGNERS)
COMMITTEE = committee_of(NETWORK, 1, MEMBERS, NETWORK.rule_set)
SETTINGS = '[node]\nmode = "live"\n[http]\nport = 1\n[chains.1]\nrpc = ["http://127.0.0.1:1"]\n'


@pytest.fixture(autouse=True)
def _no_threads_and_small_parts(monkeypatch):
    async def inline(work, *arguments):
        await trio.lowlevel.checkpoint()
        return work(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", inline)
    for module in ("epoch.state_transfer", "sync.newest_state"):
        monkeypatch.setattr(f"keeper.network.{module}.PART_BYTES", 1_000)


def finalize(store, view, signers=SIGNERS[:3]):
    """Store a final view, whose state has as many accounts. It has a certificate if signed."""
    snapshot = snapshot_of(view, large_state(view))
    payload = payload_bytes(snapshot, {})
    block = Proposal(1, view, 0, bytes(32), view, payload, bytes(32), (), (), 0, bytes(64))
    digest = digest_of(block)
    vote = vote_hash(COMMITTEE, Kind.FINALIZE, view, digest)
    votes = tuple(signer.sign(vote) for signer in signers)
    proofs = [Certificate(1, Kind.FINALIZE, view, digest, 0b111, votes)] if signers else []
    StoreLog(store).write((block, *proofs, Final(1, view, digest)))
    Archive(store).add(digest, snapshot, 0)


def restored(home, *views, **options):
    """Let a home finalize views, and return a new home that is restored from its backup."""
    if not (home / "keys" / keys.OPERATOR_KEY_FILE).exists():
        remember_public_key(home, keys.create(home / "keys", "word", TEST_KDF_COST).operator)
    (home / "keeper.toml").write_text(SETTINGS)
    with closing(Store(home / "keeper.db")) as store:
        for view in views:
            finalize(store, view, **options)
    backup.save(home, home.with_suffix(".tar"))
    backup.restore(home.with_suffix(".tar"), new := home.with_name(home.name + "+"), lambda: "word")
    return new


async def survey(*homes, own=(0, 0)):
    """Return the survey of the first home's keeper, and the ids of all. None is a silent peer."""
    async with networks(len(homes)) as nodes:
        states = []
        for node, home in zip(nodes, homes, strict=True):
            nodes[0].admitted(node.me)
            if home is not None:
                store = Store(home / "keeper.db")
                StateServer(Archive(store), node)
                TableServer({}, Archive(store), StoreLog(store)).attach(node, lambda _: b"")
                states.append(NewestState(BackupState(store), node))
        await trio.sleep(1)
        return await states[0].survey([COMMITTEE], own), [node.me for node in nodes]


async def test_a_backup_has_the_newest_view_with_a_certificate(tmp_path, autojump_clock):
    home = tmp_path / "a"
    home.mkdir()
    with closing(Store(home / "keeper.db")) as store:
        finalize(store, 30)
        finalize(store, 31)
    home = restored(home, 32, signers=())
    with closing(Store(home / "keeper.db")) as store:
        assert Archive(store).newest() is None, "only the command adopts it"
    assert backup.state_note(home) == ""
    (home / "network.json").touch()
    assert "state of view 31" in backup.state_note(home)
    found, _ = await survey(home)
    assert found.newer.snapshot.state == large_state(31)
    assert (await survey(home, own=(1, 31)))[0].newer is None


def test_the_restore_of_a_backup_without_a_state_warns(tmp_path):
    home = restored(tmp_path / "a")
    (home / "network.json").touch()
    assert "holds no agreed state" in backup.state_note(home)


@pytest.mark.parametrize(("later", "kept"), [((), 30), ((20,), 30), ((40,), 40)])
async def test_a_restored_homes_backup_has_the_newer_state(tmp_path, autojump_clock, later, kept):
    found, _ = await survey(restored(restored(tmp_path / "a", 30), *later))
    assert found.newer.block.view == kept


@pytest.mark.parametrize("is_backup", [True, False])
async def test_a_peers_newer_state_is_preferred(tmp_path, autojump_clock, is_backup):
    peer = restored(tmp_path / "b", 40)
    own = restored(tmp_path / "a", 30)
    found, peers = await survey(own, peer if is_backup else tmp_path / "b", None)
    assert (found.newer.snapshot.state, found.newer.peer) == (large_state(40), peers[1])
    assert (found.answered, found.withheld) == ({peers[1]}, 0)


async def test_a_false_certificate_is_ignored_and_a_false_state_is_named(tmp_path, autojump_clock):
    forger = restored(tmp_path / "b", 50, signers=[SIGNERS[3]] * 3)
    damaged = restored(tmp_path / "c", 40)
    with closing(Store(damaged / "keeper.db")) as store, store.durable() as rows:
        rows.execute("UPDATE backup_state SET state = ?", (large_state(39).encode(),))
    found, _ = await survey(restored(tmp_path / "a", 30), forger, damaged)
    assert (found.newer.block.view, found.withheld) == (30, 40)
