# pragma version 0.4.3
# pragma evm-version prague
# pragma optimize gas
"""
@title Bonds
@license Apache-2.0
@notice Holds the keepers' bonds on the hub chain, in its native token, and slashes them.
@dev
    join ─▶ active ─ leave ─▶ leaving ─ unbonding ─▶ withdraw
               │ 3 penalties ─▶ jailed ─ jail time ─▶ unjail ─▶ active
               └ equivocation ─▶ tombstoned, permanently

    A bond is slashed only for two conflicting signed votes, or by a Penalty under a root that a
    quorum of members signed individually (their votes). A seal alone takes nothing, so a stolen
    threshold key cannot touch a bond. A lock reserves part of a bond for the penalty of one award.
    The keeper's hot key joins and signs; only its admin key can leave and withdraw. The contract
    has no owner.
    Invariants: a keeper's locks <= its bond; contract balance = bonds + claimable + insurance.
"""
from keeper.contracts import IAwards
from keeper.contracts import IBonds
from keeper.contracts import awarding
from keeper.contracts import heads
from keeper.contracts import proofs
from keeper.contracts import sealing

initializes: sealing

implements: IBonds

interface IAccusations:
    def accuse_head(
        observation: heads.Observation,
        sig: heads.CompactSignature,
        number: uint64,
        hash: bytes32,
        proof: DynArray[bytes32, proofs.MAX_PROOF],
    ): nonpayable

event Bond:
    keeper: indexed(address)
    amount: uint256
    locked: uint256
    status: uint8

event Peer:
    keeper: indexed(address)
    peer: Bytes[MAX_PEER]

event Admin:
    keeper: indexed(address)
    admin: indexed(address)

event Slashed:
    keeper: indexed(address)
    evidence: indexed(bytes32)
    amount: uint256
    reporter: address

event Claimable:
    who: indexed(address)
    amount: uint256

event Swept:
    amount: uint256

event Bound:
    awards: indexed(address)

event NoShowReported:
    task: indexed(bytes32)
    keeper: indexed(address)
    amount: uint256
    reporter: address

event LeafUsed:
    leaf: indexed(bytes32)

struct Stake:
    amount: uint256  # wei
    locked: uint256  # wei
    until: uint64  # unix seconds: end of unbonding or of jail
    no_shows: uint8  # number of penalties
    status: uint8

struct Lock:
    keeper: address
    amount: uint256
    awards: address  # the Awards contract on this chain that can end the lock early, or empty
    until: uint64  # unix time at which the lock expires

struct Vote:
    kind: uint8
    digest: bytes32
    sig: heads.CompactSignature

MAX_PEER: constant(uint256) = 64
ACTIVE: constant(uint8) = 1
LEAVING: constant(uint8) = 2
JAILED: constant(uint8) = 3
TOMBSTONED: constant(uint8) = 4
# The votes of Simplex consensus: for a view's block, for skipping the view, and to commit the block.
NOTARIZE: constant(uint8) = 1
NULLIFY: constant(uint8) = 2
FINALIZE: constant(uint8) = 3
JAIL_AT: constant(uint8) = 3  # penalties
PPM: constant(uint256) = 1_000_000
VOTE_TYPE: constant(bytes32) = keccak256("Vote(uint32 epoch,bytes32 config,uint8 kind,uint64 view,bytes32 digest)")
PENALTY_TYPE: constant(bytes32) = keccak256("Penalty(bytes32 network,uint32 epoch,uint64 chain,address contract,bytes32 task,address keeper,uint256 amount,address beneficiary,uint64 nonce,uint64 expiry)")

DOMAIN: immutable(bytes32)
INSURANCE: immutable(address)
MIN_BOND: immutable(uint256)  # wei
UNBONDING: immutable(uint64)  # seconds
JAIL_TIME: immutable(uint64)  # seconds
LOCK_LIFETIME: immutable(uint64)  # seconds
REWARD_PPM: immutable(uint256)  # the reporter's share of a slash for equivocation

