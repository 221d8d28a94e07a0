# pragma version 0.4.3
# pragma evm-version prague
# pragma optimize gas
"""
@title Vault
@license Apache-2.0
@notice Holds the margin accounts' tokens on one chain. Balances move only by sealed decisions.
@dev
    deposit ─▶ balance ─┬─ Transfer leaf ─▶ another account's balance
                        ├─ request_withdraw + Release leaf ─▶ paid to the address the owner named
                        └─ start_exit … delay … exit ─▶ paid without any keeper
                                        └─ challenge_exit stops an account that owes something

    Rate limit. Each token has an hourly limit (`big`) and two leaky buckets of that size, one for
    releases (withdrawals) and one for transfers. A decision that fits is executed at once.
    Otherwise the amount is debited and queued for a delay. The second half of the delay starts with
    the first call of `finish`, so members also have time to react after a chain halt. A queued
    amount returns to its account if a sealed decision stops it, if anyone proves that its snapshot
    names a block that this chain does not contain, if the owner cancels a release, or if the key
    that sealed it is revoked. A stolen threshold key can therefore take one bucket plus what drains
    until the members revoke the key.

    Exit. An exit expires, so an owner cannot keep one ready indefinitely. A challenge applies to
    one exit only, so an old leaf cannot block a later one. An exit pays only what the account has
    held since the exit started, so it cannot carry stolen tokens past the rate limit.

    A Release pays only the amount and address that the owner requested on this chain. The circuit
    breaker set by `bind` can delay releases but cannot move tokens. Deposits and exits are reported
    to it and need no approval. The members can elect a successor vault; after a delay, anyone can
    move any balance to the same account there. Queued decisions finish in this vault.
    The contract has no owner.

    Invariant, per token: sum of balances + sum queued = tokens received - tokens paid.
"""
from ethereum.ercs import IERC20
from keeper.contracts import IVenue
from keeper.contracts import gated
from keeper.contracts import headers
from keeper.contracts import proofs
from keeper.contracts import sealing
from keeper.contracts import succession

initializes: gated
initializes: sealing

event Balance:
    account: indexed(bytes32)
    token: indexed(address)
    amount: uint256

event Deposited:
    account: indexed(bytes32)
    token: indexed(address)
    total: uint256  # the rising sum of deposits, without balances that the predecessor moved here

event AccountOwner:
    account: indexed(bytes32)
    owner: indexed(address)

event WithdrawRequested:
    account: indexed(bytes32)
    token: indexed(address)
    amount: uint256  # 0: paid or cancelled
    to: address
    nonce: uint64

event LeafUsed:
    leaf: indexed(bytes32)

event Queued:  # logged again at the first call of `finish`
    leaf: indexed(bytes32)
    account: indexed(bytes32)
    token: address
    amount: uint256
    ready: uint64

event Finished:
    leaf: indexed(bytes32)

event Stopped:
    leaf: indexed(bytes32)

event Exit:
    account: indexed(bytes32)
    ready: uint64  # time from which `exit` works; 0: no exit

interface IVault:
    def account_of(owner: address, index: uint256) -> bytes32: view
    def deposit_for(account: bytes32, token: address, amount: uint256): nonpayable

interface IBreaker:
    def guards(guard: address) -> bool: view

interface IGroupKeys:
    def group_key(epoch: uint32) -> uint256: view  # 0 once revoked; a rotation keeps it

struct Rule:
    token: address
    big: uint256  # hourly limit for releases, and separately for transfers; 0: unlimited

struct Pending:
    ready: uint64  # unix time; 0: nothing is queued
    source: bytes32
    to: bytes32  # account to credit; empty for a release
    token: address
    amount: uint256
    receiver: address  # address to pay; empty for a transfer
    called: bool  # whether `finish` was called, which starts the second half of the delay
    epoch: uint32  # of the key that sealed it; 0 if the members voted for it

