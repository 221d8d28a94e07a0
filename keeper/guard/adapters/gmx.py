"""Watch GMX v2 positions and only raise alerts, because GMX lets no third party add margin."""

from collections.abc import Sequence
from dataclasses import replace

from keeper.common.errors import RemoteFault
from keeper.common.units import ChainId
from keeper.guard.margin.settings import StrictSection, section_of
from keeper.guard.margin.venue import MarginVenue, VenueContext, account_name
from keeper.guard.port import AccountReading, FundingSource, VenueReading
from keeper.guard.rescue import GuardedAccount, RescueMethod
from keeper.venues import gmx
from keeper.venues.margin_account import ZERO, MarginAccount

POLL_S = 10.0
"""A reading costs three RPC calls and two requests for each owner."""


class GmxSection(StrictSection, frozen=True):
    """`[exchanges."gmx@arbitrum"]`; `url` is that of the oracle service."""

    kind: str = ""
    url: str = ""


class GmxVenue(MarginVenue):
    """The positions on one chain."""

    def __init__(self, context: VenueContext) -> None:
        super().__init__(context)
        if self.name not in gmx.DEPLOYMENTS:
            raise ValueError(f"{self.name} is unknown; choose {' or '.join(gmx.DEPLOYMENTS)}")
        deployment = gmx.DEPLOYMENTS[self.name]
        self._gmx = replace(
            deployment, url=section_of(GmxSection, self.name, context.section).url or deployment.url
        )
        if deployment.chain not in context.evm.chains:
            raise ValueError(
                f"{self.name} needs [chains.{deployment.chain}] with rpc in keeper.toml"
            )
        self._chain = context.evm.balances.chains[ChainId(deployment.chain)]

    async def account_names(self, owner: bytes) -> list[str]:
        """Return the names of an owner's positions."""
        return [
            position.name
            for position in await gmx.read_positions(self._chain, self._gmx, self.name, owner)
        ]

    async def read_accounts(
        self, accounts: Sequence[GuardedAccount], *, urgent: bool
    ) -> VenueReading:
        """Read each owner's positions."""
        readings: dict[bytes, AccountReading | str] = {}
        manual_top_up = FundingSource(
            RescueMethod.REPAY, "none", "a top-up", capacity=0, seconds=0, unusable=gmx.READ_ONLY
        )
        for owner in dict.fromkeys(account.owner for account in accounts):
            owner_accounts = [account for account in accounts if account.owner == owner]
            try:
                positions = await gmx.read_positions(self._chain, self._gmx, self.name, owner)
            except (RemoteFault, ValueError) as error:
                readings |= {account.key: str(error) for account in owner_accounts}
                continue
            by_name = {position.name: position for position in positions}
            for account in owner_accounts:
                name = account_name(account)
                state = self.observe(by_name.get(name, MarginAccount(self.name, name, (), ZERO)))
                # `reductions` lists the orders that would reduce a position, here all as unusable.
                readings[account.key] = AccountReading(
                    state, (manual_top_up,), state.reductions(gmx.READ_ONLY)
                )
        return VenueReading(readings, pause_s=POLL_S)
