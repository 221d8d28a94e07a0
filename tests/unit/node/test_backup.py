"""A backup contains a keeper's keys and records, and none of its votes."""

import sqlite3
import stat
import tarfile
from contextlib import closing
from io import BytesIO
from pathlib import Path
from random import Random
from types import SimpleNamespace

import msgspec
import pytest

from keeper.common.crypto.encrypted_file import TEST_KDF_COST
from keeper.common.errors import ConfigError, KeyFileError
from keeper.common.storage.store import Store
from keeper.common.timing.clock import CLOCK
from keeper.network.epoch.session import ConsensusSession
from keeper.node import backup, backup_file
from keeper.node.backed_up import is_backed_up
from keeper.node.backup import not_backed_up, save
from keeper.node.backup_state import BackupState
from keeper.node.dashboard.event_log import DashboardEvent, EventLog
from keeper.node.monitoring.alerts import Urgency
from keeper.node.policy_runtime.versions import VersionStore
from keeper.settings import config, keys
from keeper.settings.encryption_key import PUBLIC_KEY_FILE, remember_public_key
from keeper.snapshot.archive import Archive
from keeper.transactions.bitcoin_lock import BitcoinLock, Claim
from p2p.address_store import StoredAddresses
from p2p.addresses import make_record
from p2p.consensus.wal import Final as LoggedFinal
from p2p.consensus.wal import OpenedLog, StoreLog
from p2p.frost.signlock import SqliteSignLock
from p2p.identity import peer_id_of
from policies.sandbox.process import PolicySpec
from tests.support.models.clearing import NETWORK
from tests.unit.node.live_config import FILE

KEY_FILES = {"keys/operator.key", "keys/identity.key", "keys/encryption.pub", "keys/epoch-1.voted"}


def restore(file, home, password="secret"):
    backup.restore(file, home, lambda: password)


def names_in(file):
    with (
        backup_file.open_archive(file, lambda: "secret") as stream,
        tarfile.open(fileobj=stream, mode="r|gz") as archive,
    ):
        return set(archive.getnames())


@pytest.fixture
def home(tmp_path: Path) -> Path:
    home = tmp_path / "old"
    (home / "keys").mkdir(parents=True)
    (home / "records").mkdir()
    (home / "keeper.toml").write_text(FILE)
    (home / "password").write_text("secret")
    remember_public_key(home, keys.create(home / "keys", "secret", TEST_KDF_COST).operator)
    (home / "keys" / "epoch-1.voted").write_text("voted")
    return home


def test_a_running_keepers_backup_has_its_records_and_no_votes(home: Path, tmp_path: Path) -> None:
    store = Store(home / "keeper.db")
    EventLog(store).add(DashboardEvent("one", Urgency.FINE, "Your keeper liquidated 0x12…34"), 1)
    StoreLog(store).write((OpenedLog(b"\1" * 32), LoggedFinal(1, 9, b"\2" * 32)))
    SqliteSignLock(store).next_boot()
    Archive(store)
    store.hold_write_lock()  # as a running node does
    other = Store(home / "guard.db")
    EventLog(other)
    file = tmp_path / "keeper.tar.gz"
    save(home, file)
    store.close()
    other.close()
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert names_in(file) == {"keeper.toml", "keeper.db", "guard.db", *KEY_FILES}

    new = tmp_path / "new"
    restore(file, new)
    assert stat.S_IMODE((new / "keys" / "operator.key").stat().st_mode) == 0o600
    assert config.load(new).node.mode == "live"
    again = Store(new / "keeper.db")
    assert EventLog(again).newest(9)[0]["text"] == "Your keeper liquidated 0x12…34"
    restored = StoreLog(again).restore(1, b"\1" * 32)
    assert (restored.opened, restored.final) == (False, None)
    SqliteSignLock(again)
    assert Archive(again).newest() is None
    again.close()
    with pytest.raises(ConfigError, match="not empty"):
        restore(file, new)


