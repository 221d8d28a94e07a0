"""Define the interface between the guard and a venue, without assuming a chain or a transaction.

An account is described by its distance to liquidation d: the fraction by which prices must move
against it until it is liquidated. The guard works with the health factor 1 / (1 − d), which is a
lending market's own figure. A margin account must report this value too, and not equity divided by
maintenance margin. Values are µUSD and ratios are ppm.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from enum import StrEnum
from typing import Protocol

from keeper.common.errors import RemoteFault
from keeper.common.units import NO_DEBT, PPM, ppm_ceil
from keeper.guard.rescue import GuardedAccount, Rescue, RescueMethod
from keeper.venues.loans.balances import NOT_READ
from keeper.venues.loans.gas_reserve import GasNeed
from keeper.venues.loans.position import DisplayedLeg
from keeper.venues.loans.trigger import TriggerRule
from keeper.venues.trading import MarketBook

NOT_CHECKED = "it was not checked yet"
NOT_SIMULATED = "was not simulated yet"
"""These and `NOT_READ` end a source's reason or warning until its first check has a result."""


class KeyRefused(RemoteFault):
    """A venue does not accept the guard's key. `remedy` is what the owner must do."""

    def __init__(self, refusal: RemoteFault, remedy: str) -> None:
        super().__init__(refusal.culprit, refusal.reason, refusal.detail, failure=refusal.failure)
        self.remedy = remedy


