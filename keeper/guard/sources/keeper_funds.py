"""Provide what the two sources of the keeper's own tokens share.

The tokens are those of its `settlement` account. Liquidations are sent from another account, so
they never spend what is meant for a rescue.
"""

from abc import abstractmethod
from collections.abc import Iterable, Sequence
from dataclasses import replace

from keeper.bridges.known import chain_name
from keeper.common.units import ChainId
from keeper.guard.formatting import NO_DEBT, USD
from keeper.guard.loans.balances import Balances
from keeper.guard.loans.simulation import simulate_in_order
from keeper.guard.port import FundingSource, Reserve
from keeper.guard.position import TokenPosition
from keeper.guard.rescue import Rescue, reserve_id
from keeper.guard.sources.port import GuardedLoan, LendingReading, LoanSource, SourceOffer


class KeeperFunds(LoanSource):
    """A source that spends the keeper's tokens, and reserves them until they have left."""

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
            rescue = self.build(draft.changed(below_ppm=NO_DEBT), reading, ())
        except ValueError as error:
            return str(error)
        chain = self.balances.chains[rescue.sends[-1].chain]
        return await simulate_in_order(chain, self.balances.account, rescue.sends)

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
