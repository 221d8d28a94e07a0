"""Flows of two and four legs, and the actions of their parties on real escrows."""

from collections.abc import Sequence
from dataclasses import dataclass

from keeper.common.abi import word
from keeper.common.units import ChainId
from keeper.contracts.records.escrow import Flow as EscrowFlow
from keeper.contracts.records.escrow import FlowLeg as EscrowLeg
from keeper.contracts.records.escrow import FlowTerms
from keeper.flows.payments import payments
from keeper.snapshot.settlement.flow import ABORT, COMMIT
from tests.support.contracts import EPOCH, NETWORK
from tests.support.flows.net import ACTORS, START_BALANCE, Net

Leg = tuple[int, str, str, int]
"""(chain, payer, receiver, amount)."""
TWO: tuple[Leg, ...] = ((0, "alice", "bob", 100), (1, "bob", "alice", 70))
FOUR: tuple[Leg, ...] = (
    *((0, "alice", "bob", 100), (1, "bob", "carol", 70)),
    *((2, "carol", "dave", 50), (0, "dave", "alice", 30)),
)
ARM_S, LOCK_S = 200, 600
"""Seconds from the opening of a flow to the last deposit, and to the last lock."""


@dataclass
class Flow:
    """A flow and the actions of its parties. All legs have the same deposit."""

    net: Net
    legs: Sequence[Leg]
    number: int = 0
    deposit: int = 0
    epoch: int = EPOCH

    def __post_init__(self) -> None:
        now = max(env.now for env in self.net.envs)
        self.terms = FlowTerms(
            self.epoch, self.number, (now + ARM_S) * bool(self.deposit), now + LOCK_S
        )
        self.asked = [
            EscrowLeg(
                chain=ChainId(self.net.envs[at].chain),
                escrow=self.net.envs[at].at["Escrow"],
                payer=self.net.envs[at].actor(payer),
                token=self.net.envs[at].at["DevToken"],
                amount=amount,
                receiver=word(self.net.envs[at].actor(receiver)),
                deposit=self.deposit,
            )
            for at, payer, receiver, amount in self.legs
        ]
        self.made = EscrowFlow.of(NETWORK, self.terms, self.asked)
        self.asked, self.id = list(self.made.legs), self.made.id

    @property
    def chains(self) -> list[int]:
        return sorted({leg[0] for leg in self.legs})

    def _enter(self, function: str, index: int) -> None:
        at, payer = self.legs[index][:2]
        self.net.send(at, "Escrow", function, *self.made.entry(index), sender=payer)

    def pledge(self, index: int) -> None:
        self._enter("pledge", index)

    def prepare(self, *indices: int) -> None:
        for index in indices:
            self._enter("prepare", index)

    def outcome(self, at: int) -> int:
        return int(self.net.envs[at].call("Escrow", "outcome", self.id).value)

    def pay(self, index: int) -> None:
        at, struct = self.legs[index][0], self.asked[index].struct
        self.net.send(at, "Escrow", "pay", self.id, struct, sender="anyone")

    def pay_all(self) -> None:
        """Pay every settled leg, from an unrelated account."""
        for call in payments(self.net.spec, self.net.records(), self.id):
            self.net.do(call)
        assert payments(self.net.spec, self.net.records(), self.id) == []

    def finish(self) -> None:
        """Submit the outstanding decisions and pay the settled legs, from an unrelated account."""
        for _ in range(2):
            self.net.settle_down()
            for decision in self.net.outstanding():
                self.net.bring(decision)
            self.net.settle_down()
        self.pay_all()
        self.net.settle_down()

    def held(self) -> dict[tuple[int, str], int]:
        """Return every actor's balance on every chain."""
        return {(at, who): self.net.held(at, who) for at in range(3) for who in ACTORS}

    def due(self, outcome: int, late: int = 0) -> dict[tuple[int, str], int]:
        """Return every actor's exact expected balance on every chain after an outcome."""
        due = {(at, who): START_BALANCE for at in range(3) for who in ACTORS}
        for index, (at, payer, receiver, amount) in enumerate(self.legs):
            if outcome == COMMIT:
                due[at, payer] -= amount
                due[at, receiver] += amount
            if late >> index & 1:
                beneficiaries = [
                    other[1]
                    for place, other in enumerate(self.legs)
                    if not late >> place & 1 and other[1] != payer
                ]
                due[at, payer] -= self.deposit
                for rank, beneficiary in enumerate(beneficiaries):
                    upper, lower = self.deposit * (rank + 1), self.deposit * rank
                    due[at, beneficiary] += upper // len(beneficiaries) - lower // len(
                        beneficiaries
                    )
        return due

    def result(self) -> set[str]:
        """Return what became of the legs: {"paid"}, {"back"}, or a split."""
        balances = self.held()
        results = {"paid"} if balances == self.due(COMMIT) else set[str]()
        results |= {"back"} if balances == self.due(ABORT) else set()
        return results or {f"split: {balances}"}
