"""One lending market on a local chain: WETH and USDC on Aave v3.6 and Uniswap v3."""

from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from keeper.common.errors import UnreachableError
from keeper.devnet.contract_harness import Contract, ContractHarness
from keeper.devnet.protocols.aave import Aave, deploy_aave
from keeper.devnet.protocols.uniswap import Uniswap, deploy_uniswap
from tests.support.anvil import CACHE as DEVNET_CACHE
from tests.support.anvil import chain_of
from tests.support.chains.saved_chains import deployed_chain

CACHE = DEVNET_CACHE / "npm"
USD, ETHER, E8 = 10**6, 10**18, 10**8
PRICE = 2_000


@contextmanager
def fetched() -> Iterator[None]:
    """Skip, saying why, where a package is neither kept nor to be had."""
    try:
        yield
    except UnreachableError as error:
        pytest.skip(str(error))


@dataclass
class Lending:
    """WETH and USDC, listed and lent at Aave, traded at Uniswap; the price is moved in both."""

    harness: ContractHarness
    aave: Aave
    dex: Uniswap
    weth: Contract
    usdc: Contract
    feed: Contract

    async def fall(self, dollars: int) -> None:
        """Set the price of WETH."""
        await self.feed.tx("set_answer", dollars * E8)
        await self.dex.move(self.weth, self.usdc, (ETHER, dollars * USD))


@asynccontextmanager
async def lending(
    binary: Path, chain: int = 31501, at: Mapping[str, Any] | None = None, **changes: Any
) -> AsyncIterator[Lending]:
    """Run a chain with a market in which 50 million dollars and 20,000 WETH are lent.

    `at` is the section of a known deployment: its contracts then stand where it says.
    """
    if at is None and not changes:
        async with deployed_chain(binary, chain, _deploy) as market:
            yield market
    else:
        async with chain_of(binary, chain, **changes) as anvil:
            yield await _deploy(ContractHarness(anvil), at)


async def _deploy(harness: ContractHarness, at: Mapping[str, Any] | None = None) -> Lending:
    with fetched():
        aave = await deploy_aave(harness, CACHE, at)
    weth, usdc = await harness.token("WETH", 18), await harness.token("USDC", 6)
    if at is not None:
        weth = await harness.copy_to(weth, at["tokens"]["WETH"])
    feed = await harness.feed(PRICE * E8)
    await aave.list_reserve(weth, feed, (8000, 8300, 10500))
    await aave.list_reserve(usdc, await harness.feed(E8), (7500, 7800, 10450))
    await aave.lend(usdc, 50_000_000 * USD)
    await aave.lend(weth, 20_000 * ETHER)
    with fetched():
        dex = await deploy_uniswap(harness, weth.address, CACHE)
    if at is not None:
        dex.router02 = await harness.copy_to(dex.router02, at["router"])
        dex.quoter = await harness.copy_to(dex.quoter, at["quoter"])
    await dex.add_pool((usdc, weth), (20_000_000 * USD, 20_000_000 * ETHER // PRICE))
    return Lending(harness, aave, dex, weth, usdc, feed)


async def open_emode(
    aave: Aave,
    category: int,
    bps: tuple[int, int, int],
    collateral: Sequence[Contract],
    debt: Sequence[Contract],
) -> None:
    """Open an eMode category with (loan to value, threshold, 10,000 + bonus)."""
    configurator = aave.configurator
    await configurator.tx("setEModeCategory", category, *bps, f"category {category}")
    for token in collateral:
        await configurator.tx("setAssetCollateralInEMode", token.address, category, True)
    for token in debt:
        await configurator.tx("setAssetBorrowableInEMode", token.address, category, True)
