"""The loan of `loans.py` falls on a chain that has `ConditionalRepay`."""

from dataclasses import replace

from keeper.venues.loans import repay_helper
from tests.support.chains.base_arbitrum_chains import BASE
from tests.support.faults.stories.loans import LocalRescue
from tests.support.faults.stories.morpho_orders import MorphoLoans
from tests.support.faults.story import Truth
from tests.support.faults.world import World

HELPER = "0x" + repay_helper.helper_address().hex()


class HelperRescue(LocalRescue):
    """The keeper repays at Aave v3 from its own USDC."""

    daily_calls = None

    async def deploy(self) -> None:
        """Deploy the helper."""
        await super().deploy()
        call = repay_helper.deploy_call(BASE)
        await self.stage.harnesses[BASE].send("0x" + call.to.hex(), "0x" + call.data.hex())

    def truth(self, world: World) -> Truth:
        """Also require that the helper keeps no tokens."""
        truth = super().truth(world)
        if kept := self.dollars(self.base, HELPER):
            return replace(truth, unsafe=f"the helper keeps ${kept:,.0f}")
        return truth


class MorphoHelperRescue(MorphoLoans, HelperRescue):
    """The same at Morpho Blue."""
