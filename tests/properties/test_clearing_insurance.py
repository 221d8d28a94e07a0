"""The insurance fund covers only an account's net loss over all venues, and never funds a gain.

Traders hedge one venue with the other, withdraw their spare collateral, and then face price jumps
of about a third. House accounts run empty and are refilled. Payments arrive late or never. A
checker that sees every venue's true state inspects each insurance payment.
"""

from collections import Counter
from functools import partial
from random import Random

import pytest

from keeper.common.units import ChainId
from keeper.contracts.records.ledger import decode
from keeper.contracts.records.positions import pool_account
from keeper.snapshot.clearing import write_off
from keeper.snapshot.clearing.transfer import VenueClearing
from keeper.snapshot.decisions import Decision
from tests.properties.clearing_histories import HARMLESS, ROUNDING, attempt
from tests.support.models.clearing import (
    E8,
    ETH,
    INSURANCE,
    NETWORK,
    UNIT,
    USD,
    A,
    B,
    ClearingEnv,
    trader,
)

GAMBLERS = tuple(trader(number) for number in range(1, 5))
HOUSES = tuple(pool_account(NETWORK, chain) for chain in (A, B))


class Table:
    """One random trading session. `counts` records what happened in it."""

    def __init__(self, seed: int) -> None:
        self.random, self.env = Random(seed), ClearingEnv()
        self.counts: Counter[str] = Counter()
        self.late: list[Decision] = []
        for account in GAMBLERS:
            self.env.deposit(account, A, self.random.randint(200, 1_000) * USD)
        self.env.deposit(INSURANCE, A, 20_000 * USD)
        for house in HOUSES:
            self.env.deposit(house, self.random.choice([A, B]), self.random.randint(0, 900) * USD)
        self.env.view()

    def play(self) -> None:
        """Open positions at both venues, make the price jump, and close them in random order."""
        for account in GAMBLERS:
            balance = self.env.balance(account, A) + self.env.balance(account, B)
            for chain in (A, B):
                self.env.request_credit(account, balance * self.random.randint(5, 25) // 100, chain)
        self.views(2)
        for account in GAMBLERS:
            side = self.random.choice([1, -1])
            for chain in (A, B):
                self.open(account, chain, side if self.random.random() < 0.3 else -side)
                side = -side
        for _ in range(
            self.random.choice([0, 121])
        ):  # credits expire, so a hedge needs little margin
            for model in self.env.chains.values():
                model.mine()
        for account in GAMBLERS:
            for chain in (A, B):
                if (
                    amount := self.env.balance(account, chain)
                    * self.random.choice([0, 60, 90])
                    // 100
                ):
                    self.env.request_withdraw(account, chain, amount)
        self.views(3)
        for _ in range(3):
            jump = self.random.choice([-33, -15, 20, 40])
            self.env.prices[ETH] = max(100 * E8, self.env.prices[ETH] * (100 + jump) // 100)
            for chain, model in self.env.chains.items():
                for (account, market), (size, _) in sorted(model.positions.items()):
                    if size and self.random.random() < 0.5:
                        self.env.close(account, market, chain)
            self.views(self.random.randint(1, 6))
        for chain, model in self.env.chains.items():
            for (account, market), (size, _) in sorted(model.positions.items()):
                if size:
                    self.env.close(account, market, chain)
        self.views(130)
        self.env.deposit(self.random.choice(HOUSES), B, self.random.randint(1, 900) * USD)

    def open(self, account: bytes, chain: ChainId, side: int) -> None:
        limit = self.env.chains[chain].credits.get(account, (0, 0, 0))[0]
        size = limit * 19 * UNIT * 100 // self.env.prices[ETH]
        if size:
            refusal = attempt(partial(self.env.increase, account, side * size, ETH, chain))
            self.counts["opened"] += not refusal

    def views(self, count: int) -> None:
        """Finalize views. Submit most decisions at once, some later, and some never."""
        for _ in range(count):
            for decision in self.env.view().decisions:
                if decision.kind in ("Award", "Penalty", "Attestation"):
                    continue
                fate = self.random.random()
                if fate < 0.8:
                    self.bring(decision)
                elif fate < 0.95:
                    self.late.append(decision)
            self.judge()
            self.counts["views"] += 1
            if self.late and self.random.random() < 0.2:
                self.bring(self.late.pop(0))

    def bring(self, decision: Decision) -> None:
        refusal = attempt(partial(self.env.bring, decision))
        assert refusal in ("", *HARMLESS), refusal

    def judge(self) -> None:
        """Check every insurance payment that was decided in this view."""
        insurance_leaves = {d.leaf for d in self.env.snapshot.decisions if d.fields[0] == INSURANCE}
        ledger = decode(self.env.snapshot.state.rules["transfer"])
        chains = self.env.chains.values()
        for payment in ledger.pending:
            if payment.leaf in insurance_leaves:
                (debtor,) = {key[2] for key, amount in payment.entries if amount < 0}
                cleared = (*ledger.settled.items(), *ledger.in_flight().items())
                left = sum(model.realised.get(debtor, 0) for model in chains)
                left -= sum(amount for (_, _, account), amount in cleared if account == debtor)
                assert left <= ROUNDING, "insurance pays for an account with a net gain"
                assert not any(model.positions.get((debtor, ETH), (0, 0))[0] for model in chains)
                self.counts["insured"] += 1


def evening(seed: int, rounds: int = 2) -> Counter[str]:
    table = Table(seed)
    for _ in range(rounds):
        table.play()
    return table.counts


def test_insurance_never_funds_a_gain() -> None:
    total: Counter[str] = Counter()
    for seed in range(6):
        total += evening(seed)
    assert min(total["opened"], total["insured"]) >= 5, total


def test_control_insuring_each_venue_separately_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(VenueClearing, "_assign_claims", lambda *_: 0)
    monkeypatch.setattr(write_off, "incoming", lambda _: Counter())
    with pytest.raises(AssertionError, match="with a net gain"):
        evening(seed=0, rounds=20)
