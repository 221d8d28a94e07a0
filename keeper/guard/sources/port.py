"""Define the interface between a lending chain and the funding sources of its loans."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import structlog

from keeper.chain.gas_estimates import CallKind
from keeper.chain.port import Call
from keeper.common.condition import Condition
from keeper.common.errors import RemoteFault
from keeper.common.units import ChainId
from keeper.guard.background import repeat
from keeper.guard.loans.execution import RescueTracker
from keeper.guard.loans.quotes import RouteQuotes
from keeper.guard.port import FundingSource, RescueProgress, Reserve, SignedOrderStatus
from keeper.guard.rescue import GuardedAccount, Rescue, RescueMethod
from keeper.guard.store import GuardStore
from keeper.venues.loans.balances import Balances, ChainFunds
from keeper.venues.loans.gas_reserve import GasNeed
from keeper.venues.loans.market import LendingMarket
from keeper.venues.loans.position import Position

log = structlog.get_logger(__name__)

ORDER_IDLE_S, ORDER_FAULTY_S, ORDER_NEAR_S = 3_600, 600, 60
"""The greatest age of an order's check: usually, if it is unusable, and if a rescue is near."""
Debt = tuple[bytes, bytes]
"""A token that a loan owes, and the contract at which it is repaid."""
Prepared = Rescue | str | None
"""A draft with its transactions, the reason against it, or None if it waits for the next round."""


@dataclass(frozen=True, slots=True)
class SourceServices:
    """What all sources share. With `for_fee`, the loans are other people's."""

    balances: Balances
    routes: RouteQuotes
    tracker: RescueTracker
    for_fee: bool = False


@dataclass(frozen=True, slots=True)
class GuardedLoan:
    """One guarded loan at one reading."""

    account: GuardedAccount
    market: LendingMarket
    position: Position


@dataclass(frozen=True, slots=True)
class LendingReading:
    """One chain at one block.

    Args:
        chain: its id.
        funds: the guard account's balances, and the block.
        loans: by account key, those that could be read.
        outputs: those of the sources' `reads`. A failed call's output is empty.
        seconds: the time until a transaction takes effect.
        has_repay_helper: whether `ConditionalRepay` is deployed.
        refusal: why endpoints may refuse a transaction as large as an unwind in a crash.
    """

    chain: ChainId
    funds: ChainFunds = field(default_factory=ChainFunds)
    loans: Mapping[bytes, GuardedLoan] = field(default_factory=dict)
    outputs: Mapping[Call, bytes] = field(default_factory=dict)
    seconds: int = 0
    has_repay_helper: bool = False
    refusal: str = ""
    _shared: dict[Hashable, Any] = field(default_factory=dict, init=False, compare=False)

    def shared[T](self, key: Hashable, compute: Callable[[], T]) -> T:
        """Compute a value once for all loans of this reading that ask with the same key."""
        if key not in self._shared:
            self._shared[key] = compute()
        value: T = self._shared[key]
        return value


@dataclass(frozen=True, slots=True)
class SourceOffer:
    """What a source can do for one loan.

    Args:
        terms: the planner's input. One that cannot be used is offered too, with its reason.
        reserve: the funds that `terms.reserve` names.
        keeper_token: the chain and the token of these funds, if they are the keeper's balance.
        steps: what a rescue may need on the loan's chain besides a repayment, if not simulated.
        origin_gas: the gas that it needs on another chain.
        order: the state of its protection order or bridge order.
        is_unchecked: its first check is due, so the next reading should come soon.
        gas: the gas limit of its simulated rescue on the loan's chain; 0 without a simulation.
    """

    terms: FundingSource
    reserve: Reserve | None = None
    keeper_token: tuple[ChainId, bytes] | None = None
    steps: tuple[CallKind, ...] = ()
    origin_gas: GasNeed | None = None
    order: SignedOrderStatus | None = None
    is_unchecked: bool = False
    gas: int = 0


def simulated_gas(offers: Iterable[SourceOffer]) -> tuple[int, int]:
    """Return the highest gas limits of a loan's repayments and of its sales."""
    limits = {one.terms.method: one.gas for one in sorted(offers, key=lambda one: one.gas)}
    return limits.get(RescueMethod.REPAY, 0), limits.get(RescueMethod.UNWIND, 0)


class LoanSource(ABC):
    """One way to pay for the rescues of loans, on all chains.

    Only `owns`, `offers` and `prepare` are required. An exception in the last two affects only this
    source.
    """

    def __init__(self, services: SourceServices) -> None:
        self.services, self.balances = services, services.balances
        self._logged: set[type[Exception]] = set()

    @abstractmethod
    def owns(self, rescue: Rescue) -> bool:
        """Return whether a draft or a stored rescue uses this source. No other source claims it."""

    @abstractmethod
    def offers(self, loan: GuardedLoan, reading: LendingReading) -> Iterable[SourceOffer]:
        """Return what it can do for a loan. It makes no request."""

    @abstractmethod
    async def prepare(
        self, drafts: Sequence[Rescue], reading: LendingReading
    ) -> Sequence[Prepared]:
        """Return the result for each draft.

        The chain is not read meanwhile. It adds the fee cap, and a deadline if there is none.
        """

    async def rehearse(self, draft: Rescue, reading: LendingReading) -> str:
        """Return why a draft would fail at the latest block if it were due, or an empty string.

        A source whose `refresh` simulates its rescues reports a failure in its offers instead.
        """
        return ""

    def load(self, store: GuardStore) -> None:  # noqa: B027 optional
        """Read its records, at the start and after a command has changed `guard.db`."""

    def reads(self, markets: Mapping[bytes, LendingMarket], debts: Collection[Debt]) -> list[Call]:
        """Return view calls for a chain's one request. `markets` are by account key."""
        return []

    def follow(  # noqa: B027 optional
        self, progress: dict[bytes, RescueProgress], reading: LendingReading
    ) -> None:
        """Correct or add entries in the progress of a chain's open rescues, by rescue id."""

    async def refresh(self) -> None:  # noqa: B027 optional
        """Make the requests that are due, such as quotes and simulations."""

    async def run(self) -> None:
        """Keep its offers current, until cancelled."""
        await repeat(type(self).__name__, self.refresh)

    def conditions(self) -> Iterable[Condition]:
        """Return the checks that concern no single offer. A bad one degrades its owner's loans."""
        return ()

    def cause_of(self, error: Exception) -> str:
        """Return an exception of this source as a clause. An unexpected kind is logged once."""
        if isinstance(error, RemoteFault | ValueError):
            return str(error)
        if type(error) not in self._logged:
            self._logged.add(type(error))
            log.warning("guard_waits", work=type(self).__name__, error=repr(error), exc_info=error)
        return f"internal error: {error!r}"

    def broken_offer(self, error: Exception) -> SourceOffer:
        """Return the unusable offer that stands for this source while `offers` raises."""
        name, cause = f"the source {type(self).__name__}", self.cause_of(error)
        return SourceOffer(FundingSource(RescueMethod.REPAY, name, name, 0, 0, unusable=cause))
