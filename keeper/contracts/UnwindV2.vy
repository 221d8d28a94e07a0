# pragma version 0.4.3
# pragma evm-version prague
"""
@title UnwindV2
@license Apache-2.0
@notice Repay part of a borrower's debt at one Aave v3 pool by selling collateral, within the borrower's signed order.
@dev
    flash swap:  swap pool pays the debt token ─▶ repay ─▶ take aTokens ─▶ withdraw ─▶ pay the swap pool
    flash loan:  Aave lends the debt token     ─▶ repay ─▶ take aTokens ─▶ withdraw ─▶ router ─▶ return the loan

    Inside `with_swaps`, the caller's sandbox (a clone of this contract without allowances) replaces the router. This
    contract holds the owners' allowances, so it makes no arbitrary call itself. The sandbox receives the collateral
    that the order's slippage limit `slip` allows and must return the flash loan. Further proceeds and unsold tokens
    go to the owner, who is the borrower.

    For any pool, router, path or swaps, the owner pays at most `slip` above Aave's oracle price, the health factor
    rises, and all uses of the order together repay at most `maxAmount`. The order is kept in transient storage so
    that a callee cannot change it. The contract has no owner, keeps no tokens and leaves no allowance.

    An order with a `maxSold` is a hedge order. Once the account has no debt, it may sell further collateral at the
    same price limit, and the proceeds go to the owner. All its uses together sell at most `maxSold`.

    An order is valid while its nonce is at least the owner's. Using an order cancels those with a lower nonce.
"""
from ethereum.ercs import IERC20

from keeper.contracts import sandbox

initializes: sandbox
exports: (sandbox.with_swaps, sandbox.load_swaps, sandbox.run_swaps)

interface Aave:
    def repay(asset: address, amount: uint256, mode: uint256, owner: address) -> uint256: nonpayable
    def withdraw(asset: address, amount: uint256, to: address) -> uint256: nonpayable
    def flashLoanSimple(receiver: address, asset: address, amount: uint256, params: Bytes[1], referral: uint16): nonpayable
    def getUserAccountData(owner: address) -> uint256[6]: view
    def getReserveData(asset: address) -> Reserve: view
    def ADDRESSES_PROVIDER() -> address: view

interface AddressesProvider:
    def getPriceOracle() -> address: view

interface Oracle:
    def getAssetPrice(asset: address) -> uint256: view

interface Decimals:
    def decimals() -> uint8: view

interface SwapPool:
    def swap(to: address, zero_for_one: bool, amount: int256, limit: uint160, data: Bytes[1]) -> (int256, int256): nonpayable

interface Router:
    def exactOutput(purchase: TimedPurchase) -> uint256: payable

interface Router02:
    def exactOutput(purchase: Purchase) -> uint256: payable

interface Wallet:
    def isValidSignature(digest: bytes32, signature: Bytes[2048]) -> bytes4: view

struct Reserve:  # the layout is the same in every version of Aave v3 and its forks
    configuration: uint256
    indexes: uint256[7]
    a_token: address
    stable_debt_token: address
    variable_debt_token: address
    rates: address
    rest: uint256[3]

struct Purchase:
    path: Bytes[89]
    to: address
    amount: uint256
    max_input: uint256

struct TimedPurchase:
    path: Bytes[89]
    to: address
    deadline: uint256
    amount: uint256
    max_input: uint256

struct Order:
    owner: address
    collateral: address
    debt: address
    below: uint256  # the order applies only below this health factor; 10**18 is 1.0, and the maximum is no limit
    above: uint256  # the health factor must not end above this
    slip: uint256  # basis points that the collateral may cost above the oracle price
    maxAmount: uint256  # of the debt token, over all uses of the order
    maxSold: uint256  # of the collateral, over all uses; zero sets no such limit and allows no sale beyond the debt
    allowFull: bool  # whether the account's whole debt may be repaid, regardless of `above`
    executor: address  # the only account that may use the order; zero allows any
    nonce: uint256
    until: uint256  # Unix seconds

