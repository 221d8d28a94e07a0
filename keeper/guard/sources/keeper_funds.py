"""Provide what the two sources of the keeper's own tokens share.

The tokens are those of its `settlement` account. Liquidations are sent from another account, so
they never spend what is meant for a rescue. A rescue from each funded source is simulated every
hour. A failure is a warning, and the guard still tries the source when it is needed.
"""

from abc import abstractmethod
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import partial

import trio

from keeper.bridges.known import chain_name
from keeper.bridges.port import BridgeCall
from keeper.chain.concurrent import gather
from keeper.chain.port import Call, Chain, Simulation
from keeper.chain.sequence import in_sequence
from keeper.common.errors import RemoteFault
from keeper.common.schedule import Schedule
from keeper.common.units import NO_DEBT, USD, ChainId
from keeper.guard.background import RECHECK
from keeper.guard.loans.quotes import CHECK_TIMED_OUT, MAX_PREPARE_S
from keeper.guard.port import FundingSource, Reserve
from keeper.guard.rescue import Rescue, reserve_id
from keeper.guard.sources.port import (
    ORDER_IDLE_S,
    GuardedLoan,
    LendingReading,
    LoanSource,
    SourceOffer,
    SourceServices,
)
from keeper.venues.loans.balances import Balances
from keeper.venues.loans.gas_reserve import gas_limit
from keeper.venues.loans.position import TokenPosition
from keeper.venues.reverts import explain_rescue_revert

_Place = tuple[str, str]
"""A venue's name and a source's id. All loans of that venue share one simulation."""
_Sample = tuple[int, bytes, FundingSource, LendingReading]
"""The amount, the account's key and the terms of the largest rescue at a reading."""
NO_OVERRIDES = "the endpoint does not support state overrides"


