# pragma version 0.4.3
# pragma evm-version prague
"""
@title DevCctp
@license Apache-2.0
@notice Circle's CCTP v2 bridge for local networks, with its published message format. One contract
    acts as messenger, transmitter and minter.
@dev For tests only: anyone can mint the DevTokens, burned tokens stay here, and one key attests.

    Byte offsets in a message:
    version 0 · source 4 · destination 8 · nonce 12 · sender 44 · recipient 76 · caller 108
    minimum finality 140 · finality 144 · body 148
    body: version 0 · token 4 · recipient 36 · amount 68 · sender 100 · maximum fee 132 · fee 164 · expiry 196
"""
from ethereum.ercs import IERC20

interface DevToken:
    def mint(to: address, amount: uint256): nonpayable

event MessageSent:
    message: Bytes[376]

event MessageReceived:
    caller: indexed(address)
    sourceDomain: uint32
    nonce: indexed(bytes32)
    sender: bytes32
    finalityThresholdExecuted: indexed(uint32)
    messageBody: Bytes[228]

VERSION: constant(bytes4) = 0x00000001
ATTESTER: immutable(address)
DOMAIN: immutable(uint32)
TOKEN: immutable(address)

remoteTokenMessengers: public(HashMap[uint32, bytes32])
usedNonces: public(HashMap[bytes32, uint256])
paused: public(bool)


@deploy
def __init__(domain: uint32, token: address, attester: address):
    """
    @param domain The chain's CCTP domain.
    @param token The token that is burned and minted here.
    @param attester The address whose signature authorizes a message.
    """
    DOMAIN = domain
    TOKEN = token
    ATTESTER = attester


@external
@view
def localMessageTransmitter() -> address:
    """
    @notice The transmitter, which is this contract.
    """
    return self


@external
def addRemoteTokenMessenger(domain: uint32, messenger: bytes32):
    """
    @notice Set the messenger of another domain, once.
    """
    assert self.remoteTokenMessengers[domain] == empty(bytes32), "cctp: messenger already set"
    self.remoteTokenMessengers[domain] = messenger


@external
def depositForBurn(
    amount: uint256, destination: uint32, recipient: bytes32, token: address, caller: bytes32, max_fee: uint256, finality: uint32
):
    """
    @notice Burn tokens here, to be minted on the destination once they are attested.
    """
    assert token == TOKEN and amount > 0 and max_fee < amount, "cctp: bad burn"
    remote: bytes32 = self.remoteTokenMessengers[destination]
    assert remote != empty(bytes32), "cctp: unknown destination"
    assert extcall IERC20(token).transferFrom(msg.sender, self, amount)
    body: Bytes[228] = concat(
        VERSION, convert(token, bytes32), recipient, convert(amount, bytes32), convert(msg.sender, bytes32),
        convert(max_fee, bytes32), empty(bytes32), empty(bytes32),
    )
    head: Bytes[148] = concat(
        VERSION, convert(DOMAIN, bytes4), convert(destination, bytes4), empty(bytes32), convert(self, bytes32), remote, caller,
        convert(finality, bytes4), empty(bytes4),
    )
    log MessageSent(message=concat(head, body))


@external
def receiveMessage(message: Bytes[376], attestation: Bytes[65]) -> bool:
    """
    @notice Mint the tokens that were burned on another chain, minus the attester's fee.
    """
    assert len(message) == 376, "cctp: bad message"
    r: uint256 = extract32(attestation, 0, output_type=uint256)
    s: uint256 = extract32(attestation, 32, output_type=uint256)
    v: uint256 = convert(slice(attestation, 64, 1), uint256)
    assert ecrecover(keccak256(message), v, r, s) == ATTESTER, "cctp: not attested"
    source: uint32 = convert(slice(message, 4, 4), uint32)
    assert convert(slice(message, 8, 4), uint32) == DOMAIN, "cctp: wrong destination"
    nonce: bytes32 = extract32(message, 12)
    assert self.usedNonces[nonce] == 0, "cctp: nonce already used"
    self.usedNonces[nonce] = 1
    sender: bytes32 = extract32(message, 44)
    assert sender == self.remoteTokenMessengers[source], "cctp: wrong sender"
    assert extract32(message, 76) == convert(self, bytes32), "cctp: wrong recipient"
    amount: uint256 = extract32(message, 216, output_type=uint256)
    fee: uint256 = extract32(message, 312, output_type=uint256)
    assert fee <= extract32(message, 280, output_type=uint256), "cctp: fee exceeds maximum"
    to: address = convert(extract32(message, 184, output_type=uint256), address)
    extcall DevToken(TOKEN).mint(to, amount - fee)
    log MessageReceived(
        caller=msg.sender, sourceDomain=source, nonce=nonce, sender=sender,
        finalityThresholdExecuted=convert(slice(message, 144, 4), uint32), messageBody=slice(message, 148, 228),
    )
    return True
