# pragma version 0.4.3
# pragma evm-version prague
"""
@title DevHookMessenger
@license Apache-2.0
@notice The sending side of a CCTP v2 transfer with a hook, for local networks.
@dev For tests only: burned tokens stay here, and a stand-in for Circle reads the event.
"""
from ethereum.ercs import IERC20

event Burned:
    amount: uint256
    destination: uint32
    recipient: bytes32
    caller: bytes32
    max_fee: uint256
    hook: Bytes[128]

TOKEN: immutable(address)


@deploy
def __init__(token: address):
    """
    @param token The token that is burned here.
    """
    TOKEN = token


@external
def depositForBurnWithHook(
    amount: uint256, destination: uint32, recipient: bytes32, token: address, caller: bytes32, max_fee: uint256, finality: uint32, hook: Bytes[128]
):
    """
    @notice Burn tokens, to be minted on the destination and passed to the hook.
    """
    assert token == TOKEN and max_fee < amount and len(hook) > 0, "cctp: bad burn"
    assert extcall IERC20(token).transferFrom(msg.sender, self, amount)
    log Burned(amount=amount, destination=destination, recipient=recipient, caller=caller, max_fee=max_fee, hook=hook)