RELEASE_TYPE: constant(bytes32) = keccak256("Release(bytes32 network,uint32 epoch,uint64 chain,address contract,bytes32 account,address token,uint256 amount,address to,uint64 nonce,uint64 expiry)")
TRANSFER_TYPE: constant(bytes32) = keccak256("Transfer(bytes32 network,uint32 epoch,uint64 chain,address contract,bytes32 from,bytes32 to,address token,uint256 amount,uint64 nonce,uint64 expiry)")
CREDIT_TYPE: constant(bytes32) = keccak256("Credit(bytes32 network,uint32 epoch,uint64 chain,address contract,bytes32 account,uint256 limit,uint64 nonce,uint64 expiry)")
ATTESTATION_TYPE: constant(bytes32) = keccak256("Attestation(bytes32 network,uint32 epoch,uint64 chain,address contract,bytes32 eventHash)")
STOP_TYPE: constant(bytes32) = keccak256("Stop(bytes32 leaf)")
MAX_RULES: constant(uint256) = 16
WINDOW: constant(uint256) = 3_600  # seconds in which a full bucket drains
MAX_LEVEL: constant(uint256) = 2**104 - 1
RELEASE_BUCKET: constant(uint256) = 152  # bit offsets in a word of `buckets`
TRANSFER_BUCKET: constant(uint256) = 48
MAX_VENUES: constant(uint256) = 4

QUEUE_DELAY: immutable(uint64)  # seconds
EXIT_DELAY: immutable(uint64)  # seconds
VENUES: immutable(DynArray[address, MAX_VENUES])
PREDECESSOR: immutable(address)

balances: HashMap[bytes32, HashMap[address, uint256]]
requests: HashMap[bytes32, HashMap[address, bytes32]]  # hash of (amount, to, nonce)
request_nonce: public(HashMap[bytes32, uint64])
used_transfers: HashMap[bytes32, bool]  # executed transfers, keyed by content so that resealing cannot repeat one
queued: public(HashMap[bytes32, Pending])
big: public(HashMap[address, uint256])
buckets: HashMap[address, uint256]  # bits: released 104 | transferred 104 | time 48
exit_at: public(HashMap[bytes32, uint64])
credited_in_exit: HashMap[bytes32, HashMap[address, uint256]]  # credited since the exit started 192 | the exit's ready time 64
first_depositor: address  # the predecessor, until it has moved a balance here
deposited: HashMap[bytes32, HashMap[address, uint256]]

initializes: succession[sealing := sealing]  # last, because keepers verify balances by storage slot
exports: succession.successor


@deploy
def __init__(
    snapshots: address,
    queue_delay: uint64,
    exit_delay: uint64,
    hand_over_delay: uint64,
    rules: DynArray[Rule, MAX_RULES],
    venues: DynArray[address, MAX_VENUES],
    predecessor: address,
):
    """
    @param snapshots The Snapshots contract of this chain.
    @param queue_delay Seconds that a decision above the rate limit is queued.
    @param exit_delay Seconds between `start_exit` and `exit`.
    @param hand_over_delay Seconds until a successor is final. Longer than an exit, so that owners
        who disagree can leave first.
    @param rules Hourly limit per token, for releases and for transfers.
    @param venues The venues on this chain, which are checked before an exit.
    @param predecessor The vault that this one replaces, or the zero address.
    """
    gated.__init__()
    sealing.__init__(snapshots)
    succession.__init__(hand_over_delay)
    QUEUE_DELAY = queue_delay
    EXIT_DELAY = exit_delay
    VENUES = venues
    PREDECESSOR = predecessor
    self.first_depositor = predecessor
    for rule: Rule in rules:
        assert rule.big <= MAX_LEVEL, "vault: hourly limit too large"
        self.big[rule.token] = rule.big


@external
def bind(breaker: address):
    """
    @notice Set this chain's Breaker. Only the deployer, once.
    """
    gated._bind(breaker)


