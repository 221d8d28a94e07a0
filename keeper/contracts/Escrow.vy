# pragma version 0.4.3
# pragma evm-version prague
# pragma optimize gas
"""
@title Escrow
@license Apache-2.0
@notice Escrow for atomic cross-chain flows: one sealed outcome commits or aborts all legs.
@dev
    pledge (deposit) ─▶ prepare (lock) ─▶ FlowOutcome leaf ─┬─ commit ─▶ receiver is paid
       by armBy            by lockBy                        └─ abort  ─▶ payer is refunded
                                                                  └─ late ─▶ deposit to the others
    no outcome for ESCAPE seconds ─▶ escape: payer is refunded

    flow = keccak(abi.encode(FLOW_TYPE, network, epoch, number, armBy, lockBy, root)), where root is
    the Merkle root of the leg hashes. A leg's hash covers all its fields, so no leg, deadline or
    deposit can be added or changed. There is no short local timeout, because a timeout on one chain
    could race a commit on another. A leg cannot be locked after `lockBy`, so the set of locked legs
    is final once a chain's clock has passed it.

    A leg is a payment or a position change at a venue on this chain. The payer consents by locking
    the leg, and after a commit anyone can have the venue execute it. An opening reserves the
    payer's credit from the lock on, so the venue cannot reject it later. Once every leg has its
    deposit, a payer that does not lock is late, and loses its deposit to those that did.

    The escape takes days and is meant for a permanently lost quorum. It gives up atomicity: a later
    outcome no longer affects that leg. The value that a seal can settle without the members'
    individual votes is rate-limited (seal_limit.vy). A flow with a locked opening always needs
    votes, because the venue fills it beyond the pool's credit. The contract has no owner.
"""
from ethereum.ercs import IERC20
from keeper.contracts import proofs
from keeper.contracts import seal_limit
from keeper.contracts import sealing

initializes: sealing

interface IVault:
    def deposit_for(account: bytes32, token: address, amount: uint256): nonpayable

interface IVenue:
    def reducible(owner: address, index: uint256, id: bytes32) -> uint256: view
    def reduce_for(owner: address, index: uint256, id: bytes32, size: uint256) -> uint256: nonpayable
    def promise(owner: address, index: uint256, id: bytes32, size: int256, until: uint64): nonpayable  # reserves credit
    def open_for(owner: address, index: uint256, id: bytes32, size: int256, opens: bool): nonpayable

event Prepared:  # a leg's latest event holds its current stage
    flow: indexed(bytes32)
    index: indexed(uint256)
    payer: address
    token: address
    amount: uint256
    deposit: uint256
    receiver: bytes32
    vault: address
    market: bytes32
    epoch: uint32
    number: uint32
    armBy: uint64
    lockBy: uint64
    stage: uint8

event Settled:
    flow: indexed(bytes32)
    outcome: uint8
    late: uint16

event Paid:
    flow: indexed(bytes32)
    index: indexed(uint256)
    to: bytes32
    token: address
    amount: uint256

event Refunded:  # the deposit of a committed leg
    flow: indexed(bytes32)
    index: indexed(uint256)
    amount: uint256

event Compensated:
    flow: indexed(bytes32)
    index: indexed(uint256)
    heir: indexed(uint256)  # the leg whose payer is compensated
    to: address
    token: address
    amount: uint256

event LeafUsed:
    leaf: indexed(bytes32)

struct Terms:
    epoch: uint32  # committee epoch in which it is opened
    number: uint32  # distinguishes flows with identical legs
    armBy: uint64  # last second for a deposit; 0: a flow without deposits
    lockBy: uint64  # last second for a lock

struct Leg:
    index: uint256  # position among the flow's legs
    chain: uint64
    escrow: address
    payer: address
    token: address
    amount: uint256  # token amount; if `market` is set, the size to close or open
    deposit: uint256  # token amount that the payer forfeits if it does not lock
    receiver: bytes32  # an address, a vault account, or the side and index of the payer's account
    vault: address  # the vault to deposit into, or empty; if `market` is set, the venue
    market: bytes32  # market of the position to change; empty for a payment

