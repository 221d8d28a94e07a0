"""Tables keep addresses, hashes and paths whole at every width."""

import pytest

from keeper.cli.common.output import format_expiry, print_rows, print_table
from keeper.snapshot.clock import NEVER

ADDRESS, HASH = "0x" + "ab" * 20, "0x" + "cd" * 32
WHY = "the health factor is 1.180, below the trigger 1.250, so the guard repays from local funds"


@pytest.mark.parametrize("columns", ["40", "80", "120", "150", None])
def test_no_identifier_is_cut_or_wrapped(columns, monkeypatch, capsys):
    monkeypatch.delenv("COLUMNS", raising=False)
    if columns:
        monkeypatch.setenv("COLUMNS", columns)
    path = "/a/long-path" * 10
    print_table(("account", "why", "transaction"), [(ADDRESS, WHY, HASH)] * 2, f"Wrote {path}")
    print_rows("Roots", [("the state's root", HASH), ("file", path)])
    words = capsys.readouterr().out.split()
    assert [words.count(word) for word in (ADDRESS, HASH, path)] == [2, 3, 2]


def test_a_table_that_is_too_wide_becomes_blocks(monkeypatch, capsys):
    monkeypatch.setenv("COLUMNS", "80")
    print_table(("account", "transaction hash"), [(ADDRESS, HASH), (ADDRESS, "none")], "Rescues")
    assert capsys.readouterr().out.splitlines() == [
        "Rescues",
        f" account           {ADDRESS}",
        " transaction hash",
        f"   {HASH}",
        "",
        f" account           {ADDRESS}",
        " transaction hash  none",
    ]


def test_text_wraps_so_that_an_address_fits(monkeypatch, capsys):
    monkeypatch.setenv("COLUMNS", "80")
    print_table(("account", "why"), [(ADDRESS, WHY)])
    lines = capsys.readouterr().out.splitlines()
    assert lines[3] == f"│ {ADDRESS} │ the health factor is 1.180,     │"
    assert {len(line) for line in lines} == {80}


def test_a_block_omits_empty_fields_and_keeps_a_zero(monkeypatch, capsys):
    monkeypatch.setenv("COLUMNS", "80")
    print_table(("amount", "transaction", "error"), [(0, HASH, ""), (1, "", "no gas")])
    assert capsys.readouterr().out.splitlines() == [
        " amount       0",
        f" transaction  {HASH}",
        "",
        " amount  1",
        " error   no gas",
    ]


def test_an_expiry_is_a_block_a_date_or_never():
    texts = [format_expiry(expiry) for expiry in (7, 2 * 10**9, NEVER, 2**64 - 1)]
    assert texts == ["block 7", "2033-05-18 03:33:20+00:00", "never", "never"]
