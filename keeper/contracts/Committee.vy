# pragma version 0.4.3
# pragma evm-version prague
"""
@title Committee
@license Apache-2.0
@notice Registry of committees: the members, x-only threshold key (group key) and expiry of each epoch.
@dev
    genesis (deployer, once) ─▶ epoch 1 ─ propose_change_by_votes ─▶ timelock ─▶ activate ─▶ epoch 2
                                       └─ revoke ─▶ its seals are invalid; its votes stay valid

    A seal is one BIP340 signature, produced with FROST, for any committee size. With the group key
    P (x coordinate px), the nonce point R = (rx, ry), the message m and the curve order n:

        e = sha256(T || T || rx || px || m) mod n,  T = sha256("BIP0340/challenge")
        s*G - e*P = R   checked as   ecrecover(n - s*px, 27, px, n - e*px) = address(rx, ry)

    `ry` is only a verified hint, so the same 64 bytes (rx, s) can spend a Bitcoin taproot output.
    A finality certificate is a bitmap and a quorum of EIP-712 votes in EIP-2098 form. Only a
    certificate can change the committee or revoke a key, so a stolen group key can neither install
    members nor delay a change. The contract has no owner after `genesis`.

    Keepers switch to a new epoch once every chain has activated it. The old key therefore stays
    valid for one grace period after the first seal of the new epoch is shown (`retire`), and at
    most MAX_GRACES periods after the activation. One halted chain does not stop the others' seals.
    All durations and expiries are in seconds of this chain's clock.

    `accuse_head` records that a member's signed report of chain heads (its observation) has a wrong
    block hash for this chain. Keepers turn the `FalseHead` event into a penalty on the hub.
"""
from keeper.contracts import heads
from keeper.contracts import proofs

struct Seal:
    epoch: uint32
    view: uint64
    root: bytes32
    rx: uint256
    ry: uint256
    s: uint256

struct CompactSignature:
    r: bytes32
    vs: bytes32

struct Finality:  # the fields of a finalized consensus block, and a bit for each member that voted
    epoch: uint32
    view: uint64
    root: bytes32
    parent_view: uint64
    parent: bytes32
    tick: uint64
    body_hash: bytes32
    bitmap: uint256

struct Change:
    next_epoch: uint32
    group_key: uint256
    config: bytes32
    members_hash: bytes32
    old_expiry: uint64  # latest expiry of the outgoing epoch's key

event EpochInstalled:
    epoch: indexed(uint32)
    group_key: uint256
    config: bytes32
    members: DynArray[address, MAX_MEMBERS]

event EpochExpires:
    epoch: indexed(uint32)
    expiry: uint64

event KeyRevoked:
    epoch: indexed(uint32)

event ChangeProposed:
    next_epoch: indexed(uint32)
    group_key: uint256
    config: bytes32
    members_hash: bytes32
    ready_at: uint64

event LeafUsed:
    leaf: indexed(bytes32)

event FalseHead:
    member: indexed(address)
    head: indexed(bytes32)
    number: uint64

MAX_MEMBERS: constant(uint256) = 64  # keeps vote verification far below the block gas limit
MAX_MESSAGE: constant(uint256) = 256
FINALIZE: constant(uint256) = 3  # kind of a vote
MAX_GRACES: constant(uint64) = 4  # an old key outlives the activation by at most this many grace periods
NEVER: constant(uint64) = max_value(uint64)

# secp256k1: order of the group, prime of the field
N: constant(uint256) = 115792089237316195423570985008687907852837564279074904382605163141518161494337
P: constant(uint256) = 115792089237316195423570985008687907853269984665640564039457584007908834671663
HALF_N: constant(uint256) = 57896044618658097711785492504343953926418782139537452191302581570759080747168
ADDRESS_MASK: constant(uint256) = 2**160 - 1
PARITY_BIT: constant(uint256) = 2**255

# sha256("BIP0340/challenge")
CHALLENGE_TAG: constant(bytes32) = 0x7bb52d7a9fef58323eb1bf7a407db382d2f3f2d81bb1224f49fe518f6d48d37c

