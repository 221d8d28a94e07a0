"""Unmodified Aave v3.0 and Perpetual Protocol v2 on a local chain, for tests only.

Artefacts come from packages pinned by version and digest, fetched once into a cache and never
committed (some are under other licences than this project).
"""

import json
from dataclasses import dataclass
from math import isqrt
from pathlib import Path
from typing import Any

import pytest
from eth_utils.address import to_checksum_address
from web3 import Web3

from keeper.common.errors import UnreachableError
from keeper.devnet.contract_harness import (
    MAX_UINT,
    ZERO_ADDRESS,
    Contract,
    ContractHarness,
    link_libraries,
)
from keeper.devnet.protocols import packages
from tests.support.protocols.lending import CACHE

__all__ = ["MAX_UINT", "ZERO_ADDRESS", "Contract"]
PACKAGES = {
    "@aave/core-v3@1.19.3": "a7bd560885fa804a5233ceb8f9c4da4ef3336246590b6f35e4eaedef044a8679",
    "@perp/curie-deployments@2023.4.12-1681295833590": (
        "b2216515ea6199b6f5c94faa4a1cda4ecde4e208eec071008b72bc6e3792b4a5"
    ),
    "@chainlink/contracts-ccip@2.0.0": (
        "59c3ea7be405d68cadd948ac1c8ee5e0b7df4d1cdcde709bf1515e009d5dd759"
    ),
    "@hyperlane-xyz/core@5.11.5": (
        "690e594c00d068441b7f6b212846fac4d5e8cb2761cf968efdf99ba4a7d5fdd2"
    ),
    "@uniswap/v3-core@1.0.1": packages.PINNED["@uniswap/v3-core@1.0.1"],
}
AAVE = "@aave/core-v3@1.19.3"
PERP = "@perp/curie-deployments@2023.4.12-1681295833590"
CORE = "@uniswap/v3-core@1.0.1"
LATER = 2**40
RAY = 10**27


def package(name: str) -> Path:
    """Return the unpacked folder of a pinned npm package, or skip saying why there is none."""
    try:
        return packages.package(name, CACHE, PACKAGES)
    except UnreachableError as error:
        pytest.skip(str(error))


class EvmHarness(ContractHarness):
    """Deploys artefacts of packages, too."""

    web3 = Web3()

    async def make(
        self, pack: str, path: str, *args: Any, libraries: dict[str, str] | None = None
    ) -> Contract:
        artifact = self.artifact(pack, path)
        return await self.deploy(artifact["abi"], link_libraries(artifact, libraries or {}), *args)

    def artifact(self, pack: str, path: str) -> dict[str, Any]:
        artifact: dict[str, Any] = json.loads((package(pack) / path).read_text())
        return artifact

    def at(self, pack: str, path: str, address: str) -> Contract:
        return Contract(self, to_checksum_address(address), self.artifact(pack, path)["abi"])

    async def token(self, name: str, decimals: int) -> Contract:
        path = "artifacts/contracts/mocks/tokens/MintableERC20.sol/MintableERC20.json"
        return await self.make(AAVE, path, name, name, decimals)


@dataclass
class Aave:
    """A pool with its oracle and the tokens listed in it."""

    pool: Contract
    oracle: Contract
    data_provider: Contract
    configurator: Contract
    parts: dict[str, Contract]


def _aave(path: str) -> str:
    return f"artifacts/contracts/{path}/{path.rsplit('/', 1)[-1].removesuffix('.sol')}.json"


