"""Aave v3 on a devnet's second chain, with loans that standby orders can protect.

It lends the network's own USDC against WETH at the network's price of ETH, so that
`keeper devnet shock` moves the loans' health factors.
"""

from collections.abc import Mapping
from pathlib import Path

import trio
from eth_utils.address import to_checksum_address

from keeper.common.units import symbol
from keeper.contracts import artifact
from keeper.devnet.cluster import Cluster
from keeper.devnet.contract_harness import Contract, ContractHarness, automining
from keeper.devnet.protocols.aave import deploy_aave
from keeper.devnet.protocols.loans import ADDRESSES, THRESHOLD_BPS, Lending

VENUES = "venues.toml"
"""The venue's settings in the devnet's directory, which `keeper network join` copies."""
TUTORIAL_LOANS = {"borrower.key": 1_245_000}
"""The health factor by the key file of the loan's owner."""
MARKET = "ETH-USD"


async def deploy_lending(cluster: Cluster, cache: Path, loans: Mapping[str, int]) -> Lending:
    """Deploy the pool, write its settings, and open a loan for each key file and health factor.

    Raises:
        UnreachableError: Aave's sources cannot be fetched or compiled.
    """
    hub, chain = cluster.contracts[:2]
    hub_harness, harness = (ContractHarness(cluster.chains[spec.id]) for spec in (hub, chain))

    def at(on: ContractHarness, name: str, address: bytes) -> Contract:
        return Contract(on, to_checksum_address(address), artifact(name).abi)

    feed = next(feed.address for feed in chain.feeds if feed.market == symbol(MARKET))
    usdc = at(harness, "DevToken", chain.tokens[0].address)
    async with automining(harness.anvil), automining(hub_harness.anvil):
        aave, weth = await deploy_aave(harness, cache, ADDRESSES), await harness.token("WETH", 18)
        # Loan to value, liquidation threshold and 10,000 + bonus, in basis points.
        await aave.list_reserve(weth, at(harness, "DevFeed", feed), (8_000, THRESHOLD_BPS, 10_500))
        await aave.list_reserve(usdc, await harness.feed(10**8), (7_500, 7_800, 10_450))
        await aave.lend(usdc, 20_000_000 * 10**6)
        lending = Lending(aave, weth, usdc, at(hub_harness, "DevToken", hub.tokens[0].address))
        for name, health_ppm in loans.items():
            await lending.open_loan(cluster.folder / name, health_ppm)
    await trio.Path(cluster.folder / VENUES).write_text(lending.sections)
    return lending
