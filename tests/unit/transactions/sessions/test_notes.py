"""Several writers share one file of pending transactions, in any folder."""

from concurrent.futures import ThreadPoolExecutor

from keeper.devnet import control
from keeper.transactions.sessions.notes import PendingTransactions


def test_a_note_is_written_in_the_folder_of_a_running_devnet(tmp_path):
    notes = PendingTransactions(tmp_path / "mine.under-way.json")
    with ThreadPoolExecutor(1) as pool, control.running(tmp_path):
        pool.submit(notes.put, "call", b"raw").result(timeout=120)
    assert notes.find("call") == [b"raw"]


def test_concurrent_writers_lose_no_note_and_leave_no_lock(tmp_path):
    notes = PendingTransactions(path := tmp_path / "under-way.json")
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda n: notes.put(f"call-{n}", bytes([n])), range(64)))
    assert [notes.find(f"call-{n}") for n in range(64)] == [[bytes([n])] for n in range(64)]
    assert list(tmp_path.iterdir()) == [path]