async def deploy_aave(harness: EvmHarness) -> Aave:
    """Deploy the whole of Aave v3 core."""
    libraries: dict[str, str] = {}
    for name in (
        "SupplyLogic", "BorrowLogic", "LiquidationLogic", "EModeLogic", "BridgeLogic",
        "ConfiguratorLogic", "PoolLogic", "FlashLoanLogic",
    ):  # fmt: skip
        deployed = await harness.make(
            AAVE, _aave(f"protocol/libraries/logic/{name}.sol"), libraries=libraries
        )
        libraries[name] = deployed.address
    conf = "protocol/configuration"
    book = await harness.make(
        AAVE, _aave(f"{conf}/PoolAddressesProvider.sol"), "KeeperTest", harness.deployer
    )
    pool = await harness.make(
        AAVE, _aave("protocol/pool/Pool.sol"), book.address, libraries=libraries
    )
    setter = await harness.make(
        AAVE, _aave("protocol/pool/PoolConfigurator.sol"), libraries=libraries
    )
    await book.tx("setACLAdmin", harness.deployer)
    acl = await harness.make(AAVE, _aave(f"{conf}/ACLManager.sol"), book.address)
    await book.tx("setACLManager", acl.address)
    for role in ("addPoolAdmin", "addEmergencyAdmin", "addAssetListingAdmin", "addRiskAdmin"):
        await acl.tx(role, harness.deployer)
    oracle = await harness.make(
        AAVE, _aave("misc/AaveOracle.sol"), book.address, [], [], ZERO_ADDRESS, ZERO_ADDRESS, 10**8
    )
    await book.tx("setPriceOracle", oracle.address)
    await book.tx("setPoolImpl", pool.address)
    await book.tx("setPoolConfiguratorImpl", setter.address)
    pool = harness.at(AAVE, _aave("protocol/pool/Pool.sol"), await book.call("getPool"))
    setter = harness.at(
        AAVE, _aave("protocol/pool/PoolConfigurator.sol"), await book.call("getPoolConfigurator")
    )
    data = await harness.make(AAVE, _aave("misc/AaveProtocolDataProvider.sol"), book.address)
    await book.tx("setPoolDataProvider", data.address)
    parts = {
        name: await harness.make(AAVE, _aave(f"protocol/tokenization/{name}.sol"), pool.address)
        for name in ("AToken", "StableDebtToken", "VariableDebtToken")
    }
    parts["rates"] = await harness.make(
        AAVE,
        _aave("protocol/pool/DefaultReserveInterestRateStrategy.sol"),
        book.address, RAY * 8 // 10, 0, RAY * 4 // 100, RAY * 75 // 100, RAY * 5 // 1000,
        RAY * 75 // 100, RAY // 100, RAY * 8 // 100, RAY * 20 // 100,
    )  # fmt: skip
    return Aave(pool, oracle, data, setter, parts)


async def list_reserve(
    harness: EvmHarness,
    aave: Aave,
    token: Contract,
    decimals: int,
    feed: Contract,
    bps: tuple[int, int, int],
) -> None:
    """List a token with (loan to value, threshold, bonus) in basis points."""
    await aave.oracle.tx("setAssetSources", [token.address], [feed.address])
    parts = aave.parts
    entry = (
        parts["AToken"].address, parts["StableDebtToken"].address,
        parts["VariableDebtToken"].address, decimals, parts["rates"].address, token.address,
        harness.deployer, ZERO_ADDRESS, "a", "a", "v", "v", "s", "s", b"",
    )  # fmt: skip
    await aave.configurator.tx("initReserves", [entry])
    await aave.configurator.tx("configureReserveAsCollateral", token.address, *bps)
    await aave.configurator.tx("setReserveBorrowing", token.address, True)


@dataclass
class Perpetual:
    """Perpetual Protocol v2 with one market."""

    clearing: Contract
    balance: Contract
    vault: Contract
    config: Contract
    base: Contract
    feed: Contract
    usdc: Contract


