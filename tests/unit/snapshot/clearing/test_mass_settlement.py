"""After a crash, a view does not read all accounts or transfers again for each debtor."""

from unittest.mock import Mock

from keeper.contracts.records import ledger
from keeper.contracts.records.positions import LEDGER_STATE, unsettled
from keeper.contracts.records.vault import queued_leaves
from keeper.margin.cover import CHARGE_AFTER_S
from keeper.snapshot.clearing import transfer
from tests.support.models.clearing import (
    ETH,
    HOUSE,
    INSURANCE,
    UNIT,
    USD,
    A,
    B,
    ClearingEnv,
    fields,
    trader,
)

DEBTORS = [trader(number) for number in range(20)]


def crashed(chains=(B,), **options) -> ClearingEnv:
    """Return a network in which each debtor has lost 1,000 dollars at each of these venues."""
    env = ClearingEnv(**options)
    for chain in chains:
        for debtor in DEBTORS:
            env.chains[chain].set_position(debtor, ETH, UNIT, -3_000 * USD)
            env.close(debtor, chain=chain)
    return env


def after_netting(env: ClearingEnv) -> ledger.LossLedger:
    env.pass_views(env.parameters.clearing.netting_ticks)
    return ledger.decode(env.snapshot.state.rules[LEDGER_STATE])


def test_the_ledger_reads_a_queue_once_for_all_transfers_in_it(monkeypatch):
    env = crashed()
    env.deposit(INSURANCE, B, 100_000 * USD)
    before, chain = after_netting(env), env.chains[B]
    for decision in env.sealed:
        if decision.kind == "Transfer":
            payer, _, token, amount, _, _ = fields(decision)
            chain.use("Vault", decision.leaf)
            event = "Queued(bytes32,bytes32,address,uint256,uint64)"
            types = ["address", "uint256", "uint64"]
            chain.log("Vault", event, [decision.leaf, payer], types, token, amount, 2**40)
    monkeypatch.setattr(ledger, "queued_leaves", read := Mock(wraps=queued_leaves))
    after = before.advance({B: chain.table}, {}).advance({B: chain.table}, {})
    assert len(after.queued) == len(DEBTORS)
    assert read.call_count == 2


def test_a_write_off_reads_no_other_account_at_another_venue(monkeypatch):
    env = crashed((A, B))
    env.deposit(INSURANCE, B, 100_000 * USD)
    monkeypatch.setattr(transfer, "unsettled", read := Mock(wraps=unsettled))
    assert len(after_netting(env).pending) == 2 * len(DEBTORS)
    assert sum(len(call.args[3]) for call in read.call_args_list) <= 5 * len(DEBTORS)


def test_a_pool_that_holds_too_little_pays_equal_parts_over_several_nettings(monkeypatch):
    monkeypatch.setattr(transfer, "MAX_PER_VIEW", 4)
    env, winners = ClearingEnv(), [trader(number) for number in range(10)]
    env.deposit(HOUSE, B, 50_000 * USD)
    for winner in winners:
        env.chains[B].add_realised(winner, 10_000 * USD)
        env.chains[B].add_realised(HOUSE, -10_000 * USD)
    after_netting(env)
    env.pause(CHARGE_AFTER_S)
    for _ in range(5):
        after_netting(env)
    paid = [(fields(one)[1], fields(one)[3]) for one in env.sealed if one.kind == "Transfer"]
    assert sorted(paid) == sorted((winner, 5_000 * USD) for winner in winners)
