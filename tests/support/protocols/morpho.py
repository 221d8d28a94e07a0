"""Morpho Blue 1.0.0 on a local chain, unmodified, with a price that is set and no interest.

The sources are those of npm's `@morpho-org/morpho-blue`, compiled here; they are never shipped.
"""

import functools
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from eth_abi.abi import encode

from keeper.common.hashing import keccak
from keeper.devnet.contract_harness import MAX_UINT, Contract, ContractHarness
from keeper.devnet.protocols.packages import compiled, package
from tests.support.protocols.lending import CACHE, fetched

if TYPE_CHECKING:
    from tests.support.contracts import ContractEnv

SETTINGS = {
    "optimizer": {"enabled": True, "runs": 200},
    "evmVersion": "paris",
    "metadata": {"bytecodeHash": "none"},
}
ROOTS = ("Morpho", "mocks/IrmMock", "mocks/OracleMock")
LLTV = 86 * 10**16
PAR = 10**36
"""The oracle price at which a unit of collateral is worth a unit of the debt."""
PARAMS = ("address", "address", "address", "address", "uint256")


@dataclass
class Morpho:
    """A deployment with one market: `loan` is lent against `collateral`."""

    harness: ContractHarness
    blue: Contract
    oracle: Contract
    loan: Contract
    collateral: Contract
    market: tuple[str, str, str, str, int]

    @property
    def id(self) -> bytes:
        return market_id(self.market)

    def value_and_debt(
        self, read: Callable[..., list[int]], user: bytes | str
    ) -> tuple[float, float]:
        """Return a loan in units of its token. `read` returns the words of a contract's view."""
        _, shares, collateral = read(self.blue.address, "position(bytes32,address)", self.id, user)
        _, _, borrowed, all_shares, *_ = read(self.blue.address, "market(bytes32)", self.id)
        (price,) = read(self.oracle.address, "price()")
        return collateral * price / PAR, shares and shares * borrowed / all_shares

    async def price(self, collateral: int, loan: int) -> None:
        """Set the price: `collateral` units of collateral cost `loan` loan token units."""
        await self.oracle.tx("setPrice", loan * 10**36 // collateral)

    async def borrow(self, user: str, supplied: int, owed: int) -> None:
        await self.collateral.tx("mint", user, supplied)
        await self.collateral.tx("approve", self.blue.address, MAX_UINT, sender=user)
        await self.blue.tx("supplyCollateral", self.market, supplied, user, b"", sender=user)
        await self.blue.tx("borrow", self.market, owed, 0, user, user, sender=user)


def artefacts(cache: Path) -> dict[str, dict[str, Any]]:
    """Return the artifacts of Morpho Blue and its mocks, by name. It compiles once."""
    remappings = {"morpho/": package("@morpho-org/morpho-blue@1.0.0", cache) / "src"}
    roots = [f"morpho/{root}.sol" for root in ROOTS]
    return compiled("solc@0.8.19", roots, remappings, SETTINGS, cache)


async def deploy_morpho(
    harness: ContractHarness,
    loan: Contract,
    collateral: Contract,
    lent: int,
    cache: Path,
    oracle: Contract | None = None,
    at: str = "",
    lltv: int = LLTV,
) -> Morpho:
    """Deploy Morpho Blue and lend an amount in one market, by default with a mock oracle.

    `at` is the address that it has on a real chain, if it should have it here too.

    Raises:
        UnreachableError: its sources cannot be fetched or compiled.
    """
    contracts = artefacts(cache)

    async def make(name: str, *args: Any) -> Contract:
        return await harness.deploy(contracts[name]["abi"], contracts[name]["bytecode"], *args)

    blue, rates, oracle = (
        await make("Morpho", harness.deployer),
        await make("IrmMock"),
        oracle or await make("OracleMock"),
    )
    blue = await harness.copy_to(blue, at) if at else blue
    market = (loan.address, collateral.address, oracle.address, rates.address, lltv)
    await blue.tx("enableIrm", rates.address)
    await blue.tx("enableLltv", lltv)
    await blue.tx("createMarket", market)
    await loan.tx("mint", harness.deployer, lent)
    await loan.tx("approve", blue.address, MAX_UINT)
    await blue.tx("supply", market, lent, 0, harness.deployer, b"")
    return Morpho(harness, blue, oracle, loan, collateral, market)


def market_id(market: tuple[Any, ...]) -> bytes:
    return keccak(encode(PARAMS, market))


def deploy_market(env: ContractEnv, collateral: bytes) -> tuple[Any, ...]:
    """Deploy Morpho Blue on an in-process chain, and return a market that lends its `DevToken`.

    The contracts are named as in `ROOTS`. A unit of collateral is worth a unit of the debt.
    """
    admin, lent = env.actor("deployer"), 10**13
    env.deploy_compiled("Morpho", _artefacts()["Morpho"], encode(["address"], [admin]))
    oracle, rates = (env.deploy_compiled(n, _artefacts()[n]) for n in ("OracleMock", "IrmMock"))
    market = (env.at["DevToken"], collateral, oracle, rates, LLTV)
    env.call("OracleMock", "setPrice", PAR)
    env.call("Morpho", "enableIrm", rates, sender=admin)
    env.call("Morpho", "enableLltv", LLTV, sender=admin)
    env.call("Morpho", "createMarket", market)
    env.call("DevToken", "mint", admin, lent)
    env.call("DevToken", "approve", env.at["Morpho"], lent, sender=admin)
    env.call("Morpho", "supply", market, lent, 0, admin, b"", sender=admin)
    return market


@functools.cache
def _artefacts() -> dict[str, dict[str, Any]]:
    with fetched():
        return artefacts(CACHE)