MAX_LEGS: constant(uint256) = 16
MAX_PATH: constant(uint256) = 4  # siblings from a leg up to the root
MAX_LOCK_AHEAD: constant(uint256) = 86_400  # seconds from now to `lockBy`
PLEDGED: constant(uint256) = 1
LOCKED: constant(uint256) = 2
PAID_OUT: constant(uint256) = 3
SIDE_SHIFT: constant(uint256) = 248  # the top byte of `receiver`: 0 closes, 1 opens a long, 2 a short
COMMIT: constant(uint256) = 1
ABORT: constant(uint256) = 2
OUTCOME_TYPE: constant(bytes32) = keccak256("FlowOutcome(bytes32 network,uint32 epoch,uint64 chain,address contract,bytes32 flow,uint8 outcome,uint16 late)")
LEG_TYPE: constant(bytes32) = keccak256("Leg(uint256 index,uint64 chain,address escrow,address payer,address token,uint256 amount,uint256 deposit,bytes32 receiver,address vault,bytes32 market)")
FLOW_TYPE: constant(bytes32) = keccak256("Flow(bytes32 network,uint32 epoch,uint32 number,uint64 armBy,uint64 lockBy,bytes32 legs)")

ESCAPE: immutable(uint256)  # seconds

legs: HashMap[bytes32, HashMap[bytes32, uint256]]  # flow -> leg hash -> time << 8 | stage
outcomes: HashMap[bytes32, uint256]  # bitmap of late legs << 8 | outcome
compensated: HashMap[bytes32, HashMap[uint256, uint256]]  # flow -> late leg -> bitmap of the legs that were compensated
fractions: HashMap[bytes32, uint256]  # flow -> its tokens here, as a fraction of the vault's hourly limit

initializes: seal_limit
exports: (seal_limit.bind, seal_limit.vault)


@deploy
def __init__(snapshots: address, escape: uint64):
    """
    @param snapshots The Snapshots contract of this chain.
    @param escape Seconds without an outcome after which a leg can be refunded. It should be days.
    """
    assert escape != 0, "escrow: no escape delay"
    sealing.__init__(snapshots)
    seal_limit.__init__()
    ESCAPE = convert(escape, uint256)


@external
@view
def escape_delay() -> uint256:
    """
    @notice Seconds without an outcome after which a leg can be refunded.
    """
    return ESCAPE


@external
@view
def outcome(flow: bytes32) -> uint8:
    """
    @notice A flow's outcome: 0 none yet, 1 commit, 2 abort.
    """
    return convert(self.outcomes[flow] & 255, uint8)


@external
@view
def stage(flow: bytes32, leg_hash: bytes32) -> uint8:
    """
    @notice A leg's stage: 0 unknown, 1 deposit placed, 2 locked, 3 paid out.
    """
    return convert(self.legs[flow][leg_hash] & 255, uint8)


@external
@pure
def leg_hash(leg: Leg) -> bytes32:
    """
    @notice The hash of a leg, as used in a flow's id.
    """
    return self._hash(leg)


@external
@view
def flow_id(terms: Terms, legs: DynArray[Leg, MAX_LEGS]) -> bytes32:
    """
    @notice The id of a flow, from its terms and all its legs in order.
    """
    return self._flow(terms, self._root(self._hashes(legs)))


@external
@nonreentrant
def pledge(terms: Terms, root: bytes32, path: DynArray[bytes32, MAX_PATH], leg: Leg) -> bytes32:
    """
    @notice Place the deposit for the caller's leg. It is forfeited only if all deposits are placed
        and another leg is locked while this one is not.
    @param terms The flow's deadlines and number.
    @param root Merkle root of the hashes of all legs, on all chains.
    @param path Merkle proof of the caller's leg.
    @return The flow's id.
    """
    assert terms.armBy != 0, "escrow: no deposit deadline"
    return self._advance_leg(terms, root, path, leg, PLEDGED)


@external
@nonreentrant
def prepare(terms: Terms, root: bytes32, path: DynArray[bytes32, MAX_PATH], leg: Leg) -> bytes32:
    """
    @notice Lock the caller's leg, and its deposit if that is not placed yet.
    @return The flow's id.
    """
    return self._advance_leg(terms, root, path, leg, LOCKED)


