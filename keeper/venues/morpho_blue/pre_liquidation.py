"""The terms of a Morpho PreLiquidation contract.

A borrower who authorizes such a contract can be partly liquidated above its own, lower LTV limit
(`lltv`). Close factor and incentive rise linearly from that limit to the market's liquidation LTV
(`market_lltv`).
Source: PreLiquidation.sol of github.com/morpho-org/pre-liquidation at 9e8b7f4.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from keeper.chain.port import Call as Read
from keeper.common.abi import address, calldata, decode_output
from keeper.common.units import ceil_div
from keeper.venues.morpho_blue.calls import WAD


@dataclass(frozen=True, slots=True)
class PreLiquidationTerms:
    """The market's id, the LTV limit, both ends of close factor and incentive, and the oracle."""

    market: bytes
    lltv: int
    close_factors: tuple[int, int]
    incentives: tuple[int, int]
    oracle: bytes

    def at(self, owed: int, collateral_value: int, market_lltv: int) -> tuple[int, int] | None:
        """Return (close factor, incentive) in wad, or None if the contract would refuse."""
        low, high = (collateral_value * lltv // WAD for lltv in (self.lltv, market_lltv))
        if not low < owed <= high:
            return None
        ltv = ceil_div(owed * WAD, collateral_value)
        share = (ltv - self.lltv) * WAD // (market_lltv - self.lltv)
        close, incentive = (
            first + share * (last - first) // WAD
            for first, last in (self.close_factors, self.incentives)
        )
        return min(close, WAD), incentive


def factory_read(factory: bytes, contract: bytes) -> Read:
    """Return the read of whether the factory created a contract."""
    return Read(factory, calldata("isPreLiquidation(address)", contract))


def terms_reads(contract: bytes) -> list[Read]:
    """Return the reads of a contract's market and parameters."""
    return [Read(contract, calldata("ID()")), Read(contract, calldata("preLiquidationParams()"))]


def decode_terms(responses: Sequence[bytes]) -> PreLiquidationTerms:
    """Return the terms from the responses to `terms_reads`."""
    lltv, close1, close2, gain1, gain2, oracle = decode_output(
        ("uint256",) * 5 + ("address",), responses[1]
    )
    return PreLiquidationTerms(
        responses[0], lltv, (close1, close2), (gain1, gain2), address(oracle)
    )


def authorized_read(morpho: bytes, user: bytes, contract: bytes) -> Read:
    """Return the read of whether a user has authorized a contract."""
    return Read(morpho, calldata("isAuthorized(address,address)", user, contract))
