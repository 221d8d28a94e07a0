"""Small profits, such as fill fees, leave transfer slots for large results."""

from keeper.snapshot.clearing import transfer
from tests.support.clearing_model import HOUSE, USD, B, ClearingEnv, fields, trader

ALICE = trader(1)


def test_from_rule_set_3_on_small_profits_take_only_their_slots(monkeypatch):
    monkeypatch.setattr(transfer, "SMALL_PROFIT_SLOTS", 10)
    env = ClearingEnv()
    env.deposit(HOUSE, B, 10_000 * USD)

    def payees(profits):
        for account, profit in profits.items():
            env.chains[B].add_realised(account, profit)
            env.chains[B].add_realised(HOUSE, -profit)
        decisions = [decision for _ in range(5) for decision in env.view().decisions]
        return [fields(decision)[1] for decision in decisions if decision.kind == "Transfer"]

    assert len(payees({trader(number): USD for number in range(2, 42)})) == 10
    assert payees({ALICE: 100 * USD}) == [ALICE]
