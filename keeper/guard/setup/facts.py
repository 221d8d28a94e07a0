"""Define the facts from which orders are planned."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from keeper.bridges.known import chain_name
from keeper.common.units import ChainId
from keeper.guard.discovery.funds import FoundFunds
from keeper.guard.orders.errors import OrderProblem
from keeper.guard.orders.model import UNLIMITED, Loan, Order, ProtectionOrder, Source
from keeper.guard.rescue import GuardedAccount
from keeper.guard.setup.intent import Intent
from keeper.guard.setup.routes import OrderRoute
from keeper.venues.loans.position import Position


def is_sale(order: Order) -> bool:
    """Return whether an order sells collateral."""
    return order.terms.funds.source is Source.COLLATERAL


def is_stop_loss(order: Order) -> bool:
    """Return whether an order sells collateral at a price."""
    return isinstance(order, ProtectionOrder) and is_sale(order) and bool(order.stop_price)


@dataclass(frozen=True, slots=True)
class OrderFacts:
    """A signed order as its chain shows it. Amounts are units of its asset.

    Args:
        order: the order.
        daily_left, total_left: the rest of its limits.
        left_s: the time until it expires.
        allowance: what the contract may take.
        problem: a reason against it that only a new order removes.
        doubt: why a stop loss is in doubt, or an empty string.
    """

    order: Order
    daily_left: int
    total_left: int
    left_s: int
    allowance: int = UNLIMITED
    problem: OrderProblem | None = None
    doubt: str = ""

    @classmethod
    def unused(cls, order: Order, now_s: int) -> OrderFacts:
        """Return the facts of an order that is approved and was never used."""
        terms = order.terms
        return cls(order, terms.limits.daily, terms.limits.total, terms.until - now_s)


@dataclass(frozen=True, slots=True)
class LoanFacts:
    """One account.

    Args:
        account: with its stored or first settings.
        position, loan: its loan, and the contract's name for it. Both are None at an exchange.
        routes: the bridges to it.
        signed: the signer's stored orders for it, oldest first.
        retired: its orders that the keeper no longer uses, and that are still valid on chain.
        spent: the µUSD that count against its daily limit.
        is_in_doubt: its loan seems to have ended, and no block confirms that. Its orders stay.
        kept_debts: by asset, the smaller debt that its order goes on repaying, because no swap
            route to the largest debt is known.
    """

    account: GuardedAccount
    position: Position | None
    loan: Loan | None
    routes: Sequence[OrderRoute] = ()
    signed: Sequence[OrderFacts] = ()
    retired: Sequence[Order] = ()
    spent: int = 0
    is_in_doubt: bool = False
    kept_debts: Mapping[bytes, bytes] = field(default_factory=dict)

    @property
    def is_repaid(self) -> bool:
        """Whether it is a repaid loan."""
        return self.position is not None and self.position.is_repaid


@dataclass(frozen=True, slots=True)
class OwnerFacts:
    """Some accounts of one address, and the funds of one signer.

    Args:
        intent: the one under which the stored orders were signed.
        signer, keeper: the wallet that is asked, and this keeper's guard account.
        loans: the accounts that orders can serve.
        found, epochs: the signer's funds, and its epoch on each chain that answered.
        now_s: unix seconds.
        other_debt: the µUSD that further guarded loans owe, whose orders use the signer's funds.
    """

    intent: Intent
    signer: bytes
    keeper: bytes
    loans: Sequence[LoanFacts]
    found: FoundFunds
    epochs: Mapping[ChainId, int]
    now_s: int
    other_debt: int = 0

    @property
    def unread_chains(self) -> dict[str, str]:
        """By name, why a chain on which these loans have orders was not read."""
        used = {one.order.terms.chain for loan in self.loans for one in loan.signed}
        names = map(chain_name, sorted(used - self.epochs.keys()))
        return {name: self.found.failures.get(name, "it has no endpoint") for name in names}
