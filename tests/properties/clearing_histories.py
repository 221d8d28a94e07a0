"""Random histories of the clearing model, with its invariants checked after every step."""

from collections import Counter
from collections.abc import Callable
from functools import partial
from random import Random

from keeper.common.units import ChainId
from keeper.contracts.records.ledger import decode
from keeper.contracts.records.positions import system_accounts
from keeper.snapshot.clearing.conservation import imbalances
from keeper.snapshot.decisions import Decision
from tests.support.models.clearing import (
    BTC,
    E8,
    ETH,
    HOUSE,
    INSURANCE,
    NETWORK,
    UNIT,
    USD,
    WETH,
    A,
    B,
    ClearingEnv,
    Refused,
    trader,
)

TRADERS = tuple(trader(number) for number in range(1, 4))
LENDER = TRADERS[0]
HARMLESS = ("decision used", "decision expired", "no such request", "a newer request is open")
USDC_HAIRCUT_PPM = 1_100
ROUNDING = 100
"""Tolerance in µUSD. Each trade rounds 1 µUSD against the account; a run has fewer trades."""


def attempt(call: Callable[[], None]) -> str:
    """Return the contract's revert reason, or "" if the call succeeds."""
    try:
        call()
    except Refused as refused:
        return str(refused)
    return ""