@external
@view
def breaker() -> address:
    """
    @notice The Breaker that can stop releases, or the zero address.
    """
    return gated.breaker


@external
@view
def account_of(owner: address, index: uint256) -> bytes32:
    """
    @notice The id of an owner's account, which is the same on every chain of the network.
    """
    return self._account(owner, index)


@external
@view
def balance_of(account: bytes32, token: address) -> uint256:
    """
    @notice An account's balance in this vault.
    """
    return self.balances[account][token]


@external
@view
def delays() -> (uint64, uint64):
    """
    @notice The queue delay and the exit delay, in seconds.
    """
    return QUEUE_DELAY, EXIT_DELAY


@external
def register(index: uint256):
    """
    @notice Publish the owner of an account without making a deposit.
    """
    log AccountOwner(account=self._account(msg.sender, index), owner=msg.sender)


@external
@nonreentrant
def deposit(index: uint256, token: address, amount: uint256):
    """
    @notice Deposit approved tokens into one of the caller's accounts.
    @param index Index of the caller's account.
    """
    account: bytes32 = self._account(msg.sender, index)
    if self.balances[account][token] == 0:
        log AccountOwner(account=account, owner=msg.sender)
    self._deposit(account, token, amount)


@external
@nonreentrant
def deposit_for(account: bytes32, token: address, amount: uint256):
    """
    @notice Deposit the caller's approved tokens into any account.
    """
    self._deposit(account, token, amount)


@external
def request_withdraw(index: uint256, token: address, amount: uint256, to: address):
    """
    @notice Ask the keepers to release tokens. A later request for the token replaces this one.
    @param to The only address that the release can pay.
    """
    assert amount != 0, "vault: nothing requested"
    assert to != empty(address) and to != self, "vault: bad receiver"
    account: bytes32 = self._account(msg.sender, index)
    nonce: uint64 = self.request_nonce[account] + 1
    self.request_nonce[account] = nonce
    self.requests[account][token] = keccak256(abi_encode(amount, to, nonce))
    log AccountOwner(account=account, owner=msg.sender)
    log WithdrawRequested(account=account, token=token, amount=amount, to=to, nonce=nonce)


@external
def cancel_withdraw(index: uint256, token: address):
    """
    @notice Cancel the open withdrawal request for a token.
    """
    account: bytes32 = self._account(msg.sender, index)
    assert self.requests[account][token] != empty(bytes32), "vault: no such request"
    self.requests[account][token] = empty(bytes32)
    log WithdrawRequested(
        account=account, token=token, amount=0, to=empty(address), nonce=self.request_nonce[account]
    )


@external
@nonreentrant
def release(
    seal: proofs.Seal,
    proof: DynArray[bytes32, proofs.MAX_PROOF],
    account: bytes32,
    token: address,
    amount: uint256,
    to: address,
    nonce: uint64,
    expiry: uint64,
):
    """
    @notice Pay a requested withdrawal by a sealed decision. Anyone may submit it.
    @param expiry Last second in which the decision is valid.
    """
    assert convert(block.timestamp, uint64) <= expiry, "vault: decision expired"
    assert (
        self.requests[account][token] == keccak256(abi_encode(amount, to, nonce))
    ), "vault: no such request"
    sealing._require(seal)
    leaf: bytes32 = self._decision_leaf(
        RELEASE_TYPE, seal.epoch, abi_encode(account, token, amount, to, nonce, expiry)
    )
    assert proofs._included(leaf, seal.root, proof), "vault: invalid Merkle proof"
    self.requests[account][token] = empty(bytes32)
    self._interrupt_exit(account)
    log LeafUsed(leaf=leaf)
    log proofs.Given(
        leaf=leaf,
        account=account,
        epoch=seal.epoch,
        source=empty(bytes32),
        token=token,
        amount=amount,
    )
    log WithdrawRequested(account=account, token=token, amount=0, to=to, nonce=nonce)
    self._debit(account, token, amount)
    if not self._fill_bucket(token, amount, RELEASE_BUCKET):
        gated._require_room(self._scope(token), amount)
        self._queue(
            leaf,
            Pending(
                ready=0,
                source=account,
                to=empty(bytes32),
                token=token,
                amount=amount,
                receiver=to,
                called=False,
                epoch=seal.epoch if seal.s != 0 else 0,
            ),
        )
    else:
        gated._let_out(self._scope(token), amount)
        self._pay(token, to, amount)