@dataclass(frozen=True, slots=True)
class FundingSource:
    """One way to improve one account.

    Args:
        id: stable between readings; failures and transfer times are recorded under it.
        name: for people, such as "USDC on Base".
        capacity: the maximum that it can do for this account, whatever the reserve holds.
        seconds: the 95th percentile of the time until it takes effect.
        reserve: the id of the funds that it draws on; empty for an unwind.
        fixed_cost, cost_ppm: gas, fees and slippage.
        unusable: why it cannot be used now; empty if it can.
        minimum: the smallest amount that it accepts.
        repays_on_arrival: a transfer that improves the account without a further action.
        threshold_ppm: the liquidation threshold of the collateral that it sells or adds.
        below_ppm, above_ppm: the range of health factors that its owner's order allows.
        surplus_ppm: the collateral that an unwind sells beyond its cost, for the owner's wallet.
        whole: an unwind that repays all of the debt or nothing.
        underlying: for an unwind, the asset whose position it reduces.
        wording: describes its use with `{amount}` and `{name}`, if that is not a repayment.
        order: the digest of the protection order or bridge order that it uses, if any.
        warning: why it will soon be unusable, such as the expiry of its order.
        limitation: why it offers less than its owner holds, such as a small allowance.
        destination: the reserve that a transfer adds to, unless it repays on arrival.
        due: why all of it is to be used now at any health factor, such as a stop loss.
        shared_limits: (id, amount) of the allowances and order limits that other sources, also
            those of other accounts, may draw on too.
        crash_surcharge: what the chains' crash fees add to `fixed_cost`.
        crash_minimum: the smallest amount that it accepts at those fees, if they raise `minimum`.
        minimum_advice: how the owner can lower its minimum.
        repays: the token of the only debt that it can repay. An account's sources share that debt.
        asset, backing: the symbol of the token that it sells or adds as collateral, and what its
            `capacity` would be with an unlimited debt.
        retained: the first part of a transfer, which another account on its way keeps.
        stop_ppm: for a stop loss, the part of its `asset`'s price at which it is due.
        funds: identifies the funds of a protection order, also while it is unusable.
        slippage_ppm: what a stop loss may lose. Its `capacity` is what remains after that.
        doubt: why it is a stop loss that waits for its owner's confirmation, or an empty string.
        expiry: a clause if its order expires soon.
    """

    method: RescueMethod
    id: str
    name: str
    capacity: int
    seconds: int
    reserve: str = ""
    fixed_cost: int = 0
    cost_ppm: int = 0
    unusable: str = ""
    minimum: int = 0
    repays_on_arrival: bool = False
    threshold_ppm: int = 0
    below_ppm: int = NO_DEBT
    above_ppm: int = NO_DEBT
    whole: bool = False
    underlying: str = ""
    wording: str = ""
    order: bytes = b""
    warning: str = ""
    limitation: str = ""
    due: str = ""
    destination: str = ""
    shared_limits: tuple[tuple[str, int], ...] = ()
    surplus_ppm: int = 0
    crash_surcharge: int = 0
    crash_minimum: int = 0
    minimum_advice: str = ""
    repays: bytes = b""
    asset: str = ""
    backing: int = 0
    retained: int = 0
    stop_ppm: int = 0
    funds: str = ""
    slippage_ppm: int = 0
    doubt: str = ""
    expiry: str = ""

    def capacity_at(self, price_ppm: int) -> int:
        """Return its capacity once its `asset` has a fraction of today's price, rounded down."""
        return min(self.capacity, max(self.backing, self.capacity) * price_ppm // PPM)

    @property
    def doubt_text(self) -> str:
        """A clause if it is a stop loss in doubt."""
        return self.doubt and f"its stop loss sells only as a last resort, because {self.doubt}"

    @property
    def is_unchecked(self) -> bool:
        """Whether its first check has no result yet."""
        return (self.unusable or self.warning).endswith((NOT_READ, NOT_CHECKED, NOT_SIMULATED))

    @property
    def taken_ppm(self) -> int:
        """The collateral that an unwind takes beyond its amount."""
        return self.cost_ppm + self.surplus_ppm

    @property
    def sells_collateral(self) -> bool:
        """Whether it is an unwind."""
        return self.method is RescueMethod.UNWIND

    def cost(self, amount: int) -> int:
        """Return the cost of using it for an amount, rounded up."""
        return self.fixed_cost + ppm_ceil(amount, self.cost_ppm)


class AccountState(Protocol):
    """One account at one moment. All members are pure."""

    @property
    def health_ppm(self) -> int:
        """1 / (1 − distance to liquidation); `NO_DEBT` if the account cannot be liquidated."""
        ...

    @property
    def debt(self) -> int:
        """The account's exposure. Shared reserves are attributed in proportion to it."""
        ...

    @property
    def at_stake(self) -> int:
        """The cost of a liquidation to the owner."""
        ...

    @property
    def rule(self) -> TriggerRule:
        """The health factors at which the guard acts on this account."""
        ...

    @property
    def advice(self) -> str:
        """A change that the owner should make at the venue, or an empty string."""
        ...

    @property
    def place(self) -> str:
        """The account's venue and chain or name, for display."""
        ...

    @property
    def legs(self) -> Sequence[DisplayedLeg]:
        """Its holdings."""
        ...

    @property
    def liquidation_price(self) -> str:
        """The price at which it is liquidated, as text, or an empty string."""
        ...

    def needs(self, source: FundingSource, target_ppm: int) -> int:
        """Return the amount from a source that raises the health factor to a target."""
        ...

    def after(self, source: FundingSource, amount: int) -> int:
        """Return the health factor after an amount from a source has taken effect."""
        ...

    def shocked(self, fall_ppm: int) -> AccountState:
        """Return the account after prices have moved against it by a fraction."""
        ...


@dataclass(frozen=True, slots=True)
class ProfitRoute:
    """A way to move an account's profit to a pair's other leg, with the daily limit in µUSD.

    `recipient` is the address whose margin it adds to, if it stays within the venue.
    """

    source: FundingSource
    daily_limit: int
    recipient: bytes = b""


@dataclass(frozen=True, slots=True)
class SignedOrderStatus:
    """A protection order or a bridge order at one reading. Values are µUSD.

    Args:
        digest: its EIP-712 hash.
        kind: "protection" or "bridge".
        chain: where its funds are.
        name: of its funds, for people.
        held: what the payer has in its token or vault.
        usable: the part that a rescue can use now, after fees.
        allowance, limit_left: the rest of the payer's approval and of the order's daily limit.
        until: its expiry, in unix seconds.
        unusable, warning: as in `FundingSource`.
        condition: when the contract allows its use, for people.
    """

    digest: bytes
    kind: str
    chain: int
    name: str
    held: int
    usable: int
    allowance: int
    limit_left: int
    until: int
    unusable: str
    warning: str
    condition: str = ""


@dataclass(frozen=True, slots=True)
class ForcedFill:
    """A part of a holding that its venue has closed, as in a liquidation or by a stop order.

    Args:
        id: unique in its account, and the same in every reading.
        underlying: its asset; empty if that is unknown.
        size: positive, in units of the underlying; infinite if it is unknown.
        at_s: unix seconds.
        spot: coins were sold, and no position was closed.
    """

    id: str
    underlying: str
    size: Decimal
    at_s: int
    spot: bool = False


@dataclass(frozen=True, slots=True)
class AccountReading:
    """An account and its funding sources, including those that are unusable.

    Args:
        state, sources: for every plan.
        reductions: unwinds that are used only for the legs of a hedged pair.
        withdrawals: by the venue of a pair's other leg.
        gas: what a rescue needs on each chain that it may use.
        orders: the state of its protection orders and bridge orders.
        profit_obstacle: why no profit is withdrawn for it, or an empty string. With None, its
            sources decide that.
        books: by the id of a reduction, its market's order book, if that is current.
        forced: the recent fills that the venue has forced.
        traded: by the asset of a spot leg, the running sum of its fills, if that is current.
        notices: by the id of a reduction, a risk to that holding, such as a delisting.
        warnings: the clauses that degrade it, and that concern no single source.
    """

    state: AccountState
    sources: tuple[FundingSource, ...]
    reductions: tuple[FundingSource, ...] = ()
    withdrawals: Mapping[str, ProfitRoute] = field(default_factory=dict)
    gas: tuple[GasNeed, ...] = ()
    orders: tuple[SignedOrderStatus, ...] = ()
    profit_obstacle: str | None = None
    books: Mapping[str, MarketBook] = field(default_factory=dict)
    forced: tuple[ForcedFill, ...] = ()
    notices: Mapping[str, str] = field(default_factory=dict)
    warnings: tuple[str, ...] = ()
    traded: Mapping[str, Decimal] = field(default_factory=dict)


class Phase(StrEnum):
    """The progress of an open rescue, as one reading (poll) of its venue shows it."""

    SENDING = "sending"
    """The reading does not include its effect, and it can still take effect."""
    IN_TRANSIT = "in transit"
    APPLIED = "applied"
    """The reading includes its effect, which is not final yet."""
    REVERTED = "reverted"
    """It had no effect, but that is not final yet."""
    DONE = "done"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class RescueProgress:
    """The observed progress of an open rescue.

    Args:
        rescue: the record, with anything new that should be stored.
        phase: its progress.
        debited: the reported reserve no longer includes its amount.
        detail: its transaction hash, or the cause of a delay or a failure.
        blocked: one of its transactions cannot be sent or is not mined in time; see `detail`.
        settled: it is REVERTED, and does not count against the limit although that is not final.
        retryable: it is REVERTED, and a retry can spend its `Rescue.approval`.
        superseded: it FAILED, and another keeper, the owner or a later attempt did its work.
    """

    rescue: Rescue
    phase: Phase
    debited: bool = False
    detail: str = ""
    blocked: bool = False
    settled: bool = False
    superseded: bool = False
    retryable: bool = False


@dataclass(frozen=True, slots=True)
class Reserve:
    """Funds in one place: the keeper's, or with `payer` those in that address's wallet."""

    name: str
    value: int
    payer: bytes = b""


@dataclass(frozen=True, slots=True)
class LiquidationEvent:
    """A guarded account was liquidated; `id` is unique for each event.

    Without `certain`, the account changed as in a liquidation, and the venue cannot confirm it.
    """

    account: bytes
    id: str
    detail: str
    certain: bool = True


@dataclass(frozen=True, slots=True)
class VenueReading:
    """The result of one poll of a venue, consistent in itself.

    Args:
        accounts: by account key, its reading or the reason why it could not be read.
        reserves: by id, the funds that the sources draw on.
        progress: by rescue id, for the open rescues and for new transfers of other keepers.
        interval_s: the shortest useful time between two readings.
        age_s, stalled: how far the venue's data may lag behind, and why.
        liquidations: those found since the previous reading.
        pause_s: the time until the next reading, if the venue sets it, as for its rate limit.
        fill_prices: by client order id, the average prices found since the previous reading.
    """

    accounts: Mapping[bytes, AccountReading | str]
    reserves: Mapping[str, Reserve] = field(default_factory=dict)
    progress: Mapping[bytes, RescueProgress] = field(default_factory=dict)
    interval_s: float = 1.0
    age_s: float = 0.0
    stalled: str = ""
    liquidations: Sequence[LiquidationEvent] = ()
    pause_s: float = 0.0
    fill_prices: Mapping[str, Decimal] = field(default_factory=dict)


class GuardedVenue(Protocol):
    """Accounts that are read together, such as those of all lending markets on one chain.

    The async methods raise `RemoteFault` if the venue cannot be reached. The guard calls `read`,
    `confirm` and `prepare` one at a time, and any of them may be cancelled. Calls of `execute` run
    concurrently with all of them.
    """

    async def read(
        self, accounts: Sequence[GuardedAccount], rescues: Sequence[Rescue], *, urgent: bool
    ) -> VenueReading:
        """Read accounts and open rescues. `urgent` asks for fresher reserves and quotes."""
        ...

    async def confirm(self, rescues: Sequence[Rescue]) -> set[bytes]:
        """Return the ids of those applied or reverted rescues whose outcome is verified to hold.

        The guard asks before it acts again for an account whose earlier rescue is not final.
        """
        ...

    async def prepare(self, drafts: Sequence[Rescue]) -> Sequence[Rescue | str | None]:
        """Check each draft's whole path, and return it with its steps or the reason against it.

        None defers a draft: it leaves no record, and the next round plans it again.
        """
        ...

    async def rehearse(self, draft: Rescue) -> str:
        """Simulate a draft as if it were due; return why it would fail, or an empty string."""
        ...

    async def execute(self, rescue: Rescue) -> None:
        """Send the steps of a stored rescue. Calling it again never repeats a step."""
        ...


class VenueDirectory(Protocol):
    """All venues of a keeper."""

    @property
    def funding_address(self) -> str:
        """Where the owner sends funds for rescues."""
        ...

    def for_account(self, account: GuardedAccount) -> GuardedVenue:
        """Return the venue of an account.

        Raises:
            ValueError: it is not configured, or cannot be guarded.
        """
        ...

    def for_rescue(self, rescue: Rescue) -> GuardedVenue | None:
        """Return the venue that follows an open rescue; None while it is not configured."""
        ...

    async def refresh(self) -> None:
        """Update reserves and quotes once, for a command that does not call `run`."""
        ...

    async def run(self, wake: Callable[[], None]) -> None:
        """Keep reserves and quotes current and deliver transfers, until cancelled.

        `wake` starts a reading of every venue, so that the statuses show a loss of funds.
        """
        ...
