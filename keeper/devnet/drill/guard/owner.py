"""Grant planned orders on the forks, through the steps of `keeper guard add`, without a signature.

The owner accepts them by `presign`, as a Safe does. They are therefore valid only on a fork.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from msgspec import structs

from keeper.bridges.port import BridgeCall
from keeper.common.errors import LocalError
from keeper.common.units import ChainId
from keeper.devnet.drill.guard.fork import KeylessFork
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.difference import OrderPlan
from keeper.guard.setup.intent import LoanIntent
from keeper.guard.setup.signing.grant import grant_orders
from keeper.guard.setup.signing.wallet import WalletPage
from keeper.transactions.sessions.session import Session


@dataclass(frozen=True, slots=True)
class _ImpersonatedWallet:
    forks: Mapping[ChainId, KeylessFork]
    owner: bytes
    is_present: bool = True

    def without_signatures(self) -> _ImpersonatedWallet:
        return self

    async def fulfil(self, page: WalletPage, session: Session) -> bool:
        for request in page.requests:
            if not await request.check(None):
                call, step = request.content, f'the step "{request.text}"'
                assert isinstance(call, BridgeCall), "a rehearsal signs nothing"
                if not await request.check(
                    await self.forks[call.chain].act_as(self.owner, call, step)
                ):
                    raise LocalError(f"{step} had no effect", where=self.forks[call.chain].name)
        return True


async def grant_on_forks(
    home: GuardContext, plan: OrderPlan, forks: Mapping[ChainId, KeylessFork]
) -> None:
    """Deploy, approve, accept and store a plan's orders, and give the guard the advised gas."""
    facts, loans = plan.facts, plan.intent.loans
    found = replace(facts.found, is_contract=dict.fromkeys(forks, True))
    epochs = {chain: epoch for chain, epoch in facts.epochs.items() if chain in forks}
    plan = replace(
        plan,
        facts=replace(facts, found=found, epochs=epochs),
        intent=plan.intent.with_loans({venue: _unpublished(loans[venue]) for venue in loans}),
    )
    await grant_orders(home, plan, _ImpersonatedWallet(forks, facts.signer))


def _unpublished(loan: LoanIntent) -> LoanIntent:
    """Publishing needs the keeper's key, and no other keeper sees a fork."""
    change = structs.replace
    sales = tuple(change(one, terms=change(one.terms, publish=False)) for one in loan.sales)
    return change(loan, terms=change(loan.terms, publish=False), sales=sales)