@external
@nonreentrant
def transfer(
    seal: proofs.Seal,
    proof: DynArray[bytes32, proofs.MAX_PROOF],
    source: bytes32,
    to: bytes32,
    token: address,
    amount: uint256,
    nonce: uint64,
    expiry: uint64,
):
    """
    @notice Move tokens between accounts by a sealed decision, to settle profits and losses.
    @param source The account that pays.
    @param to The account that is paid. It cannot be zero: the event `Given` marks a release by a
        zero source, so keepers could not trace forged transfers out of that account.
    """
    assert convert(block.timestamp, uint64) <= expiry, "vault: decision expired"
    assert source != to, "vault: same account"
    assert to != empty(bytes32), "vault: no receiver"
    id: bytes32 = keccak256(abi_encode(source, to, token, amount, nonce))
    assert not self.used_transfers[id], "vault: decision used"
    sealing._require(seal)
    leaf: bytes32 = self._decision_leaf(
        TRANSFER_TYPE, seal.epoch, abi_encode(source, to, token, amount, nonce, expiry)
    )
    assert proofs._included(leaf, seal.root, proof), "vault: invalid Merkle proof"
    self.used_transfers[id] = True
    self._interrupt_exit(source)
    log LeafUsed(leaf=leaf)
    log proofs.Given(
        leaf=leaf, account=to, epoch=seal.epoch, source=source, token=token, amount=amount
    )
    self._debit(source, token, amount)
    if not self._fill_bucket(token, amount, TRANSFER_BUCKET):
        self._queue(
            leaf,
            Pending(
                ready=0,
                source=source,
                to=to,
                token=token,
                amount=amount,
                receiver=empty(address),
                called=False,
                epoch=seal.epoch if seal.s != 0 else 0,
            ),
        )
    else:
        self._credit(to, token, amount)


@external
@nonreentrant
def finish(leaf: bytes32):
    """
    @notice Complete a queued decision in two calls: the first after half of the delay, the second
        after the other half. If the key that sealed it was revoked, cancel it at once instead.
    @dev The second half starts with the first call, because members cannot stop a decision while
        the chain is halted.
    """
    pending: Pending = self.queued[leaf]
    assert pending.ready != 0, "vault: nothing queued"
    if pending.epoch != 0 and staticcall IGroupKeys(sealing.COMMITTEE.address).group_key(pending.epoch) == 0:
        self._cancel_queued(leaf, pending)  # a thief can queue more than the members can stop
        return
    assert convert(block.timestamp, uint64) >= pending.ready, "vault: delay not over"
    if not pending.called:
        pending.called = True
        self._queue(leaf, pending)
        return
    self.queued[leaf] = empty(Pending)
    log Finished(leaf=leaf)
    if pending.receiver == empty(address):
        self._credit(pending.to, pending.token, pending.amount)
    else:
        gated._let_out(self._scope(pending.token), pending.amount)
        self._pay(pending.token, pending.receiver, pending.amount)


@external
def stop(seal: proofs.Seal, proof: DynArray[bytes32, proofs.MAX_PROOF], leaf: bytes32):
    """
    @notice Cancel a queued decision by a sealed attestation and restore the balance.
    @dev The attestation's event hash is keccak(abi.encode(keccak("Stop(bytes32 leaf)"), leaf)).
    """
    pending: Pending = self.queued[leaf]
    assert pending.ready != 0, "vault: nothing queued"
    sealing._require(seal)
    attested: bytes32 = self._decision_leaf(
        ATTESTATION_TYPE, seal.epoch, abi_encode(keccak256(abi_encode(STOP_TYPE, leaf)))
    )
    assert proofs._included(attested, seal.root, proof), "vault: invalid Merkle proof"
    log LeafUsed(leaf=attested)
    proofs._log_use(attested, seal.epoch)
    self._cancel_queued(leaf, pending)