class Run:
    """One random history. `step` takes one action, and `check` must pass after every action."""

    def __init__(self, seed: int, still: bool, env: ClearingEnv | None = None) -> None:
        self.random, self.still = Random(seed), still
        self.env = ClearingEnv() if env is None else env
        self.counts: Counter[str] = Counter()
        self.lowest: dict[tuple[ChainId, bytes], int] = {}
        for account in TRADERS:
            self.env.deposit(account, A, self.random.randint(100, 2_000) * USD)
        self.env.deposit(HOUSE, A, 500 * USD)
        self.env.view()

    def step(self) -> None:
        move, account, chain_id = self.random.random(), self._who(), self._place()
        if move < 0.06:
            self.env.deposit(account, chain_id, self.random.randint(1, 200) * USD)
        elif move < 0.1:
            self.env.deposit(account, chain_id, self.random.randint(1, 10**17), WETH)
        elif move < 0.25:
            self.ask_credit(account, chain_id)
        elif move < 0.35:
            self.ask_release(account, chain_id)
        elif move < 0.5:
            self.open(account, chain_id)
        elif move < 0.62:
            self.close(account, chain_id)
        elif move < 0.76:
            self.bring()
        elif move < 0.79:
            span = self.random.choice([1, 10, 40, 121])
            for chain in self.env.chains.values():
                chain.elapse(span)
        elif move < 0.83:
            self.reorganise()
        elif move < 0.87:
            self.change_env()
        elif move < 0.91:
            self.lend(chain_id)
        else:
            for _ in range(self.random.randint(1, 5)):
                self.env.view()

    def _who(self) -> bytes:
        return self.random.choice(TRADERS)

    def _place(self) -> ChainId:
        return self.random.choice([A, B])

    def ask_credit(self, account: bytes, chain: ChainId) -> None:
        margin = self.env.snapshot.margins.get(account)
        if margin is not None and margin.equity > 0:
            percent = self.random.choice([10, 20, 30, 45, 60, 65, 100])
            self.env.request_credit(account, margin.equity * percent // 100, chain)
            if self.random.random() < 0.8:
                self.env.view()
            if self.random.random() < 0.8:
                self.bring_fresh()

    def ask_release(self, account: bytes, chain: ChainId) -> None:
        amount = self.env.balance(account, chain) * self.random.choice([5, 20, 50, 80, 100]) // 100
        if amount:
            self.env.request_withdraw(account, chain, amount)
            if self.random.random() < 0.8:
                self.env.view()

    def open(self, account: bytes, chain: ChainId) -> None:
        """Open a position that uses all or half of the current credit."""
        market, part = self.random.choice([ETH, BTC]), self.random.choice([1, 2])
        position, _ = self.env.chains[chain].positions.get((account, market), (0, 0))
        sign = (1 if position > 0 else -1) if position else self.random.choice([1, -1])
        limit = self.env.chains[chain].credits.get(account, (0, 0, 0))[0]
        size = limit * 20 * UNIT * 100 // self.env.prices[market] // part
        while size:
            refusal = attempt(partial(self.env.increase, account, sign * size, market, chain))
            if not refusal:
                self.counts["opened"] += 1
                return
            assert refusal in ("credit expired", "above the credit")
            size = size * 2 // 3 if "above" in refusal else 0

    def lend(self, place: ChainId) -> None:
        """Deposit into a house pool or withdraw from it, with an account that also trades."""
        balance = self.env.balance(LENDER, A)
        amount = (
            balance * self.random.choice([20, 50, 100]) // 100 if self.random.random() < 0.6 else 0
        )
        self.env.request_pool(LENDER, amount, 0 if amount else 10**6, place)
        self.counts["wished"] += 1

    def close(self, owner: bytes, place: ChainId) -> None:
        for (account, market), (size, _) in sorted(self.env.chains[place].positions.items()):
            if size and (account == owner or self.random.random() < 0.5):
                self.env.close(account, market, place)
                self.counts["closed"] += 1
                total = self.env.chains[place].realised[account]
                lowest = self.lowest.get((place, account), 0)
                self.lowest[place, account] = min(lowest, total)

    def change_env(self) -> None:
        if self.still:
            return
        move = self.random.randint(-25, 25)
        self.env.prices[ETH] = max(E8, self.env.prices[ETH] * (100 + move) // 100)
        self.env.prices[WETH] = self.env.prices[ETH]
        if self.random.random() < 0.3:
            self.env.deposit(INSURANCE, A, self.random.randint(1, 200) * USD)

    def reorganise(self) -> None:
        """Submit decisions in blocks that are then reorged out, and sometimes submit them again."""
        before = self.counts.copy()
        with self.env.abandoned():
            self.bring_fresh()
            self.bring()
        self.counts = before
        self.counts["reorganised"] += 1
        if self.random.random() < 0.5:
            self.bring_fresh()

    def bring_fresh(self) -> None:
        for decision in self.env.snapshot.state.outstanding:
            self._bring(decision)

    def bring(self) -> None:
        if self.random.random() < 0.5:
            self.bring_fresh()
        elif self.env.sealed:
            self._bring(self.random.choice(self.env.sealed[-12:]))

    def _bring(self, decision: Decision) -> None:
        if decision.kind in ("Award", "Penalty", "Attestation"):
            return
        refusal = attempt(partial(self.env.bring, decision))
        assert refusal in ("", *HARMLESS), refusal
        if not refusal:
            self.counts[decision.kind] += 1

    def check(self) -> None:
        env = self.env
        tables = {chain: model.table for chain, model in env.chains.items()}
        assert imbalances(NETWORK, tables, env.snapshot.state.rules, env.moved) == ()
        ledger = decode(env.snapshot.state.rules["transfer"]).advance(tables, {})
        for (chain, _, account), settled in ledger.settled.items():
            if account in TRADERS and account != LENDER:
                assert settled >= self.lowest.get((chain, account), 0), "charged more than was lost"
        if self.still:
            apart = system_accounts(NETWORK)
            for account, margin in env.snapshot.margins.items():
                if account == LENDER and not margin.imr:
                    # A loan in flight is a debt at face value, while its tokens have a haircut.
                    lent = -sum(leg.quote for leg in env.snapshot.legs[account])
                    assert margin.equity >= -ROUNDING - max(0, lent) * USDC_HAIRCUT_PPM // 10**6
                elif account not in apart:
                    assert margin.free_collateral >= -ROUNDING, margin
                    assert margin.healthy


def run(seed: int, still: bool, steps: int) -> Counter[str]:
    history = Run(seed, still)
    for _ in range(steps):
        history.step()
        history.check()
    return history.counts