stakes: HashMap[address, uint256]  # bits: amount 96 | locked 96 | until 48 | no_shows 8 | status 8
admin: public(HashMap[address, address])
peer: public(HashMap[address, Bytes[MAX_PEER]])
locks: public(HashMap[bytes32, Lock])
lock_taken: HashMap[bytes32, bool]
punished: public(HashMap[bytes32, bool])  # keccak(task, keeper)
claimable: public(HashMap[address, uint256])
insurance: public(uint256)
awards: public(address)  # the only caller of `no_show`, or empty
deployer: address  # empty after `bind`


@deploy
def __init__(
    snapshots: address,
    insurance: address,
    min_bond: uint256,
    unbonding: uint64,
    jail: uint64,
    lock_life: uint64,
    reward_ppm: uint256,
):
    """
    @param snapshots The Snapshots contract of this chain.
    @param insurance The address that `sweep` pays.
    @param min_bond Minimum bond in wei, which is the cost of a Sybil identity.
    @param unbonding Seconds between `leave` and `withdraw`; longer than every dispute window.
    @param jail Seconds of jail after the third penalty.
    @param lock_life Seconds after which a lock expires.
    @param reward_ppm The reporter's share of a slash for equivocation, at most half.
    """
    assert insurance != empty(address), "bonds: zero insurance address"
    assert lock_life < unbonding, "bonds: locks outlive unbonding"
    assert reward_ppm <= PPM // 2, "bonds: reward too large"
    sealing.__init__(snapshots)
    DOMAIN = heads._domain(sealing.NETWORK)
    INSURANCE = insurance
    MIN_BOND = min_bond
    UNBONDING = unbonding
    JAIL_TIME = jail
    LOCK_LIFETIME = lock_life
    REWARD_PPM = reward_ppm
    self.deployer = msg.sender


@external
def bind(awards: address):
    """
    @notice Name the contract that may call `no_show`. Optional; only the deployer, and only once.
    """
    assert msg.sender == self.deployer, "bonds: not the deployer"
    assert awards != empty(address), "bonds: zero awards address"
    self.deployer = empty(address)
    self.awards = awards
    log Bound(awards=awards)


# ------------------------------------------------------------------ stake


@external
@payable
def join(admin: address, peer: Bytes[MAX_PEER]):
    """
    @notice Register as a keeper and post the first bond. The keeper's hot key calls this.
    @param admin The only key that can leave and withdraw. It must differ from the hot key.
    @param peer The keeper's libp2p peer id.
    """
    assert admin != empty(address) and admin != msg.sender, "bonds: admin must be another key"
    stake: Stake = self._stake(msg.sender)
    assert stake.status == 0, "bonds: joined already"
    assert msg.value >= MIN_BOND, "bonds: below the minimum"
    self.admin[msg.sender] = admin
    self.peer[msg.sender] = peer
    stake.amount = msg.value
    stake.status = ACTIVE
    log Admin(keeper=msg.sender, admin=admin)
    log Peer(keeper=msg.sender, peer=peer)
    self._store(msg.sender, stake)


@external
@payable
def post(keeper: address):
    """
    @notice Add to a keeper's bond. Anyone may call; only the keeper's admin can withdraw it.
    """
    stake: Stake = self._stake(keeper)
    assert stake.status != 0, "bonds: unknown keeper"
    assert stake.status != TOMBSTONED, "bonds: tombstoned"
    assert msg.value != 0, "bonds: nothing posted"
    stake.amount += msg.value
    self._store(keeper, stake)


@external
def register_peer(peer: Bytes[MAX_PEER]):
    """
    @notice Change the peer id of the calling keeper.
    """
    assert self._stake(msg.sender).status != 0, "bonds: unknown keeper"
    self.peer[msg.sender] = peer
    log Peer(keeper=msg.sender, peer=peer)


@external
def leave(keeper: address):
    """
    @notice Start unbonding. Only the admin.
    """
    assert msg.sender == self.admin[keeper], "bonds: not the admin"
    stake: Stake = self._stake(keeper)
    assert stake.status == ACTIVE or stake.status == JAILED, "bonds: not active or jailed"
    stake.status = LEAVING
    stake.until = convert(block.timestamp, uint64) + UNBONDING
    self._store(keeper, stake)


