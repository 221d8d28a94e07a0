# pragma version 0.4.3
# pragma evm-version prague
# pragma optimize gas
"""
@title Repay
@license Apache-2.0
@notice Repays an address's variable debt at one Aave v3 pool.
@dev
    It has the `deposit_for` of a vault, so a flow's leg can name it as the target of its payment.

    Escrow.pay ─▶ deposit_for ─▶ POOL.repay ─▶ the excess ─────▶ the debtor
                                └─ rejected ─▶ everything ──┘   └─ rejected ─▶ owed ─▶ collect

    A committed flow cannot be undone, so a leg should finish whatever third parties do. If the pool
    is paused or knows no such debt, the tokens go to the debtor. If the token rejects the debtor,
    they are recorded as owed. All amounts are read from balances, not from return values.

    A caller must not be able to bypass the debt by sending too little gas. A pool call that fails
    without a reason therefore counts as a rejection only if it used little of its gas; otherwise
    the whole call reverts and can be retried. A pool with a reentrancy guard could be made to
    reject a leg that is paid from inside a call to it; Aave v3 has none. There is no owner.
"""
from ethereum.ercs import IERC20

event Repaid:
    account: indexed(bytes32)
    token: indexed(address)
    repaid: uint256
    rest: uint256  # sent to the debtor, or owed

event Owed:  # the token rejected a payout; `amount` is the total that is owed
    who: indexed(address)
    token: indexed(address)
    amount: uint256

VARIABLE_RATE: constant(uint256) = 2  # Aave's rate mode

POOL: immutable(address)

owed: public(HashMap[address, HashMap[address, uint256]])  # creditor -> token -> amount


@deploy
def __init__(pool: address):
    """
    @param pool The Aave v3 pool (its proxy) at which debt is repaid.
    """
    assert pool.is_contract, "repay: no pool"
    POOL = pool


@external
@view
def pool() -> address:
    """
    @notice The Aave v3 pool at which debt is repaid.
    """
    return POOL


@external
@nonreentrant
def deposit_for(account: bytes32, token: address, amount: uint256):
    """
    @notice Repay an address's variable debt with the caller's approved tokens, and send the excess
        to that address.
    @param account The debtor's address as a 32-byte word.
    """
    debtor: address = self._address(account)
    before: uint256 = self._balance(token)
    assert extcall IERC20(token).transferFrom(
        msg.sender, self, amount, default_return_value=True
    ), "repay: token refused"
    received: uint256 = self._gain(token, before)
    assert received != 0, "repay: no tokens received"
    self._repay(token, received, debtor)
    rest: uint256 = min(self._gain(token, before), received)
    if rest != 0:
        self._approve(token, 0)
    log Repaid(account=account, token=token, repaid=received - rest, rest=rest)
    unsent: uint256 = self._send(token, debtor, rest)
    if unsent != 0:
        self._owe(debtor, token, self.owed[debtor][token] + unsent)


@external
@nonreentrant
def collect(who: address, token: address):
    """
    @notice Retry a payout that the token rejected. Anyone may call.
    """
    amount: uint256 = self.owed[who][token]
    assert amount != 0, "repay: nothing owed"
    self._owe(who, token, 0)
    assert self._send(token, who, amount) == 0, "repay: token refused"


@internal
def _repay(token: address, amount: uint256, debtor: address):
    # The pool may reject the call or take less; the caller compares balances.
    self._approve(token, amount)
    gas_before: uint256 = msg.gas
    done: bool = False
    reason: Bytes[4] = b""
    done, reason = raw_call(
        POOL,
        abi_encode(
            token,
            amount,
            VARIABLE_RATE,
            debtor,
            method_id=method_id("repay(address,uint256,uint256,address)"),
        ),
        max_outsize=4,
        revert_on_failure=False,
    )
    assert done or len(reason) != 0 or gas_before - msg.gas < gas_before // 16, "repay: too little gas"


@internal
def _approve(token: address, amount: uint256):
    # A failed approval only makes the pool reject the repayment.
    _done: bool = raw_call(
        token,
        abi_encode(POOL, amount, method_id=method_id("approve(address,uint256)")),
        revert_on_failure=False,
    )


@internal
def _send(token: address, to: address, amount: uint256) -> uint256:
    """
    @return The amount that was not sent.
    """
    if amount == 0:
        return 0
    before: uint256 = self._balance(token)
    _done: bool = raw_call(
        token,
        abi_encode(to, amount, method_id=method_id("transfer(address,uint256)")),
        revert_on_failure=False,
    )
    after: uint256 = self._balance(token)
    sent: uint256 = before - after if after < before else 0
    return amount - min(sent, amount)


@internal
def _owe(who: address, token: address, amount: uint256):
    self.owed[who][token] = amount
    log Owed(who=who, token=token, amount=amount)


@internal
@view
def _balance(token: address) -> uint256:
    return staticcall IERC20(token).balanceOf(self)


@internal
@view
def _gain(token: address, before: uint256) -> uint256:
    held: uint256 = self._balance(token)
    return held - before if held > before else 0


@internal
@view
def _address(word: bytes32) -> address:
    # This contract cannot be the debtor, because it could not pass the excess on.
    number: uint256 = convert(word, uint256)
    assert number != 0 and number >> 160 == 0, "repay: not an address"
    debtor: address = convert(number, address)
    assert debtor != self, "repay: not an address"
    return debtor
