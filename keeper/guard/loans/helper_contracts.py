"""Deploy the helper contracts that the guard's funding sources need on one chain.

No rescue waits for a deployment. Until `ConditionalRepay` exists, the guard repays at the market
itself. A deployment does not start beside an open rescue, and leaves the gas of the next one.
"""

from collections.abc import Collection, Iterator, Mapping

import structlog

from keeper.common.errors import RemoteFault
from keeper.common.schedule import Schedule
from keeper.common.units import USD, ChainId
from keeper.guard.background import RECHECK
from keeper.guard.port import AccountReading, Phase, RescueProgress
from keeper.guard.sources.port import LendingReading, SourceOffer, SourceServices
from keeper.venues.helper_deployment import HelperContract
from keeper.venues.loans import repay_helper
from keeper.venues.loans.protocols import PlugInMarket

log = structlog.get_logger(__name__)

LASTING_S = 60
"""A deployment that has failed for this long degrades the loans of its chain."""


class HelperContracts:
    """The helpers that the last reading of a chain lacked."""

    def __init__(self, chain: ChainId, services: SourceServices) -> None:
        self._chain, self._services = chain, services
        self._missing: list[HelperContract] = []
        self._reserve_wei = self._balance_wei = 0
        self._attempts = Schedule(RECHECK, services.balances.clock)

    @property
    def warnings(self) -> tuple[str, ...]:
        """Why a missing helper cannot be deployed, once that has lasted."""
        return (self._attempts.failure,) if self._attempts.failing_s >= LASTING_S else ()

    def follow(
        self,
        reading: LendingReading,
        offers: Mapping[bytes, Collection[SourceOffer]],
        accounts: Collection[AccountReading],
        rescues: Collection[RescueProgress],
    ) -> None:
        """Take a reading, with its offers by account key."""
        needs = [need for one in accounts for need in one.gas if need.chain == self._chain]
        self._reserve_wei = sum(need.crash_wei for need in needs)
        is_busy = any(rescue.phase is Phase.SENDING for rescue in rescues)
        may_deploy_for = self._services.tracker.tasks.may_deploy_for
        offers = {key: own for key, own in offers.items() if may_deploy_for(key)}
        missing = [] if self._services.for_fee else list(_missing(reading, offers))
        self._missing = [] if is_busy else missing
        if not missing:
            self._attempts.succeed()
        if reading.funds.native > self._balance_wei:
            self._attempts.doubt()
        self._balance_wei = reading.funds.native

    async def deploy(self) -> None:
        """Deploy one missing helper, and record a failure."""
        if not self._missing or not self._attempts.is_due():
            return
        helper, self._missing = self._missing[0], []
        chain = self._services.balances.chains[self._chain]
        try:
            await self._services.tracker.tasks.deploy(helper, chain, self._reserve_wei)
        except (RemoteFault, ValueError) as fault:
            if str(fault) != self._attempts.failure:
                log.warning("guard_waits", work="helper contracts", error=str(fault))
            self._attempts.fail(str(fault))


def _missing(
    reading: LendingReading, offers: Mapping[bytes, Collection[SourceOffer]]
) -> Iterator[HelperContract]:
    orders = [offer.order for own in offers.values() for offer in own if offer.order]
    if orders:
        from keeper.guard.orders import calls, reads  # a guard without orders does not load them
        from keeper.guard.orders.errors import OrderProblem

        cause = reading.chain, OrderProblem.NOT_DEPLOYED.sentence
        if any((order.chain, order.unusable) == cause for order in orders):
            creation = calls.deploy_call(reading.chain).data
            yield HelperContract("Protect", creation, reads.deployed_read())
    spends_own_funds = any(
        offer.keeper_token and not offer.order and offer.reserve and offer.reserve.value >= USD
        for key, own in offers.items()
        if not isinstance(reading.loans[key].market, PlugInMarket)
        for offer in own
        if not offer.terms.unusable
    )
    if spends_own_funds and not reading.has_repay_helper:
        creation = repay_helper.deploy_call(reading.chain).data
        yield HelperContract(repay_helper.NAME, creation, repay_helper.deployed_read())
