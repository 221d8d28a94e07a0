"""Further markets at Morpho Blue, with broken oracles and pre-liquidations for them."""

from dataclasses import replace

from keeper.devnet.contract_harness import MAX_UINT
from tests.support.protocols.lending import ETHER, USD

BROKEN_ORACLES = {
    "0xfe": "fails",  # INVALID
    "0x5b5f56": "fails",  # an endless loop
    "0x600356": "fails",  # an invalid jump
    "0x5f5ffd": "fails",  # a revert
    "0x60205ff3": "returns 0",
    "0x60015ff3": "fails",  # one byte
    "0x5f195f5260205ff3": "wrong scale",  # 2**256 - 1
    "0x60015f5260205ff3": "wrong scale",  # 1
}

PRE_LIQUIDATION = """
# pragma version 0.4.3
# A stand-in with the interface and rules of Morpho's PreLiquidation, and its own factory. Morpho's
# contract is not published on npm. Close factor and incentive are constant here.
from ethereum.ercs import IERC20

struct Market:
    loan: address
    collateral: address
    oracle: address
    rates: address
    lltv: uint256

interface Morpho:
    def position(id: bytes32, user: address) -> (uint256, uint128, uint128): view
    def repay(
        market: Market, assets: uint256, shares: uint256, user: address, data: Bytes[1]
    ) -> (uint256, uint256): nonpayable
    def withdrawCollateral(market: Market, assets: uint256, user: address, to: address): nonpayable

interface Other:
    def price() -> uint256: view
    def onPreLiquidate(repaid: uint256, data: Bytes[1]): nonpayable

ID: public(bytes32)
morpho: Morpho
market: Market
user: address
caller: address
seized: uint256

@deploy
def __init__(morpho: Morpho, id: bytes32, market: Market):
    self.morpho = morpho
    self.ID = id
    self.market = market
    extcall IERC20(market.loan).approve(morpho.address, max_value(uint256))

@external
@view
def isPreLiquidation(contract: address) -> bool:
    return contract == self

@external
@view
def preLiquidationParams() -> (uint256, uint256, uint256, uint256, uint256, address):
    return 8 * 10**17, 10**17, 10**17, 103 * 10**16, 103 * 10**16, self.market.oracle

@external
def preLiquidate(
    user: address, seized: uint256, shares: uint256, data: Bytes[1]
) -> (uint256, uint256):
    assert shares <= convert((staticcall self.morpho.position(self.ID, user))[1], uint256) // 10
    self.user = user
    self.caller = msg.sender
    repaid: uint256 = (extcall self.morpho.repay(self.market, 0, shares, user, data))[0]
    return self.seized, repaid

@external
def onMorphoRepay(repaid: uint256, data: Bytes[1]):
    self.seized = repaid * 103 * 10**34 // staticcall Other(self.market.oracle).price()
    extcall self.morpho.withdrawCollateral(self.market, self.seized, self.user, self.caller)
    extcall Other(self.caller).onPreLiquidate(repaid, data)
    extcall IERC20(self.market.loan).transferFrom(self.caller, self, repaid)
"""


async def another_market(blue, loan, collateral, number):
    """Return a market in which one collateral token is worth 2,000 loan tokens."""
    oracle = await blue.harness.copy_to(blue.oracle, f"0x{0xABC000 + number:040x}", slots=1)
    params = (loan.address, collateral.address, oracle.address, *blue.market[3:])
    market = replace(blue, oracle=oracle, loan=loan, collateral=collateral, market=params)
    await market.price(ETHER, 2_000 * USD)
    await blue.blue.tx("createMarket", params)
    await loan.tx("mint", blue.harness.deployer, 10**8 * USD)
    await loan.tx("approve", blue.blue.address, MAX_UINT)
    await blue.blue.tx("supply", params, 10**8 * USD, 0, blue.harness.deployer, b"")
    return market
