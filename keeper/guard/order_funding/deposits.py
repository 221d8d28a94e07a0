"""Use bridge orders to deposit an owner's USDC into the owner's Hyperliquid account.

Circle delivers such a transfer, so a standby keeper has nothing to take over. It only holds back
its own deposit while another keeper's is on its way.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace

from keeper.common.units import ChainId, ppm_ceil
from keeper.guard.formatting import USD, approx_dollars
from keeper.guard.order_funding import transfers
from keeper.guard.order_funding.service import SUPERSEDED, OrderFunding
from keeper.guard.order_funding.transfers import RouteOrder
from keeper.guard.orders.errors import OrderProblem, problem_of
from keeper.guard.orders.model import BridgeOrder
from keeper.guard.port import FundingSource, Phase, RescueProgress, Reserve, SignedOrderStatus
from keeper.guard.position import TokenPosition
from keeper.guard.rescue import GuardedAccount, Rescue, RescueMethod

HELD_BACK_PPM = 1_500_000
"""Another keeper's deposit counts as on its way for this multiple of its expected time."""
_USDC = TokenPosition(b"", "USDC", 6, 0, 10**8)
_NO_ROUTE = FundingSource(RescueMethod.TRANSFER, "deposit", "", capacity=0, seconds=0)

Route = tuple[FundingSource, int]
"""The deposit route of the keeper's own funds from a chain, and Circle's fixed fee there."""


class OrderedDeposits:
    """The bridge orders of Hyperliquid accounts.

    `now_on` returns a chain's time, and `seconds_for` the time of a deposit of some units from it.
    """

    def __init__(
        self,
        funding: OrderFunding,
        now_on: Callable[[ChainId], int],
        seconds_for: Callable[[ChainId, int], int],
    ) -> None:
        self._funding, self._now_on, self._seconds_for = funding, now_on, seconds_for
        self._latest: dict[tuple[bytes, bytes], RouteOrder] = {}
        self._sent: dict[bytes, int] = {}
        """By digest, the number of this keeper's last transfer."""
        self.statuses: dict[bytes, tuple[SignedOrderStatus, ...]] = {}

    def reserves(self) -> dict[str, Reserve]:
        """Return the funds of all orders that have a forwarder."""
        return {
            watched.reserve: Reserve(view.name, view.funds, watched.order.terms.owner)
            for watched in self._funding.forwarded()
            for view in [self._funding.view(watched)]
        }

    def sources(
        self,
        account: GuardedAccount,
        routes: Mapping[ChainId, Route],
        is_deposit: Callable[[BridgeOrder], bool],
    ) -> list[FundingSource]:
        """Return a source for each of an account's orders."""
        orders = [self._funding.note(account, one) for one in self._funding.bridge_orders(account)]
        held_back = next(filter(None, map(self._foreign_deposit, orders)), "")
        sources = []
        for one in orders:
            order, view, digest = one.watched.order, one.view, one.watched.digest
            self._latest[account.key, digest] = one
            route, fixed_fee = routes.get(order.terms.chain, (_NO_ROUTE, 0))
            largest = min(transfers.largest_amount(order, view), route.capacity)
            fee = fixed_fee + ppm_ceil(largest, route.cost_ppm)
            obstacles = (
                view.unusable,
                "" if is_deposit(order) else "the order does not deposit into this account",
                route.unusable if view.usable else "",
                transfers.fee_obstacle(order, largest, fee) if largest >= route.minimum else "",
                one.watched.rehearsal.failure if one.watched.rehearsal else "",
                held_back,
            )
            unusable = next(filter(None, obstacles), "")
            smallest = transfers.smallest_amount(order, fixed_fee, route.cost_ppm)
            source = replace(
                route, id=f"{route.id} {digest.hex()}", name=view.name, capacity=largest,
                reserve="" if unusable else one.watched.reserve, unusable=unusable,
                minimum=max(route.minimum, smallest), order=digest, warning=view.warning,
                limitation=view.limitation(_USDC, view.held),
            )  # fmt: skip
            sources.append(one.watched.with_warning(view, source))
        self.statuses[account.key] = tuple(
            one.watched.status(one.view, source, _USDC)
            for one, source in zip(orders, sources, strict=True)
        )
        return list(self._funding.with_reorg_warning(account, sources))

    def _foreign_deposit(self, one: RouteOrder) -> str:
        last, chain = one.view.last_transfer, one.watched.order.terms.chain
        if last is None or last.count in (0, self._sent.get(last.digest)):
            return ""
        held_back_s = ppm_ceil(self._seconds_for(chain, last.amount), HELD_BACK_PPM)
        if last.digest != one.watched.digest or self._now_on(chain) - last.time > held_back_s:
            return ""
        return f"another keeper's deposit of {approx_dollars(last.amount)} is on its way"

    def prepare(self, draft: Rescue, fee_of: Callable[[int], int], gas_cost: int) -> Rescue:
        """Return a draft, which has its deadline, with the transaction. Circle takes `fee_of`.

        Raises:
            ValueError: the order does not allow this deposit.
        """
        one = self._latest[draft.account, draft.order]
        order, view = one.watched.order, one.view
        units = min(max(draft.amount, order.min_amount), transfers.largest_amount(order, view))
        if view.last_transfer is None or units - fee_of(units) < USD:
            raise ValueError(view.unusable or "the owner's funds do not cover Circle's fee")
        call, earned = transfers.send(
            one.watched, view, units, fee_of(units), gas_cost, draft.deadline
        )
        number = self._sent[draft.order] = view.last_transfer.count + 1
        return draft.changed(
            sends=(call,), amount=units - fee_of(units), fee=fee_of(units) + earned, earned=earned,
            paid_from=one.watched.reserve, number=number,
        )  # fmt: skip

    def followed(self, burn: RescueProgress) -> RescueProgress:
        """Return a burn's progress, as superseded if another keeper's transfer came first."""
        rescue = burn.rescue
        if burn.phase not in (Phase.REVERTED, Phase.FAILED):
            self._sent[rescue.order] = rescue.number
            return burn
        if self._sent.get(rescue.order) == rescue.number:
            del self._sent[rescue.order]
        one = self._latest.get((rescue.account, rescue.order))
        last = one.view.last_transfer if one else None
        if (last and last.count >= rescue.number) or problem_of(burn.detail) is OrderProblem.RACE:
            return RescueProgress(rescue, Phase.FAILED, detail=SUPERSEDED, superseded=True)
        return burn