@external
def challenge(
    seal: proofs.Seal,
    proof: DynArray[bytes32, proofs.MAX_PROOF],
    leaf: bytes32,
    header_proof: DynArray[bytes32, proofs.MAX_PROOF],
    header: headers.Header,
    cut: Bytes[headers.MAX_CUT],
    index: uint256,
):
    """
    @notice Cancel a queued decision whose snapshot contradicts this chain's history. Anyone may
        call.
    @param leaf The queued decision, proven under the seal's root.
    @param header The snapshot header under the same root.
    @param cut The blocks that the snapshot was derived from, 88 bytes each.
    @param index Index in the cut of the entry with the wrong hash for this chain.
    """
    pending: Pending = self.queued[leaf]
    assert pending.ready != 0, "vault: nothing queued"
    sealing._require(seal)
    assert proofs._included(leaf, seal.root, proof), "vault: invalid Merkle proof"
    header_leaf: bytes32 = headers._leaf(sealing.NETWORK, seal, header)
    assert proofs._included(header_leaf, seal.root, header_proof), "vault: invalid header proof"
    assert headers._contradicted(header, cut, index), "vault: header matches the chain"
    if seal.s != 0:  # the threshold key signed a false header, so the members should replace it
        proofs._log_use(header_leaf, seal.epoch)
    self._cancel_queued(leaf, pending)


@external
def take_back(index: uint256, leaf: bytes32):
    """
    @notice Cancel one of the caller's queued releases, for example because the token blocks the
        receiver. A queued transfer settles a debt and cannot be cancelled.
    """
    pending: Pending = self.queued[leaf]
    assert pending.ready != 0, "vault: nothing queued"
    assert pending.receiver != empty(address), "vault: cannot cancel a transfer"
    assert pending.source == self._account(msg.sender, index), "vault: not the owner"
    self._cancel_queued(leaf, pending)


@external
def start_exit(index: uint256):
    """
    @notice Start a withdrawal that needs no keeper. A release or outgoing transfer cancels it.
    @dev After the delay, the exit stays usable for the same time again and then expires.
    """
    account: bytes32 = self._account(msg.sender, index)
    ready: uint64 = convert(block.timestamp, uint64) + EXIT_DELAY
    self.exit_at[account] = ready
    log AccountOwner(account=account, owner=msg.sender)
    log Exit(account=account, ready=ready)


@external
def cancel_exit(index: uint256):
    """
    @notice Cancel an exit. Keepers grant no credit to an account that is exiting.
    """
    account: bytes32 = self._account(msg.sender, index)
    assert self.exit_at[account] != 0, "vault: no exit under way"
    self._interrupt_exit(account)


@external
def challenge_exit(
    seal: proofs.Seal,
    proof: DynArray[bytes32, proofs.MAX_PROOF],
    chain_id: uint64,
    venue: address,
    account: bytes32,
    limit: uint256,
    nonce: uint64,
    expiry: uint64,
):
    """
    @notice Stop the exit of an account that owes something on any chain. For this, keepers seal a
        Credit leaf that names this vault and has the exit's ready time as its nonce.
    @param venue This vault. It grants no credit, so the leaf has no other use.
    @param nonce The value of `exit_at`.
    """
    assert self.exit_at[account] != 0, "vault: no exit under way"
    assert limit != 0, "vault: empty credit"
    assert (
        chain_id == convert(chain.id, uint64) and venue == self and nonce == self.exit_at[account]
    ), "vault: wrong exit"
    sealing._require(seal)
    leaf: bytes32 = keccak256(
        keccak256(
            abi_encode(
                CREDIT_TYPE, sealing.NETWORK, seal.epoch, chain_id, venue, account, limit, nonce, expiry
            )
        )
    )
    assert proofs._included(leaf, seal.root, proof), "vault: invalid Merkle proof"
    proofs._log_use(leaf, seal.epoch)
    self._interrupt_exit(account)