class KeeperFunds(LoanSource):
    """A source that spends the keeper's tokens, and reserves them until they have left."""

    def __init__(self, services: SourceServices) -> None:
        super().__init__(services)
        self._samples: dict[_Place, _Sample] = {}
        self._simulations: dict[_Place, Simulation] = {}
        self._checks = defaultdict[_Place, Schedule](lambda: Schedule(RECHECK, self.balances.clock))

    def simulated(
        self, offer: SourceOffer, loan: GuardedLoan, reading: LendingReading
    ) -> SourceOffer:
        """Return an offer with the gas or the failure of its last simulation."""
        terms, place = offer.terms, (loan.account.venue.partition("/")[0], offer.terms.id)
        amount = min(terms.capacity // 2, offer.reserve.value if offer.reserve else 0)
        if terms.unusable or amount < max(USD, terms.minimum):
            return offer
        earlier = self._samples.get(place)
        if earlier is None or earlier[3] is not reading or earlier[0] < amount:
            self._samples[place] = amount, loan.account.key, terms, reading
        if (result := self._simulations.get(place)) is None:
            return offer
        if not result.ok:
            warning = f"a simulated rescue with {terms.name} failed: {result.reason}"
            return replace(offer, terms=replace(terms, warning=warning))
        if offer.origin_gas:
            return replace(offer, origin_gas=replace(offer.origin_gas, units=gas_limit(result.gas)))
        return replace(offer, gas=gas_limit(result.gas))

    async def refresh(self) -> None:
        """Make the simulations that are due."""
        samples, self._samples = self._samples, {}
        due = [place for place in samples if self._checks[place].is_due(ORDER_IDLE_S)]
        if due:
            await gather([partial(self._simulate_sample, place, samples[place]) for place in due])

    async def _simulate_sample(self, place: _Place, sample: _Sample) -> None:
        amount, account, terms, reading = sample
        draft = Rescue(b"", account, terms.method, amount, 0, "", 0, terms.seconds, source=terms.id)
        try:
            with trio.fail_after(MAX_PREPARE_S):
                result = await self._simulate(draft.changed(cost=terms.cost(amount)), reading)
        except (RemoteFault, ValueError, trio.TooSlowError) as error:
            self._checks[place].fail(str(error) or CHECK_TIMED_OUT)
            return
        if result.reason == NO_OVERRIDES:
            self._checks[place].finish("")
            return
        # One failure may rest on a balance or a debt that has changed since its reading.
        if result.ok or self._checks[place].failures:
            self._simulations[place] = result
        self._checks[place].finish(result.reason)

    async def _simulate(self, draft: Rescue, reading: LendingReading) -> Simulation:
        rescue = self.build(draft.changed(below_ppm=NO_DEBT), reading, ())
        chain = self.balances.chains[rescue.sends[-1].chain]
        return await simulate_in_order(chain, self.balances.account, rescue.sends)

    async def check(self, drafts: Sequence[Rescue], reading: LendingReading) -> None:
        """Make the requests that some drafts need."""

    @abstractmethod
    def build(self, draft: Rescue, reading: LendingReading, earlier: Sequence[Rescue]) -> Rescue:
        """Return a draft with its transactions and `units`, after the `earlier` ones of its batch.

        Raises:
            ValueError: it cannot be carried out.
        """

    async def prepare(
        self, drafts: Sequence[Rescue], reading: LendingReading
    ) -> list[Rescue | str]:
        """Build the drafts in their order, and reserve their tokens."""
        await self.check(drafts, reading)
        prepared: list[Rescue | str] = []
        built: list[Rescue] = []
        for draft in drafts:  # without an `await`, so that no other user reserves the same tokens
            try:
                built.append(self.build(draft, reading, built))
            except ValueError as error:
                prepared.append(str(error))
            else:
                self.services.tracker.reserve(built[-1])
                prepared.append(built[-1])
        return prepared

    async def rehearse(self, draft: Rescue, reading: LendingReading) -> str:
        """Simulate a draft's transactions, with its health factor bound lifted."""
        await self.check([draft], reading)
        try:
            return (await self._simulate(draft, reading)).reason
        except ValueError as error:
            return str(error)

    def offer(
        self, terms: FundingSource, chain: ChainId, token: bytes, debt: TokenPosition
    ) -> SourceOffer:
        """Return an offer that draws on the keeper's balance of a token, priced as a debt."""
        funds, place = self.balances.funds[chain], f"{debt.symbol} on {chain_name(chain)}"
        held, reserved = funds.tokens.get(token, 0), self.balances.reserved(chain).get(token, 0)
        name = f"unreserved {place}" if reserved else place
        # The guard still tries to use a balance that is old.
        doubt = funds.doubt(token) if debt.value_of(held) >= USD else ""
        warning = doubt and f"the balance of {place} is not current: {doubt}"
        return SourceOffer(
            replace(terms, reserve=reserve_id(chain, token), warning=warning),
            Reserve(name, debt.value_of(max(held - reserved, 0))),
            (chain, token),
        )

    def free_units(self, chain: ChainId, token: bytes, held: int, earlier: Iterable[Rescue]) -> int:
        """Return the part of a balance that neither other users nor earlier rescues take."""
        taken = sum(one.units for one in earlier if one.reserve == reserve_id(chain, token))
        return max(held - self.balances.reserved(chain).get(token, 0) - taken, 0)

    def is_retry(self, draft: Rescue, allowed: int) -> bool:
        """Return whether a rescue spends what a reverted one approved, of which some µUSD are left.

        If a reorg lets that one succeed, the allowance is gone and the retry reverts.

        Raises:
            ValueError: it should, but nothing is left.
        """
        if draft.approval in (b"", draft.id):
            return False
        if allowed < USD:
            self.services.tracker.drop_approval(draft.approval)
            raise ValueError("the approval of the reverted attempt is not in force")
        return True


def for_debt(offer: SourceOffer, debt: TokenPosition) -> SourceOffer:
    """Limit an offer for any debt in a token to one such debt."""
    capacity = min(offer.terms.capacity, debt.value)
    terms = replace(offer.terms, capacity=capacity, repays=debt.token, asset=debt.symbol)
    return SourceOffer(terms, offer.reserve, offer.keeper_token, offer.steps, offer.origin_gas)


def keep_for(balances: Balances, loan: GuardedLoan, offers: Sequence[SourceOffer]) -> None:
    """Reserve a loan's daily limit, unless an order pays for its rescues from other funds."""
    account, terms = loan.account, [offer.terms for offer in offers]
    has_order = any(one.order and one.capacity and not one.unusable for one in terms)
    for debt in loan.position.debts:
        own = (offer.keeper_token for offer in offers if offer.terms.repays == debt.token)
        units = 0 if has_order else min(debt.amount, debt.units(account.settings.daily_limit))
        balances.keep(account.key + debt.token, units, list(dict.fromkeys(filter(None, own))))


async def simulate_in_order(chain: Chain, sender: bytes, calls: Sequence[BridgeCall]) -> Simulation:
    """Return the calls' gas at the latest block, or the reason why one of them would fail.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    steps = [Call(call.to, call.data, value=call.value) for call in calls]
    result = await chain.simulate(in_sequence(sender, steps))
    if not result.ok:
        reason = explain_rescue_revert(result.cause) or "a transaction reverted"
        return Simulation(False, result.output, reason=reason)
    # `in_sequence` injects a program that returns 1, so no output means that it was not injected.
    return result if any(result.output) else Simulation(False, b"", reason=NO_OVERRIDES)