@external
@nonreentrant
def withdraw(keeper: address, to: address):
    """
    @notice Withdraw the bond after unbonding, if nothing is locked. Only the admin.
    """
    assert msg.sender == self.admin[keeper], "bonds: not the admin"
    assert to != empty(address), "bonds: bad receiver"
    stake: Stake = self._stake(keeper)
    assert stake.status == LEAVING or stake.status == TOMBSTONED, "bonds: leave first"
    assert convert(block.timestamp, uint64) >= stake.until, "bonds: still unbonding"
    assert stake.locked == 0, "bonds: locked"
    amount: uint256 = stake.amount
    assert amount != 0 or stake.status == LEAVING, "bonds: nothing left"
    if stake.status == LEAVING:
        stake = empty(Stake)  # the keeper can join again
    stake.amount = 0
    self._store(keeper, stake)
    raw_call(to, b"", value=amount)


@external
def unjail(keeper: address):
    """
    @notice Become active again after the jail time, with at least the minimum bond. Only the admin.
    """
    assert msg.sender == self.admin[keeper], "bonds: not the admin"
    stake: Stake = self._stake(keeper)
    assert stake.status == JAILED, "bonds: not jailed"
    assert convert(block.timestamp, uint64) >= stake.until, "bonds: still jailed"
    assert stake.amount >= MIN_BOND, "bonds: below the minimum"
    stake.status = ACTIVE
    stake.no_shows = 0
    stake.until = 0
    self._store(keeper, stake)


@external
@nonreentrant
def claim(to: address):
    """
    @notice Withdraw the caller's share of penalties.
    """
    amount: uint256 = self.claimable[msg.sender]
    assert amount != 0, "bonds: nothing to claim"
    assert to != empty(address), "bonds: bad receiver"
    self.claimable[msg.sender] = 0
    log Claimable(who=msg.sender, amount=0)
    raw_call(to, b"", value=amount)


@external
@nonreentrant
def sweep():
    """
    @notice Send the slashed funds to the insurance address.
    """
    amount: uint256 = self.insurance
    assert amount != 0, "bonds: nothing to sweep"
    self.insurance = 0
    log Swept(amount=amount)
    raw_call(INSURANCE, b"", value=amount)


@external
@view
def is_active(keeper: address) -> bool:
    """
    @notice Whether a keeper has the minimum bond, is not leaving, and is not serving jail time.
    """
    stake: Stake = self._stake(keeper)
    jail_over: bool = stake.status == JAILED and convert(block.timestamp, uint64) >= stake.until
    return (stake.status == ACTIVE or jail_over) and stake.amount >= MIN_BOND


@external
@view
def stake(keeper: address) -> Stake:
    """
    @notice A keeper's bond, locks, penalty count and status.
    """
    return self._stake(keeper)


@external
@view
def parameters() -> (uint256, uint64, uint64, uint64, uint256):
    """
    @notice Minimum bond, unbonding time, jail time, lock lifetime and the reporter's share.
    """
    return MIN_BOND, UNBONDING, JAIL_TIME, LOCK_LIFETIME, REWARD_PPM


# ------------------------------------------------------------------ locks


@external
def lock(
    seal: proofs.Seal,
    proof: DynArray[bytes32, proofs.MAX_PROOF],
    chain_id: uint64,
    awards: address,
    award: awarding.Award,
):
    """
    @notice Lock part of a winner's bond for an award on any chain. Anyone may submit it.
    @dev A lock moves no funds and expires before unbonding can end.
    @param chain_id The award's chain.
    @param awards The Awards contract on that chain.
    """
    assert len(award.ranks) != 0, "bonds: award has no winner"
    assert not self.lock_taken[award.task], "bonds: task already locked"
    sealing._require(seal)
    leaf: bytes32 = awarding._leaf(sealing.NETWORK, seal.epoch, chain_id, awards, award)
    assert proofs._included(leaf, seal.root, proof), "bonds: invalid Merkle proof"
    keeper: address = award.ranks[0]
    stake: Stake = self._stake(keeper)
    assert stake.status != 0, "bonds: unknown keeper"
    assert stake.status != LEAVING, "bonds: leaving"  # so that locks expire before unbonding ends
    assert stake.locked + award.lock <= stake.amount, "bonds: locks exceed the bond"
    on_this_chain: bool = chain_id == convert(chain.id, uint64)
    self.lock_taken[award.task] = True
    self.locks[award.task] = Lock(
        keeper=keeper,
        amount=award.lock,
        awards=awards if on_this_chain else empty(address),
        until=convert(block.timestamp, uint64) + LOCK_LIFETIME,
    )
    stake.locked += award.lock
    log LeafUsed(leaf=leaf)
    self._store(keeper, stake)


