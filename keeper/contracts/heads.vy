# pragma version 0.4.3
# pragma evm-version prague
"""
@title heads
@license Apache-2.0
@notice Recovers the signer of a chain head that this chain's own history contradicts.
@dev A module. An observation is a member's report of the final blocks (heads) and prices that it
    sees. It is signed with EIP-712, without chain id and verifying contract. Its heads are leaves
    Head(chain, number, hash) under `heads_root`, so one head can be proven alone.
    Block hashes come from the EIP-2935 history contract, which is also correct on rollups where
    BLOCKHASH refers to the parent chain. BLOCKHASH is used only if that contract does not exist.
"""
from keeper.contracts import proofs

struct CompactSignature:  # EIP-2098
    r: bytes32
    vs: bytes32

struct Observation:
    epoch: uint32
    config: bytes32  # hash of the epoch's committee and parameters
    tick: uint64  # time step of consensus
    heads_root: bytes32
    prices_root: bytes32
    rest_root: bytes32  # hash of the whole observation

HEAD_TYPE: constant(bytes32) = keccak256("Head(uint64 chain,uint64 number,bytes32 hash)")
OBSERVATION_TYPE: constant(bytes32) = keccak256("Observation(uint32 epoch,bytes32 config,uint64 tick,bytes32 headsRoot,bytes32 pricesRoot,bytes32 restRoot)")
DOMAIN_TYPE: constant(bytes32) = keccak256("EIP712Domain(string name,string version,bytes32 salt)")
HISTORY: constant(address) = 0x0000F90827F1C53a10cb7A02335B175320002935
HALF_N: constant(uint256) = 57896044618658097711785492504343953926418782139537452191302581570759080747168


@internal
@pure
def _domain(network: bytes32) -> bytes32:
    return keccak256(abi_encode(DOMAIN_TYPE, keccak256("Flowkeeper"), keccak256("1"), network))


@internal
@pure
def _recover(domain: bytes32, struct_hash: bytes32, sig: CompactSignature) -> address:
    vs: uint256 = convert(sig.vs, uint256)
    s: uint256 = vs & (2**255 - 1)
    assert s <= HALF_N, "heads: high s"
    signer: address = ecrecover(
        keccak256(concat(x"1901", domain, struct_hash)),
        27 + (vs >> 255),
        convert(sig.r, uint256),
        s,
    )
    assert signer != empty(address), "heads: bad signature"
    return signer


@internal
@view
def _block_hash(number: uint64) -> bytes32:
    n: uint256 = convert(number, uint256)
    if HISTORY.codesize == 0:
        return blockhash(n)
    known: bool = False
    answer: Bytes[32] = b""
    known, answer = raw_call(
        HISTORY, abi_encode(n), max_outsize=32, is_static_call=True, revert_on_failure=False
    )
    assert known, "heads: block outside the history"  # the block is in the future or too old
    return convert(answer, bytes32)


@internal
@view
def _contradicted(
    domain: bytes32,
    observation: Observation,
    sig: CompactSignature,
    number: uint64,
    hash: bytes32,
    proof: DynArray[bytes32, proofs.MAX_PROOF],
) -> address:
    # Returns the signer of an observation that contains a wrong hash for a block of this chain.
    leaf: bytes32 = keccak256(
        keccak256(abi_encode(HEAD_TYPE, convert(chain.id, uint64), number, hash))
    )
    assert proofs._included(leaf, observation.heads_root, proof), "heads: not in the observation"
    real: bytes32 = self._block_hash(number)
    assert real != empty(bytes32), "heads: block hash unavailable"
    assert real != hash, "heads: head matches the chain"
    return self._recover(
        domain, keccak256(abi_encode(OBSERVATION_TYPE, observation)), sig
    )
