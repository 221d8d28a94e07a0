"""Every reader accepts a damaged file or refuses it with its documented error."""

import pytest

from tests.support.parsers import READERS, Reader

DAMAGED = (b"\xff\xfe\x00", b"[]", b"null", b"[" * 5_000, b"a = " + b"[" * 5_000, b"9" * 5_000)


@pytest.mark.parametrize("name", READERS)
def test_a_damaged_file_is_refused_with_the_documented_error(tmp_path, name):
    reader = READERS[name]
    for data in DAMAGED:
        (tmp_path / "keeper.toml").write_bytes(data)
        with pytest.raises(reader.refusals):
            reader.read(tmp_path / "keeper.toml")


def test_the_fuzzer_sees_any_other_exception(tmp_path):
    with pytest.raises(ZeroDivisionError):
        Reader(lambda path: 1 // len(path.read_bytes()), (ValueError,)).feed(b"", tmp_path)