@external
def settle(
    seal: proofs.Seal,
    proof: DynArray[bytes32, proofs.MAX_PROOF],
    flow: bytes32,
    outcome: uint8,
    late: uint16,
):
    """
    @notice Record a flow's outcome by a sealed decision. Anyone may submit it. The first outcome is
        final.
    @param outcome 1 commit, 2 abort.
    @param late One bit per leg whose deposit is forfeited.
    """
    word: uint256 = convert(outcome, uint256)
    assert word == COMMIT or word == ABORT, "escrow: no such outcome"
    assert self.outcomes[flow] == 0, "escrow: flow is settled"
    sealing._require(seal)
    leaf: bytes32 = keccak256(
        keccak256(
            abi_encode(
                OUTCOME_TYPE,
                sealing.NETWORK,
                seal.epoch,
                convert(chain.id, uint64),
                self,
                flow,
                outcome,
                late,
            )
        )
    )
    assert proofs._included(leaf, seal.root, proof), "escrow: invalid Merkle proof"
    seal_limit._spend(seal, self.fractions[flow])
    self.outcomes[flow] = word | (convert(late, uint256) << 8)
    log LeafUsed(leaf=leaf)
    proofs._log_use(leaf, seal.epoch)
    log Settled(flow=flow, outcome=outcome, late=late)


@external
@nonreentrant
def pay(flow: bytes32, leg: Leg):
    """
    @notice Pay out a leg of a settled flow: to its receiver on commit, to its payer on abort. A
        committed position leg opens the position, or reduces as much of it as is still open.
    @dev After a commit, a second call refunds the deposit, so that a payer whom the token blocks
        cannot prevent the payment to the receiver.
    """
    hash: bytes32 = self._hash(leg)
    word: uint256 = self.legs[flow][hash]
    outcome_word: uint256 = self.outcomes[flow]
    assert self._holds_funds(word), "escrow: nothing locked"
    assert outcome_word != 0, "escrow: not settled"
    if outcome_word & 255 == ABORT:
        assert word & 255 == LOCKED or not self._late(outcome_word, leg.index), "escrow: deposit forfeited"
        self._refund(flow, hash, word, leg)
    elif word & 255 == LOCKED:
        self._set_stage(flow, hash, word, PLEDGED if leg.deposit != 0 else PAID_OUT)
        paid: uint256 = leg.amount
        if self._opens(leg):
            self._open(leg, True)
        elif leg.market != empty(bytes32):
            paid = extcall IVenue(leg.vault).reduce_for(
                leg.payer, convert(leg.receiver, uint256), leg.market, leg.amount
            )
        log Paid(flow=flow, index=leg.index, to=leg.receiver, token=leg.token, amount=paid)
        if leg.market != empty(bytes32):
            return
        if leg.vault == empty(address):
            self._send(leg.token, convert(convert(leg.receiver, uint256), address), leg.amount)
        else:
            self._into_vault(leg)
    else:
        self._set_stage(flow, hash, word, PAID_OUT)
        log Refunded(flow=flow, index=leg.index, amount=leg.deposit)
        self._send(leg.token, leg.payer, leg.deposit)


@external
@nonreentrant
def compensate(terms: Terms, legs: DynArray[Leg, MAX_LEGS], index: uint256, payee_leg: uint256):
    """
    @notice Pay a share of a forfeited deposit to a payer that locked in time. Anyone may call.
    @param legs All legs of the flow, in order.
    @param index The leg whose deposit is forfeited.
    @param payee_leg A leg of another payer that was not late. Its payer is paid on this chain.
    """
    hashes: DynArray[bytes32, MAX_LEGS] = self._hashes(legs)
    flow: bytes32 = self._flow(terms, self._root(hashes))
    outcome_word: uint256 = self.outcomes[flow]
    assert index < len(legs) and payee_leg < len(legs), "escrow: no such leg"
    assert outcome_word & 255 == ABORT and self._late(outcome_word, index), "escrow: deposit not forfeited"
    word: uint256 = self.legs[flow][hashes[index]]
    assert word & 255 == PLEDGED, "escrow: nothing locked"
    late_leg: Leg = legs[index]
    count: uint256 = 0
    rank: uint256 = MAX_LEGS
    for i: uint256 in range(len(legs), bound=MAX_LEGS):
        if not self._late(outcome_word, i) and legs[i].payer != late_leg.payer:
            if i == payee_leg:
                rank = count
            count += 1
    assert rank < count, "escrow: payee leg not eligible"
    paid: uint256 = self.compensated[flow][index]
    assert paid & (1 << payee_leg) == 0, "escrow: paid already"
    self.compensated[flow][index] = paid | (1 << payee_leg)
    share: uint256 = late_leg.deposit * (rank + 1) // count - late_leg.deposit * rank // count
    log Compensated(
        flow=flow, index=index, heir=payee_leg, to=legs[payee_leg].payer, token=late_leg.token, amount=share
    )
    self._send(late_leg.token, legs[payee_leg].payer, share)


