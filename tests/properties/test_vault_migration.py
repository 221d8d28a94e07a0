"""Vault migration at any point of a history keeps positions collateralised and loses no funds.

The histories come from `clearing_histories`: deposits, credits, positions, withdrawals,
transfers, and decisions that are late, duplicated or reorged out. On each chain a successor vault
takes over at a random step. From then on anyone may migrate any balance at any time, and both
vaults accept deposits and decisions. After every step, each account's collateral in the agreed
state must equal its balance in the vaults.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from keeper.common.legs import LegKind
from keeper.common.units import ChainId
from keeper.contracts.records import vault
from keeper.contracts.records.positions import accounts
from keeper.settings.network import ChainSpec
from keeper.snapshot.decisions import Decision
from tests.properties import clearing_histories
from tests.support.models.clearing import (
    HOUSE,
    INSURANCE,
    NETWORK,
    USDC,
    WETH,
    A,
    B,
    ClearingEnv,
    ModelChain,
    Refused,
    address,
    fields,
)

pytestmark = pytest.mark.slow

EVERYBODY = (*clearing_histories.TRADERS, HOUSE, INSURANCE)
NEXT = "Next vault"


@dataclass
class Chain(ModelChain):
    """A chain with a successor vault. Within `inside`, the model's methods act on that vault."""

    began: bool = False
    within: bool = False
    next_balances: dict[tuple[bytes, bytes], int] = field(default_factory=dict)
    next_requests: dict[tuple[bytes, bytes], tuple[int, bytes, int]] = field(default_factory=dict)

    def log(self, name: str, *rest: object) -> None:  # type: ignore[override]
        super().log(NEXT if self.within and name == "Vault" else name, *rest)  # type: ignore[arg-type]

    def _swap(self) -> None:
        self.within = not self.within
        self.balances, self.next_balances = self.next_balances, self.balances
        self.requests, self.next_requests = self.next_requests, self.requests

    @contextmanager
    def inside(self, successor: bool) -> Iterator[None]:
        """Make the model act on the successor vault for the duration of the block."""
        if not successor:
            yield
            return
        self._swap()
        try:
            yield
        finally:
            self._swap()

    def move(self, account: bytes, token: bytes) -> None:
        """Model `Vault.move`."""
        amount = self.balances.get((account, token), 0)
        if not amount:
            raise Refused("nothing to move")
        if not self.began:
            self.began = True
            at = address(self.id, NEXT).rjust(32, b"\0")
            self.log("Vault", "Succeeded(address)", [at], [])
        self.set_balance(account, token, 0)
        with self.inside(successor=True):
            self.set_balance(account, token, self.balances.get((account, token), 0) + amount)


class MigratingEnv(ClearingEnv):
    """An environment in which each vault migrates to a successor."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self.chains: dict[ChainId, Chain] = {
            chain_id: Chain(chain_id, self.network) for chain_id in (A, B)
        }  # type: ignore[assignment]
        for chain in self.chains.values():
            chain.mine()

    def bring(self, decision: Decision) -> None:
        successor = decision.contract == address(decision.chain, NEXT)
        with self.chains[decision.chain].inside(successor):
            super().bring(decision)

    def owned(self, account: bytes, asset: bytes) -> int:
        """Return an account's total balance in all vaults."""
        return sum(
            part.get((account, self.token(chain.id, asset)), 0)
            for chain in self.chains.values()
            for part in (chain.balances, chain.next_balances)
        )