@external
def unlock(task: bytes32):
    """
    @notice Release a lock that has expired, or whose task is finished on this chain.
    """
    held: Lock = self.locks[task]
    assert held.keeper != empty(address), "bonds: no lock"
    if convert(block.timestamp, uint64) < held.until:
        assert held.awards != empty(address), "bonds: still locked"
        assert staticcall IAwards(held.awards).state(task) != 0, "bonds: still locked"
    stake: Stake = self._stake(held.keeper)
    self.locks[task] = empty(Lock)
    stake.locked -= min(stake.locked, held.amount)
    self._store(held.keeper, stake)


# ------------------------------------------------------------------ slashing


@external
def no_show(task: bytes32, keeper: address, amount: uint256, reporter: address):
    """
    @notice Log that another keeper executed a winner's task. Only the contract set by `bind`.
    @dev The report takes no bond, because a seal alone can create an award. The members decide
        the penalty, which `penalise` applies.
    """
    assert msg.sender == self.awards, "bonds: only awards"
    log NoShowReported(task=task, keeper=keeper, amount=amount, reporter=reporter)


@external
def penalise(
    seal: proofs.Seal,
    proof: DynArray[bytes32, proofs.MAX_PROOF],
    task: bytes32,
    keeper: address,
    amount: uint256,
    beneficiary: address,
    nonce: uint64,
    expiry: uint64,
):
    """
    @notice Apply a penalty that the members voted for. The beneficiary gets half, insurance the
        rest.
    @param seal Must refer to a root that `Snapshots.ensure_votes` stored (s = 0).
    @param expiry Last second in which the decision is valid.
    """
    assert convert(block.timestamp, uint64) <= expiry, "bonds: decision expired"
    assert seal.s == 0, "seal: needs votes"
    sealing._require(seal)
    leaf: bytes32 = keccak256(
        keccak256(
            abi_encode(
                PENALTY_TYPE,
                sealing.NETWORK,
                seal.epoch,
                convert(chain.id, uint64),
                self,
                task,
                keeper,
                amount,
                beneficiary,
                nonce,
                expiry,
            )
        )
    )
    assert proofs._included(leaf, seal.root, proof), "bonds: invalid Merkle proof"
    log LeafUsed(leaf=leaf)
    log proofs.Given(
        leaf=leaf,
        account=convert(beneficiary, bytes32),
        epoch=seal.epoch,
        source=empty(bytes32),
        token=empty(address),
        amount=amount,
    )
    self._penalise(task, keeper, amount, beneficiary)


@external
@nonreentrant
def slash_conflict(epoch: uint32, config: bytes32, view: uint64, a: Vote, b: Vote):
    """
    @notice Slash the whole bond of a keeper that signed two conflicting votes.
    @dev Votes of one view conflict if they notarize or finalize different digests, or if one
        nullifies and the other finalizes.
    @param config The hash of the epoch's committee and parameters, which every vote signs.
    """
    if a.kind == NULLIFY or b.kind == NULLIFY:
        assert a.kind + b.kind == NULLIFY + FINALIZE, "bonds: no conflict"
    else:
        assert self._names_block(a.kind) and self._names_block(b.kind), "bonds: invalid vote kind"
        assert a.digest != b.digest, "bonds: no conflict"
    keeper: address = self._signer(epoch, config, view, a)
    assert keeper == self._signer(epoch, config, view, b), "bonds: signers differ"
    self._tombstone(keeper, config)