async def deploy_perpetual(harness: EvmHarness, usdc: Contract, price: int) -> Perpetual:
    """Deploy Perpetual Protocol v2 and open one market at `price` dollars."""
    core = "optimism/core/artifacts/contracts"
    feeds = "optimism/core/artifacts/oracle-contracts/contracts"
    at = {
        name: await harness.make(PERP, f"{core}/{name}.sol/{name}.json")
        for name in (
            "ClearingHouseConfig", "QuoteToken", "MarketRegistry", "OrderBook", "Exchange",
            "AccountBalance", "InsuranceFund", "Vault", "CollateralManager", "ClearingHouse",
            "DelegateApproval",
        )
    }  # fmt: skip
    factory = await harness.make(
        CORE, "artifacts/contracts/UniswapV3Factory.sol/UniswapV3Factory.json"
    )
    to = {name: deployed.address for name, deployed in at.items()}
    await at["ClearingHouseConfig"].tx("initialize")
    await at["QuoteToken"].tx("initialize", "vUSD", "vUSD")
    await at["MarketRegistry"].tx("initialize", factory.address, to["QuoteToken"])
    await at["OrderBook"].tx("initialize", to["MarketRegistry"])
    await at["Exchange"].tx(
        "initialize", to["MarketRegistry"], to["OrderBook"], to["ClearingHouseConfig"]
    )
    await at["OrderBook"].tx("setExchange", to["Exchange"])
    await at["AccountBalance"].tx("initialize", to["ClearingHouseConfig"], to["OrderBook"])
    await at["InsuranceFund"].tx("initialize", usdc.address)
    await at["Vault"].tx(
        "initialize",
        to["InsuranceFund"],
        to["ClearingHouseConfig"],
        to["AccountBalance"],
        to["Exchange"],
    )
    await at["InsuranceFund"].tx("setVault", to["Vault"])
    await at["AccountBalance"].tx("setVault", to["Vault"])
    await at["CollateralManager"].tx(
        "initialize", to["ClearingHouseConfig"], to["Vault"], 5, 750_000, 500_000, 2_000, 30_000,
        10_000 * 10**6, 500 * 10**6,
    )  # fmt: skip
    await at["Vault"].tx("setCollateralManager", to["CollateralManager"])
    await at["ClearingHouse"].tx(
        "initialize", to["ClearingHouseConfig"], to["Vault"], to["QuoteToken"], factory.address,
        to["Exchange"], to["AccountBalance"], to["InsuranceFund"],
    )  # fmt: skip
    await at["DelegateApproval"].tx("initialize")
    await at["ClearingHouse"].tx("setDelegateApproval", to["DelegateApproval"])
    await at["ClearingHouseConfig"].tx("setSettlementTokenBalanceCap", MAX_UINT)
    await at["QuoteToken"].tx("mintMaximumTo", to["ClearingHouse"])
    await at["QuoteToken"].tx("addWhitelist", to["ClearingHouse"])
    for name in ("MarketRegistry", "OrderBook", "Exchange", "AccountBalance", "Vault"):
        await at[name].tx("setClearingHouse", to["ClearingHouse"])
    await at["Exchange"].tx("setAccountBalance", to["AccountBalance"])
    feed = await harness.feed(price * 10**8)
    chainlink = await harness.make(
        PERP, f"{feeds}/ChainlinkPriceFeedV3.sol/ChainlinkPriceFeedV3.json", feed.address, 2400, 0
    )
    dispatcher = await harness.make(
        PERP, f"{feeds}/PriceFeedDispatcher.sol/PriceFeedDispatcher.json", chainlink.address
    )
    base = await harness.make(PERP, f"{core}/BaseToken.sol/BaseToken.json")
    while int(base.address, 16) > int(to["QuoteToken"], 16):
        base = await harness.make(PERP, f"{core}/BaseToken.sol/BaseToken.json")
    await base.tx("initialize", "vETH", "vETH", dispatcher.address)
    await factory.tx("createPool", base.address, to["QuoteToken"], 3000)
    pool = harness.at(
        CORE,
        "artifacts/contracts/UniswapV3Pool.sol/UniswapV3Pool.json",
        await factory.call("getPool", base.address, to["QuoteToken"], 3000),
    )
    await pool.tx("initialize", isqrt(price << 192))
    await pool.tx("increaseObservationCardinalityNext", 200)
    await base.tx("mintMaximumTo", to["ClearingHouse"])
    for friend in (to["ClearingHouse"], pool.address):
        await base.tx("addWhitelist", friend)
    await at["QuoteToken"].tx("addWhitelist", pool.address)
    await at["MarketRegistry"].tx("addPool", base.address, 3000)
    await at["Exchange"].tx("setMaxTickCrossedWithinBlock", base.address, 1000)
    await harness.anvil.rpc.call("evm_increaseTime", [3600])
    await harness.anvil.mine()
    deployed = Perpetual(
        at["ClearingHouse"], at["AccountBalance"], at["Vault"], at["ClearingHouseConfig"], base,
        feed, usdc,
    )  # fmt: skip
    await move_perpetual(harness, deployed, price * 10**8)
    return deployed


async def move_perpetual(harness: EvmHarness, perp: Perpetual, price: int) -> None:
    """Publish an index price and let its time-weighted mean catch up."""
    await perp.feed.tx("set_answer", price)
    await perp.base.tx("cacheTwap", 900)
    await harness.anvil.rpc.call("evm_increaseTime", [2000])
    await harness.anvil.mine()
    await perp.feed.tx("set_answer", price)
    await perp.base.tx("cacheTwap", 900)