SEAL_TYPE: constant(bytes32) = keccak256("Seal(bytes32 network,uint32 epoch,uint64 view,bytes32 root)")
BLOCK_TYPE: constant(bytes32) = keccak256("Block(uint64 parentView,bytes32 parent,uint64 tick,bytes32 bodyHash,bytes32 root)")
VOTE_TYPE: constant(bytes32) = keccak256("Vote(uint32 epoch,bytes32 config,uint8 kind,uint64 view,bytes32 digest)")
DOMAIN_TYPE: constant(bytes32) = keccak256("EIP712Domain(string name,string version,bytes32 salt)")
CHANGE_TYPE: constant(bytes32) = keccak256("CommitteeChange(bytes32 network,uint32 epoch,uint64 chain,address contract,uint32 nextEpoch,uint256 groupKey,bytes32 config,bytes32 membersHash,uint64 oldExpiry)")
REVOCATION_TYPE: constant(bytes32) = keccak256("Revocation(bytes32 network,uint32 epoch,uint64 chain,address contract,uint32 revoked)")

NETWORK: immutable(bytes32)
DOMAIN: immutable(bytes32)  # EIP-712 separator without chain id and contract
TIMELOCK: immutable(uint64)  # seconds between a proposed change and its activation
GRACE: immutable(uint64)  # seconds that an old key stays valid once the next epoch is in use

deployer: address  # may call `genesis` once; empty afterwards
current: public(uint32)
group_key: public(HashMap[uint32, uint256])
expiry: public(HashMap[uint32, uint64])
config: public(HashMap[uint32, bytes32])
roster: HashMap[uint32, DynArray[address, MAX_MEMBERS]]
seat: HashMap[uint32, HashMap[address, uint256]]  # index + 1
taken: HashMap[address, HashMap[uint256, bool]]  # caller, then epoch << 64 | view
pending: public(Change)
pending_view: public(uint64)
ready_at: public(uint64)


@deploy
def __init__(network: bytes32, timelock: uint64, grace: uint64):
    """
    @param network The network id, which is part of every digest.
    @param timelock Seconds between a proposed change and its activation.
    @param grace Seconds that the old key stays valid once the next epoch is in use.
    """
    assert network != empty(bytes32), "committee: empty network"
    NETWORK = network
    DOMAIN = keccak256(
        abi_encode(DOMAIN_TYPE, keccak256("Flowkeeper"), keccak256("1"), network)
    )
    TIMELOCK = timelock
    GRACE = grace
    self.deployer = msg.sender


@external
def genesis(
    epoch: uint32, group_key: uint256, config: bytes32, members: DynArray[address, MAX_MEMBERS]
):
    """
    @notice Install the first committee. Only the deployer, once.
    @param epoch Number of the first epoch, at least 1.
    @param group_key The x-only group key.
    @param config Digest of network, epoch, members, peers and parameters.
    @param members Operator addresses in member order.
    """
    assert msg.sender == self.deployer, "committee: not the deployer"
    assert epoch != 0, "committee: epoch zero"
    self.deployer = empty(address)
    self._install(epoch, group_key, config, members)


@external
@view
def network() -> bytes32:
    """
    @notice The network id, which is part of every digest.
    """
    return NETWORK


@external
@view
def timelock() -> uint64:
    """
    @notice Seconds between a proposed change and its activation.
    """
    return TIMELOCK


@external
@view
def grace() -> uint64:
    """
    @notice Seconds that the old key stays valid once the next epoch is in use.
    """
    return GRACE


@external
@view
def members(epoch: uint32) -> DynArray[address, MAX_MEMBERS]:
    """
    @notice Operator addresses of an epoch, in member order.
    """
    return self.roster[epoch]


@external
@view
def is_member(epoch: uint32, operator: address) -> bool:
    """
    @notice Whether an operator is a member of an epoch's committee.
    """
    return self.seat[epoch][operator] != 0


@external
@view
def quorum(epoch: uint32) -> uint256:
    """
    @notice Number of members that must agree: (n + f) // 2 + 1 with f = (n - 1) // 3.
    """
    return self._quorum(len(self.roster[epoch]))


@external
@view
def is_active(epoch: uint32) -> bool:
    """
    @notice Whether the key of an epoch exists and has not expired.
    """
    return convert(block.timestamp, uint64) < self.expiry[epoch]