class Run(clearing_histories.Run):
    """A history in which every chain's vault migrates once."""

    def __init__(self, seed: int, still: bool) -> None:
        super().__init__(seed, still, MigratingEnv())
        self.moments = {chain: self.random.randint(0, 50) for chain in (A, B)}
        self.steps = 0

    @property
    def handing(self) -> MigratingEnv:
        assert isinstance(self.env, MigratingEnv)
        return self.env

    def step(self) -> None:
        """Take a random user action in either vault of a chain, and migrate some balances."""
        self.steps += 1
        for chain in self.handing.chains.values():
            if self.steps > self.moments[chain.id] and self.random.random() < 0.3:
                self.move(chain)
        chain = self.handing.chains[self.random.choice([A, B])]
        if chain.began and self.random.random() < 0.3:
            with chain.inside(successor=True):
                self.deposit_or_ask(chain.id)
        super().step()

    def deposit_or_ask(self, place: ChainId) -> None:
        account = self._who()
        if self.random.random() < 0.5:
            self.env.deposit(account, place, self.random.randint(1, 10**9))
        elif amount := self.env.balance(account, place) // self.random.randint(1, 5):
            self.env.request_withdraw(account, place, amount)

    def _bring(self, decision: Decision) -> None:
        """Submit a decision, unless its tokens were migrated, in which case it cannot execute."""
        if decision.kind in ("Release", "Transfer"):
            chain = self.handing.chains[decision.chain]
            source, *rest = fields(decision)
            token, amount = rest[:2] if decision.kind == "Release" else rest[1:3]
            old = decision.contract != address(decision.chain, NEXT)
            if old and chain.began and chain.balances.get((source, token), 0) < amount:
                self.counts["overtaken"] += 1
                return
        super()._bring(decision)

    def move(self, chain: Chain) -> None:
        account = self.random.choice(EVERYBODY)
        token = self.env.token(chain.id, self.random.choice([USDC, WETH]))
        before = [self.handing.owned(account, asset) for asset in (USDC, WETH)]
        if not clearing_histories.attempt(lambda: chain.move(account, token)):
            self.counts["moved"] += 1
        assert clearing_histories.attempt(lambda: chain.move(account, token)) == "nothing to move"
        assert [self.handing.owned(account, asset) for asset in (USDC, WETH)] == before

    def check(self) -> None:
        super().check()
        tables = {chain: model.table for chain, model in self.env.chains.items()}
        legs = accounts(NETWORK, tables, self.env.snapshot.state.rules)
        for account in EVERYBODY:
            collateral = Counter[bytes]()
            for leg in legs.get(account, ()):
                if leg.kind is LegKind.COLLATERAL:
                    collateral[leg.market] += leg.size
            for asset in (USDC, WETH):
                assert collateral[asset] == self.handing.owned(account, asset), (
                    "state differs from the vaults"
                )

    def finish(self) -> None:
        """Migrate the remaining balances. Check that old vaults are empty and totals unchanged."""
        before = {account: self.handing.owned(account, USDC) for account in EVERYBODY}
        for chain in self.handing.chains.values():
            for account, token in [key for key, amount in chain.balances.items() if amount]:
                chain.move(account, token)
            assert not any(chain.balances.values())
        assert before == {account: self.handing.owned(account, USDC) for account in EVERYBODY}
        self.env.view()
        self.check()


def run(seed: int, still: bool, steps: int = 60) -> Counter[str]:
    history = Run(seed, still)
    for _ in range(steps):
        history.step()
        history.check()
    history.finish()
    return history.counts


@settings(max_examples=12, deadline=None, derandomize=True)
@given(seed=st.integers(0, 2**32))
def test_no_funds_are_lost_whenever_vaults_migrate(seed: int) -> None:
    run(seed, still=False)


@settings(max_examples=12, deadline=None, derandomize=True)
@given(seed=st.integers(0, 2**32))
def test_positions_stay_collateralised_while_balances_migrate(seed: int) -> None:
    run(seed, still=True)


def test_the_runs_exercise_every_decision_and_migration() -> None:
    total: Counter[str] = Counter()
    for seed in range(10, 20):
        total += run(seed, still=False, steps=120)
    kinds = ("Credit", "Release", "Transfer", "opened", "moved", "overtaken")
    assert min(total[kind] for kind in kinds) >= 4, total


def _finds_a_fault() -> bool:
    for seed in range(20):
        try:
            run(seed, still=False)
        except AssertionError:
            return True
    return False


@pytest.mark.parametrize("fault", ["no successor", "no former", "twice"])
def test_control_a_vault_that_is_missed_or_counted_twice_is_caught(
    fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    right = vault.vaults

    def wrong(spec: ChainSpec, records: vault.Events) -> tuple[ChainSpec, ...]:
        specs = right(spec, records)
        return {"no successor": specs[:1], "no former": specs[-1:], "twice": (*specs, specs[-1])}[
            fault
        ]

    monkeypatch.setattr(vault, "vaults", wrong)
    assert _finds_a_fault()


@pytest.mark.parametrize(("is_exiting", "is_released"), [(True, False), (False, True)])
def test_a_deposit_with_a_ready_exit_in_the_successor_secures_no_release(
    is_exiting: bool, is_released: bool
) -> None:
    env, trader, amount = MigratingEnv(), clearing_histories.TRADERS[0], 100_000 * 10**6
    env.deposit(HOUSE, A, 100 * amount)
    env.deposit(trader, B, amount)
    env.view()
    env.request_credit(trader, amount // 2)
    for _ in range(4):
        for decision in env.view().decisions:
            if decision.kind == "Credit":
                env.bring(decision)
    env.request_withdraw(trader, B, amount)
    chain = env.chains[A]
    with chain.inside(successor=True):
        env.deposit(trader, A, amount)
        if is_exiting:
            chain.log("Vault", "Exit(bytes32,uint64)", [trader], ["uint64"], chain.now)

    def releases() -> bool:
        return any(made.kind == "Release" for _ in range(3) for made in env.view().decisions)

    assert not releases()
    chain.move(HOUSE, env.token(A))
    assert releases() == is_released
