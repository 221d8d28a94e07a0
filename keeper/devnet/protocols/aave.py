"""Deploy unmodified Aave 3.6.0 on a local chain. Live pools follow the same rules.

    aave = await deploy_aave(harness, cache)
    await aave.list_reserve(token, feed, (loan_to_value, threshold, bonus))      basis points
    await aave.lend(token, amount)
    await aave.borrow(user, collateral, supplied, debt, owed)

The sources are those of npm's `@aave-dao/aave-v3-origin`, compiled here with its own settings; the
first time takes half a minute. They are licensed for such use only, and never shipped.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from eth_utils.address import to_checksum_address

from keeper.devnet.contract_harness import (
    MAX_UINT,
    ZERO_ADDRESS,
    Contract,
    ContractHarness,
    link_libraries,
)
from keeper.devnet.protocols.packages import compiled, package

SOLC = "solc@0.8.27"
SETTINGS = {
    "optimizer": {"enabled": True, "runs": 200},
    "evmVersion": "shanghai",
    "metadata": {"bytecodeHash": "none"},
}
LIBRARIES = ("Borrow", "Supply", "Pool", "Liquidation", "FlashLoan", "Configurator")
"""The order matters, because FlashLoanLogic links BorrowLogic."""
ROOTS = (  # the source files to compile, with their imports
    "instances/PoolInstance",
    "instances/PoolConfiguratorInstance",
    "instances/ATokenInstance",
    "instances/VariableDebtTokenInstance",
    "misc/AaveOracle",
    "misc/DefaultReserveInterestRateStrategyV2",
    "helpers/AaveProtocolDataProvider",
    "protocol/configuration/ACLManager",
    "protocol/configuration/PoolAddressesProvider",
    *(f"protocol/libraries/logic/{name}Logic" for name in LIBRARIES),
)
ROLES = ("addPoolAdmin", "addEmergencyAdmin", "addAssetListingAdmin", "addRiskAdmin")
RATES = (9000, 0, 550, 4000)
"""Optimal utilisation, base rate, and the slopes below and above the optimum, in basis points."""
FLASH_BPS, FEE_BPS = 5, 1000
"""The flash loan fee and the protocol's share of a liquidation bonus, as on live pools."""
VARIABLE_RATE_MODE = 2
POOL, SPARE = b"POOL".ljust(32, b"\0"), b"SPARE".ljust(32, b"\0")
"""Keys in the PoolAddressesProvider. SPARE creates a proxy to copy to a fixed address."""


def artefacts(cache: Path, roots: Sequence[str] = ()) -> dict[str, dict[str, Any]]:
    """Return the artifacts of Aave v3's pool, or of other source files, by name. It compiles once.

    Raises:
        UnreachableError: a package is not in the cache and cannot be fetched.
    """
    utils = package("@bgd-labs/solidity-utils@1.1.2", cache)
    openzeppelin = package("@openzeppelin/contracts@5.1.0", cache)
    upgradeable = package("@openzeppelin/contracts-upgradeable@5.1.0", cache)
    sources = package("@aave-dao/aave-v3-origin@3.6.0", cache) / "src"
    remappings = {
        "aave/": sources / "contracts",
        "src/": sources,  # the extensions import from above `contracts`
        "solidity-utils/": utils / "src",
        "openzeppelin-contracts/contracts/": openzeppelin,
        "@openzeppelin/contracts/": openzeppelin,
        "openzeppelin-contracts-upgradeable/contracts/": upgradeable,
    }
    roots = roots or [f"aave/{root}.sol" for root in ROOTS]
    return compiled(SOLC, roots, remappings, SETTINGS, cache)