def test_a_restored_member_never_treats_a_possibly_known_epoch_as_new(
    home: Path, tmp_path: Path
) -> None:
    save(home, tmp_path / "file")
    new = tmp_path / "new"
    restore(tmp_path / "file", new)
    at_ms = int((new / "keys" / "restored").read_text()) * 1000

    def never_voted(epoch: int, began_ms: int) -> bool:
        session = ConsensusSession.__new__(ConsensusSession)
        session.parts = SimpleNamespace(home=new, network=NETWORK)  # type: ignore[assignment]
        session.committee = SimpleNamespace(epoch=epoch)  # type: ignore[assignment]
        tick = (began_ms - NETWORK.genesis_time_ms) // NETWORK.tick_ms
        session.start = SimpleNamespace(tick=tick)  # type: ignore[assignment]
        return session._never_voted()

    assert not never_voted(1, at_ms + 60_000), "its marker came with the keys"
    assert not never_voted(2, at_ms - 60_000), "it began before the backup was restored"
    assert never_voted(3, at_ms + 60_000)


def test_a_home_made_of_a_backup_can_be_saved_and_restored_again(
    home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(CLOCK, "unix", lambda: 100.0)
    save(home, home / "keeper.tar.gz")
    restore(home / "keeper.tar.gz", tmp_path / "second")
    old = tmp_path / "old.tar.gz"
    with tarfile.open(old, "w:gz") as archive:  # older releases packed the marker too
        archive.add(tmp_path / "second" / "keeper.toml", "keeper.toml")
        archive.add(tmp_path / "second" / "keys" / "restored", "keys/restored")
    monkeypatch.setattr(CLOCK, "unix", lambda: 200.0)
    save(tmp_path / "second", tmp_path / "new.tar.gz")
    for number, file in enumerate((old, tmp_path / "new.tar.gz")):
        third = tmp_path / f"third{number}"
        restore(file, third)
        assert (third / "keys" / "restored").read_text() == "200\n"
    save(home, home / "next.tar.gz")
    assert "keeper.tar.gz" not in names_in(home / "next.tar.gz")


def test_an_interruption_leaves_no_partial_backup_or_home(
    home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "keeper.tar.gz"
    Store(home / "keeper.db").close()

    def full(*_: object) -> None:
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(backup, "_copy_database", full)
        with pytest.raises(ConfigError, match=r"cannot write the backup: .*No space"):
            save(home, file)
    assert not file.exists()
    save(home, file)
    monkeypatch.setattr(tarfile.TarFile, "extractfile", full)
    with pytest.raises(ConfigError, match="No space"):
        restore(file, tmp_path / "new")
    assert not (tmp_path / "new").exists()


def test_a_damaged_backup_creates_no_home(home: Path, tmp_path: Path) -> None:
    save(home, tmp_path / "file")
    intact = (tmp_path / "file").read_bytes()
    for at in range(len(intact) // 4, len(intact), 7):
        raw = bytearray(intact)
        raw[at] ^= 0xFF
        (tmp_path / "file").write_bytes(raw)
        with pytest.raises((ConfigError, KeyFileError), match="cannot read"):
            restore(tmp_path / "file", tmp_path / "new")
        assert not (tmp_path / "new").exists()


def test_a_backup_that_was_cut_between_two_chunks_creates_no_home(home, tmp_path):
    model = Random(1).randbytes(300_000)
    (home / "network.json").write_bytes(model)
    save(home, tmp_path / "file")
    restore(tmp_path / "file", tmp_path / "whole")
    assert (tmp_path / "whole/network.json").read_bytes() == model
    intact = (tmp_path / "file").read_bytes()
    key_file = (home / "keys/operator.key").read_bytes()
    first_chunk = intact.index(key_file) + len(key_file) + 80 + 24
    for end in range(first_chunk, len(intact), 65_536 + 17):
        (tmp_path / "file").write_bytes(intact[:end])
        with pytest.raises(ConfigError, match="damaged or incomplete"):
            restore(tmp_path / "file", tmp_path / "new")


def test_a_backup_needs_no_password_and_shows_no_secret_without_it(home, tmp_path, monkeypatch):
    monkeypatch.delenv("KEEPER_PASSWORD", raising=False)
    (home / "password").unlink()
    (home / "keeper.toml").write_text(FILE.replace(':1"]', ':1/rpc-key"]'))
    save(home, tmp_path / "file")
    assert b"rpc-key" not in (tmp_path / "file").read_bytes()
    assert not tarfile.is_tarfile(tmp_path / "file")
    with pytest.raises(KeyFileError, match="password is wrong"):
        restore(tmp_path / "file", tmp_path / "new", "another")
    assert not (tmp_path / "new").exists()
    restore(tmp_path / "file", tmp_path / "new")
    assert "rpc-key" in (tmp_path / "new/keeper.toml").read_text()


@pytest.mark.parametrize("stored", ["none", "of another operator key", "changed"])
def test_a_backup_is_never_encrypted_to_a_key_that_nobody_has(home, tmp_path, stored):
    public = home / PUBLIC_KEY_FILE
    if stored == "none":
        public.unlink()
    elif stored == "changed":
        public.write_bytes(bytes(4) + public.read_bytes()[4:])
    else:
        for path in (home / "keys").glob("*.key"):
            path.unlink()
        keys.create(home / "keys", "secret", TEST_KDF_COST)
    save(home, tmp_path / "file")
    restore(tmp_path / "file", tmp_path / "new")
    assert keys.load(tmp_path / "new/keys", "secret") == keys.load(home / "keys", "secret")


def test_a_restored_member_signs_for_new_coins_only(home: Path, tmp_path: Path) -> None:
    """The backup may be older than the last payment that it signed."""

    def may(home: Path, coin: bytes) -> bool:
        with closing(Store(home / "keeper.db")) as store:
            (may,) = BitcoinLock(store, home / "keys").acquire(
                [Claim(b"leaf" + coin, (coin,), b"payout")], [b"old", coin]
            )
        return may

    assert may(home, b"first")
    save(home, tmp_path / "file")
    restore(tmp_path / "file", tmp_path / "new")
    assert not may(tmp_path / "new", b"old")
    assert may(tmp_path / "new", b"new")


def test_another_archive_is_refused_and_writes_nothing(tmp_path: Path) -> None:
    for name in ("notes.txt", "../keeper.toml", "keys/deep/er"):
        file = tmp_path / f"{abs(hash(name))}.tar.gz"
        with tarfile.open(file, "w:gz") as archive:
            for note in ("keeper.toml", name)[name == "notes.txt" :]:
                archive.addfile(tarfile.TarInfo(note))
        with pytest.raises(ConfigError, match="not a keeper backup"):
            restore(file, tmp_path / "home")
        assert not (tmp_path / "home").exists()
    (tmp_path / "text").write_text("x")
    with pytest.raises(ConfigError, match="cannot read"):
        restore(tmp_path / "text", tmp_path / "home")


def test_a_backup_packs_known_files_only_and_names_the_others(home, tmp_path):
    (home / "keeper.toml").write_text(FILE.replace('password_file = "password"\n', ""))
    for name in ("password~", ".env", "keys/password.txt", "keys/share-1.key", "keeper.log"):
        (home / name).write_text("secret")
    save(home, tmp_path / "file")
    assert names_in(tmp_path / "file") == {"keeper.toml", "keys/share-1.key", *KEY_FILES}
    assert not_backed_up(home) == [".env", "password", "password~", "records", "keys/password.txt"]


@pytest.mark.parametrize(
    ("name", "content", "why"),
    [
        ("keeper.db", bytes(4_096), "keeper.db is not an SQLite database"),
        ("keeper.db", b"SQLite format 3\0" + bytes(4_096), "keeper.db is damaged"),
        ("network.json", bytes(2_000), "network.json is larger than"),
        ("guard.db", bytes(20_000), "it holds more than"),
        ("x" * 100_000, b"", "a header or trailer of more than 64 KiB"),
        ("/absolute", b"", "not a keeper backup"),
        ("policy-versions/a/../../../outside", b"", "not a keeper backup"),
        ("policy-versions/" + "a/" * 1_500 + "b", b"", "nested more than 64 deep"),
    ],
    ids=range(8),
)
def test_a_refused_restore_leaves_a_new_volume_as_it_was(tmp_path, monkeypatch, name, content, why):
    monkeypatch.setattr(backup, "MAX_FILE_BYTES", 1_000)
    monkeypatch.setattr(backup, "MAX_TOTAL_BYTES", 10_000)
    with tarfile.open(tmp_path / "file", "w:gz") as archive:
        archive.addfile(tarfile.TarInfo("keeper.toml"))
        member = tarfile.TarInfo(name)
        member.size = len(content)
        archive.addfile(member, BytesIO(content))
    (tmp_path / "volume/lost+found").mkdir(parents=True)
    for home in ("volume", "volume/deep/home"):
        with pytest.raises(ConfigError, match=why):
            restore(tmp_path / "file", tmp_path / home)
        assert [path.name for path in (tmp_path / "volume").iterdir()] == ["lost+found"]


def test_a_restored_keeper_keeps_its_checked_code_its_pause_and_published_orders(home, tmp_path):
    source = tmp_path / "mine.py"
    source.write_text("import helpers.rates")
    (tmp_path / "helpers").mkdir()
    (tmp_path / "helpers/rates.py").write_text("RATE = 1")
    spec, versions = PolicySpec("mine", f"{source}:Mine"), VersionStore(home)
    checked = msgspec.structs.replace(versions.copy("mine", spec.target), checked=True)
    versions.deploy("routing", checked)
    versions.pause_file("routing").touch()
    versions.write("routing.request", {})
    (versions.folder / "link").symlink_to(home / "password")
    Store(home / "published.db").close()
    source.write_text("edited = True")
    save(home, tmp_path / "file")
    restore(tmp_path / "file", tmp_path / "new")
    restored = VersionStore(tmp_path / "new")
    assert restored.version_to_run("routing", spec, sends=True) == checked
    names = {path.name for path in restored.folder.iterdir()}
    assert names == {checked.hash, "routing.json", "routing.paused"}
    assert (tmp_path / "new/published.db").exists()
    assert not_backed_up(home) == ["password", "records"]


def test_a_backup_has_the_peers_addresses(home: Path, tmp_path: Path) -> None:
    records = [make_record(bytes(32), peer_id_of(bytes(32)), 1, ("/ip4/127.0.0.1/tcp/1",))]
    with closing(Store(home / "keeper.db")) as store:
        StoredAddresses(store).save(records)
        save(home, tmp_path / "backup")
    restore(tmp_path / "backup", tmp_path / "new")
    with closing(Store(tmp_path / "new" / "keeper.db")) as store:
        assert StoredAddresses(store).load() == records


@pytest.mark.parametrize("has_state", [True, False])
def test_both_homes_know_the_records_of_a_backup_with_an_agreed_state(home, tmp_path, has_state):
    (home / "keys" / "recovery-2.bin").write_bytes(b"record")
    with closing(Store(home / "keeper.db")) as store:
        BackupState(store)
    with closing(sqlite3.connect(home / "keeper.db")) as database, database:
        rows = [(2, 9, b"block", b"certificate", b"state")] * has_state
        database.executemany("INSERT INTO backup_state VALUES (?, ?, ?, ?, ?)", rows)
    assert not is_backed_up(home / "keys", b"record")
    save(home, tmp_path / "keeper.tar.gz")
    restore(tmp_path / "keeper.tar.gz", tmp_path / "new")
    for folder in (home / "keys", tmp_path / "new" / "keys"):
        assert is_backed_up(folder, b"record") is has_state
        assert not is_backed_up(folder, b"a later record")
