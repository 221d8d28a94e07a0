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
    Redeem   aTokens that were seized while the reserve was lent out -> withdraw -> sale

    The contract has no owner, no settings and no storage, and it keeps no tokens. It trusts no
    address in its arguments: a false one can only cost the caller. No allowance that it grants
    outlives a call, and it pulls tokens only from the caller.

    Callers may grant this contract allowances, so it never makes an arbitrary call. A sale other
    than a Uniswap path runs in the caller's sandbox (`with_swaps`), which receives only the seized
    collateral.
"""
from ethereum.ercs import IERC20

from keeper.contracts import sandbox

initializes: sandbox
exports: (sandbox.with_swaps, sandbox.load_swaps, sandbox.run_swaps)

interface Pool:
    def flashLoanSimple(receiver: address, asset: address, amount: uint256, data: Bytes[1], referral: uint16): nonpayable
    def liquidationCall(collateral: address, debt: address, user: address, cover: uint256, as_share: bool): nonpayable
    def withdraw(asset: address, amount: uint256, to: address) -> uint256: nonpayable

interface Morpho:
    def flashLoan(token: address, amount: uint256, data: Bytes[1]): nonpayable
    def liquidate(market: Market, borrower: address, seized: uint256, shares: uint256, data: Bytes[1]) -> (uint256, uint256): nonpayable

interface PreLiquidation:
    def preLiquidate(borrower: address, seized: uint256, shares: uint256, data: Bytes[1]) -> (uint256, uint256): nonpayable

interface Router:  # Uniswap's SwapRouter
    def exactInput(sale: Sale) -> uint256: payable

interface Router02:  # the same name, but no deadline: another selector
    def exactInput(sale: Sale02) -> uint256: payable

struct Sale:
    path: Bytes[89]
    recipient: address
    deadline: uint256
    amount: uint256
    least: uint256

struct Sale02:
    path: Bytes[89]
    recipient: address
    amount: uint256
    least: uint256

struct Market:
    loan: address
    collateral: address
    oracle: address
    rates: address
    threshold: uint256

struct Exit:
    router: address
    newer: bool  # a SwapRouter02
    path: Bytes[89]  # from the collateral to the debt, at most three pools

struct Job:
    pool: address
    borrower: address
    debt: address
    collateral: address
    cover: uint256  # the most to repay: the pool takes less if less is owed or allowed

version: public(constant(uint256)) = 2

OWN: constant(uint256) = 0
POOL: constant(uint256) = 1
MORPHO: constant(uint256) = 2

lender: transient(address)  # the only address that may call back now
job: transient(Job)
exit: transient(Exit)


@external
@payable
@nonreentrant
def close(job: Job, exit: Exit, lender: address, kind: uint256, least: uint256) -> uint256:
    """
    @notice Liquidate on an Aave v3 pool. The call's value is paid to the block builder as a tip.
    @param job What to repay, for whom, and what to seize.
    @param exit How to sell it.
    @param lender The flash loan lender; ignored with own funds.
    @param kind 0: own funds, allowed to this contract; 1: a loan of a pool of Aave; 2: of Morpho.
    @param least The minimum profit, in the debt's token.
    @return The profit, which the caller has been sent.
    """
    self.job = job
    self.exit = exit
    back: uint256 = 0
    if kind == OWN:
        back = job.cover
        assert extcall IERC20(job.debt).transferFrom(
            msg.sender, self, job.cover, default_return_value=True
        )
        self._liquidate()
        self._sell(job.collateral, job.debt)
    else:
        self.lender = lender
        if kind == POOL:
            extcall Pool(lender).flashLoanSimple(self, job.debt, job.cover, b"", 0)
        else:
            assert kind == MORPHO, "close: no such lender"
            extcall Morpho(lender).flashLoan(job.debt, job.cover, b"")
        self._end(job.debt, lender)
    return self._pay(job.debt, back, least)


@external
@payable
@nonreentrant
def close_morpho(
    morpho: address, market: Market, borrower: address, seized: uint256, shares: uint256,
    exit: Exit, least: uint256,
) -> uint256:
    """
    @notice Liquidate at Morpho Blue, which gives the collateral before it takes the debt.
    @param seized Collateral to take; or 0, and
    @param shares Shares of the debt to repay.
    @return The profit in the loan's token, which the caller has been sent.
    """
    self.job = Job(
        pool=morpho, borrower=borrower, debt=market.loan, collateral=market.collateral, cover=0
    )
    self.exit = exit
    self.lender = morpho
    extcall Morpho(morpho).liquidate(market, borrower, seized, shares, b"x")
    self._end(market.loan, morpho)
    return self._pay(market.loan, 0, least)


@external
@payable
@nonreentrant
def close_pre_liquidation(job: Job, exit: Exit, least: uint256) -> uint256:
    """
    @notice Pre-liquidate a Morpho Blue position.
    @param job `pool` is the PreLiquidation contract, and `cover` counts debt shares.
    @return The profit in the loan's token, which the caller has been sent.
    """
    self.job = job
    self.exit = exit
    self.lender = job.pool
    extcall PreLiquidation(job.pool).preLiquidate(job.borrower, 0, job.cover, b"x")
    self._end(job.debt, job.pool)
    return self._pay(job.debt, 0, least)


@external
@nonreentrant
def redeem(job: Job, share: address, exit: Exit, least: uint256) -> uint256:
    """
    @notice Turn shares of a pool of Aave v3, allowed to this contract, into the debt's token.
    @param job The pool, the collateral and the debt of the liquidation; `cover` counts the shares.
    @param share The collateral's aToken.
    @param least The minimum amount of the debt's token.
    @return What was sold for, which the caller has been sent.
    """
    assert extcall IERC20(share).transferFrom(msg.sender, self, job.cover, default_return_value=True)
    extcall Pool(job.pool).withdraw(job.collateral, max_value(uint256), self)
    self.job = job
    self.exit = exit
    self._sell(job.collateral, job.debt)
    return self._pay(job.debt, 0, least)


@external
def executeOperation(asset: address, amount: uint256, premium: uint256, initiator: address, data: Bytes[1]) -> bool:
    """
    @notice Aave's pool has sent its loan.
    """
    self._called()
    self._liquidate()
    self._sell(self.job.collateral, self.job.debt)
    sandbox._allow(self.job.debt, msg.sender, amount + premium)
    return True


@external
def onMorphoFlashLoan(amount: uint256, data: Bytes[1]):
    """
    @notice Morpho has sent its loan.
    """
    self._called()
    self._liquidate()
    self._sell(self.job.collateral, self.job.debt)
    sandbox._allow(self.job.debt, msg.sender, amount)


@external
def onMorphoLiquidate(repaid: uint256, data: Bytes[1]):
    """
    @notice Morpho has sent the collateral, and takes the debt when this returns.
    """
    self._called()
    self._sell(self.job.collateral, self.job.debt)
    sandbox._allow(self.job.debt, msg.sender, repaid)


@external
def onPreLiquidate(repaid: uint256, data: Bytes[1]):
    """
    @notice The PreLiquidation contract has sent the collateral, and takes the debt afterwards.
    """
    self._called()
    self._sell(self.job.collateral, self.job.debt)
    sandbox._allow(self.job.debt, msg.sender, repaid)


@internal
def _called():
    # Accept one callback, from the contract that is being called.
    assert msg.sender == self.lender, "close: not called for"
    self.lender = empty(address)


@internal
def _end(debt: address, lender: address):
    assert self.lender == empty(address), "close: the lender never called"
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
    exit: Exit = self.exit
    amount: uint256 = staticcall IERC20(collateral).balanceOf(self)
    sandbox._allow(collateral, exit.router, amount)
    if exit.newer:
        extcall Router02(exit.router).exactInput(
            Sale02(path=exit.path, recipient=self, amount=amount, least=0)
        )
    else:
        extcall Router(exit.router).exactInput(
            Sale(path=exit.path, recipient=self, deadline=block.timestamp, amount=amount, least=0)
        )
    sandbox._allow(collateral, exit.router, 0)


@internal
@payable
def _pay(debt: address, back: uint256, least: uint256) -> uint256:
    amount: uint256 = staticcall IERC20(debt).balanceOf(self)
    assert amount >= back + least, "close: too little profit"
    assert extcall IERC20(debt).transfer(msg.sender, amount, default_return_value=True)
    sandbox._sweep(self.job.collateral, msg.sender)  # a pool without enough liquidity leaves some
    if msg.value != 0:
        raw_call(block.coinbase, b"", value=msg.value)
    return amount - back
