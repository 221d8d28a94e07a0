"""`keeper tx` over a ledger with one task of each kind."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest
from typer.testing import CliRunner

from keeper.chain.port import BlockRef, Receipt
from keeper.cli.main import app
from keeper.common.errors import ConfigError
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.common.units import BlockNumber, ChainId, Wei
from keeper.settings import config, template
from keeper.transactions.fees import FeeOffer
from keeper.transactions.ledger import (
    Attempt,
    NewTask,
    SignedTransaction,
    StateChange,
    TransactionLedger,
)
from keeper.transactions.request import SenderRole, TaskState, TransactionRequest

CHAIN = ChainId(7)
Run = Callable[..., str]


def key(number: int) -> bytes:
    return bytes([number]) * 32


def plan(number: int) -> TransactionRequest:
    reason = f"reason {number}"
    return TransactionRequest(
        key(number),
        CHAIN,
        SenderRole.URGENT,
        bytes(20),
        b"",
        BlockNumber(9),
        Wei(10**15),
        0,
        reason,
    )


@pytest.fixture
def run(tmp_path: Path) -> Run:
    text = template.render(
        mode="live",
        password_file="",
        p2p_port=4001,
        bootstrap=(),
        http_port=9640,
        endpoints={CHAIN: ("http://127.0.0.1:1",)},
    )
    (tmp_path / "keeper.toml").write_text(text)
    settings = config.load(tmp_path)
    store = Store(settings.store_file)
    ledger = TransactionLedger(store)
    attempt = Attempt(b"\xaa" * 32, b"raw", FeeOffer(Wei(1), Wei(2)), 21_000, 5)
    receipt = Receipt(
        attempt.hash, BlockRef(CHAIN, BlockNumber(6), b"\xbb" * 32), True, 21_000, Wei(10**9), ()
    )
    ledger.apply([NewTask(plan(n)) for n in (1, 2, 3)], 1_700_000_000)
    ledger.apply(
        [
            SignedTransaction(key(1), bytes(20), 0, attempt),
            StateChange(key(1), TaskState.SENT),
            StateChange(key(1), TaskState.MINED, receipt=receipt),
            StateChange(key(1), TaskState.FINAL, receipt=receipt),
            StateChange(key(2), TaskState.DROPPED, Reason.OVER_CAP),
        ],
        1_700_000_001,
    )
    store.close()

    def invoke(*arguments: str) -> str:
        result = CliRunner().invoke(app, ["tx", *arguments, "--home", str(tmp_path)])
        if result.exception is not None and not isinstance(result.exception, SystemExit):
            raise result.exception
        return result.output

    return invoke


def test_list_shows_status_reason_and_fee(run: Run) -> None:
    rows = json.loads(run("list", "--json"))
    assert [(row["status"], row["reason"]) for row in rows] == [
        ("planned", None),
        ("dropped", "over_cap"),
        ("succeeded", None),
    ]
    assert rows[2]["fee_wei"] == 21_000 * 10**9
    assert len(json.loads(run("list", "--json", "--state", "dropped"))) == 1
    assert len(json.loads(run("list", "--json", "--limit", "1"))) == 1
    assert "succeeded" in run("list")


def test_show_finds_by_task_and_by_transaction(run: Run) -> None:
    for name in ("0x0101", "aaaa"):
        shown = json.loads(run("show", name, "--json"))
        assert shown["task"] == "0x" + "01" * 32
        assert [attempt["hash"] for attempt in shown["attempts"]] == ["0x" + "aa" * 32]
    assert "the request" in run("show", "01")
    with pytest.raises(ConfigError, match="no request starts"):
        run("show", "ff")
    with pytest.raises(ConfigError, match="not hexadecimal"):
        run("show", "task")


def test_explain_gives_advice_for_each_status(run: Run) -> None:
    text = run("explain", "01")
    for expected in ("reason 1", "planned", "signed", "sent", "mined", "final", "It succeeded."):
        assert expected in text
    assert "more than the task allows" in run("explain", "02")
    assert "still open" in json.loads(run("explain", "03", "--json"))["advice"]