@external
@nonreentrant
def escape(flow: bytes32, leg: Leg):
    """
    @notice Refund a leg and its deposit if no outcome arrived within the escape delay.
    """
    hash: bytes32 = self._hash(leg)
    word: uint256 = self.legs[flow][hash]
    assert self._holds_funds(word), "escrow: nothing locked"
    assert self.outcomes[flow] == 0, "escrow: flow is settled"
    assert block.timestamp >= (word >> 8) + ESCAPE, "escrow: delay not over"
    self._refund(flow, hash, word, leg)


@internal
def _advance_leg(
    terms: Terms, root: bytes32, path: DynArray[bytes32, MAX_PATH], leg: Leg, stage: uint256
) -> bytes32:
    hash: bytes32 = self._hash(leg)
    assert (
        leg.chain == convert(chain.id, uint64) and leg.escrow == self and leg.payer == msg.sender
    ), "escrow: wrong chain or payer"
    assert leg.index < MAX_LEGS, "escrow: no such leg"
    assert leg.amount != 0, "escrow: nothing to lock"
    trades: bool = leg.market != empty(bytes32)
    assert trades or leg.receiver != empty(bytes32), "escrow: bad receiver"
    assert (
        leg.vault != empty(address) or (not trades and convert(leg.receiver, uint256) >> 160 == 0)
    ), "escrow: bad receiver"
    self._check_deadlines(terms, leg)
    assert proofs._included(hash, root, path), "escrow: not a leg of the flow"
    flow: bytes32 = self._flow(terms, root)
    assert self.outcomes[flow] == 0, "escrow: flow is settled"
    before: uint256 = self.legs[flow][hash] & 255
    assert before < stage, "escrow: stage already reached"
    due: uint256 = 0
    if stage == LOCKED and self._opens(leg):
        extcall IVenue(leg.vault).promise(
            leg.payer, self._account_index(leg), leg.market, self._size(leg), terms.lockBy
        )
        # An opening counts as more than any hourly limit, so that its outcome needs votes.
        self.fractions[flow] += seal_limit._fraction(leg.token, max_value(uint256))
    elif stage == LOCKED and trades:
        open: uint256 = staticcall IVenue(leg.vault).reducible(
            leg.payer, convert(leg.receiver, uint256), leg.market
        )
        assert leg.amount <= open, "escrow: size exceeds position"
    elif stage == LOCKED:
        due = leg.amount
    if before == 0:
        assert terms.armBy == 0 or block.timestamp <= convert(
            terms.armBy, uint256
        ), "escrow: too late for a deposit"
        due += leg.deposit
    self.fractions[flow] += seal_limit._fraction(leg.token, due)
    self.legs[flow][hash] = stage | (block.timestamp << 8)
    log Prepared(
        flow=flow,
        index=leg.index,
        payer=leg.payer,
        token=leg.token,
        amount=leg.amount,
        deposit=leg.deposit,
        receiver=leg.receiver,
        vault=leg.vault,
        market=leg.market,
        epoch=terms.epoch,
        number=terms.number,
        armBy=terms.armBy,
        lockBy=terms.lockBy,
        stage=convert(stage, uint8),
    )
    self._pull(leg.token, due)
    return flow


@internal
@view
def _check_deadlines(terms: Terms, leg: Leg):
    lock_by: uint256 = convert(terms.lockBy, uint256)
    assert block.timestamp <= lock_by, "escrow: too late to lock"
    assert lock_by <= block.timestamp + MAX_LOCK_AHEAD, "escrow: deadline too far ahead"
    assert terms.armBy < terms.lockBy, "escrow: armBy not before lockBy"
    assert terms.armBy != 0 or leg.deposit == 0, "escrow: no deposit deadline"


@internal
@pure
def _opens(leg: Leg) -> bool:
    return leg.market != empty(bytes32) and convert(leg.receiver, uint256) >> SIDE_SHIFT != 0


@internal
@pure
def _account_index(leg: Leg) -> uint256:
    # The index of the payer's account.
    return convert(leg.receiver, uint256) & ((1 << SIDE_SHIFT) - 1)