@external
@nonreentrant
def exit(index: uint256, token: address, to: address):
    """
    @notice After the delay, withdraw one token. The account must have no position, order or credit
        at this chain's venues.
    """
    assert to != empty(address) and to != self, "vault: bad receiver"
    account: bytes32 = self._account(msg.sender, index)
    ready: uint64 = self.exit_at[account]
    assert ready != 0, "vault: no exit under way"
    assert convert(block.timestamp, uint64) >= ready, "vault: delay not over"
    assert convert(block.timestamp, uint64) <= ready + EXIT_DELAY, "vault: exit expired"
    for venue: address in VENUES:
        assert not staticcall IVenue(venue).engaged(account), "vault: account active at a venue"
    held: uint256 = self.balances[account][token]
    amount: uint256 = held - min(held, self._credited_since(account, token, ready))
    assert amount != 0, "vault: nothing to withdraw"
    self._debit(account, token, amount)
    gated._count(self._scope(token), False, amount)
    self._pay(token, to, amount)


@external
def hand_over(successor: address):
    """
    @notice Vote, as a committee member, for a successor vault. The zero address votes for none.
    """
    if successor != empty(address):
        # In a vault of the same network, every account has the same id.
        assert successor != self and (
            staticcall IVault(successor).account_of(self, 0) == self._account(self, 0)
        ), "vault: invalid successor"
    succession._vote(successor)


@external
@nonreentrant
def move(account: bytes32, token: address):
    """
    @notice Move an account's whole balance to the same account in the successor. Anyone may call,
        because the liquidity pool, the insurance fund and the reward pools have no owner.
    """
    successor: address = succession._begin_move()
    amount: uint256 = self.balances[account][token]
    assert amount != 0, "vault: nothing to move"
    self._debit(account, token, amount)
    if self._is_guard(successor):  # it reports an inflow, which must not widen the outflow limit
        gated._count(self._scope(token), False, amount)
    assert extcall IERC20(token).approve(successor, amount, default_return_value=True), "vault: token refused"
    extcall IVault(successor).deposit_for(account, token, amount)


@internal
@view
def _is_guard(who: address) -> bool:
    # Whether this vault's breaker counts the flows that a vault reports.
    if gated.breaker == empty(address):
        return False
    return staticcall IBreaker(gated.breaker).guards(who)


@internal
@view
def _account(owner: address, index: uint256) -> bytes32:
    return keccak256(abi_encode(sealing.NETWORK, owner, index))


@internal
@view
def _decision_leaf(type_hash: bytes32, epoch: uint32, fields: Bytes[192]) -> bytes32:
    return keccak256(
        keccak256(
            concat(
                type_hash,
                sealing.NETWORK,
                convert(epoch, bytes32),
                convert(chain.id, bytes32),
                convert(self, bytes32),
                fields,
            )
        )
    )


@internal
@pure
def _scope(token: address) -> bytes32:
    # The breaker's scope for a token of this chain.
    return convert(convert(token, uint256), bytes32)


@internal
@view
def _drained(token: address, limit: uint256) -> uint256:
    # Both buckets, drained up to now.
    word: uint256 = self.buckets[token]
    leak: uint256 = limit * min(block.timestamp - (word & (2**48 - 1)), WINDOW) // WINDOW
    released: uint256 = word >> RELEASE_BUCKET
    transferred: uint256 = (word >> TRANSFER_BUCKET) & MAX_LEVEL
    return (
        ((released - min(released, leak)) << RELEASE_BUCKET) | ((transferred - min(transferred, leak)) << TRANSFER_BUCKET) | block.timestamp
    )


