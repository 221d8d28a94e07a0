# pragma version 0.4.3
# pragma evm-version prague
"""
@title proofs
@license Apache-2.0
@notice The Seal struct, OpenZeppelin-compatible Merkle proofs, and the event that logs a seal's use.
@dev A module.
"""

# Logged when a decision takes effect. Keepers detect a stolen threshold key by a leaf that they
# never agreed on. The fields other than `leaf` and `epoch` are zero unless a margin account gains:
# then `account` is that account, and `source` is the account that pays, if any.
event Given:
    leaf: indexed(bytes32)
    account: indexed(bytes32)
    epoch: uint32
    source: bytes32
    token: address
    amount: uint256

struct Seal:  # (rx, s) is the committee's Schnorr signature of the root
    epoch: uint32
    view: uint64
    root: bytes32
    rx: uint256
    ry: uint256  # even y coordinate of the nonce point; the verifier checks it
    s: uint256  # 0: look the root up among those that Snapshots stored on the members' votes

MAX_PROOF: constant(uint256) = 20  # a million leaves under one root


@internal
@pure
def _included(leaf: bytes32, root: bytes32, proof: DynArray[bytes32, MAX_PROOF]) -> bool:
    node: bytes32 = leaf
    for sibling: bytes32 in proof:
        if convert(node, uint256) < convert(sibling, uint256):
            node = keccak256(concat(node, sibling))
        else:
            node = keccak256(concat(sibling, node))
    return node == root


@internal
def _log_use(leaf: bytes32, epoch: uint32):
    log Given(
        leaf=leaf,
        account=empty(bytes32),
        epoch=epoch,
        source=empty(bytes32),
        token=empty(address),
        amount=0,
    )