@internal
@pure
def _size(leg: Leg) -> int256:
    side: uint256 = convert(leg.receiver, uint256) >> SIDE_SHIFT
    assert side <= 2, "escrow: no such side"
    return convert(leg.amount, int256) if side == 1 else -convert(leg.amount, int256)


@internal
def _open(leg: Leg, opens: bool):
    # Has the venue place the reserved order, or release the reserved credit.
    extcall IVenue(leg.vault).open_for(
        leg.payer, self._account_index(leg), leg.market, self._size(leg), opens
    )


@internal
def _refund(flow: bytes32, hash: bytes32, word: uint256, leg: Leg):
    amount: uint256 = leg.deposit
    if word & 255 == LOCKED and leg.market == empty(bytes32):
        amount += leg.amount
    self._set_stage(flow, hash, word, PAID_OUT)
    if word & 255 == LOCKED and self._opens(leg):
        self._open(leg, False)
    payer: bytes32 = convert(convert(leg.payer, uint256), bytes32)
    log Paid(flow=flow, index=leg.index, to=payer, token=leg.token, amount=amount)
    self._send(leg.token, leg.payer, amount)


@internal
def _set_stage(flow: bytes32, hash: bytes32, word: uint256, stage: uint256):
    self.legs[flow][hash] = ((word >> 8) << 8) | stage


@internal
def _into_vault(leg: Leg):
    assert extcall IERC20(leg.token).approve(
        leg.vault, leg.amount, default_return_value=True
    ), "escrow: token refused"
    before: uint256 = staticcall IERC20(leg.token).balanceOf(self)
    extcall IVault(leg.vault).deposit_for(leg.receiver, leg.token, leg.amount)
    left: uint256 = staticcall IERC20(leg.token).balanceOf(self)
    assert left + leg.amount == before, "escrow: vault took another amount"


@internal
def _send(token: address, to: address, amount: uint256):
    if amount != 0:
        assert extcall IERC20(token).transfer(
            to, amount, default_return_value=True
        ), "escrow: token refused"


@internal
def _pull(token: address, amount: uint256):
    if amount == 0:
        return
    before: uint256 = staticcall IERC20(token).balanceOf(self)
    assert extcall IERC20(token).transferFrom(
        msg.sender, self, amount, default_return_value=True
    ), "escrow: token refused"
    received: uint256 = staticcall IERC20(token).balanceOf(self) - before
    assert received == amount, "escrow: token takes a fee"


@internal
@pure
def _holds_funds(word: uint256) -> bool:
    stage: uint256 = word & 255
    return stage == PLEDGED or stage == LOCKED


@internal
@pure
def _late(outcome_word: uint256, index: uint256) -> bool:
    return (outcome_word >> (8 + index)) & 1 == 1


@internal
@pure
def _hash(leg: Leg) -> bytes32:
    return keccak256(abi_encode(LEG_TYPE, leg))


@internal
@pure
def _hashes(legs: DynArray[Leg, MAX_LEGS]) -> DynArray[bytes32, MAX_LEGS]:
    hashes: DynArray[bytes32, MAX_LEGS] = []
    for leg: Leg in legs:
        assert leg.index == len(hashes), "escrow: no such leg"
        hashes.append(self._hash(leg))
    return hashes


@internal
@pure
def _root(hashes: DynArray[bytes32, MAX_LEGS]) -> bytes32:
    # A complete binary tree in an array, with the leaves filled in from the back, as `proofs` expects.
    last: uint256 = 2 * len(hashes) - 2
    nodes: bytes32[2 * MAX_LEGS] = empty(bytes32[2 * MAX_LEGS])
    for i: uint256 in range(len(hashes), bound=MAX_LEGS):
        nodes[last - i] = hashes[i]
    for i: uint256 in range(len(hashes) - 1, bound=MAX_LEGS):
        at: uint256 = len(hashes) - 2 - i
        nodes[at] = self._pair(nodes[2 * at + 1], nodes[2 * at + 2])
    return nodes[0]


@internal
@pure
def _pair(a: bytes32, b: bytes32) -> bytes32:
    if convert(a, uint256) < convert(b, uint256):
        return keccak256(concat(a, b))
    return keccak256(concat(b, a))


@internal
@view
def _flow(terms: Terms, root: bytes32) -> bytes32:
    return keccak256(abi_encode(FLOW_TYPE, sealing.NETWORK, terms, root))