@internal
def _fill_bucket(token: address, amount: uint256, bucket: uint256) -> bool:
    # Whether the amount fits into a bucket. If so, it is added.
    limit: uint256 = self.big[token]
    if limit == 0:
        return True
    word: uint256 = self._drained(token, limit)
    if amount > limit or ((word >> bucket) & MAX_LEVEL) + amount > limit:
        return False
    self.buckets[token] = word + (amount << bucket)
    return True


@internal
def _offset_releases(token: address, amount: uint256):
    # A deposit drains the release bucket, so depositing and withdrawing cannot fill it for others.
    limit: uint256 = self.big[token]
    if limit != 0 and self.buckets[token] >> RELEASE_BUCKET != 0:
        word: uint256 = self._drained(token, limit)
        self.buckets[token] = word - (min(word >> RELEASE_BUCKET, amount) << RELEASE_BUCKET)


@internal
@view
def _credited_since(account: bytes32, token: address, ready: uint64) -> uint256:
    # The amount credited since the start of the exit that is ready at `ready`.
    word: uint256 = self.credited_in_exit[account][token]
    return word >> 64 if word & (2**64 - 1) == convert(ready, uint256) else 0


@internal
def _interrupt_exit(account: bytes32):
    if self.exit_at[account] != 0:
        self.exit_at[account] = 0
        log Exit(account=account, ready=0)


@internal
def _queue(leaf: bytes32, pending: Pending):
    ready: uint64 = convert(block.timestamp, uint64) + QUEUE_DELAY // 2
    self.queued[leaf] = pending
    self.queued[leaf].ready = ready
    log Queued(
        leaf=leaf,
        account=pending.source,
        token=pending.token,
        amount=pending.amount,
        ready=ready,
    )


@internal
def _cancel_queued(leaf: bytes32, pending: Pending):
    self.queued[leaf] = empty(Pending)
    log Stopped(leaf=leaf)
    self._credit(pending.source, pending.token, pending.amount)


@internal
def _credit(account: bytes32, token: address, amount: uint256):
    balance: uint256 = self.balances[account][token] + amount
    self.balances[account][token] = balance
    ready: uint64 = self.exit_at[account]
    if ready != 0:
        received: uint256 = self._credited_since(account, token, ready) + amount
        assert received < 2**192, "vault: number too large"
        self.credited_in_exit[account][token] = (received << 64) | convert(ready, uint256)
    log Balance(account=account, token=token, amount=balance)


@internal
def _debit(account: bytes32, token: address, amount: uint256):
    balance: uint256 = self.balances[account][token]
    assert balance >= amount, "vault: balance too low"
    self.balances[account][token] = balance - amount
    log Balance(account=account, token=token, amount=balance - amount)


@internal
def _deposit(account: bytes32, token: address, amount: uint256):
    assert amount != 0, "vault: nothing deposited"
    if self.first_depositor != empty(address):
        # Keepers read a successor only from the first move on. They would not see an earlier
        # deposit, its exit, or a forged decision that takes it.
        assert msg.sender == self.first_depositor, "vault: migration not begun"
        self.first_depositor = empty(address)
    before: uint256 = staticcall IERC20(token).balanceOf(self)
    assert extcall IERC20(token).transferFrom(
        msg.sender, self, amount, default_return_value=True
    ), "vault: token refused"
    received: uint256 = staticcall IERC20(token).balanceOf(self) - before
    assert received == amount, "vault: token takes a fee"
    gated._count(self._scope(token), True, amount)
    self._offset_releases(token, amount)
    self._credit(account, token, amount)
    if msg.sender != PREDECESSOR:
        total: uint256 = self.deposited[account][token] + amount
        self.deposited[account][token] = total
        log Deposited(account=account, token=token, total=total)


@internal
def _pay(token: address, to: address, amount: uint256):
    assert extcall IERC20(token).transfer(to, amount, default_return_value=True), "vault: token refused"