struct Route:
    venue: address  # a Uniswap v3 pool of both tokens, or a router if there is a path
    path: Bytes[89]  # from the debt token back to the collateral, at most three pools
    router02: bool  # SwapRouter02 takes no deadline

event Unwound:
    owner: indexed(address)
    collateral: indexed(address)
    debt: indexed(address)
    repaid: uint256
    sold: uint256
    surplus: uint256
    actor: address

event Cancelled:
    owner: indexed(address)
    nonce: uint256

ORDER_TYPE: constant(bytes32) = keccak256(
    "Order(address owner,address collateral,address debt,uint256 below,uint256 above,uint256 slip,uint256 maxAmount,uint256 maxSold,bool allowFull,address executor,uint256 nonce,uint256 until)"
)
DOMAIN_TYPE: constant(bytes32) = keccak256("EIP712Domain(string name,string version,uint256 chainId,address verifyingContract)")
ERC1271_VALID: constant(bytes4) = 0x1626ba7e  # ERC-1271
MIN_SQRT_PRICE: constant(uint160) = 4295128740
MAX_SQRT_PRICE: constant(uint160) = 1461446703485210103287273052203988822378723970341
BPS: constant(uint256) = 10_000
VARIABLE_RATE: constant(uint256) = 2  # Aave's interest rate mode
NONCE_WINDOW: constant(uint256) = 2**32  # `cancel` skips this many nonces, and no order may be further ahead

POOL: immutable(address)

nonces: public(HashMap[address, uint256])
repaid: public(HashMap[bytes32, uint256])  # by the order's EIP-712 digest
total_sold: HashMap[bytes32, uint256]  # the same, for hedge orders

lender: transient(address)  # the account that may call back, once
order: transient(Order)
route: transient(Route)
amount: transient(uint256)  # of the debt token
surplus: transient(uint256)  # the part of `amount` that exceeds the debt
max_sold: transient(uint256)
sold: transient(uint256)


@deploy
def __init__(pool: address):
    """
    @param pool The Aave v3 pool.
    """
    POOL = pool


@external
@view
def pool() -> address:
    """
    @notice Return the Aave v3 pool.
    """
    return POOL


@external
@view
def remaining(order: Order, signature: Bytes[2048]) -> uint256:
    """
    @notice Return how much debt an order may still repay. Revert if it is expired, cancelled or not signed.
    """
    digest: bytes32 = self._digest(order)
    self._check_current(order)
    assert self._signed(order.owner, digest, signature), "unwind: invalid signature"
    return order.maxAmount - self.repaid[digest]


@external
@view
def sellable(order: Order) -> uint256:
    """
    @notice Return how much collateral a hedge order may still sell.
    """
    return order.maxSold - self.total_sold[self._digest(order)]


@external
@view
def price(token: address) -> uint256:
    """
    @notice Return a token's price at the pool's oracle.
    """
    return staticcall self._oracle().getAssetPrice(token)


@external
def cancel():
    """
    @notice Cancel every order that the caller has signed.
    """
    self.nonces[msg.sender] += NONCE_WINDOW
    log Cancelled(owner=msg.sender, nonce=self.nonces[msg.sender])


