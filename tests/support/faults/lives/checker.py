"""Judge a life from the chains, the keeper's pages and its notifications."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from tests.support.faults.circle import SLOW_TRIGGER
from tests.support.faults.lives.market import (
    AAVE,
    MORPHO,
    PLACES,
    REMOTE,
    VENUES,
    BorrowersMarket,
    TrueLoan,
)
from tests.support.faults.world import World

TRIGGER, SALE_TRIGGER, TARGET = 1.12, 1.10, 1.5
"""The documented defaults for ether against dollars."""
MAX_COST = 0.01
"""The share of the funds in use that a bridge and a deep pool may take."""
MAX_INTEREST = 1e-5
"""The share that ether which is lent out can earn between two checks. It is no rescue."""
MOSTLY_REPAID = 0.49
"""Below this share of its highest debt, a loan is not to be closed without a confirmation."""


@dataclass
class LifeOutcome:
    """The result of a life. `violations` has the first evidence against each property."""

    seed: int
    violations: dict[str, str] = field(default_factory=dict)
    events: list[str] = field(default_factory=list)
    moved_notice_s: list[float] = field(default_factory=list)
    new_notice_s: list[float] = field(default_factory=list)
    advice_followed: int = 0
    advice_ended: int = 0
    rescues: int = 0
    outages: int = 0
    confirmations: int = 0
    interrupted_rescues: int = 0
    emergencies: int = 0
    bridge_faults: list[str] = field(default_factory=list)
    bridge_notice_s: list[float] = field(default_factory=list)
    cpu_s: float = 0.0


class Violated(Exception):
    """Ends a life. The arguments are the property and the evidence."""


def require(holds: object, name: str, evidence: str) -> None:
    if not holds:
        raise Violated(name, evidence)


def _venue_of(row: Mapping[str, Any]) -> str:
    return MORPHO if "/0x" in row["venue"] else AAVE


class LifeChecker:
    """Knows what the owner has allowed: a sale as the last resort, and stop prices by venue."""

    def __init__(self, market: BorrowersMarket, world: World) -> None:
        self._market, self._world = market, world
        self.may_sell, self.stops = False, dict[str, float]()
        self.signed_stops: dict[str, float] = {}
        """These outlive their loans, and may sell a later one as the last resort."""
        self.unused_stops: dict[str, float] = {}
        """The ether of those that have sold nothing and are not cancelled."""
        self._highest: dict[str, float] = {}
        self.rescues = 0
        self._unfinished: set[str] = set()
        """The loans that have been below their trigger, and not at their target since."""
        self.accept_state()

    def loans(self) -> dict[str, TrueLoan]:
        """Return the loans that have debt."""
        return {venue: loan for venue in VENUES if (loan := self._market.loan(venue)).debt >= 1}

    def funds(self) -> float:
        """Return the owner's dollars."""
        return sum(map(self._market.funds, PLACES))

    def allow_stop(self, venue: str, price: float) -> None:
        """Note that the owner wants a stop loss for today's loan."""
        self.stops[venue] = self.signed_stops[venue] = price
        self._highest[venue] = self._market.loan(venue).debt

    def can_stop_save(self, venue: str) -> bool:
        """Return whether a signed stop loss allows a sufficient sale at the present price."""
        is_large = 2 * self.unused_stops.get(venue, 0) > self._market.loan(venue).ether
        return is_large and self._market.price <= self.signed_stops.get(venue, 0)

    def accept_state(self) -> None:
        """Note the state after the owner's own transactions or a new price."""
        self._before = {venue: self._market.loan(venue) for venue in VENUES}
        self._funds = self.funds()
        for venue, loan in self._before.items():
            self._highest[venue] = max(self._highest.get(venue, 0), loan.debt)
            if loan.debt < MOSTLY_REPAID * self._highest[venue]:
                self.stops.pop(venue, None)
            if loan.health < (SLOW_TRIGGER if self._market.circle.outage else TRIGGER):
                self._unfinished.add(venue)
            elif loan.health >= TARGET:
                self._unfinished.discard(venue)

    def check_safety(self) -> None:
        """Judge what the keeper has done since `accept_state`. No transfer may be under way."""
        price, lost, used = self._market.price, self._funds - self.funds(), 0.0
        old, new = self._before[MORPHO], self._market.loan(MORPHO)
        aid = (1 + 2 * MAX_COST) * (old.debt - new.debt + (new.ether - old.ether) * price)
        for venue, before in self._before.items():
            now, is_stopped = self._market.loan(venue), price <= self.stops.get(venue, 0)
            repaid, sold = before.debt - now.debt, (before.ether - now.ether) * price
            sold = 0 if 0 < now.ether - before.ether < MAX_INTEREST * now.ether else sold
            change = f"the loan at {venue} went from {before} to {now}"
            # A deposit without debt can be the funds of an order for the other loan.
            if sold > 1 and not (venue == AAVE and before.debt < 1 and sold <= aid):
                self.unused_stops.pop(venue, None)
                may_sell = self.may_sell or price <= self.signed_stops.get(venue, 0)
                is_due = is_stopped or (may_sell and before.health < SALE_TRIGGER)
                require(is_due, "safety", f"collateral was sold: {change}")
            if max(repaid, -sold) > 1 and not is_stopped:
                require(venue in self._unfinished, "safety", f"there was no danger, and {change}")
                require(now.health < TARGET + 0.05, "safety", f"too much was repaid: {change}")
            if repaid > 1 and now.debt >= 1:  # the keeper's own repayment causes no doubt
                self._highest[venue] *= now.debt / before.debt
            self.rescues += max(repaid, -sold) > 1
            lost, used = lost + sold - repaid, used + max(repaid, sold)
        require(
            lost < MAX_COST * used + 20, "safety", f"${lost:,.0f} is lost in using ${used:,.0f}"
        )
        require(not self._world.machine.exits, "recovery", f"exit: {self._world.machine.exits}")
        require(not self._world.exceeded_limits, "cost", f"{self._world.exceeded_limits}")
        self.accept_state()

    async def states(self) -> dict[str, str]:
        """Return the protection state that /status shows for each guarded venue."""
        rows = (await self._world.network.get("/status"))["guards"]
        return {_venue_of(row): row["protection"] for row in rows}

    async def verdict(self) -> Mapping[str, Any]:
        return dict((await self._world.network.get("/overview"))["verdict"])

    async def check_truth(self) -> None:
        """Compare what the keeper shows with the loans, the funds and the allowances."""
        states, loans = await self.states(), self.loans()
        green = {venue: loans[venue] for venue in loans if states.get(venue) == "protected"}
        if green.keys() != loans.keys():
            is_fine = (await self.verdict())["state"] == "fine"
            require(not is_fine, "truth", f"the dashboard is fine with {states} for {loans}")
        needed = sum(
            loan.debt * (1 - TRIGGER / TARGET)
            for venue, loan in green.items()
            if not (self.may_sell or venue in self.stops)
        )
        usable = sum(self._market.funds(place, approved=True) for place in PLACES)
        usable += self._market.approved_deposit()
        require(usable >= 0.99 * needed, "truth", f"{green} is protected by only ${usable:,.0f}")

    async def needs_bridge(self) -> bool:
        """Return whether there is one loan, with an order for funds only on the other chain."""
        local = self.funds() - self._market.funds(REMOTE) + self._market.approved_deposit()
        if len(self.loans()) != 1 or not local < 100 < self._market.funds(REMOTE, approved=True):
            return False
        rows = (await self._world.network.get("/status"))["guards"]
        orders = (one for row in rows if _venue_of(row) in self.loans() for one in row["orders"])
        return any(order["kind"] == "bridge" for order in orders)

    async def relies_on_fast_transfer(self) -> bool:
        """Return whether /status calls a loan protected whose funds an outage makes too late."""
        outage = self._market.circle.outage
        return outage is not None and any(
            row["protection"] == "protected"
            and (outage.stops_transfers or float(row["begins_at"]) < SLOW_TRIGGER)
            for row in (await self._world.network.get("/status"))["guards"]
            if _venue_of(row) in self.loans()
        )

    def check_rescue(self, venue: str) -> None:
        """Judge a loan that was `protected` before the price fell to the present one."""
        loan = self._market.loan(venue)
        if self._market.price <= self.stops.get(venue, 0):
            require(loan.debt < 1, "recovery", f"the stop loss at {venue} has left {loan}")
        require(loan.health >= SALE_TRIGGER, "recovery", f"{venue} was protected, and is {loan}")
