"""The decisions that a policy returns, and their conversion to plans."""

from typing import TYPE_CHECKING, Annotated, Literal

import msgspec

from policies.interface.units import Wide

if TYPE_CHECKING:  # the child needs no plans, and dataclasses would add 15 ms to its start
    from keeper.common.plan import Plan

MAX_DECISIONS = 25_000
MAX_DECISION_BYTES = 16 << 10
"""Size limit of one decision: 16 steps of a kilobyte. Decoding it takes at most 7 ms."""
MAX_STEPS = 16
MAX_ALL_STEPS = 4_096
"""Steps in all decisions on one view. More would block the event loop during garbage collection."""
MAX_NAMES = 12
"""Limit of the named numbers, and of the named byte strings, in one step."""
StepName = Literal[
    "liquidate",
    "reduce",
    "open",
    "repay",
    "deposit",
    "withdraw",
    "swap",
    "bridge",
    "transfer",
    "fill",
]
"""The values of keeper.common.plan.StepKind."""


class PlanStep(msgspec.Struct, frozen=True, array_like=True):
    """One action on one chain, which the keeper turns into a transaction.

    `numbers` and `blobs` are its named integer and bytes arguments. It runs when all steps whose
    ids are in `needs` are final. `rollback` is the id of the step that undoes it, or empty.
    """

    id: str
    chain: int
    kind: StepName
    venue: bytes
    numbers: Annotated[tuple[tuple[str, Wide], ...], msgspec.Meta(max_length=MAX_NAMES)] = ()
    blobs: Annotated[tuple[tuple[str, bytes], ...], msgspec.Meta(max_length=MAX_NAMES)] = ()
    needs: tuple[str, ...] = ()
    rollback: str = ""


class Act(msgspec.Struct, frozen=True, tag="act"):
    """Bid `price` µUSD for the task, and run the steps if the bid wins.

    `size` is the amount to liquidate, trade or move. `why` is the reason that operators see. Only
    a routing policy's `ttl_ms` has an effect: the keeper refuses a bridge that is slower.
    """

    task: bytes
    price: int
    size: Wide
    ttl_ms: int
    why: str
    profit: int = 0
    """Expected profit in µUSD after every cost except `price`."""
    steps: Annotated[tuple[PlanStep, ...], msgspec.Meta(max_length=MAX_STEPS)] = ()
    fixed: bool | msgspec.UnsetType = msgspec.UNSET  # unset is false, and is not encoded
    """Whether a win costs at most `price`. Otherwise a bid for one of the network's liquidations
    keeps its share of the bonus, which can grow or shrink until the award."""


class Skip(msgspec.Struct, frozen=True, tag="skip"):
    """Decline the task, with a reason."""

    task: bytes
    why: str


class Defer(msgspec.Struct, frozen=True, tag="defer"):
    """Decline the task for now. It may be worthwhile from `until_ms` on the view's clock."""

    task: bytes
    until_ms: int
    why: str


Decision = Act | Skip | Defer


def plan_of(view: int, act: Act) -> Plan:
    """Convert an `Act` into the plan that the keeper's transaction executor runs."""
    from keeper.common.plan import Plan, Step, StepKind
    from keeper.common.units import ChainId

    return Plan(
        view=view,
        task=act.task,
        steps=tuple(
            Step(
                id=step.id,
                chain=ChainId(step.chain),
                kind=StepKind(step.kind),
                venue=step.venue,
                args=tuple(
                    sorted(
                        [*((name, int(n)) for name, n in step.numbers), *step.blobs],
                        key=lambda item: item[0],
                    )
                ),
                needs=step.needs,
                rollback=step.rollback,
            )
            for step in act.steps
        ),
        why=act.why,
    )
