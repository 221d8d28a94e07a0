# pragma version 0.4.3
# pragma evm-version prague
"""
@title Close
@license Apache-2.0
@notice Liquidates a loan, sells the collateral and repays the flash loan in one transaction. The
        caller receives at least the profit it asked for, or the transaction reverts.
@dev
    Aave     flash loan or own funds -> liquidationCall -> sale -> lender repaid -> profit to caller
    Morpho   liquidate -> callback with the collateral -> sale -> Morpho takes the debt
    Redeem   aTokens that were seized while the reserve had no liquidity -> withdraw -> sale

    The contract has no owner, no settings and no storage, and it keeps no tokens. It trusts no
    address in its arguments: a malicious one can only harm the caller. No allowance that it grants
    outlives a call, and it pulls tokens only from the caller.

    Callers may grant this contract allowances, so it never makes an arbitrary call. A sale other
    than a Uniswap path runs in the caller's sandbox (`with_swaps`): a clone of this contract that
    has no allowances and receives only the seized collateral.
"""
from ethereum.ercs import IERC20

from keeper.contracts import sandbox

initializes: sandbox
exports: (sandbox.with_swaps, sandbox.load_swaps, sandbox.run_swaps)

interface Pool:
    def flashLoanSimple(receiver: address, asset: address, amount: uint256, data: Bytes[1], referral: uint16): nonpayable
    def liquidationCall(collateral: address, debt: address, user: address, cover: uint256, receive_a_token: bool): nonpayable
    def withdraw(asset: address, amount: uint256, to: address) -> uint256: nonpayable

interface Morpho:
    def flashLoan(token: address, amount: uint256, data: Bytes[1]): nonpayable
    def liquidate(market: Market, borrower: address, seized: uint256, shares: uint256, data: Bytes[1]) -> (uint256, uint256): nonpayable

interface PreLiquidation:
    def preLiquidate(borrower: address, seized: uint256, shares: uint256, data: Bytes[1]) -> (uint256, uint256): nonpayable

interface Router:  # Uniswap's SwapRouter
    def exactInput(sale: Sale) -> uint256: payable

interface Router02:  # SwapRouter02 takes no deadline, so the selector differs
    def exactInput(sale: Sale02) -> uint256: payable

struct Sale:
    path: Bytes[89]
    recipient: address
    deadline: uint256
    amount: uint256
    min_out: uint256

struct Sale02:
    path: Bytes[89]
    recipient: address
    amount: uint256
    min_out: uint256

struct Market:
    loan: address
    collateral: address
    oracle: address
    irm: address
    lltv: uint256

struct Route:
    router: address
    router02: bool  # whether it is a SwapRouter02
    path: Bytes[89]  # from the collateral to the debt, at most three pools

struct Job:
    pool: address
    borrower: address
    debt: address
    collateral: address
    cover: uint256  # `debtToCover`: the pool takes less if less is owed or allowed

version: public(constant(uint256)) = 2

OWN_FUNDS: constant(uint256) = 0
AAVE_LOAN: constant(uint256) = 1
MORPHO_LOAN: constant(uint256) = 2

lender: transient(address)  # the only address that may call back now
job: transient(Job)
route: transient(Route)


@external
@payable
@nonreentrant
def close(job: Job, route: Route, lender: address, funding: uint256, min_profit: uint256) -> uint256:
    """
    @notice Liquidate on an Aave v3 pool. The call's value is paid to the block builder as a tip.
    @param job The borrower, the debt to repay and the collateral to seize.
    @param route The Uniswap path that sells the collateral.
    @param lender The flash loan lender; ignored with own funds.
    @param funding 0: the caller's approved tokens; 1: an Aave flash loan; 2: a Morpho flash loan.
    @param min_profit The minimum profit, in the debt's token.
    @return The profit, which the caller has been sent.
    """
    self.job = job
    self.route = route
    own_funds: uint256 = 0
    if funding == OWN_FUNDS:
        own_funds = job.cover
        assert extcall IERC20(job.debt).transferFrom(
            msg.sender, self, job.cover, default_return_value=True
        )
        self._liquidate()
        self._sell(job.collateral, job.debt)
    else:
        self.lender = lender
        if funding == AAVE_LOAN:
            extcall Pool(lender).flashLoanSimple(self, job.debt, job.cover, b"", 0)
        else:
            assert funding == MORPHO_LOAN, "close: invalid funding source"
            extcall Morpho(lender).flashLoan(job.debt, job.cover, b"")
        self._finish_loan(job.debt, lender)
    return self._pay(job.debt, own_funds, min_profit)


@external
@payable
@nonreentrant
def close_morpho(
    morpho: address, market: Market, borrower: address, seized: uint256, shares: uint256,
    route: Route, min_profit: uint256,
) -> uint256:
    """
    @notice Liquidate at Morpho Blue, which gives the collateral before it takes the debt.
    @param seized Collateral to seize, or 0 if `shares` is given.
    @param shares Borrow shares to repay, or 0 if `seized` is given.
    @return The profit in the loan's token, which the caller has been sent.
    """
    self.job = Job(
        pool=morpho, borrower=borrower, debt=market.loan, collateral=market.collateral, cover=0
    )
    self.route = route
    self.lender = morpho
    extcall Morpho(morpho).liquidate(market, borrower, seized, shares, b"x")
    self._finish_loan(market.loan, morpho)
    return self._pay(market.loan, 0, min_profit)


