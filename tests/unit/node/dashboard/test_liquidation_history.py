"""The node's records explain why an account was or was not liquidated at a given time."""

from pathlib import Path

import pytest

from keeper.node.dashboard.liquidation_history import liquidations_at
from policies.api import Account, MarketView, Task
from policies.records.folder import RecordFolder
from policies.records.format import ORDERS, Awarded, Sealed, Viewed

ILL, WON = b"\1" * 32, b"\2" * 32
TASK = Task(WON, ILL, 10, b"v" * 20, b"m" * 32, 5, (), 0)


def written(folder: Path, max_bytes: int = 1 << 20) -> Path:
    """Write one minute: quiet, then a task and its award, then quiet again."""
    record = RecordFolder(folder, {}, max_bytes)
    for view in range(1, 61):
        if view == 30:
            accounts = (Account(ILL, 1, 1, 1, 1, 930_000),)
            record.append(Viewed(MarketView(view, 30_000, 0, accounts, tasks=(TASK,))))
            record.append(Awarded(view, WON, (b"k" * 20,), 9_000_000))
            record.append(Awarded(view, b"o" * 32, (b"k" * 20,), 5, ORDERS))  # no liquidation
        record.append(Sealed(view, view * 1000, b"", b"", b""))
    record.close()
    return folder


@pytest.mark.parametrize("max_bytes", [1 << 20, 100], ids=["one file", "many files"])
def test_a_time_shows_the_last_record_before_it(tmp_path: Path, max_bytes: int) -> None:
    folder = written(tmp_path, max_bytes)
    quiet = liquidations_at(folder, 20_000)
    assert (quiet["answer"], quiet["positions"]) == (
        "Nothing could be liquidated: no account was below its limit."
        " 0 awards in the minute before.", []
    )  # fmt: skip
    busy = liquidations_at(folder, 31_000)
    assert busy["answer"].startswith("1 position could be liquidated")
    assert busy["positions"] == [{"account": "0x" + "01" * 32, "chain": 10, "health": "0.93"}]
    assert [award["price_uusd"] for award in busy["awards"]] == [9_000_000]
    after = liquidations_at(folder, 55_000)
    assert after["answer"].endswith("1 award in the minute before.")


def test_a_gap_in_the_records_is_not_shown_as_quiet(tmp_path: Path) -> None:
    for folder, at_ms in ((tmp_path / "none", 5), (written(tmp_path), 500_000)):
        assert liquidations_at(folder, at_ms) == {
            "answer": "This keeper has no record of that time."
        }
