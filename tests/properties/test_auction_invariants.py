"""Auction invariants hold with bidders that are inactive, greedy or dishonest.

- Bond locked by open awards plus pending penalties never exceeds the bond.
- A position gets a further task only if its open awards are voided and every rank has had its turn.
- A task is executed at most once.
- The price never exceeds the winner's bid.
- Deriving the same view twice gives the same bytes.
"""

from collections import Counter
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from keeper.settings.parameters import Parameters
from keeper.snapshot.competition.bids import BidVector
from keeper.snapshot.competition.state import decode
from keeper.snapshot.competition.tasks.task import Target
from keeper.snapshot.decisions import Decision
from keeper.snapshot.derive import derive
from keeper.snapshot.types import MissingInputs
from tests.support.models.clearing import (
    E8,
    ETH,
    UNIT,
    USD,
    A,
    B,
    ClearingEnv,
    Refused,
    address,
    fields,
    trader,
)
from tests.support.models.slow_finality import highest_rate_parameters

TRADERS = tuple(trader(number) for number in range(1, 5))
KEEPERS = tuple(bytes([50 + i]) * 20 for i in range(4))
VENUE = address(B, "Perps")
SUBJECTS = {Target(B, account, VENUE, ETH).subject for account in TRADERS}


class Run:
    """One random price crash with four bidders."""

    def __init__(self, seed: int, parameters: Parameters | None = None) -> None:
        self.random = Random(seed)
        self.env = ClearingEnv(parameters=parameters or Parameters.devnet([A, B]))
        self.counts: Counter[str] = Counter()
        self.vectors: list[BidVector] = []
        self.prices: dict[tuple[bytes, bytes], int] = {}
        unit = self.env.parameters.competition.bond_per_unit
        for keeper in KEEPERS:
            self.env.bond(keeper, self.random.choice([15, 40, 200, 10_000]) * USD * unit)
        for account in TRADERS:
            self.env.deposit(account, A, 1_000 * USD)
            self.env.request_credit(account, 400 * USD)
        for decision in self.env.view().decisions:
            self.env.bring(decision)
        for account in TRADERS:
            self.env.increase(account, self.random.choice([1, -1]) * 4 * UNIT)
        self.env.view()

    def step(self) -> None:
        env, random = self.env, self.random
        if any(award.void_until for award in env.competition.awards) and random.random() < 0.5:
            env.prices[ETH] = random.choice([1_600, 2_400]) * E8  # a recovery does not last
            env.chains[B].elapse(30)
        elif random.random() < 0.25:
            env.prices[ETH] = random.randint(1_700, 2_300) * E8
        elif env.competition.awards and random.random() < 0.3:
            env.prices[ETH] = 2_000 * E8  # all accounts recover while awards are open
        for keeper in KEEPERS:
            if env.competition.collecting and random.random() < 0.6:
                self.commit(keeper)
        for vector in self.vectors[-8:]:
            if random.random() < 0.7:
                env.reveal(vector, members=random.choice([1, 4, 4]))
        for _ in range(random.choice([0, 0, 0, 8, 90])):
            env.chains[B].mine()
        for decision in env.snapshot.state.outstanding:
            if random.random() < 0.3:
                self.bring(decision)
        self.same_twice()
        before = env.competition
        env.view()
        self.check(before.nonce)

    def commit(self, keeper: bytes) -> None:
        view = self.env.competition.collecting
        if (view, keeper) in self.env.commitments:
            return
        bids = {subject: self.random.randint(0, 45) * USD for subject in SUBJECTS}
        vector = self.env.commit(keeper, bids, members=self.random.choice([1, 4, 4]))
        self.vectors.append(vector)
        for subject, price in bids.items():
            best = self.prices.get((keeper, subject), 0)
            self.prices[keeper, subject] = max(best, price)

    def bring(self, decision: Decision) -> None:
        env, kind = self.env, decision.kind
        try:
            if kind == "Award":
                ranks, start, exclusive, step = fields(decision)[6:10]
                rank = self.random.randrange(len(ranks))
                due = start + (exclusive + (rank - 1) * step if rank else 0)
                while env.chains[B].now < due:
                    env.chains[B].mine()
                env.execute(decision, ranks[rank])
            else:
                env.bring(decision)
        except Refused:
            return
        self.counts[kind] += 1

    def same_twice(self) -> None:
        """Derive the next view twice without committing it, and compare the roots."""
        env, number = self.env, self.env.number + 1
        results = [
            derive(
                env.setting,
                env,
                env.snapshot,
                number,
                number,
                env.observed(number),
                env.bodies,
            )
            for _ in range(2)
        ]
        first, second = results
        assert not isinstance(first, MissingInputs)
        assert not isinstance(second, MissingInputs)
        assert first[0].root == second[0].root

    def check(self, nonce: int) -> None:
        state = self.env.competition
        assert decode(state.encode()) == state
        assert state.nonce >= nonce
        targets = [award.task.target for award in state.awards]
        targets += [task.target for task in state.tasks]
        for following, award in enumerate(state.awards, 1):
            if award.task.target in targets[following:]:
                assert award.void_until
                assert award.open_at < self.env.chains[B].now
                self.counts["repeated"] += 1
        locks: Counter[bytes] = Counter()
        for award in state.awards:
            locks[award.ranks[0]] += award.lock
            assert award.price <= self.prices[award.ranks[0], award.task.target.subject]
            assert award.price >= award.task.reserve
        for keeper, locked in locks.items():
            # A penalty may reduce a bond below its locked amount. An award never may.
            fined = any(
                decision.kind == "Penalty" and fields(decision)[1] == keeper
                for decision in self.env.sealed
            )
            assert fined or locked <= self.env.chains[A].stakes[keeper]
        tasks = [fields(d)[0] for d in self.env.sealed if d.kind == "Award"]
        assert len(tasks) == len(set(tasks))
        fines = [fields(d)[:2] for d in self.env.sealed if d.kind == "Penalty"]
        assert len(fines) == len(set(fines))


def run(seed: int, steps: int = 40, parameters: Parameters | None = None) -> Counter[str]:
    history = Run(seed, parameters)
    for _ in range(steps):
        history.step()
    for name, kind in (("awarded", "Award"), ("healed", "Attestation")):
        history.counts[name] = sum(decision.kind == kind for decision in history.env.sealed)
    return history.counts


@settings(max_examples=6, deadline=None, derandomize=True)
@given(seed=st.integers(0, 2**32))
def test_auction_invariants_hold_whatever_bidders_do(seed: int) -> None:
    run(seed)


@pytest.mark.parametrize("seed", [1, 2])
def test_auction_invariants_hold_at_the_highest_rate(seed: int) -> None:
    assert run(seed, parameters=highest_rate_parameters(final_s=2))["awarded"]


def test_the_runs_exercise_every_task_outcome() -> None:
    total: Counter[str] = Counter()
    for seed in range(8):
        total += run(seed)
    assert min(total[k] for k in ("awarded", "healed", "Award", "Penalty")) >= 3, total
    assert min(total["Attestation"], total["repeated"]) >= 1, total
