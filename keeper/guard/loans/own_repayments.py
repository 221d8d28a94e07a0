"""Read the receipts of the guard's own rescues of loans that have a stop loss."""

from collections import defaultdict
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field

from keeper.chain.port import Receipt
from keeper.common.errors import RemoteFault
from keeper.common.schedule import Schedule
from keeper.guard.background import RECHECK
from keeper.guard.loans.execution import RescueTracker
from keeper.guard.loans.stop_loss import Repayment
from keeper.guard.port import Phase, RescueProgress
from keeper.guard.rescue import Rescue, RescueMethod
from keeper.venues.loans.aave_v3 import AaveMarket
from keeper.venues.loans.market import LendingMarket
from keeper.venues.loans.morpho_blue import MorphoMarket

MAX_KEPT = 16
"""An account's ended rescues are dropped beyond this number. A gap holds only the last few."""
MAX_ATTEMPTS = 30
"""These take about two hours. The stop loss then waits for its owner, if it is in doubt."""


@dataclass(slots=True)
class _AppliedRescue:
    rescue: Rescue
    receipt: Receipt | None = None
    reads: Schedule = field(default_factory=lambda: Schedule(RECHECK))


class OwnRepayments:
    """Holds the receipts by account. A rescue stays open until it is final, also over a restart."""

    def __init__(self, tracker: RescueTracker) -> None:
        self._tracker = tracker
        self._applied: dict[bytes, dict[bytes, _AppliedRescue]] = defaultdict(dict)

    def follow(self, progress: Iterable[RescueProgress], accounts: Collection[bytes]) -> None:
        """Note which rescues of the accounts with a stop loss have taken effect."""
        for account in self._applied.keys() - accounts:
            del self._applied[account]
        for entry in progress:
            rescue = entry.rescue
            repays = rescue.repays_on_arrival or rescue.method is not RescueMethod.TRANSFER
            if rescue.account not in accounts or rescue.adds_collateral or not repays:
                continue
            applied = self._applied[rescue.account]
            if entry.phase in (Phase.APPLIED, Phase.DONE):
                applied.setdefault(rescue.id, _AppliedRescue(rescue))
            else:  # a reorg may have undone it
                applied.pop(rescue.id, None)
            if entry.phase is Phase.DONE and len(applied) > MAX_KEPT:
                del applied[next(iter(applied))]

    async def read(self) -> None:
        """Request the receipts that are missing."""
        for one in [one for applied in self._applied.values() for one in applied.values()]:
            if one.receipt or one.reads.failures >= MAX_ATTEMPTS or not one.reads.is_due():
                continue
            try:
                one.receipt = await self._tracker.repayment_receipt(one.rescue)
                one.reads.finish("" if one.receipt else "the endpoint has no receipt")
            except RemoteFault as fault:
                one.reads.fail(str(fault))

    def of(
        self, account: bytes, market: LendingMarket, owner: bytes, token: bytes
    ) -> list[Repayment]:
        """Return an account's repayments of a debt, as far as their receipts were read."""
        if not isinstance(market, AaveMarket | MorphoMarket):
            return []
        return [
            Repayment(block=one.receipt.block.number, shares=shares)
            for one in self._applied.get(account, {}).values()
            if one.receipt and (shares := market.repaid_shares(one.receipt.logs, owner, token))
        ]
