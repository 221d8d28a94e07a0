"""The campaign's flows: two strangers swap dollars across the chains, and one may not lock.

The invariant "flows": the outcome arrives in time. If all have locked, each gets the other's
payment, and a third party's position is reduced. Otherwise each keeps its dollars, except that a
payer who did not lock loses its deposit to the other.
"""

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from keeper.common.abi import word
from keeper.common.crypto.merkle import merkle_proof, merkle_root
from keeper.contracts.records.escrow import FlowLeg, FlowTerms
from tests.support.campaign.chains import CAP, HOUR
from tests.support.campaign.invariants import require
from tests.support.contracts import ETH_USD, NETWORK, USD

if TYPE_CHECKING:
    from tests.support.campaign.moves import Campaign

DEPOSIT = 20 * USD
SETTLED_S = 3 * HOUR
"""Deadline of an outcome while no breaker or halt holds it back."""
ENDINGS = ("commit", "commit with a close", "no lock", "no deposit")


@dataclass(frozen=True)
class Flow:
    """A flow whose first two legs are payments. Its payers have no other dollars."""

    terms: FlowTerms
    payers: list[str]
    legs: list[FlowLeg]

    @property
    def id(self) -> bytes:
        return self.terms.flow_id(NETWORK, [leg.hash for leg in self.legs])


class Flows:
    def __init__(self, run: Campaign) -> None:
        self.run = run

    def swap(self, at: int) -> Flow:
        """Return a new swap, whose payers have what they owe."""
        run = self.run
        run.counts["flows"] += 1
        number = run.counts["flows"]
        payers, legs = [f"seller {number}", f"buyer {number}"], []
        for index, chain in enumerate((at, 1 - at)):
            env, payer = run.chains[chain].env, payers[index]
            amount = run.random.choice([USD, CAP // 10, 3 * CAP])
            run.send(chain, "DevToken", "mint", env.actor(payer), amount + DEPOSIT)
            run.send(chain, "DevToken", "approve", env.at["Escrow"], amount + DEPOSIT, sender=payer)
            place = run.chains[chain].spec.id, env.at["Escrow"], env.actor(payer)
            receiver = word(env.actor(payers[1 - index]))
            legs.append(FlowLeg(*place, env.at["DevToken"], amount, receiver, DEPOSIT, index=index))
        return Flow(FlowTerms(run.council.epoch, number, run.now + 60, run.now + 300), payers, legs)

    def advance(self, flow: Flow, index: int, function: str) -> None:
        """Let a payer call `pledge` or `prepare`."""
        hashes, leg = [leg.hash for leg in flow.legs], flow.legs[index]
        args = flow.terms.struct, merkle_root(hashes), merkle_proof(hashes, index), leg.struct
        refused = self.run.send(leg.chain - 1, "Escrow", function, *args, sender=flow.payers[index])
        require(not refused, "flows", f"{function} was refused: {refused}")

    def check_wallets(self, flow: Flow, *, is_committed: bool, forfeited: int = 0) -> None:
        """Check both payers' dollars on the chain of each payment."""
        for index, leg in enumerate(flow.legs[:2]):
            moved = leg.amount if is_committed else forfeited * index
            payer, other = flow.payers[index], flow.payers[1 - index]
            found = [self.run.wallet(leg.chain - 1, who) for who in (payer, other)]
            expected = [leg.amount + DEPOSIT - moved, moved]
            require(found == expected, "flows", f"{payer} and {other} have {found}, not {expected}")

    def move(self, at: int, actor: str, ending: str = "") -> None:
        """Play one flow to one of the `ENDINGS`."""
        run = self.run
        if any(chain.halted for chain in run.chains):
            return
        ending, flow = ending or run.random.choice(ENDINGS), self.swap(at)
        closer = self._add_close(flow, at) if ending == "commit with a close" else ""
        for index in range(len(flow.legs) - (ending == "no deposit")):
            self.advance(flow, index, "pledge")
        for index in range(len(flow.legs) if ending.startswith("commit") else 1):
            self.advance(flow, index, "prepare")
        self._await_outcome(flow)
        size = run.size(at, closer) if closer else 0
        for leg in flow.legs * 2:  # after a commit, the second call returns the deposit
            run.send(leg.chain - 1, "Escrow", "pay", flow.id, leg.struct)
        structs = [leg.struct for leg in flow.legs]
        for late in (0, 1, 1):
            chain = flow.legs[late].chain - 1
            run.send(chain, "Escrow", "compensate", flow.terms.struct, structs, late, 1 - late)
        forfeited = DEPOSIT if ending == "no lock" else 0
        self.check_wallets(flow, is_committed=ending.startswith("commit"), forfeited=forfeited)
        if closer:
            run.ordered.add((at, closer))
            run.let_pass(60)
            left = max(0, size - flow.legs[2].amount)
            require(run.size(at, closer) <= left, "flows", f"{closer} has more than {left} left")

    def _add_close(self, flow: Flow, at: int) -> str:
        """Add a leg that closes half of somebody's position, and return who that is."""
        run, env = self.run, self.run.chains[at].env
        for actor in run.actors:
            if (at, actor) not in run.ordered and (half := run.size(at, actor) // 2):
                place = run.chains[at].spec.id, env.at["Escrow"], env.actor(actor)
                leg = FlowLeg(*place, env.at["DevToken"], half, bytes(32), index=2)
                flow.legs.append(replace(leg, vault=env.at["Perps"], market=ETH_USD))
                flow.payers.append(actor)
                return actor
        return ""

    def _await_outcome(self, flow: Flow) -> None:
        """Wait for the outcome on each chain that holds a part of the flow."""
        run, since = self.run, self.run.now
        for leg in flow.legs:
            env = run.chains[leg.chain - 1].env
            is_held = env.call("Escrow", "stage", flow.id, leg.hash).value
            while is_held and not env.call("Escrow", "outcome", flow.id).value:
                waited = run.now - max(since, run.calm_since)
                require(waited <= SETTLED_S, "flows", f"a flow has no outcome after {waited} s")
                run.let_pass(600)
