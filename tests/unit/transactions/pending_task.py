"""A task whose first transaction is pending, and what the chain says about it."""

from keeper.chain.port import Fees
from keeper.transactions import lifecycle
from keeper.transactions.fees import FeeOffer
from keeper.transactions.ledger import Attempt, LedgerTask
from keeper.transactions.request import (
    SenderRole,
    Status,
    TaskOutcome,
    TaskState,
    TransactionRequest,
)
from tests.support.protocols.stub_lenders import CHAIN, GWEI, KEEPER, START_S

NONCE, SENT_AT, DEADLINE = 5, 100, START_S + 60
REQUEST = TransactionRequest(b"task", CHAIN, SenderRole.URGENT, bytes(20), b"", DEADLINE, 10**17)
FIRST = Attempt(b"first", b"raw", FeeOffer(GWEI, 3 * GWEI), 50_000, SENT_AT)
TASK = LedgerTask(
    REQUEST, TaskState.SENT, KEEPER, NONCE, (FIRST,), TaskOutcome(b"", Status.RECORDED)
)
FACTS = lifecycle.ChainObservation(
    SENT_AT, START_S, 0, NONCE, 0, None, True, Fees(GWEI, GWEI), 12_000
)
