"""The services of a funding source without any chain, for tests that call its interface."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, cast

from keeper.bridges.port import Bridge
from keeper.chain.port import Call
from keeper.common.units import ChainId
from keeper.guard.loans.execution import RescueTracker
from keeper.guard.loans.quotes import RouteQuotes
from keeper.guard.rescue import GuardedAccount, Rescue
from keeper.guard.sources.port import (
    GuardedLoan,
    LendingReading,
    LoanSource,
    SourceOffer,
    SourceServices,
)
from keeper.transactions.request import Mode
from keeper.venues.loans.balances import Balances, ChainFunds
from keeper.venues.loans.market import LendingMarket
from keeper.venues.loans.position import Position
from tests.support.guard.memory_chains import AWAY, GWEI, HOME, KEEPER, SETTINGS, MemoryExecutor
from tests.support.manual_clock import ManualClock

ACCOUNT = GuardedAccount(bytes(20), "market", SETTINGS)
_ABSENT = cast(Any, None)


class SourceEnv:
    """The guard has one ether and no tokens on each chain, and gas costs a gwei."""

    def __init__(
        self,
        bridges: Sequence[Bridge] = (),
        chains: Sequence[ChainId] = (HOME, AWAY),
        market: LendingMarket = _ABSENT,
    ) -> None:
        self.clock, self.market, self.account = ManualClock(), market, ACCOUNT
        self.balances = Balances(dict.fromkeys(chains, _ABSENT), KEEPER, self.clock)
        for chain in chains:
            self.hold(chain, base_fee=GWEI, native=10**18, read_at=0, error="")
        self.routes = RouteQuotes(bridges, self.balances, _ABSENT)
        executor = cast(Any, MemoryExecutor(_ABSENT, Mode.LIVE))
        tracker = RescueTracker(executor, self.balances, self.routes, _ABSENT)
        self.services = SourceServices(self.balances, self.routes, tracker)
        self.reading, self.seconds = LendingReading(chains[0]), 4

    def hold(self, chain: ChainId, **fields: Any) -> None:
        """Change fields of the last reading of the guard's account."""
        self.balances.funds[chain] = replace(self.balances.funds.get(chain, ChainFunds()), **fields)

    def offers(
        self, source: LoanSource, position: Position, outputs: Mapping[Call, bytes] | None = None
    ) -> list[SourceOffer]:
        """Take a new reading of one loan, and return a source's offers."""
        loan, chain = GuardedLoan(self.account, self.market, position), self.reading.chain
        loans, seconds = {self.account.key: loan}, self.seconds
        self.reading = LendingReading(
            chain, self.balances.funds[chain], loans, outputs or {}, seconds
        )
        return list(source.offers(loan, self.reading))

    def draft(self, offer: SourceOffer, amount: int) -> Rescue:
        terms = offer.terms
        return Rescue(
            b"id", self.account.key, terms.method, amount, 0, "", 0, 0,
            source=terms.id, cost=terms.cost(amount),
        )  # fmt: skip