@external
@nonreentrant
def unwind(order: Order, signature: Bytes[2048], amount: uint256, route: Route, permit: Bytes[224]) -> (uint256, uint256):
    """
    @notice Repay `amount` of the owner's debt, or all of it if it is less, with the owner's collateral.
    @param amount With a hedge order, the part that exceeds the debt is paid to the owner. max_value(uint256) repays exactly the debt.
    @param signature The owner's (EIP-712, or ERC-1271 for a contract). It is not read if the owner calls.
    @param route It is not used inside `with_swaps`.
    @param permit Empty, or the encoded arguments of the aToken's `permit`.
    @return The debt repaid and the collateral sold.
    """
    digest: bytes32 = self._digest(order)
    self._check_current(order)
    if msg.sender != order.owner:
        assert order.executor in [empty(address), msg.sender], "unwind: wrong executor"
        assert self._signed(order.owner, digest, signature), "unwind: invalid signature"
    before: uint256 = self._health(order.owner)
    assert before < order.below or order.below == max_value(uint256), "unwind: healthy"
    debt_token: address = (staticcall Aave(POOL).getReserveData(order.debt)).variable_debt_token
    repaid: uint256 = min(amount, staticcall IERC20(debt_token).balanceOf(order.owner))
    self.amount = amount if order.maxSold != 0 and amount != max_value(uint256) else repaid
    self.surplus = self.amount - repaid
    assert self.amount != 0, "unwind: no such debt"
    self.repaid[digest] += repaid
    assert self.repaid[digest] <= order.maxAmount, "unwind: maximum amount exceeded"
    self.nonces[order.owner] = order.nonce
    if len(permit) != 0:
        # A failure is ignored, because another transaction may have submitted the permit already.
        _accepted: bool = raw_call(
            (staticcall Aave(POOL).getReserveData(order.collateral)).a_token,
            concat(method_id("permit(address,address,uint256,uint256,uint8,bytes32,bytes32)"), permit),
            revert_on_failure=False,
        )
    self.order = order
    self.route = route
    self.max_sold = self._at_oracle_price(order, self.amount) * (BPS + order.slip) // BPS
    if len(route.path) == 0 and sandbox.active == empty(address):
        self.lender = route.venue
        zero_for_one: bool = convert(order.collateral, uint160) < convert(order.debt, uint160)
        extcall SwapPool(route.venue).swap(
            self, zero_for_one, -convert(self.amount, int256), MIN_SQRT_PRICE if zero_for_one else MAX_SQRT_PRICE, b""
        )
    else:
        self.lender = POOL
        extcall Aave(POOL).flashLoanSimple(self, order.debt, self.amount, b"", 0)
    assert self.lender == empty(address), "unwind: no callback"
    after: uint256 = self._health(order.owner)
    if self.surplus == 0:
        assert after > before, "unwind: health factor did not rise"
    else:
        assert after == max_value(uint256), "unwind: other debt remains"
    assert after <= order.above or (order.allowFull and after == max_value(uint256)), "unwind: health factor too high"
    if order.maxSold != 0:
        self.total_sold[digest] += self.sold
        assert self.total_sold[digest] <= order.maxSold, "unwind: maximum sale exceeded"
    log Unwound(
        owner=order.owner,
        collateral=order.collateral,
        debt=order.debt,
        repaid=repaid,
        sold=self.sold,
        surplus=self.surplus,
        actor=msg.sender,
    )
    return repaid, self.sold


@external
def uniswapV3SwapCallback(amount0: int256, amount1: int256, data: Bytes[1]):
    """
    @notice Repay with the tokens that the swap pool has sent, and pay the pool in collateral.
    """
    assert msg.sender != POOL, "unwind: unexpected callback"
    self._repay()
    due: uint256 = convert(max(amount0, amount1), uint256)
    # Aave can credit one unit less than is transferred, so take two more and return what is left.
    assert due + 2 <= self.max_sold, "unwind: slippage exceeded"
    self._withdraw(due + 2)
    assert extcall IERC20(self.order.collateral).transfer(msg.sender, due, default_return_value=True)
    self._refund()


@external
def executeOperation(asset: address, amount: uint256, premium: uint256, initiator: address, params: Bytes[1]) -> bool:
    """
    @notice Repay with Aave's flash loan, and buy the loan back with collateral.
    """
    assert msg.sender == POOL and initiator == self, "unwind: unexpected callback"
    self._repay()
    due: uint256 = self.amount + premium
    available: uint256 = self._withdraw(self.max_sold)
    if sandbox.active == empty(address):
        self._buy(due, available)
    else:
        debt: IERC20 = IERC20(self.order.debt)
        sandbox._sell(self.order.collateral, debt.address, self.order.owner)
        proceeds: uint256 = staticcall debt.balanceOf(self)
        assert proceeds >= due, "unwind: slippage exceeded"
        if proceeds > due:
            assert extcall debt.transfer(self.order.owner, proceeds - due, default_return_value=True)
    self._refund()
    sandbox._allow(self.order.debt, POOL, due)
    return True


