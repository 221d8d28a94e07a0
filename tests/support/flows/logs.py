"""A test network that runs flows and keeps every log with its block, as an endpoint would."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from keeper.chain.index.table import IndexedLog
from keeper.common.abi import word
from keeper.common.units import ChainId
from keeper.contracts.port import Call
from keeper.contracts.records.escrow import ZERO_ADDRESS, ZERO_WORD, Flow, FlowLeg, FlowTerms
from keeper.flows.offer_statistics import Block
from keeper.flows.payments import payments
from tests.support.contracts import EPOCH, NETWORK, Receipt
from tests.support.flows.net import Net


@dataclass(frozen=True)
class Stamped:
    """A log and the block it is in."""

    address: bytes
    topics: tuple[bytes, ...]
    data: bytes
    block: int


@dataclass
class LoggedNet(Net):
    logs: dict[ChainId, list[Stamped]] = field(default_factory=dict)
    times: dict[Block, int] = field(default_factory=dict)

    def _take(self, at: int, receipt: Receipt) -> None:
        super()._take(at, receipt)
        self._keep(at, [IndexedLog(*row) for row in receipt.logs])

    def do(self, call: Call, who: str = "anyone") -> list[IndexedLog]:
        """Send a call and return its logs."""
        logs = super().do(call, who)
        self._keep([chain.id for chain in self.spec.chains].index(call.chain), logs)
        return logs

    def _keep(self, at: int, logs: Sequence[IndexedLog]) -> None:
        env = self.envs[at]
        chain = ChainId(env.chain)
        self.times[chain, env.block] = env.now
        stored = self.logs.setdefault(chain, [])
        stored += [Stamped(log.address, log.topics, log.data, env.block) for log in logs]

    # flows

    def leg(self, at: int, payer: str, receiver: str, amount: int, **more: Any) -> FlowLeg:
        """Return a payment on a chain; with a market, the reduction of the payer's position."""
        env = self.envs[at]
        reduces = more.get("market", ZERO_WORD) != ZERO_WORD
        return FlowLeg(
            chain=ChainId(env.chain),
            escrow=env.at["Escrow"],
            payer=env.actor(payer),
            token=env.at[more.pop("token", "DevToken")],
            amount=amount,
            receiver=bytes(32) if reduces else word(env.actor(receiver)),
            vault=env.at["Perps"] if reduces else ZERO_ADDRESS,
            **more,
        )

    def flow(self, *legs: FlowLeg, number: int = 0, within_s: int = 900) -> Flow:
        """Return the flow of these legs, from now on."""
        now = max(env.now for env in self.envs)
        arm_by = now + within_s // 3 if any(leg.deposit for leg in legs) else 0
        return Flow.of(NETWORK, FlowTerms(EPOCH, number, arm_by, now + within_s), legs)

    def enter(self, flow: Flow, index: int, function: str = "prepare") -> None:
        """Let a leg's payer place its deposit, or lock."""
        leg = flow.legs[index]
        at = [chain.id for chain in self.spec.chains].index(leg.chain)
        names = {self.envs[at].actor(name): name for name in ("alice", "bob", "carol", "dave")}
        self.send(at, "Escrow", function, *flow.entry(index), sender=names[leg.payer])

    def settle(self, flow: Flow) -> None:
        """Let keepers decide the locked legs, then relay the decisions and pay them out."""
        self.settle_down(4)
        for decision in self.outstanding():
            self.bring(decision)
        self.mine()
        for call in payments(self.spec, self.records(), flow.id):
            self.do(call)
        self.mine()
