"""Use bridge orders to deposit an owner's USDC into the owner's Hyperliquid account.

Circle delivers such a transfer, so a standby keeper has nothing to take over. It records another
keeper's deposit as a foreign rescue, which is open until the account's ledger shows it.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace

from keeper.common.amounts import approx_dollars
from keeper.common.hashing import keccak
from keeper.common.units import USD, ChainId, ppm_ceil
from keeper.guard.history import DAY_S
from keeper.guard.orders.errors import OrderProblem, problem_of
from keeper.guard.orders.funding import transfers
from keeper.guard.orders.funding.foreign import SEARCH_S
from keeper.guard.orders.funding.service import SUPERSEDED, OrderFunding
from keeper.guard.orders.funding.transfers import RouteOrder
from keeper.guard.orders.model import BridgeOrder
from keeper.guard.orders.reads import LastTransfer
from keeper.guard.port import FundingSource, Phase, RescueProgress, Reserve, SignedOrderStatus
from keeper.guard.rescue import GuardedAccount, Rescue, RescueMethod
from keeper.venues.loans.position import TokenPosition

_USDC = TokenPosition(b"", "USDC", 6, 0, 10**8)
_NO_ROUTE = FundingSource(RescueMethod.TRANSFER, "deposit", "", capacity=0, seconds=0)

Route = tuple[FundingSource, int]
"""The deposit route of the keeper's own funds from a chain, and Circle's fixed fee there."""


@dataclass(frozen=True, slots=True)
class LastDeposit:
    """An order's last deposit as a foreign rescue, and its time and age on its chain."""

    rescue: Rescue
    sent_s: int
    age_s: int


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
        self._last_deposits: dict[bytes, list[LastDeposit]] = {}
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
        self._last_deposits[account.key] = []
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
            )
            unusable = next(filter(None, obstacles), "")
            smallest = transfers.smallest_amount(order, fixed_fee, route.cost_ppm)
            source = replace(
                route, id=f"{route.id} {digest.hex()}", name=view.name, capacity=largest,
                reserve="" if unusable else one.watched.reserve, unusable=unusable,
                minimum=max(route.minimum, smallest), order=digest, warning=view.warning,
                limitation=view.limitation(_USDC, view.held),
                shared_limits=(
                    (one.source_id, view.left),
                    (f"allowance {one.watched.reserve}", view.allowance),
                ),
            )  # fmt: skip
            if is_deposit(order) and (deposit := self._last_deposit(account, one, source)):
                self._last_deposits[account.key].append(deposit)
            sources.append(one.watched.with_warning(view, source))
        self.statuses[account.key] = tuple(
            one.watched.status(one.view, source, _USDC)
            for one, source in zip(orders, sources, strict=True)
        )
        return list(self._funding.with_reorg_warning(account, sources))

    def _last_deposit(
        self, account: GuardedAccount, one: RouteOrder, source: FundingSource
    ) -> LastDeposit | None:
        last, terms = one.view.last_transfer, one.watched.order.terms
        if last is None or not last.count or last.digest != one.watched.digest:
            return None
        age_s = max(self._now_on(terms.chain) - last.time, 0)
        fee = terms.limits.max_fee(last.amount)  # the contract does not store Circle's fee
        rescue = Rescue(
            _foreign_id(last), account.key, RescueMethod.TRANSFER, last.amount - fee, health_ppm=0,
            why=f"another keeper has sent {approx_dollars(last.amount)} of {source.name}",
            began_s=0, seconds=self._seconds_for(terms.chain, last.amount), source=source.id,
            fee=fee, order=last.digest, number=last.count, foreign=True,
            repays_on_arrival=source.repays_on_arrival,
            partial=not source.repays_on_arrival and age_s < SEARCH_S,
        )  # fmt: skip
        return LastDeposit(rescue, last.time, age_s) if age_s < DAY_S else None

    def unrecorded(self, progress: Iterable[RescueProgress]) -> list[LastDeposit]:
        """Return the deposits that `sources` last saw and that no rescue stands for."""
        followed = {
            (entry.rescue.order, entry.rescue.number)
            for entry in progress
            if entry.phase not in (Phase.REVERTED, Phase.FAILED) or entry.rescue.missing
        }
        return [
            deposit
            for deposits in self._last_deposits.values()
            for deposit in deposits
            if (key := (deposit.rescue.order, deposit.rescue.number)) not in followed
            and key not in self._funding.recorded
        ]

    def note_arrivals(self, progress: Iterable[RescueProgress]) -> None:
        """Remember the deposits that have ended, so that they are not recorded again."""
        self._funding.recorded.update(
            (entry.rescue.order, entry.rescue.number)
            for entry in progress
            if entry.rescue.order and (entry.phase is Phase.DONE or entry.rescue.missing)
        )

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
        number = view.last_transfer.count + 1
        return draft.changed(
            sends=(call,), amount=units - fee_of(units), fee=fee_of(units) + earned, earned=earned,
            paid_from=one.watched.reserve, number=number,
        )  # fmt: skip

    def followed(self, burn: RescueProgress) -> RescueProgress:
        """Return a burn's progress, as superseded if it lost a race or a reorg has undone it."""
        rescue = burn.rescue
        one = self._latest.get((rescue.account, rescue.order))
        last = one.view.last_transfer if one else None
        is_latest = rescue.foreign and last is not None and last.count <= rescue.number
        if last and is_latest and _foreign_id(last) != rescue.id:
            detail = "a reorg has undone the other keeper's deposit"
            return RescueProgress(rescue, Phase.FAILED, detail=detail, superseded=True)
        if burn.phase not in (Phase.REVERTED, Phase.FAILED):
            return burn
        if (last and last.count >= rescue.number) or problem_of(burn.detail) is OrderProblem.RACE:
            return RescueProgress(rescue, Phase.FAILED, detail=SUPERSEDED, superseded=True)
        return burn


def _foreign_id(last: LastTransfer) -> bytes:
    return keccak(last.digest + last.count.to_bytes(32, "big") + last.amount.to_bytes(32, "big"))