@external
@payable
@nonreentrant
def close_pre_liquidation(job: Job, route: Route, min_profit: uint256) -> uint256:
    """
    @notice Pre-liquidate a Morpho Blue position: a partial liquidation before the liquidation
        threshold, which the borrower has authorised.
    @param job `pool` is the PreLiquidation contract, and `cover` counts debt shares.
    @return The profit in the loan's token, which the caller has been sent.
    """
    self.job = job
    self.route = route
    self.lender = job.pool
    extcall PreLiquidation(job.pool).preLiquidate(job.borrower, 0, job.cover, b"x")
    self._finish_loan(job.debt, job.pool)
    return self._pay(job.debt, 0, min_profit)


@external
@nonreentrant
def redeem(job: Job, a_token: address, route: Route, min_out: uint256) -> uint256:
    """
    @notice Withdraw the caller's approved aTokens from Aave v3 and sell them for the debt's token.
    @param job The pool, the collateral and the debt of the liquidation; `cover` counts the aTokens.
    @param a_token The collateral's aToken.
    @param min_out The minimum amount of the debt's token.
    @return The proceeds, which the caller has been sent.
    """
    assert extcall IERC20(a_token).transferFrom(msg.sender, self, job.cover, default_return_value=True)
    extcall Pool(job.pool).withdraw(job.collateral, max_value(uint256), self)
    self.job = job
    self.route = route
    self._sell(job.collateral, job.debt)
    return self._pay(job.debt, 0, min_out)


@external
def executeOperation(asset: address, amount: uint256, premium: uint256, initiator: address, data: Bytes[1]) -> bool:
    """
    @notice Aave's pool has sent its loan.
    """
    self._accept_callback()
    self._liquidate()
    self._sell(self.job.collateral, self.job.debt)
    sandbox._allow(self.job.debt, msg.sender, amount + premium)
    return True


@external
def onMorphoFlashLoan(amount: uint256, data: Bytes[1]):
    """
    @notice Morpho has sent its loan.
    """
    self._accept_callback()
    self._liquidate()
    self._sell(self.job.collateral, self.job.debt)
    sandbox._allow(self.job.debt, msg.sender, amount)


@external
def onMorphoLiquidate(repaid: uint256, data: Bytes[1]):
    """
    @notice Morpho has sent the collateral, and takes the debt when this returns.
    """
    self._accept_callback()
    self._sell(self.job.collateral, self.job.debt)
    sandbox._allow(self.job.debt, msg.sender, repaid)


@external
def onPreLiquidate(repaid: uint256, data: Bytes[1]):
    """
    @notice The PreLiquidation contract has sent the collateral, and takes the debt afterwards.
    """
    self._accept_callback()
    self._sell(self.job.collateral, self.job.debt)
    sandbox._allow(self.job.debt, msg.sender, repaid)


@internal
def _accept_callback():
    # Accept one callback, from the contract that is being called.
    assert msg.sender == self.lender, "close: unexpected callback"
    self.lender = empty(address)


@internal
def _finish_loan(debt: address, lender: address):
    assert self.lender == empty(address), "close: no callback"
    sandbox._allow(debt, lender, 0)


@internal
def _liquidate():
    job: Job = self.job
    sandbox._allow(job.debt, job.pool, job.cover)
    extcall Pool(job.pool).liquidationCall(job.collateral, job.debt, job.borrower, job.cover, False)
    sandbox._allow(job.debt, job.pool, 0)


@internal
def _sell(collateral: address, debt: address):
    if collateral == debt:
        return
    if sandbox.active != empty(address):
        sandbox._sell(collateral, debt, sandbox.caller)
        return
    route: Route = self.route
    amount: uint256 = staticcall IERC20(collateral).balanceOf(self)
    sandbox._allow(collateral, route.router, amount)
    if route.router02:
        extcall Router02(route.router).exactInput(
            Sale02(path=route.path, recipient=self, amount=amount, min_out=0)
        )
    else:
        extcall Router(route.router).exactInput(
            Sale(path=route.path, recipient=self, deadline=block.timestamp, amount=amount, min_out=0)
        )
    sandbox._allow(collateral, route.router, 0)


@internal
@payable
def _pay(debt: address, own_funds: uint256, min_profit: uint256) -> uint256:
    amount: uint256 = staticcall IERC20(debt).balanceOf(self)
    assert amount >= own_funds + min_profit, "close: too little profit"
    assert extcall IERC20(debt).transfer(msg.sender, amount, default_return_value=True)
    sandbox._sweep(self.job.collateral, msg.sender)  # a pool without enough liquidity leaves some
    if msg.value != 0:
        raw_call(block.coinbase, b"", value=msg.value)
    return amount - own_funds
