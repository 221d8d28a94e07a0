"""A record is whole, chained, versioned, and survives a crash."""

from pathlib import Path

import msgspec
import pytest

from policies.api import MarketView, PastAuction, Task, Term, Wide
from policies.records.folder import RecordFolder
from policies.records.format import (
    Decided,
    Entry,
    ReceiptEntry,
    RecordedBid,
    RecordedMarket,
    RecordError,
    RecordReader,
    RecordWriter,
    StartingBook,
    Viewed,
    entries_in,
    state_hash,
    views_of,
)
from tests.support.policies.views import market_view

ENTRIES: list[Entry] = [
    Viewed(market_view(1, accounts=2)),
    Decided(1, "liquidation", "liquidation", (), state_hash(b"")),
    RecordedBid(1, b"t" * 32, 5),
    RecordedMarket(1000, ((b"ETH", 2 * 10**11),)),
    ReceiptEntry(b"t" * 32, "liquidate", 1, b"h" * 32, 1, 324_494, 10**9, 100, 99),
]


def written(path: Path) -> Path:
    with RecordWriter(path, {"network": "test"}) as record:
        for entry in ENTRIES:
            record.append(entry)
    return path


def test_a_record_round_trips(tmp_path: Path) -> None:
    reader = RecordReader(written(tmp_path / "a.fkrec"))
    assert list(reader) == ENTRIES
    assert reader.head == {"network": "test"}
    assert not reader.torn
    assert list(views_of(tmp_path / "a.fkrec")) == [market_view(1, accounts=2)]


def test_later_fields_are_omitted_at_their_defaults(tmp_path: Path) -> None:
    basic_term = Term(b"ETH", 50_000, 825_000)
    variants = [
        (basic_term, {}),
        (Term(b"ETH", 50_000, 825_000, room=Wide(0)), {}),
        (Term(b"ETH", 50_000, 825_000, fee_ppm=1), {"loan": Wide(7)}),
        (basic_term, {"loan_ppm": 9}),
    ]
    tasks = tuple(
        Task(b"t", b"a", 1, b"v", b"m", Wide(5), (term,), 0, **more) for term, more in variants
    )
    books = [StartingBook(MarketView(1, 1, 1, tasks=(task,))) for task in tasks]
    with RecordWriter(tmp_path / "a.fkrec") as record:
        for book in books:
            record.append(book)
    assert list(RecordReader(tmp_path / "a.fkrec")) == books
    rows = [
        msgspec.msgpack.decode(body)["view"][8][0] for body in RecordReader(record.path).bodies()
    ]
    assert [(len(row), len(row[6][0])) for row in rows] == [(13, 3), (13, 6), (14, 4), (15, 3)]


def test_appending_goes_on_where_it_stopped(tmp_path: Path) -> None:
    path = written(tmp_path / "a.fkrec")
    with RecordWriter(path) as record:
        record.append(ENTRIES[2])
    assert list(RecordReader(path)) == [*ENTRIES, ENTRIES[2]]


def test_a_torn_end_is_cut_at_every_byte(tmp_path: Path) -> None:
    content = written(tmp_path / "a.fkrec").read_bytes()
    reader = RecordReader(tmp_path / "a.fkrec")
    ends = [reader.end, *(reader.end for _ in reader.bodies())]
    for cut in range(ends[-2] + 1, len(content)):
        torn = tmp_path / "torn.fkrec"
        torn.write_bytes(content[:cut])
        found = RecordReader(torn)
        assert list(found) == ENTRIES[:-1]
        assert found.torn
    with RecordWriter(tmp_path / "torn.fkrec") as record:
        record.append(ENTRIES[-1])
    assert (tmp_path / "torn.fkrec").read_bytes() == content


def test_every_changed_byte_is_noticed(tmp_path: Path) -> None:
    content = written(tmp_path / "a.fkrec").read_bytes()
    for place in range(0, len(content), 7):
        bent = bytearray(content)
        bent[place] ^= 1
        (tmp_path / "bent.fkrec").write_bytes(bytes(bent))
        with pytest.raises(RecordError):
            list(RecordReader(tmp_path / "bent.fkrec"))


def test_a_folder_of_records_rolls_over_and_drops_the_oldest(tmp_path: Path) -> None:
    folder = RecordFolder(tmp_path / "records", {"keeper": "test"}, max_bytes=300, keep=3)
    for number in range(40):
        folder.append(RecordedBid(number, b"t" * 32, number))
    folder.close()
    files = folder.files()
    assert len(files) == 3
    views = [
        entry.view
        for file in files
        for entry in RecordReader(file)
        if isinstance(entry, RecordedBid)
    ]
    assert views == list(range(views[0], 40))
    again = RecordFolder(tmp_path / "records", {"keeper": "test"}, max_bytes=300, keep=3)
    again.append(RecordedBid(40, b"t" * 32, 40))
    again.close()
    assert [x.view for x in RecordReader(again.files()[-1]) if isinstance(x, RecordedBid)][-1] == 40


def test_a_long_file_of_an_earlier_release_counts_by_its_length(tmp_path: Path) -> None:
    def write(count: int, **limits: int) -> RecordFolder:
        folder = RecordFolder(tmp_path, {}, **limits)
        for number in range(count):
            folder.append(RecordedBid(number, b"t" * 32, number))
        folder.close()
        return folder

    (long,) = write(40).files()
    assert 5 <= long.stat().st_size // 300 <= 12
    assert long in write(1, max_bytes=300, keep=20).files()
    assert long not in write(40, max_bytes=300, keep=5).files()
    assert len(write(1, max_bytes=300, keep=5).files()) == 5


def test_another_version_is_refused(tmp_path: Path) -> None:
    content = bytearray(written(tmp_path / "a.fkrec").read_bytes())
    content[9] = 2
    (tmp_path / "b.fkrec").write_bytes(bytes(content))
    with pytest.raises(RecordError, match="version 2"):
        RecordReader(tmp_path / "b.fkrec")
    (tmp_path / "c.fkrec").write_bytes(b"hello")
    with pytest.raises(RecordError, match="not a record"):
        RecordReader(tmp_path / "c.fkrec")


def test_past_auctions_are_stored_once_and_read_back_from_a_home(tmp_path: Path) -> None:
    past = tuple(PastAuction(b"task %d;" % number, number, 9, 5, won=True) for number in range(8))
    windows = past[:2], past[:2], past[1:4], (), past[2:5], past[7:]
    entries = [Viewed(MarketView(1, 0, 0, auctions=window)) for window in windows]
    path = tmp_path / "records" / "record-000001.fkrec"
    path.parent.mkdir()
    for _ in range(2):
        with RecordWriter(path) as record:
            for entry in entries:
                record.append(entry)
    assert list(entries_in(tmp_path)) == 2 * entries
    assert path.read_bytes().count(b"task 1;") == 2