@external
@view
def verify_seal(
    epoch: uint32, view: uint64, root: bytes32, rx: uint256, ry: uint256, s: uint256
) -> bool:
    """
    @notice Whether the key of `epoch` is valid and signed `root` for `view`.
    @param rx X coordinate of the nonce point.
    @param ry Its even Y coordinate, which is verified.
    @param s The signature's scalar.
    """
    return self._verify_seal(epoch, view, root, rx, ry, s)


@external
@view
def verify_votes(
    epoch: uint32,
    view: uint64,
    root: bytes32,
    parent_view: uint64,
    parent: bytes32,
    tick: uint64,
    body_hash: bytes32,
    bitmap: uint256,
    sigs: DynArray[CompactSignature, MAX_MEMBERS],
) -> bool:
    """
    @notice Whether a quorum of `epoch` voted to finalize the block that carries `root`.
    @param bitmap Bit i set: member i signed.
    @param sigs One EIP-2098 signature per set bit, in member order.
    """
    return self._verify_votes(
        Finality(
            epoch=epoch,
            view=view,
            root=root,
            parent_view=parent_view,
            parent=parent,
            tick=tick,
            body_hash=body_hash,
            bitmap=bitmap,
        ),
        sigs,
    )


@external
@view
def verify_bip340(px: uint256, message: bytes32, rx: uint256, ry: uint256, s: uint256) -> bool:
    """
    @notice Whether (rx, s) is a BIP340 signature of `message` by the x-only key `px`.
    """
    if px == 0 or px >= N:
        return False
    return self._is_signature(
        px,
        sha256(
            concat(
                CHALLENGE_TAG, CHALLENGE_TAG, convert(rx, bytes32), convert(px, bytes32), message
            )
        ),
        rx,
        ry,
        s,
    )


@external
@view
def verify_bip340_bytes(
    px: uint256, message: Bytes[MAX_MESSAGE], rx: uint256, ry: uint256, s: uint256
) -> bool:
    """
    @notice Like `verify_bip340`, for a message of up to MAX_MESSAGE bytes.
    """
    if px == 0 or px >= N:
        return False
    head: Bytes[128] = concat(
        CHALLENGE_TAG, CHALLENGE_TAG, convert(rx, bytes32), convert(px, bytes32)
    )
    return self._is_signature(px, sha256(concat(head, message)), rx, ry, s)


@external
def take(seal: Seal):
    """
    @notice Verify a seal with replay protection, for a contract that has none of its own.
    @dev Reverts if the seal is invalid, or if this caller has already used a seal of that view.
    """
    key: uint256 = (convert(seal.epoch, uint256) << 64) | convert(seal.view, uint256)
    assert not self.taken[msg.sender][key], "committee: seal already used"
    assert self._verify_seal(
        seal.epoch, seal.view, seal.root, seal.rx, seal.ry, seal.s
    ), "committee: bad seal"
    self.taken[msg.sender][key] = True


@external
def propose_change_by_votes(
    finality: Finality,
    sigs: DynArray[CompactSignature, MAX_MEMBERS],
    proof: DynArray[bytes32, proofs.MAX_PROOF],
    change: Change,
):
    """
    @notice Propose a committee change that the members voted for. It can be activated after the
        timelock. A seal is not sufficient.
    @dev A different change from a later view replaces a pending one and restarts the timelock.
    """
    epoch: uint32 = self.current
    assert finality.epoch == epoch, "committee: not the current epoch"
    assert self._verify_votes(finality, sigs), "committee: bad certificate"
    assert change.next_epoch == epoch + 1, "committee: not the next epoch"
    assert self._is_key(change.group_key), "committee: bad group key"
    assert change.config != empty(bytes32), "committee: empty config"
    if self.pending.next_epoch != 0:
        assert finality.view > self.pending_view, "committee: older view"
        assert keccak256(abi_encode(change)) != keccak256(
            abi_encode(self.pending)
        ), "committee: proposed already"
    self._require_leaf(
        finality.root,
        proof,
        keccak256(
            abi_encode(
                CHANGE_TYPE,
                NETWORK,
                epoch,
                convert(chain.id, uint64),
                self,
                change.next_epoch,
                change.group_key,
                change.config,
                change.members_hash,
                change.old_expiry,
            )
        ),
    )
    self.pending = change
    self.pending_view = finality.view
    self.ready_at = convert(block.timestamp, uint64) + TIMELOCK
    log ChangeProposed(
        next_epoch=change.next_epoch,
        group_key=change.group_key,
        config=change.config,
        members_hash=change.members_hash,
        ready_at=self.ready_at,
    )