@internal
def _buy(due: uint256, available: uint256):
    route: Route = self.route
    collateral: address = self.order.collateral
    sandbox._allow(collateral, route.venue, available)
    if route.router02:
        extcall Router02(route.venue).exactOutput(Purchase(path=route.path, to=self, amount=due, max_input=available))
    else:
        extcall Router(route.venue).exactOutput(
            TimedPurchase(path=route.path, to=self, deadline=block.timestamp, amount=due, max_input=available)
        )
    sandbox._allow(collateral, route.venue, 0)


@internal
def _repay():
    assert msg.sender == self.lender, "unwind: unexpected callback"
    self.lender = empty(address)
    owed: uint256 = self.amount - self.surplus
    if owed != 0:
        sandbox._allow(self.order.debt, POOL, owed)
        assert extcall Aave(POOL).repay(self.order.debt, owed, VARIABLE_RATE, self.order.owner) == owed
    if self.surplus != 0:
        assert extcall IERC20(self.order.debt).transfer(self.order.owner, self.surplus, default_return_value=True)


@internal
def _withdraw(amount: uint256) -> uint256:
    # The pool rejects the transfer if it would leave the owner's health factor below 1.
    self.sold = amount
    a_token: address = (staticcall Aave(POOL).getReserveData(self.order.collateral)).a_token
    assert extcall IERC20(a_token).transferFrom(self.order.owner, self, amount)
    return extcall Aave(POOL).withdraw(self.order.collateral, max_value(uint256), self)


@internal
def _refund():
    rest: uint256 = staticcall IERC20(self.order.collateral).balanceOf(self)
    if rest != 0:
        self.sold -= min(rest, self.sold)
        assert extcall IERC20(self.order.collateral).transfer(self.order.owner, rest, default_return_value=True)


@internal
@view
def _check_current(order: Order):
    assert order.owner != empty(address) and block.timestamp <= order.until, "unwind: expired"
    nonce: uint256 = self.nonces[order.owner]
    assert order.nonce >= nonce and order.nonce - nonce < NONCE_WINDOW, "unwind: cancelled"


@internal
@view
def _health(owner: address) -> uint256:
    return (staticcall Aave(POOL).getUserAccountData(owner))[5]


@internal
@view
def _oracle() -> Oracle:
    return Oracle(staticcall AddressesProvider(staticcall Aave(POOL).ADDRESSES_PROVIDER()).getPriceOracle())


@internal
@view
def _at_oracle_price(order: Order, amount: uint256) -> uint256:
    oracle: Oracle = self._oracle()
    value: uint256 = amount * staticcall oracle.getAssetPrice(order.debt) * self._unit(order.collateral)
    return value // (staticcall oracle.getAssetPrice(order.collateral) * self._unit(order.debt))


@internal
@view
def _unit(token: address) -> uint256:
    return 10 ** convert(staticcall Decimals(token).decimals(), uint256)


@internal
@view
def _digest(order: Order) -> bytes32:
    domain: bytes32 = keccak256(abi_encode(DOMAIN_TYPE, keccak256("Unwind"), keccak256("2"), chain.id, self))
    return keccak256(concat(b"\x19\x01", domain, keccak256(abi_encode(ORDER_TYPE, order))))


@internal
@view
def _signed(owner: address, digest: bytes32, signature: Bytes[2048]) -> bool:
    if len(signature) == 65:
        r: uint256 = extract32(signature, 0, output_type=uint256)
        s: uint256 = extract32(signature, 32, output_type=uint256)
        v: uint256 = convert(slice(signature, 64, 1), uint256)
        if ecrecover(digest, v + 27 if v < 2 else v, r, s) == owner:
            return True
    return owner.is_contract and staticcall Wallet(owner).isValidSignature(digest, signature) == ERC1271_VALID
