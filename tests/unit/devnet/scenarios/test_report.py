"""The report names the cause of every transaction beyond one per task."""

from keeper.contracts import selector
from keeper.contracts.records.awards import EXECUTED_TOPIC
from keeper.devnet.results import ChainFacts, ChainLog
from keeper.devnet.scenarios.report import UNEXPLAINED, extra_transactions
from tests.support.clearing_model import NETWORK, B


def test_a_revert_is_explained_only_by_the_end_of_its_own_task():
    spec, task = NETWORK.chain(B), b"\7" * 32
    done = ChainLog(spec.contract("Awards"), (EXECUTED_TOPIC, task), b"", 5, "0xa")
    reverted = [("0xb", 6, b"call" + task), ("0xc", 6, bytes(36))]
    reverted.append(("0xd", 5, selector("Awards", "void") + task))
    facts = ChainFacts(spec, [done], reverted=reverted)
    assert extra_transactions(facts) == [
        "0xb: reverted in block 6; its task had been executed by 0xa in block 5",
        f"0xc: reverted in block 6; {UNEXPLAINED}",
        "0xd: a void reverted in block 5; its task had been executed by 0xa in block 5",
    ]