@dataclass
class Aave:
    """A deployment's contracts, with helpers that list reserves and open positions."""

    harness: ContractHarness
    pool: Contract
    configurator: Contract
    oracle: Contract
    data_provider: Contract
    token_implementations: tuple[str, str]
    artefacts: Mapping[str, Mapping[str, Any]]

    async def list_reserve(
        self, token: Contract, feed: Contract, bps: tuple[int, int, int], fee_bps: int = FEE_BPS
    ) -> None:
        """List a token with (loan to value, threshold, 10,000 + bonus) in basis points.

        With a threshold of 0, the token is collateral only in an eMode.
        """
        await self.oracle.tx("setAssetSources", [token.address], [feed.address])
        rates = self.harness.w3.codec.encode(("uint16", "uint32", "uint32", "uint32"), RATES)
        row = (*self.token_implementations, token.address, "a", "a", "v", "v", b"", rates)
        configurator, asset = self.configurator, token.address
        await configurator.tx("initReserves", [row])
        if bps[1]:
            await configurator.tx("configureReserveAsCollateral", asset, *bps)
        await configurator.tx("setReserveBorrowing", asset, True)
        await configurator.tx("setReserveFlashLoaning", asset, True)
        await configurator.tx("setLiquidationProtocolFee", asset, fee_bps)

    async def lend(self, token: Contract, amount: int, lender: str | None = None) -> None:
        """Mint and supply an amount."""
        lender = lender or self.harness.deployer
        await token.tx("mint", lender, amount)
        await token.tx("approve", self.pool.address, MAX_UINT, sender=lender)
        await self.pool.tx("supply", token.address, amount, lender, 0, sender=lender)

    async def borrow(
        self, user: str, collateral: Contract, supplied: int, debt: Contract, owed: int
    ) -> None:
        """Let a user supply one token and borrow another."""
        await self.lend(collateral, supplied, user)
        await self.pool.tx("borrow", debt.address, owed, VARIABLE_RATE_MODE, 0, user, sender=user)

    async def health(self, user: str) -> int:
        """Return a user's health factor, 10**18 being one."""
        return int((await self.pool.call("getUserAccountData", user))[5])

    async def a_token(self, token: Contract) -> Contract:
        """Return the aToken of a reserve."""
        address = await self.pool.call("getReserveAToken", token.address)
        return Contract(
            self.harness, to_checksum_address(address), self.artefacts["ATokenInstance"]["abi"]
        )


async def deploy_aave(
    harness: ContractHarness, cache: Path, at: Mapping[str, str] | None = None
) -> Aave:
    """Deploy Aave v3, with the harness's first account in every admin role.

    Args:
        harness: the harness that deploys it.
        cache: the package cache.
        at: fixed addresses for `pool`, `data` and `oracle`, or None for any address.

    Raises:
        UnreachableError: its sources cannot be fetched or compiled.
    """
    contracts, libraries = artefacts(cache), dict[str, str]()

    async def make(name: str, *args: Any) -> Contract:
        return await harness.deploy(
            contracts[name]["abi"], link_libraries(contracts[name], libraries), *args
        )

    def contract_at(name: str, address: str) -> Contract:
        return Contract(harness, to_checksum_address(address), contracts[name]["abi"])

    async def place_copy(original: Contract, key: str) -> Contract:
        return original if at is None else await harness.copy_to(original, at[key])

    for name in LIBRARIES:
        libraries[f"{name}Logic"] = (await make(f"{name}Logic")).address
    provider = await make("PoolAddressesProvider", "local", harness.deployer)
    await provider.tx("setACLAdmin", harness.deployer)
    roles = await make("ACLManager", provider.address)
    await provider.tx("setACLManager", roles.address)
    for role in ROLES:
        await roles.tx(role, harness.deployer)
    oracle = await make("AaveOracle", provider.address, [], [], ZERO_ADDRESS, ZERO_ADDRESS, 10**8)
    oracle = await place_copy(oracle, "oracle")
    await provider.tx("setPriceOracle", oracle.address)
    rates = await make("DefaultReserveInterestRateStrategyV2", provider.address)
    logic = await make("PoolInstance", provider.address, rates.address)
    if at is not None:  # the provider adopts an existing proxy
        await provider.tx("setAddressAsProxy", SPARE, logic.address)
        spare = contract_at("PoolInstance", await provider.call("getAddress", SPARE))
        # Copy only its code and no storage, so that the copy is not yet initialised.
        await harness.copy_to(spare, at["pool"], slots=0)
        await provider.tx("setAddress", POOL, at["pool"])
    await provider.tx("setPoolImpl", logic.address)
    await provider.tx("setPoolConfiguratorImpl", (await make("PoolConfiguratorInstance")).address)
    pool = contract_at("PoolInstance", await provider.call("getPool"))
    configurator = contract_at(
        "PoolConfiguratorInstance", await provider.call("getPoolConfigurator")
    )
    data = await place_copy(await make("AaveProtocolDataProvider", provider.address), "data")
    await provider.tx("setPoolDataProvider", data.address)
    a_token = await make("ATokenInstance", pool.address, ZERO_ADDRESS, harness.deployer)
    debt = await make("VariableDebtTokenInstance", pool.address, ZERO_ADDRESS)
    await configurator.tx("updateFlashloanPremium", FLASH_BPS)
    return Aave(
        harness,
        pool,
        configurator,
        oracle,
        data,
        (a_token.address, debt.address),
        contracts,
    )
