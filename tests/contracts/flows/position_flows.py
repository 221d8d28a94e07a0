"""Flows whose legs change positions at real venues."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from keeper.common.abi import word
from keeper.common.units import ChainId
from keeper.contracts.records.escrow import ZERO_ADDRESS, Flow, FlowLeg, FlowTerms
from keeper.contracts.records.perps import order_queues
from keeper.flows.payments import payments
from tests.support.contracts import E8, EPOCH, ETH_USD, NETWORK, account_id
from tests.support.flows.net import FIRST, Net

LOCK_S = 600


def size_of(net: Net, at: int) -> int:
    """Return alice's position size at a chain's venue."""
    env = net.envs[at]
    position = env.call("Perps", "position", account_id(env.actor("alice")), ETH_USD).value
    return int(position[0])


def reduction(net: Net, at: int, size: int, who: str = "alice", **changes: Any) -> FlowLeg:
    env = net.envs[at]
    leg = FlowLeg(
        chain=ChainId(env.chain),
        escrow=env.at["Escrow"],
        payer=env.actor(who),
        token=ZERO_ADDRESS,
        amount=size,
        receiver=bytes(32),
        vault=env.at["Perps"],
        market=ETH_USD,
    )
    return replace(leg, **changes)


def payment(net: Net, at: int, amount: int) -> FlowLeg:
    env = net.envs[at]
    return FlowLeg(
        chain=ChainId(env.chain),
        escrow=env.at["Escrow"],
        payer=env.actor("bob"),
        token=env.at["DevToken"],
        amount=amount,
        receiver=word(env.actor("alice")),
    )


@dataclass
class Deal:
    """A flow on a net, and what its parties do."""

    net: Net
    asked: Sequence[FlowLeg]
    number: int = 0

    def __post_init__(self) -> None:
        now = max(env.now for env in self.net.envs)
        arm_by = (now + 200) * any(leg.deposit for leg in self.asked)
        terms = FlowTerms(EPOCH, self.number, arm_by, now + LOCK_S)
        self.flow = Flow.of(NETWORK, terms, self.asked)

    def enter(self, index: int, function: str = "prepare") -> None:
        leg = self.flow.legs[index]
        at = leg.chain - FIRST
        env = self.net.envs[at]
        who = next(name for name in ("alice", "bob") if env.actor(name) == leg.payer)
        self.net.send(at, "Escrow", function, *self.flow.entry(index), sender=who)

    def lock(self) -> None:
        for index in range(len(self.flow.legs)):
            self.enter(index)
        self.net.settle_down()

    def pay(self, index: int) -> None:
        leg = self.flow.legs[index]
        at = leg.chain - FIRST
        self.net.send(at, "Escrow", "pay", self.flow.id, leg.struct, sender="anyone")

    def bring(self) -> None:
        for decision in self.net.outstanding():
            self.net.bring(decision)
        self.net.settle_down()

    def finish(self) -> None:
        """Submit the outstanding decisions and pay the settled legs, from an unrelated account."""
        for _ in range(2):
            self.net.settle_down()
            self.bring()
        for call in payments(self.net.spec, self.net.records(), self.flow.id):
            self.net.do(call)
        self.carry_out()
        assert payments(self.net.spec, self.net.records(), self.flow.id) == []

    def carry_out(self) -> None:
        """Anyone fills the orders that reductions have placed."""
        for at, spec in enumerate(self.net.spec.chains):
            for over, placed in order_queues(spec, self.net.tables[at]).values():
                for _ in range(placed - over):
                    self.net.fill(at, "alice")

    def outcomes(self) -> set[object]:
        return {d.fields[1] for d in self.net.decided if d.fields[0] == self.flow.id}


def steps(deal: Deal) -> list[Callable[[], None]]:
    def bring(at: int) -> None:
        for decision in deal.net.outstanding():
            if decision.chain == FIRST + at:
                deal.net.bring(decision)
        deal.net.settle_down()

    def lock(index: int) -> None:
        deal.enter(index)
        deal.net.settle_down()

    return [partial(step, index) for step in (lock, bring, deal.pay) for index in range(3)]


def refresh_prices(net: Net) -> None:
    """Publish new prices, because a stale price cannot fill an order."""
    for at in range(3):
        net.send(at, "ETH feed", "set_answer", 2_000 * E8, sender="deployer")
