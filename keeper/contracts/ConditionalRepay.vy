# pragma version 0.4.3
# pragma evm-version prague
"""
@title ConditionalRepay
@license Apache-2.0
@notice Repay another account's debt at Aave v3 or Morpho Blue, only while its health factor is below a bound.
@dev
    A repayment that is mined late, or after a reorg, a retry or the owner's own repayment, finds the health factor
    above the bound and reverts. The contract has no owner and no state. It takes tokens only from its caller, so
    a standing approval cannot be used by another account. It keeps no tokens and leaves no allowance.
"""
from ethereum.ercs import IERC20

struct Market:
    loan: address
    collateral: address
    oracle: address
    irm: address
    lltv: uint256

interface Aave:
    def repay(asset: address, amount: uint256, mode: uint256, owner: address) -> uint256: nonpayable
    def getUserAccountData(owner: address) -> uint256[6]: view

interface Morpho:
    def accrueInterest(market: Market): nonpayable
    def position(id: bytes32, owner: address) -> uint256[3]: view
    def market(id: bytes32) -> uint256[6]: view
    def repay(market: Market, assets: uint256, shares: uint256, owner: address, data: Bytes[1]) -> (uint256, uint256): nonpayable

interface MorphoOracle:
    def price() -> uint256: view

event DebtRepaid:
    owner: indexed(address)
    token: indexed(address)
    payer: indexed(address)
    amount: uint256

VARIABLE: constant(uint256) = 2  # Aave's interest rate mode
WAD: constant(uint256) = 10**18
PRICE_SCALE: constant(uint256) = 10**36  # of a Morpho oracle
VIRTUAL_SHARES: constant(uint256) = 10**6  # Morpho adds these shares and one unit of assets to its totals


@external
@pure
def version() -> uint256:
    """
    @notice Return 1. Callers use it to find out whether the contract is deployed.
    """
    return 1


@external
@nonreentrant
def repay_aave(pool: address, token: address, owner: address, amount: uint256, below: uint256) -> uint256:
    """
    @notice Repay up to `amount` of variable debt with the caller's tokens, and refund the rest.
    @param below The health factor must be below this bound; 10**18 is 1.0.
    @return The amount that the pool took.
    """
    assert (staticcall Aave(pool).getUserAccountData(owner))[5] < below, "repay: health factor not below bound"
    received: uint256 = self._collect(token, amount, pool)
    repaid: uint256 = extcall Aave(pool).repay(token, received, VARIABLE, owner)
    self._finish(token, pool, owner, received, repaid)
    return repaid


@external
@nonreentrant
def repay_morpho(morpho: address, market: Market, owner: address, amount: uint256, below: uint256) -> uint256:
    """
    @notice Repay up to `amount` of debt in one market with the caller's tokens, and refund the rest.
    @param below The health factor must be below this bound; 10**18 is 1.0.
    @return The amount that Morpho took.
    """
    extcall Morpho(morpho).accrueInterest(market)
    id: bytes32 = keccak256(abi_encode(market))
    position: uint256[3] = staticcall Morpho(morpho).position(id, owner)  # supply shares, borrow shares, collateral
    totals: uint256[6] = staticcall Morpho(morpho).market(id)  # 2: borrowed assets, 3: borrow shares
    all_shares: uint256 = totals[3] + VIRTUAL_SHARES
    owed: uint256 = (position[1] * (totals[2] + 1) + all_shares - 1) // all_shares
    limit: uint256 = position[2] * staticcall MorphoOracle(market.oracle).price() // PRICE_SCALE * market.lltv // WAD
    assert owed != 0 and limit * WAD // owed < below, "repay: health factor not below bound"
    received: uint256 = self._collect(market.loan, amount, morpho)
    # Morpho reverts on more than the debt, so a full repayment is stated in shares.
    full: bool = received >= owed
    repaid: uint256 = (
        extcall Morpho(morpho).repay(market, 0 if full else received, position[1] if full else 0, owner, b"")
    )[0]
    self._finish(market.loan, morpho, owner, received, repaid)
    return repaid


@internal
def _collect(token: address, amount: uint256, spender: address) -> uint256:
    before: uint256 = staticcall IERC20(token).balanceOf(self)
    assert extcall IERC20(token).transferFrom(msg.sender, self, amount, default_return_value=True)
    received: uint256 = staticcall IERC20(token).balanceOf(self) - before
    assert extcall IERC20(token).approve(spender, received, default_return_value=True)
    return received


@internal
def _finish(token: address, spender: address, owner: address, received: uint256, repaid: uint256):
    # Always reset: a false pool could otherwise leave an allowance that blocks USDT's next approval.
    assert extcall IERC20(token).approve(spender, 0, default_return_value=True)
    if received > repaid:
        assert extcall IERC20(token).transfer(msg.sender, received - repaid, default_return_value=True)
    log DebtRepaid(owner=owner, token=token, payer=msg.sender, amount=repaid)
