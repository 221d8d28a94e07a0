"""The planner's input and output, and one account's plan while it is being made."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from enum import StrEnum

from keeper.common.units import NO_DEBT
from keeper.guard.budget import DailyBudget
from keeper.guard.history import Usage
from keeper.guard.port import AccountState, FundingSource
from keeper.guard.rescue import GuardSettings, RescueMethod

TARGET_TOLERANCE_DIVISOR = 10
"""The target counts as reached within a tenth of a step, since prices move during a rescue."""
ANY_OWN_FUNDS = FundingSource(RescueMethod.REPAY, "", "", capacity=NO_DEBT, seconds=0)
"""Stands for any of the keeper's funds when an amount is converted to a health factor."""


class Shortage(StrEnum):
    """Why an account cannot get a full rescue."""

    NONE = ""
    FUNDS = "funds"
    LIMIT = "limit"
    SOURCE = "source"
    """A source has funds, but is unusable or too expensive."""
    GAS = "gas"
    """The guard's account cannot pay for the rescue at a crash's fee."""


@dataclass(frozen=True, slots=True)
class PlannedAccount:
    """The planner's input for one account."""

    settings: GuardSettings
    state: AccountState
    sources: Sequence[FundingSource]
    usage: Usage = field(default_factory=Usage)
    warnings: Sequence[str] = ()
    budget: DailyBudget = field(init=False)
    """Its daily limit, after its earlier rescues."""

    def __post_init__(self) -> None:
        retries = {source_id: amount for source_id, (_, amount) in self.usage.retries.items()}
        budget = DailyBudget(self.settings.daily_limit, self.usage.spent, retries)
        object.__setattr__(self, "budget", budget)


@dataclass(frozen=True, slots=True)
class Action:
    """Use `amount` µUSD from a source.

    `why` is set if its reason is not the health factor. `partial` means that further steps must
    follow. `below_ppm` is the health factor from which it is no longer needed, if that is above the
    trigger. An order for a leg of a group has the leg's `price` and the worst price that it
    accepts, its `limit`. Its cost is measured from the `fair` price. These are per unit of the
    underlying, and 0 otherwise.
    """

    source: FundingSource
    amount: int
    why: str = ""
    partial: bool = False
    below_ppm: int = 0
    price: Decimal = Decimal(0)
    limit: Decimal = Decimal(0)
    fair: Decimal = Decimal(0)


@dataclass(frozen=True, slots=True)
class AccountPlan:
    """The planner's result for one account.

    Args:
        trigger_ppm, target_ppm: where the guard starts, and what it restores.
        actions: what to do now: at most one repayment or unwind, and any transfers.
        why: the decision as a sentence.
        available: the account's share of the usable reserves, within its daily limit.
        full_rescue: the amount that raises it from the trigger, or from below, to the target.
        shortage: why `available` is less than `full_rescue`, or why no action is possible.
        unusable: a clause for each source that has funds and cannot be used.
        warnings: a clause for each source that is about to run out, that acts too late, or that
            the planner would refuse at the fees of a crash.
        sale_cover_ppm: the part of one unwind that its sales of collateral can pay for.
        lost_limit: the part of its unspent daily limit that cannot reach it.
        limit: the rest of that limit.
        shares: its usable sources in order, each with the account's part at today's prices.
    """

    trigger_ppm: int
    target_ppm: int
    actions: tuple[Action, ...]
    why: str
    available: int
    full_rescue: int
    shortage: Shortage
    unusable: tuple[str, ...]
    warnings: tuple[str, ...] = ()
    sale_cover_ppm: int = 0
    lost_limit: int = 0
    limit: int = 0
    shares: tuple[tuple[FundingSource, int], ...] = ()


@dataclass(slots=True)
class PlanInProgress:
    """One account while the plan is being made. Amounts are µUSD.

    `share` is its part of the reserves, in proportion to its debt. `covered` is the amount that
    this plan has given it so far, and `committed` is that amount plus the cost of transfers.
    `repaid` is what the plan has given to each debt, by token, and `drawn` what it takes of each
    shared limit. `awaited` is the part of `covered` that earlier transfers will bring.
    """

    account: PlannedAccount
    ranked: list[FundingSource]
    trigger: int = 0
    target: int = 0
    share: int = 0
    full_rescue: int = 0
    covered: int = 0
    committed: int = 0
    awaited: int = 0
    is_contested: bool = False
    drawn: dict[str, int] = field(default_factory=dict)
    repaid: dict[bytes, int] = field(default_factory=dict)
    actions: list[Action] = field(default_factory=list)
    obstacles: list[tuple[Shortage, str]] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    shares: list[tuple[FundingSource, int]] = field(default_factory=list)

    @property
    def endangered(self) -> bool:
        """Whether the account is below its trigger."""
        return self.account.state.health_ppm < self.trigger

    @property
    def finishing(self) -> bool:
        """Whether an earlier step left the account short of its target."""
        state = self.account.state
        return bool(self.account.usage.unfinished) and not has_reached(state, self.target)

    @property
    def budget(self) -> DailyBudget:
        """Its daily limit, after its earlier rescues and this plan's actions so far."""
        return self.account.budget.after(self.committed)


def has_reached(state: AccountState, target_ppm: int) -> bool:
    """Return whether an account is at a target, within the tolerance."""
    return state.health_ppm >= tolerated(state, target_ppm)


def tolerated(state: AccountState, target_ppm: int) -> int:
    """Return the health factor from which a target counts as reached."""
    return target_ppm - state.rule.step_ppm // TARGET_TOLERANCE_DIVISOR
