"""The clearing model with only the rule of the circuit breakers."""

from dataclasses import dataclass, field, replace

from keeper.chain.index.observation import SeenHead
from keeper.margin.breaker import Board, TripRule
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing.breakers import decode
from keeper.snapshot.decisions import AttachedObservation, Decision
from tests.support.models.clearing import A, B, ClearingEnv, ModelChain, fields


def never_stale_parameters() -> Parameters:
    """Return parameters under which the model's chain state never counts as stale."""
    base = Parameters.devnet([A, B])
    limits = replace(base.breakers, state_soft_age_s=10**9, state_hard_age_s=10**9)
    return replace(base, breakers=limits)


@dataclass
class BreakerEnv(ClearingEnv):
    """The model with only the breaker rule. `forgers` members also report `forged` heads."""

    forged: tuple[SeenHead, ...] = ()
    forgers: int = 0
    answers: dict[bytes, list[int]] = field(default_factory=dict)

    def observed(self, tick: int) -> tuple[AttachedObservation, ...]:
        seen = list(super().observed(tick))
        for i in range(self.forgers):
            heads = tuple(sorted((*seen[i].body.heads, *self.forged)))
            seen[i] = replace(seen[i], body=replace(seen[i].body, heads=heads))
        for i, one in enumerate(seen):
            prices = tuple(
                replace(p, price_e8=self.answers[p.market][i]) if p.market in self.answers else p
                for p in one.body.prices
            )
            seen[i] = replace(one, body=replace(one.body, prices=prices))
        return tuple(seen)

    def rules_of(self) -> set[TripRule]:
        return {trip.rule for trip in board_of(self)}

    def tell(self, *decisions: Decision) -> None:
        """Apply breaker changes to the model of Breaker.vy."""
        for decision in decisions:
            scope, action, level, nonce, until = fields(decision)
            model = self.chains[decision.chain]
            model.use("Breaker", decision.leaf)
            graded(model, scope, action, level, nonce, until)


def graded(
    model: ModelChain, scope: bytes, action: int, level: int, nonce: int, until: int
) -> None:
    model.log(
        "Breaker",
        "Graded(bytes32,uint8,uint8,uint64,uint64)",
        [scope, action.to_bytes(32, "big")],
        ["uint8", "uint64", "uint64"],
        *(level, nonce, until),
    )


def board_of(net: ClearingEnv) -> Board:
    return decode(net.snapshot.state.rules["breakers"]).board
