"""The report names the cause of every transaction beyond one per task."""

from types import SimpleNamespace

import pytest

from keeper.contracts import selector
from keeper.contracts.records.awards import EXECUTED_TOPIC
from keeper.contracts.records.perps import DUE_TOPIC, FILLED_TOPIC
from keeper.devnet.results import LEAF_USED_TOPIC, ChainFacts, ChainLog
from keeper.devnet.scenarios.report import (
    UNEXPLAINED,
    RunRecord,
    extra_transactions,
    orders_ended,
    shock_to_award,
    shock_to_claim,
    tick_to_final,
)
from tests.support.models.clearing import NETWORK, B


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


def test_a_transfer_before_the_liquidation_does_not_count_as_its_payment():
    spec, account = NETWORK.chain(B), b"\1" * 32
    logs = [
        ChainLog(spec.contract("Vault"), (LEAF_USED_TOPIC, b"fee"), b"", 1, "0xa"),
        ChainLog(spec.contract("Awards"), (EXECUTED_TOPIC, b"task", account), b"", 2, "0xb"),
        ChainLog(spec.contract("Vault"), (LEAF_USED_TOPIC, b"loss"), b"", 3, "0xc"),
    ]
    views = [
        SimpleNamespace(
            final_ms=final_ms,
            decisions=[SimpleNamespace(kind="Transfer", leaf=leaf, fields=(account,))],
        )
        for final_ms, leaf in ((101_000, b"fee"), (187_000, b"loss"))
    ]
    facts = {B: ChainFacts(spec, logs, times={1: 102, 2: 183, 3: 190})}
    assert shock_to_claim(facts, views, RunRecord(100, frozenset({account}), 0, (0, 0))) == [90]


@pytest.mark.parametrize(
    ("filled_s", "size", "quoted"), [(190, 5, 1), (190, -5, 1), (191, 5, 0), (110, 0, 0)]
)
def test_only_a_trade_before_the_quotes_expire_counts_as_quoted(filled_s, size, quoted):
    spec, account = NETWORK.chain(B), b"\1" * 32

    def log(topic, block, *words):
        data = b"".join(word.to_bytes(32, signed=True) for word in words)
        return ChainLog(spec.contract("Perps"), (topic, account), data, block, "0xa")

    logs = [log(DUE_TOPIC, 1, 7, 190 << 122), log(FILLED_TOPIC, 2, 7, 0, size, 0, 0)]
    facts = ChainFacts(spec, logs, times={1: 100, 2: filled_s})
    assert orders_ended(facts) == {"quoted": quoted, "other": 1 - quoted}


def test_the_time_to_finality_leaves_out_the_downtime_of_a_restarted_member():
    header = SimpleNamespace(view=7, tick=9)
    tick_ms = NETWORK.genesis_time_ms + 9 * NETWORK.tick_ms
    stores = [
        SimpleNamespace(views=[SimpleNamespace(header=header, final_ms=tick_ms + delay_ms)])
        for delay_ms in (90, 17_800, 70, 80)
    ]
    assert tick_to_final(NETWORK, stores) == [90]


def test_an_award_counts_from_its_first_seal_at_any_keeper():
    award = SimpleNamespace(kind="Award", leaf=b"award")
    stores = [
        SimpleNamespace(views=[SimpleNamespace(decisions=[award], sealed_ms=sealed_ms)])
        for sealed_ms in (None, 102_500, 109_000)
    ]
    assert shock_to_award(stores, RunRecord(100, frozenset(), 1, (0, 0))) == [2.5]