@external
def revoke(
    finality: Finality,
    sigs: DynArray[CompactSignature, MAX_MEMBERS],
    proof: DynArray[bytes32, proofs.MAX_PROOF],
    epoch: uint32,
):
    """
    @notice Invalidate a compromised group key at once, by the votes of its epoch or a later one.
        Roots that Snapshots stores on the members' votes stay valid.
    """
    assert epoch <= finality.epoch, "committee: votes of older epoch"
    assert self.group_key[epoch] != 0, "committee: no such key"
    assert self._verify_votes(finality, sigs), "committee: bad certificate"
    self._require_leaf(
        finality.root,
        proof,
        keccak256(
            abi_encode(
                REVOCATION_TYPE,
                NETWORK,
                finality.epoch,
                convert(chain.id, uint64),
                self,
                epoch,
            )
        ),
    )
    self.group_key[epoch] = 0  # no signature verifies against a zero key
    log KeyRevoked(epoch=epoch)


@external
def activate(members: DynArray[address, MAX_MEMBERS]):
    """
    @notice Install the pending committee once the timelock has passed. Anyone may call.
    @param members The operator addresses whose hash is in the pending change.
    """
    change: Change = self.pending
    now: uint64 = convert(block.timestamp, uint64)
    assert change.next_epoch != 0, "committee: nothing pending"
    assert now >= self.ready_at, "committee: timelocked"
    assert keccak256(abi_encode(members)) == change.members_hash, "committee: members hash mismatch"
    old: uint32 = self.current
    until: uint64 = min(change.old_expiry, now + MAX_GRACES * GRACE)
    self.pending = empty(Change)
    self.pending_view = 0
    self.ready_at = 0
    self.expiry[old] = until
    log EpochExpires(epoch=old, expiry=until)
    self._install(change.next_epoch, change.group_key, change.config, members)


@external
def retire(seal: Seal):
    """
    @notice Start the grace period of the previous epoch's key. Any seal of an epoch shows that
        keepers have switched to it. `Snapshots.record_header` calls this, and so may anyone.
    """
    assert self._verify_seal(
        seal.epoch, seal.view, seal.root, seal.rx, seal.ry, seal.s
    ), "committee: bad seal"
    old: uint32 = seal.epoch - 1
    until: uint64 = convert(block.timestamp, uint64) + GRACE
    if until < self.expiry[old]:
        self.expiry[old] = until
        log EpochExpires(epoch=old, expiry=until)


@external
def accuse_head(
    observation: heads.Observation,
    sig: heads.CompactSignature,
    number: uint64,
    hash: bytes32,
    proof: DynArray[bytes32, proofs.MAX_PROOF],
):
    """
    @notice Prove that a member signed a wrong hash for a block of this chain. Anyone may call.
    @param number Block number of the false head.
    @param hash The hash that the member signed.
    @param proof Merkle proof of the head under the observation's heads root.
    """
    member: address = heads._contradicted(DOMAIN, observation, sig, number, hash, proof)
    assert (
        self.seat[observation.epoch][member] != 0
        and observation.config == self.config[observation.epoch]
    ), "committee: not a member"
    log FalseHead(member=member, head=hash, number=number)


@internal
def _install(
    epoch: uint32, group_key: uint256, config: bytes32, members: DynArray[address, MAX_MEMBERS]
):
    assert config != empty(bytes32), "committee: empty config"
    assert len(members) != 0, "committee: no members"
    assert self._is_key(group_key), "committee: bad group key"
    seats: uint256 = 0
    for member: address in members:
        assert member != empty(address), "committee: empty member"
        assert self.seat[epoch][member] == 0, "committee: repeated member"
        seats += 1
        self.seat[epoch][member] = seats
    self.roster[epoch] = members
    self.group_key[epoch] = group_key
    self.config[epoch] = config
    self.expiry[epoch] = NEVER
    self.current = epoch
    log EpochInstalled(epoch=epoch, group_key=group_key, config=config, members=members)


