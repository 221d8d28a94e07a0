# pragma version 0.4.3
# pragma evm-version prague
"""
@title sandbox
@license Apache-2.0
@notice Runs the arbitrary calls of a sale at an address that holds no allowance.
@dev A module. A contract that holds allowances must never make an arbitrary call. Each caller
    therefore gets a sandbox, which is a minimal proxy of the contract at an address of its own.
    The sandbox receives only the tokens to sell. The contract must check the proceeds itself.
"""
from ethereum.ercs import IERC20

interface Sandbox:
    def load_swaps(owner: address, swaps: DynArray[Swap, MAX_SWAPS]): nonpayable
    def run_swaps(sold: address, bought: address, beneficiary: address): nonpayable

struct Swap:
    token: address  # what this step spends
    spender: address  # may take the token during the call
    target: address
    amount_offset: uint256  # offset in `data` that is overwritten with the token balance; 0 for none
    data: Bytes[MAX_DATA]

MAX_SWAPS: constant(uint256) = 3
MAX_DATA: constant(uint256) = 12288
MAX_ACTION: constant(uint256) = 3328  # fits an unwind with the longest signature and a permit
# The creation code of `create_minimal_proxy_to`, before and after the address (EIP-1167).
PROXY_HEAD: constant(bytes19) = 0x602d3d8160093d39f3363d3d373d3d3d363d73
PROXY_TAIL: constant(bytes15) = 0x5af43d82803e903d91602b57fd5bf3

# These are set inside `with_swaps`.
active: transient(address)  # the sandbox that sells
caller: transient(address)

# These are set only in a sandbox.
parent: transient(address)
swaps: transient(DynArray[Swap, MAX_SWAPS])


@external
@payable
def with_swaps(swaps: DynArray[Swap, MAX_SWAPS], action: Bytes[MAX_ACTION]) -> uint256:
    """
    @notice Run another function of this contract, and sell through the caller's sandbox.
    @param swaps The calls that turn the collateral into the debt's token.
    @param action The call data of the function that sells.
    @return The first value that the function returns.
    """
    assert self.active == empty(address), "sandbox: swaps are already running"
    clone: address = self._address_of(self, msg.sender)
    if not clone.is_contract:
        clone = create_minimal_proxy_to(self, salt=convert(msg.sender, bytes32))
    extcall Sandbox(clone).load_swaps(msg.sender, swaps)
    self.active = clone
    self.caller = msg.sender
    result: Bytes[32] = raw_call(self, action, max_outsize=32, is_delegate_call=True)
    self.active = empty(address)
    return convert(result, uint256)


@external
@nonreentrant
def load_swaps(owner: address, swaps: DynArray[Swap, MAX_SWAPS]):
    """
    @notice Store swaps for this transaction. Only a sandbox accepts them, and only from its creator.
    """
    assert self == self._address_of(msg.sender, owner), "sandbox: not the caller's sandbox"
    self.parent = msg.sender
    self.swaps = swaps


@external
@nonreentrant
def run_swaps(sold: address, bought: address, beneficiary: address):
    """
    @notice Run the stored swaps once. The proceeds and the unsold rest go to the creator.
    @param beneficiary Receives what is left of intermediate tokens.
    """
    assert msg.sender == self.parent, "sandbox: not the caller's sandbox"
    self.parent = empty(address)
    for swap: Swap in self.swaps:
        amount: uint256 = staticcall IERC20(swap.token).balanceOf(self)
        self._allow(swap.token, swap.spender, amount)
        if swap.amount_offset == 0:
            raw_call(swap.target, swap.data)
        else:
            end: uint256 = swap.amount_offset + 32
            raw_call(
                swap.target,
                concat(
                    slice(swap.data, 0, swap.amount_offset),
                    convert(amount, bytes32),
                    slice(swap.data, end, len(swap.data) - end),
                ),
            )
        self._allow(swap.token, swap.spender, 0)
        if swap.token != bought:
            self._sweep(swap.token, msg.sender if swap.token == sold else beneficiary)
    self._sweep(bought, msg.sender)


@internal
def _sell(sold: address, bought: address, beneficiary: address):
    # Sell this contract's whole balance in the active sandbox.
    self._sweep(sold, self.active)
    extcall Sandbox(self.active).run_swaps(sold, bought, beneficiary)


@internal
@pure
def _address_of(parent: address, owner: address) -> address:
    code: bytes32 = keccak256(concat(PROXY_HEAD, convert(parent, bytes20), PROXY_TAIL))
    digest: bytes32 = keccak256(concat(0xff, convert(parent, bytes20), convert(owner, bytes32), code))
    return convert(convert(digest, uint256) & (2**160 - 1), address)


@internal
def _sweep(token: address, to: address):
    amount: uint256 = staticcall IERC20(token).balanceOf(self)
    if amount != 0:
        assert extcall IERC20(token).transfer(to, amount, default_return_value=True)


@internal
def _allow(token: address, spender: address, amount: uint256):
    # USDT refuses to change a non-zero allowance, and returns no value.
    if staticcall IERC20(token).allowance(self, spender) != 0:
        assert extcall IERC20(token).approve(spender, 0, default_return_value=True)
    if amount != 0:
        assert extcall IERC20(token).approve(spender, amount, default_return_value=True)