@external
def slash_head(
    observation: heads.Observation,
    sig: heads.CompactSignature,
    number: uint64,
    hash: bytes32,
    proof: DynArray[bytes32, proofs.MAX_PROOF],
):
    """
    @notice Forward to `Committee.accuse_head` the evidence of a false head: a wrong hash for a block
        of this chain in a member's signed report (its observation).
    @dev The contract cannot distinguish a false head from a finality failure of this chain. Keepers
        can, by the number of signers, so they decide the penalty.
    @param number Block number of the false head.
    @param hash The hash that the member signed.
    @param proof Merkle proof of the head under the observation's heads root.
    """
    extcall IAccusations(sealing.COMMITTEE.address).accuse_head(
        observation, sig, number, hash, proof
    )


# ------------------------------------------------------------------ internal


@internal
@view
def _stake(keeper: address) -> Stake:
    word: uint256 = self.stakes[keeper]
    return Stake(
        amount=word >> 160,
        locked=(word >> 64) & (2**96 - 1),
        until=convert((word >> 16) & (2**48 - 1), uint64),
        no_shows=convert((word >> 8) & 255, uint8),
        status=convert(word & 255, uint8),
    )


@internal
def _store(keeper: address, stake: Stake):
    assert stake.amount < 2**96, "bonds: number too large"
    self.stakes[keeper] = (
        (stake.amount << 160)
        | (stake.locked << 64)
        | (convert(stake.until, uint256) << 16)
        | (convert(stake.no_shows, uint256) << 8)
        | convert(stake.status, uint256)
    )
    log Bond(keeper=keeper, amount=stake.amount, locked=stake.locked, status=stake.status)


@internal
@pure
def _names_block(kind: uint8) -> bool:
    return kind == NOTARIZE or kind == FINALIZE


@internal
@view
def _signer(epoch: uint32, config: bytes32, view: uint64, vote: Vote) -> address:
    if vote.kind == NULLIFY:
        assert vote.digest == empty(bytes32), "bonds: nullify digest must be 0"
    return heads._recover(
        DOMAIN, keccak256(abi_encode(VOTE_TYPE, epoch, config, vote.kind, view, vote.digest)), vote.sig
    )


@internal
def _penalise(task: bytes32, keeper: address, amount: uint256, reporter: address):
    id: bytes32 = keccak256(abi_encode(task, keeper))
    assert not self.punished[id], "bonds: punished already"
    self.punished[id] = True
    stake: Stake = self._stake(keeper)
    held: Lock = self.locks[task]
    if held.keeper == keeper:
        self.locks[task] = empty(Lock)
        stake.locked -= min(stake.locked, held.amount)
    taken: uint256 = min(amount, stake.amount)
    stake.amount -= taken
    stake.locked = min(stake.locked, stake.amount)
    if stake.no_shows < max_value(uint8):
        stake.no_shows += 1
    if (stake.status == ACTIVE or stake.status == JAILED) and stake.no_shows >= JAIL_AT:
        stake.status = JAILED
        stake.until = convert(block.timestamp, uint64) + JAIL_TIME
    half: uint256 = 0
    if reporter != keeper and reporter != empty(address):
        half = taken // 2
        self.claimable[reporter] += half
        log Claimable(who=reporter, amount=self.claimable[reporter])
    self.insurance += taken - half
    log Slashed(keeper=keeper, evidence=task, amount=taken, reporter=reporter)
    self._store(keeper, stake)


@internal
def _tombstone(keeper: address, evidence: bytes32):
    stake: Stake = self._stake(keeper)
    assert stake.status != 0, "bonds: unknown keeper"
    assert stake.status != TOMBSTONED, "bonds: tombstoned already"
    taken: uint256 = stake.amount
    reward: uint256 = taken * REWARD_PPM // PPM
    stake.amount = 0
    stake.locked = 0
    stake.status = TOMBSTONED
    self.insurance += taken - reward
    log Slashed(keeper=keeper, evidence=evidence, amount=taken, reporter=msg.sender)
    self._store(keeper, stake)
    raw_call(msg.sender, b"", value=reward)
