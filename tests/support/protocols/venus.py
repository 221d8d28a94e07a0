"""The core pool of Venus on a local chain: the unmodified artifacts of its npm package.

The prices come from the package's `SimplePriceOracle`, and all interest rates are zero.
"""

import hashlib
import json
import os
import sys
import tarfile
import tempfile
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest.mock import patch

from eth_utils.abi import function_abi_to_4byte_selector
from vyper import compile_code

from keeper.devnet.contract_harness import MAX_UINT, Contract, ContractHarness
from keeper.devnet.protocols.npm_registry import fetch_archive

PACKAGE = "@venusprotocol/venus-protocol@10.3.0"
SHA256 = "b55b828f7448fbb001d1acd2d30debaa9ac4ba7bc4f0d9d65ac512286cc6d951"
FACETS = ("MarketFacet", "PolicyFacet", "SetterFacet", "RewardFacet")
CONTRACTS = (
    *FACETS, "Unitroller", "Diamond", "ComptrollerLens", "VBep20Immutable", "JumpRateModel",
    "SimplePriceOracle", "AccessControlManagerMock",
)  # fmt: skip
WAD = 10**18
EXAMPLE = Path(__file__).resolve().parents[3] / "docs" / "examples" / "venus"
_UNBOUNDED_ORACLE = """
interface Oracle:
    def getUnderlyingPrice(market: address) -> uint256: view

spot: immutable(Oracle)

@deploy
def __init__(oracle: Oracle):
    spot = oracle

@external
@view
def getBoundedPricesView(market: address) -> (uint256, uint256):
    price: uint256 = staticcall spot.getUnderlyingPrice(market)
    return price, price

@external
def updateProtectionState(market: address):
    pass
"""
"""Stands in for the `DeviationBoundedOracle` of another package, which limits new loans only."""


@contextmanager
def installed_example(site: Path) -> Iterator[None]:
    """Make the example plug-in importable, with the metadata that `pip install` would write."""
    project = tomllib.loads((EXAMPLE / "pyproject.toml").read_text())["project"]
    ((group, entries),) = project["entry-points"].items()
    info = site / "flowkeeper_venus-0.1.0.dist-info"
    info.mkdir(parents=True)
    (info / "METADATA").write_text(
        "Metadata-Version: 2.1\nName: flowkeeper-venus\nVersion: 0.1.0\n"
    )
    (info / "entry_points.txt").write_text(f"[{group}]\nvenus = {entries['venus']}\n")
    with patch.multiple(sys, path=[str(EXAMPLE), str(site), *sys.path], dont_write_bytecode=True):
        yield


def artifacts(cache: Path) -> dict[str, Any]:
    """Return the artifacts by name. Only these are cached, because the package has 57 MB.

    Raises:
        UnreachableError: the package cannot be fetched.
    """
    file = (
        cache / f"venus-{hashlib.sha256(repr((SHA256, CONTRACTS)).encode()).hexdigest()[:16]}.json"
    )
    if not file.exists():
        cache.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=cache) as scratch:
            archive, found = fetch_archive(PACKAGE, Path(scratch)), {}
            assert hashlib.sha256(archive.read_bytes()).hexdigest() == SHA256
            with tarfile.open(archive, "r|gz") as members:
                for member in members:
                    path = Path(member.name)
                    if path.stem in CONTRACTS and path.parts[1:3] == ("artifacts", "contracts"):
                        found[path.stem] = json.load(members.extractfile(member))  # type: ignore[arg-type]  # a file
            (Path(scratch) / "part").write_text(json.dumps(found))
            os.replace(Path(scratch) / "part", file)
    content: dict[str, Any] = json.loads(file.read_text())
    return content


@dataclass
class Venus:
    """A comptroller, and its markets by the address of their token."""

    harness: ContractHarness
    compiled: dict[str, Any]
    comptroller: Contract
    oracle: Contract
    markets: dict[str, Contract] = field(default_factory=dict)

    async def price(self, token: Contract, dollars: int) -> None:
        scale = 10 ** (36 - await token.call("decimals"))
        await self.oracle.tx("setDirectPrice", token.address, dollars * scale)

    async def list_market(self, token: Contract, dollars: int) -> Contract:
        """List a token with a collateral factor of 75 % and a liquidation threshold of 80 %."""
        harness, pool = self.harness, self.comptroller
        rates = await _make(harness, self.compiled, "JumpRateModel", 0, 0, 0, WAD, 10**7)
        terms = (
            token.address,
            pool.address,
            rates.address,
            WAD // 50,
            "v",
            "v",
            8,
            harness.deployer,
        )
        market = await _make(harness, self.compiled, "VBep20Immutable", *terms)
        at, self.markets[token.address] = market.address, market
        await self.price(token, dollars)
        await pool.tx("_supportMarket", at)
        await pool.tx(
            "setCollateralFactor(address,uint256,uint256)", at, 75 * WAD // 100, 8 * WAD // 10
        )
        await pool.tx("setLiquidationIncentive(address,uint256)", at, 11 * WAD // 10)
        await pool.tx("setMarketSupplyCaps", [at], [MAX_UINT])
        await pool.tx("setMarketBorrowCaps", [at], [MAX_UINT])
        await pool.tx("setIsBorrowAllowed", 0, at, True)
        return market

    async def supply(self, user: str, token: Contract, amount: int) -> None:
        """Give a user tokens, and supply them as collateral."""
        market = self.markets[token.address]
        await token.tx("mint", user, amount)
        await token.tx("approve", market.address, MAX_UINT, sender=user)
        await market.tx("mint", amount, sender=user)
        await self.comptroller.tx("enterMarkets", [market.address], sender=user)


async def _make(harness: ContractHarness, compiled: Any, name: str, *args: Any) -> Contract:
    return await harness.deploy(compiled[name]["abi"], compiled[name]["bytecode"], *args)


async def deploy_venus(harness: ContractHarness, compiled: dict[str, Any]) -> Venus:
    """Deploy the comptroller: a proxy of a diamond with its facets."""
    proxy, diamond = [await _make(harness, compiled, name) for name in ("Unitroller", "Diamond")]
    await proxy.tx("_setPendingImplementation", diamond.address)
    await diamond.tx("_become", proxy.address)
    functions: dict[bytes, Any] = {}
    for name in FACETS:
        rows = (row for row in compiled[name]["abi"] if row["type"] == "function")
        own = {function_abi_to_4byte_selector(row): row for row in rows}
        cut = ((await _make(harness, compiled, name)).address, 0, sorted(own.keys() - functions))
        await Contract(harness, proxy.address, diamond.abi).tx("diamondCut", [cut])
        functions |= own
    pool = Contract(harness, proxy.address, list(functions.values()))
    access = await _make(harness, compiled, "AccessControlManagerMock", harness.deployer)
    oracle = await _make(harness, compiled, "SimplePriceOracle")
    source = compile_code(_UNBOUNDED_ORACLE, output_formats=["abi", "bytecode"])
    bounded = await harness.deploy(source["abi"], source["bytecode"], oracle.address)
    await pool.tx("_setAccessControl", access.address)
    await pool.tx(
        "_setComptrollerLens", (await _make(harness, compiled, "ComptrollerLens")).address
    )
    await pool.tx("setPriceOracle", oracle.address)
    await pool.tx("setDeviationBoundedOracle", bounded.address)
    await pool.tx("setCloseFactor", WAD // 2)
    return Venus(harness, compiled, pool, oracle)
