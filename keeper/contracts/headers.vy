# pragma version 0.4.3
# pragma evm-version prague
"""
@title headers
@license Apache-2.0
@notice Checks whether a sealed snapshot was built on a block that this chain does not contain.
@dev A module. A snapshot header is a leaf under the decision root. Its `cut` is the hash of the
    blocks that the snapshot was derived from, 88 bytes per chain, in chain order:

    chain 8 │ number 8 │ block hash 32 │ root of the contracts' events 32 │ timestamp 8
"""
from keeper.contracts import heads
from keeper.contracts import proofs

struct Header:  # only `cut` is read here; the other fields are needed to rebuild the hash
    version: uint16
    epoch: uint32
    view: uint64
    tick: uint64
    previous: bytes32
    parameters: bytes32
    cut: bytes32
    prices: bytes32
    state: bytes32
    watch: bytes32
    book: bytes32
    equity: int256
    imr: uint256
    mmr: uint256
    accounts: uint64

ENTRY_BYTES: constant(uint256) = 88  # one block of a cut
MAX_CUT: constant(uint256) = 5_632  # 64 chains
HEADER_TYPE: constant(bytes32) = keccak256("SnapshotHeader(uint16 version,uint32 epoch,uint64 view,uint64 tick,bytes32 previous,bytes32 parameters,bytes32 cut,bytes32 prices,bytes32 state,bytes32 watch,bytes32 book,int256 equity,uint256 imr,uint256 mmr,uint64 accounts)")
LEAF_TYPE: constant(bytes32) = keccak256("Header(bytes32 network,uint32 epoch,uint64 view,bytes32 headerHash)")


@internal
@pure
def _leaf(network: bytes32, seal: proofs.Seal, header: Header) -> bytes32:
    header_hash: bytes32 = keccak256(abi_encode(HEADER_TYPE, header))
    return keccak256(
        keccak256(abi_encode(LEAF_TYPE, network, seal.epoch, seal.view, header_hash))
    )


@internal
@view
def _contradicted(header: Header, cut: Bytes[MAX_CUT], index: uint256) -> bool:
    # Whether entry `index` of the cut names this chain and a hash that differs from the real block's.
    assert keccak256(cut) == header.cut, "headers: cut hash mismatch"
    assert ENTRY_BYTES * (index + 1) <= len(cut), "headers: no such block"
    chain_id: uint256 = convert(slice(cut, ENTRY_BYTES * index, 8), uint256)
    number: uint256 = convert(slice(cut, ENTRY_BYTES * index + 8, 8), uint256)
    claimed: bytes32 = convert(slice(cut, ENTRY_BYTES * index + 16, 32), bytes32)
    assert chain_id == chain.id, "headers: wrong chain"
    real: bytes32 = heads._block_hash(convert(number, uint64))
    assert real != empty(bytes32), "headers: block hash unavailable"
    return real != claimed
