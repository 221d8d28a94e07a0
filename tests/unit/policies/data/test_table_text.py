"""A table's header and numbers read the same in every encoding in which people save it."""

from itertools import product

import pytest

from policies.data.table_reader import table_text

UNICODE = ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32")
HEADERS = (
    "t,c\n",
    "Datum;Eröffnung;Währung\n",
    "#### ---- ####\nGebühr (€)\n",
    '"Date","Clôture"\n',
)
ROWS = ("1;2\n", "2025-01-01;3’000,5;ETH\n" * 200, "2025-01-01;£3\xa0000,5;ETH\n" * 3)


@pytest.mark.parametrize("encoding", [*UNICODE, "cp1252"])
def test_a_western_table_keeps_every_character(encoding):
    for header, rows in product(HEADERS, ROWS):
        assert table_text((header + rows).encode(encoding)) == header + rows


@pytest.mark.parametrize(
    ("title", "encoding"),
    [
        ("Котировки за день", "cp1251"),
        ("価格、終値", "cp932"),
        ("每日价格", "gbk"),
        ("Kurs dzienny zł ść", "cp1250"),
        ("Kurse der Börse", "cp850"),
    ],
)
def test_a_title_in_another_code_page_leaves_the_table_readable(title, encoding):
    for table in ("time,close\n1,2\n", "time,close\n1,20\n"):
        assert table_text(f"{title}\n{table}".encode(encoding)).endswith(f"\n{table}")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
def test_a_byte_order_mark_decides_and_is_dropped(encoding):
    text = "€;価格\n1;2\n"
    assert table_text(f"\ufeff{text}".encode(encoding)) == text


@pytest.mark.parametrize("encoding", ["utf-8", "cp1252"])
def test_an_accent_in_the_last_of_many_rows_is_kept(encoding):
    text = "account,amount\n" + "Ann,1\n" * 200_000 + "Zoë,2\n"
    assert table_text(text.encode(encoding)) == text


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
@pytest.mark.parametrize("first", ["N°", "€", "a€", "abc€", "É"])
def test_the_first_cell_does_not_change_the_encoding(first, encoding):
    text = f"{first},account,amount\n1,Zoë,6000\n"
    assert table_text(text.encode(encoding)) == text


@pytest.mark.parametrize("encoding", UNICODE)
def test_an_empty_file_is_empty_text_without_a_warning(encoding, caplog):
    assert table_text("".encode(encoding)) == ""
    assert not caplog.records


def test_a_binary_file_is_refused():
    with pytest.raises(ValueError, match="not a text file"):
        table_text(b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR")
