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
    than a Uniswap path runs in the caller's sandbox, which is a minimal proxy of this code at an
    address of its own. The sandbox receives only the seized collateral.
"""
from ethereum.ercs import IERC20

interface Pool:
    def flashLoanSimple(receiver: address, asset: address, amount: uint256, data: Bytes[1], referral: uint16): nonpayable
    def liquidationCall(collateral: address, debt: address, user: address, cover: uint256, as_share: bool): nonpayable
    def withdraw(asset: address, amount: uint256, to: address) -> uint256: nonpayable

interface Morpho:
    def flashLoan(token: address, amount: uint256, data: Bytes[1]): nonpayable
    def liquidate(market: Market, borrower: address, seized: uint256, shares: uint256, data: Bytes[1]) -> (uint256, uint256): nonpayable

interface PreLiquidation:
    def preLiquidate(borrower: address, seized: uint256, shares: uint256, data: Bytes[1]) -> (uint256, uint256): nonpayable

interface Sandbox:
    def load_swaps(owner: address, swaps: DynArray[Swap, MAX_SWAPS]): nonpayable
    def run_swaps(debt: address): nonpayable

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

struct Swap:
    token: address  # what this step spends
    spender: address  # may take the token during the call
    target: address
    amount_at: uint256  # offset in `data` that is overwritten with the token balance; 0 for none
    data: Bytes[MAX_DATA]

version: public(constant(uint256)) = 2

MAX_SWAPS: constant(uint256) = 3
MAX_DATA: constant(uint256) = 12288
# The creation code of `create_minimal_proxy_to`, before and after the address (EIP-1167).
PROXY_HEAD: constant(bytes19) = 0x602d3d8160093d39f3363d3d373d3d3d363d73
PROXY_TAIL: constant(bytes15) = 0x5af43d82803e903d91602b57fd5bf3

OWN: constant(uint256) = 0
POOL: constant(uint256) = 1
MORPHO: constant(uint256) = 2

lender: transient(address)  # the only address that may call back now
job: transient(Job)
exit: transient(Exit)
sandbox: transient(address)  # sells instead of the router, inside `with_swaps`

# These are set only in a sandbox.
parent: transient(address)
owner: transient(address)
swaps: transient(DynArray[Swap, MAX_SWAPS])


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
@payable
def with_swaps(swaps: DynArray[Swap, MAX_SWAPS], action: Bytes[1024]) -> uint256:
    """
    @notice Run another function of this contract, and sell through the caller's sandbox.
    @param swaps The calls that turn the collateral into the debt's token.
    @param action The call data of `close`, `close_morpho`, `close_pre_liquidation` or `redeem`.
    @return What that function returns.
    """
    assert self.sandbox == empty(address), "close: swaps are already running"
    sandbox: address = self._sandbox_of(self, msg.sender)
    if not sandbox.is_contract:
        sandbox = create_minimal_proxy_to(self, salt=convert(msg.sender, bytes32))
    extcall Sandbox(sandbox).load_swaps(msg.sender, swaps)
    self.sandbox = sandbox
    result: Bytes[32] = raw_call(self, action, max_outsize=32, is_delegate_call=True)
    self.sandbox = empty(address)
    return convert(result, uint256)


@external
@nonreentrant
def load_swaps(owner: address, swaps: DynArray[Swap, MAX_SWAPS]):
    """
    @notice Store swaps for this transaction. Only a sandbox accepts them, and only from its creator.
    """
    assert self == self._sandbox_of(msg.sender, owner), "close: not the caller's sandbox"
    self.parent = msg.sender
    self.owner = owner
    self.swaps = swaps


@external
@nonreentrant
def run_swaps(debt: address):
    """
    @notice Run the stored swaps once. The proceeds go to the creator, and unsold tokens to the owner.
    """
    assert msg.sender == self.parent, "close: not the caller's sandbox"
    self.parent = empty(address)
    for swap: Swap in self.swaps:
        amount: uint256 = staticcall IERC20(swap.token).balanceOf(self)
        self._allow(swap.token, swap.spender, amount)
        if swap.amount_at == 0:
            raw_call(swap.target, swap.data)
        else:
            end: uint256 = swap.amount_at + 32
            raw_call(
                swap.target,
                concat(
                    slice(swap.data, 0, swap.amount_at),
                    convert(amount, bytes32),
                    slice(swap.data, end, len(swap.data) - end),
                ),
            )
        self._allow(swap.token, swap.spender, 0)
        if swap.token != debt:
            self._sweep(swap.token, self.owner)
    self._sweep(debt, msg.sender)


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
    self._allow(self.job.debt, msg.sender, amount + premium)
    return True


@external
def onMorphoFlashLoan(amount: uint256, data: Bytes[1]):
    """
    @notice Morpho has sent its loan.
    """
    self._called()
    self._liquidate()
    self._sell(self.job.collateral, self.job.debt)
    self._allow(self.job.debt, msg.sender, amount)


@external
def onMorphoLiquidate(repaid: uint256, data: Bytes[1]):
    """
    @notice Morpho has sent the collateral, and takes the debt when this returns.
    """
    self._called()
    self._sell(self.job.collateral, self.job.debt)
    self._allow(self.job.debt, msg.sender, repaid)


@external
def onPreLiquidate(repaid: uint256, data: Bytes[1]):
    """
    @notice The PreLiquidation contract has sent the collateral, and takes the debt afterwards.
    """
    self._called()
    self._sell(self.job.collateral, self.job.debt)
    self._allow(self.job.debt, msg.sender, repaid)


@internal
@pure
def _sandbox_of(parent: address, owner: address) -> address:
    # EIP-1014
    code: bytes32 = keccak256(concat(PROXY_HEAD, convert(parent, bytes20), PROXY_TAIL))
    digest: bytes32 = keccak256(concat(0xff, convert(parent, bytes20), convert(owner, bytes32), code))
    return convert(convert(digest, uint256) & (2**160 - 1), address)


@internal
def _sweep(token: address, to: address):
    amount: uint256 = staticcall IERC20(token).balanceOf(self)
    if amount != 0:
        assert extcall IERC20(token).transfer(to, amount, default_return_value=True)


@internal
def _called():
    # Accept one callback, from the contract that is being called.
    assert msg.sender == self.lender, "close: not called for"
    self.lender = empty(address)


@internal
def _end(debt: address, lender: address):
    assert self.lender == empty(address), "close: the lender never called"
    self._allow(debt, lender, 0)


@internal
def _liquidate():
    job: Job = self.job
    self._allow(job.debt, job.pool, job.cover)
    extcall Pool(job.pool).liquidationCall(job.collateral, job.debt, job.borrower, job.cover, False)
    self._allow(job.debt, job.pool, 0)


@internal
def _sell(collateral: address, debt: address):
    if collateral == debt:
        return
    sandbox: address = self.sandbox
    if sandbox != empty(address):
        self._sweep(collateral, sandbox)
        extcall Sandbox(sandbox).run_swaps(debt)
        return
    exit: Exit = self.exit
    amount: uint256 = staticcall IERC20(collateral).balanceOf(self)
    self._allow(collateral, exit.router, amount)
    if exit.newer:
        extcall Router02(exit.router).exactInput(
            Sale02(path=exit.path, recipient=self, amount=amount, least=0)
        )
    else:
        extcall Router(exit.router).exactInput(
            Sale(path=exit.path, recipient=self, deadline=block.timestamp, amount=amount, least=0)
        )
    self._allow(collateral, exit.router, 0)


@internal
def _allow(token: address, spender: address, amount: uint256):
    # USDT refuses to change a non-zero allowance, and returns no value.
    if staticcall IERC20(token).allowance(self, spender) != 0:
        assert extcall IERC20(token).approve(spender, 0, default_return_value=True)
    if amount != 0:
        assert extcall IERC20(token).approve(spender, amount, default_return_value=True)


@internal
@payable
def _pay(debt: address, back: uint256, least: uint256) -> uint256:
    amount: uint256 = staticcall IERC20(debt).balanceOf(self)
    assert amount >= back + least, "close: too little profit"
    assert extcall IERC20(debt).transfer(msg.sender, amount, default_return_value=True)
    self._sweep(self.job.collateral, msg.sender)  # a pool without enough liquidity leaves some
    if msg.value != 0:
        raw_call(block.coinbase, b"", value=msg.value)
    return amount - back
