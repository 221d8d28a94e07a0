"""The ledger keeps the gas of successful receipts, also across a restart."""

import time
from contextlib import closing
from types import SimpleNamespace

import pytest

from keeper.chain.gas_estimates import CallKind
from keeper.chain.port import Receipt
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.transactions.fees import FeeOffer
from keeper.transactions.gas_history import RECENT
from keeper.transactions.ledger import (
    Attempt,
    NewTask,
    SignedTransaction,
    StateChange,
    TransactionLedger,
    stored_gas_estimates,
)
from keeper.transactions.request import SenderRole, TaskState, TransactionRequest

KIND, LIMIT = CallKind.AWARD, 1_000_000
ASSUMED = KIND.assumed(amsterdam=False)


def mine(ledger, nonce, gas_used, *, succeeded=True, reason=None, state=TaskState.MINED, data=0):
    """Store a task and its receipt, and return the task's key."""
    key = bytes([nonce])
    request = TransactionRequest(key, 1, SenderRole.URGENT, bytes(20), b"", 10**10, 1)
    block = SimpleNamespace(number=1, hash=b"h")
    receipt = Receipt(key, block, succeeded, gas_used, 1, (), data_gas=data)
    changes = [
        NewTask(request, ledger.gas.label(1, KIND, b"", b"")),
        SignedTransaction(key, bytes(20), nonce, Attempt(key, b"", FeeOffer(1, 1), LIMIT, 1)),
        StateChange(key, state, reason, receipt=receipt),
    ]
    ledger.apply(changes, int(time.time()))
    return key


def test_arbitrums_gas_for_data_does_not_raise_later_estimates():
    ledger = TransactionLedger(Store(":memory:"))
    mine(ledger, 0, 900_000, data=730_000)
    assert ledger.gas.units(1, KIND) == 170_000


def test_an_outlier_is_replaced_by_later_receipts():
    store = Store(":memory:")
    ledger = TransactionLedger(store)
    mine(ledger, 0, 600_000)
    for nonce in range(1, RECENT + 1):
        assert ledger.gas.units(1, KIND) == 600_000
        mine(ledger, nonce, 170_000)
    assert ledger.gas.units(1, KIND) == 170_000
    assert store.read("SELECT COUNT(*) FROM tx_gas") == [(RECENT,)]


@pytest.mark.parametrize(
    "outcome",
    [{"succeeded": False}, {"reason": Reason.PAST_DEADLINE}, {"state": TaskState.SUPERSEDED}],
)
def test_a_revert_or_a_cancellation_does_not_count(outcome):
    ledger = TransactionLedger(Store(":memory:"))
    mine(ledger, 0, 21_000, **outcome)
    assert ledger.gas.units(1, KIND) == ASSUMED


def test_a_receipt_counts_up_to_the_gas_limit_and_until_a_reorg():
    ledger = TransactionLedger(Store(":memory:"))
    key = mine(ledger, 0, 10**12)
    assert ledger.gas.units(1, KIND) == LIMIT
    ledger.apply([StateChange(key, TaskState.SENT)], int(time.time()))
    assert ledger.gas.units(1, KIND) == ASSUMED


def test_a_restart_and_a_command_see_the_receipts(tmp_path):
    path = tmp_path / "keeper.db"
    assert stored_gas_estimates(path).units(1, KIND) == ASSUMED
    with closing(Store(path)) as store:
        mine(TransactionLedger(store), 0, 170_000)
    with closing(Store(path)) as store:
        assert TransactionLedger(store).gas.units(1, KIND) == 170_000
    assert stored_gas_estimates(path).units(1, KIND) == 170_000


def test_a_ledger_without_the_table_is_migrated():
    store = Store(":memory:")
    TransactionLedger(store)
    with store.durable() as rows:
        rows.execute("DROP TABLE tx_gas")
        rows.execute("UPDATE schema SET version = 2 WHERE name = 'execution'")
    ledger = TransactionLedger(store)
    mine(ledger, 0, 170_000)
    assert ledger.gas.units(1, KIND) == 170_000