@internal
def _require_leaf(root: bytes32, proof: DynArray[bytes32, proofs.MAX_PROOF], struct_hash: bytes32):
    # Requires that the decision with this struct hash is under the root.
    leaf: bytes32 = keccak256(struct_hash)
    assert proofs._included(leaf, root, proof), "committee: invalid Merkle proof"
    log LeafUsed(leaf=leaf)


@internal
@pure
def _quorum(size: uint256) -> uint256:
    if size == 0:
        return max_value(uint256)
    return (size + (size - 1) // 3) // 2 + 1


@internal
@pure
def _is_key(px: uint256) -> bool:
    # ecrecover lifts r to a curve point, so it returns zero for an x that is not on the curve.
    if px == 0 or px >= N:
        return False
    return ecrecover(CHALLENGE_TAG, 27, px, 1) != empty(address)


@internal
@view
def _verify_seal(
    epoch: uint32, view: uint64, root: bytes32, rx: uint256, ry: uint256, s: uint256
) -> bool:
    if convert(block.timestamp, uint64) >= self.expiry[epoch]:
        return False
    px: uint256 = self.group_key[epoch]
    message: bytes32 = keccak256(abi_encode(SEAL_TYPE, NETWORK, epoch, view, root))
    return self._is_signature(
        px,
        sha256(
            concat(
                CHALLENGE_TAG, CHALLENGE_TAG, convert(rx, bytes32), convert(px, bytes32), message
            )
        ),
        rx,
        ry,
        s,
    )


@internal
@pure
def _is_signature(px: uint256, challenge: bytes32, rx: uint256, ry: uint256, s: uint256) -> bool:
    # s*G = R + e*P, R even; px was checked to be in (0, n) when it was installed or passed
    if s == 0 or s >= N or rx >= P or ry >= P or ry & 1 == 1:
        return False
    e: uint256 = convert(challenge, uint256) % N
    recovered: address = ecrecover(
        convert(unsafe_sub(N, uint256_mulmod(s, px, N)), bytes32),
        27,
        px,
        unsafe_sub(N, uint256_mulmod(e, px, N)),
    )
    nonce_point: bytes32 = keccak256(concat(convert(rx, bytes32), convert(ry, bytes32)))
    return recovered != empty(address) and convert(recovered, uint256) == (
        convert(nonce_point, uint256) & ADDRESS_MASK
    )


@internal
@view
def _verify_votes(finality: Finality, sigs: DynArray[CompactSignature, MAX_MEMBERS]) -> bool:
    if convert(block.timestamp, uint64) >= self.expiry[finality.epoch]:
        return False
    size: uint256 = len(self.roster[finality.epoch])
    if len(sigs) < self._quorum(size) or finality.bitmap >> size != 0:
        return False
    block_digest: bytes32 = keccak256(
        abi_encode(
            BLOCK_TYPE,
            finality.parent_view,
            finality.parent,
            finality.tick,
            finality.body_hash,
            finality.root,
        )
    )
    vote: bytes32 = keccak256(
        abi_encode(
            VOTE_TYPE,
            finality.epoch,
            self.config[finality.epoch],
            FINALIZE,
            finality.view,
            block_digest,
        )
    )
    digest: bytes32 = keccak256(concat(x"1901", DOMAIN, vote))
    verified: uint256 = 0
    for index: uint256 in range(MAX_MEMBERS):
        if index >= size:
            break
        if (finality.bitmap >> index) & 1 == 0:
            continue
        if verified >= len(sigs):
            return False
        sig: CompactSignature = sigs[verified]
        vs: uint256 = convert(sig.vs, uint256)
        s: uint256 = vs & ~PARITY_BIT
        if s > HALF_N:
            return False
        signer: address = ecrecover(
            digest, 27 + (vs >> 255), convert(sig.r, uint256), s
        )
        if signer == empty(address) or signer != self.roster[finality.epoch][index]:
            return False
        verified += 1
    return verified == len(sigs)
