# pragma version 0.4.3
# pragma evm-version prague
# pragma optimize gas
"""
@title Standby
@license Apache-2.0
@notice Standby orders: funds that are locked on one chain repay keepers who rescue a loan at Aave v3 or
    Morpho Blue on another.
@dev
    funding chain  lock ─┬─ the members' votes ─▶ claim: pays a filler or the keeper on duty
                         ├─ the members' votes ─▶ withdraw: pays the rest to the owner
                         └─ days after `until` ─▶ escape: the same without keepers
    loan's chain   health factor below the trigger ─▶ request ─▶ fill, from the caller's tokens
                   cancel ─▶ no further fill

    The hash of the terms is the order's id on both chains. Neither chain sees the other, so a filler
    must know that the terms are locked, and that the debt token is worth the lock's asset.

    The keeper on duty pays a penalty if a request is not filled within its window. Therefore nothing
    that an owner controls can make the fill of an open request fail: the health factor may have
    recovered, and the venue may refuse or use up its gas. Tokens that the venue refuses are held
    for the loan, and no new request is made until it has taken them.

    Anyone can write terms that name a hostile venue or vault. A venue gets an allowance only for the
    order's own tokens, and only during the call. A claim or withdrawal takes effect even if its
    payout fails. Neither calls a vault, because members pay their gas: shares are paid out by `pay`.
    A seal alone moves nothing, so a stolen threshold key cannot reach a lock. The contract has no owner.
    Invariant: the balance of a token = the locks' remaining amounts + what is held for loans.
"""
from ethereum.ercs import IERC20
from ethereum.ercs import IERC4626

from keeper.contracts import loans
from keeper.contracts import proofs
from keeper.contracts import sealing

initializes: sealing

interface Aave:
    def repay(asset: address, amount: uint256, mode: uint256, owner: address) -> uint256: nonpayable

interface Morpho:
    def repay(market: loans.Market, assets: uint256, shares: uint256, owner: address, data: Bytes[1]) -> (uint256, uint256): nonpayable

struct Terms:
    owner: address
    fundingChain: uint256
    token: address  # what is locked: the asset, or ERC-4626 shares of it
    asset: address  # one unit of it repays one unit of the debt token
    loanChain: uint256
    loan: loans.Loan
    debtToken: address
    belowPpm: uint256  # a request needs a health factor below this; 10**6 is 1.0
    targetPpm: uint256  # the health factor that a request restores
    budget: uint256  # the most that all fills add up to, without their fees
    minimum: uint256  # the smallest request and fill
    feePpm: uint256
    premium: uint256  # the most that a day of duty costs, in the asset
    penalty: uint256  # wei of the bond of the keeper on duty; only the keepers read it
    window: uint256  # seconds in which a request must be filled
    until: uint256  # Unix seconds; no request is made from then on
    salt: bytes32

struct Balance:
    owner: address
    token: address
    remaining: uint256  # of the token
    claimed: uint256  # of the asset, by all payees
    unpaid: uint256  # the part of `claimed` that the token has not paid yet
    limit: uint256  # of `claimed`
    maxShares: uint256  # the most that is paid for loans.PRICE_SCALE units of the asset; 0 if the token is the asset
    escapeAt: uint256
    closed: bool

struct Claim:  # cumulative amounts of the asset
    fills: uint256
    premiums: uint256

struct Progress:
    requestedAt: uint256  # of the latest request
    unfilled: uint256  # of that request
    filled: uint256  # of the budget
    total: uint256  # what the lock owes for all fills, with their fees
    missedAt: uint256  # `requestedAt` of the latest request that was found unfilled after its window
    held: uint256  # filled, but not yet taken by the venue
    cancelledAt: uint256

struct Listing:
    token: address
    minimum: uint256  # the smallest fill

event Locked:
    order: indexed(bytes32)
    owner: indexed(address)
    terms: Terms
    amount: uint256  # of the token
    value: uint256  # of the asset
    limit: uint256
    at: uint256

event Claimed:
    order: indexed(bytes32)
    payee: indexed(address)
    fills: uint256
    premiums: uint256

event Unlocked:
    order: indexed(bytes32)
    amount: uint256  # of the token, to the owner

event Updated:
    order: indexed(bytes32)
    progress: Progress
    until: uint256  # of the terms, which tells keepers when to drop the record

event Filled:
    order: indexed(bytes32)
    payee: indexed(address)
    total: uint256  # all fills of this payee, with their fees
    amount: uint256  # this fill
    until: uint256

event LeafUsed:
    leaf: indexed(bytes32)

CLAIM_TYPE: constant(bytes32) = keccak256("StandbyClaim(bytes32 network,uint32 epoch,uint64 chain,address contract,bytes32 order,address payee,uint256 fills,uint256 premiums)")
WITHDRAWAL_TYPE: constant(bytes32) = keccak256("StandbyWithdrawal(bytes32 network,uint32 epoch,uint64 chain,address contract,bytes32 order,uint256 total)")
PPM: constant(uint256) = 10**6
WAD_PER_PPM: constant(uint256) = 10**12
DAY: constant(uint256) = 86_400
MAX_LIFETIME: constant(uint256) = 366 * DAY
ESCAPE: constant(uint256) = 7 * DAY  # after `until`
REQUEST_LIFE: constant(uint256) = 600  # seconds; after them the amount is computed again
MIN_WINDOW: constant(uint256) = 30
MAX_WINDOW: constant(uint256) = 300
MAX_FILLS: constant(uint256) = 100  # bounds the claims of an order, and the gas that it costs a keeper
MAX_FEE_PPM: constant(uint256) = 20_000
MAX_TARGET_PPM: constant(uint256) = 10 * PPM
MAX_AMOUNT: constant(uint256) = 2**128  # so that no later product overflows
SHARE_FLOOR_PPM: constant(uint256) = 900_000  # the lowest price of shares in a claim, of that at the lock
STEP_GAS: constant(uint256) = 1_000_000  # that a repayment or payout must have had for its failure to count
REPAY_SELECTOR: constant(Bytes[4]) = method_id(
    "repay_step(bytes32,(address,uint256,address,address,uint256,(address,address,bytes32),address,uint256,uint256,uint256,uint256,uint256,uint256,uint256,uint256,uint256,bytes32))"
)
VARIABLE_RATE: constant(uint256) = 2  # Aave's interest rate mode
MAX_LISTINGS: constant(uint256) = 32

locks: public(HashMap[bytes32, Balance])
claimed: public(HashMap[bytes32, HashMap[address, Claim]])  # by order and payee
unpaid: public(HashMap[bytes32, HashMap[address, uint256]])  # by order and payee, of the asset
progress: public(HashMap[bytes32, Progress])
earned: public(HashMap[bytes32, HashMap[address, uint256]])  # by order and payee: fills with their fees
requests: public(uint256)  # of all orders, so that one read tells a keeper of a new one
minimum: public(HashMap[address, uint256])  # the smallest fill; 0: the token is not listed


@deploy
def __init__(snapshots: address, listings: DynArray[Listing, MAX_LISTINGS]):
    """
    @param snapshots The Snapshots contract of this chain.
    @param listings The tokens that can be an order's asset or debt token.
    """
    sealing.__init__(snapshots)
    for listing: Listing in listings:
        self.minimum[listing.token] = listing.minimum


# ------------------------------------------------------------------ funding chain


@external
@nonreentrant
def lock(terms: Terms, amount: uint256) -> bytes32:
    """
    @notice Lock the owner's tokens. They must cover the budget, its fees and the highest premiums.
    @return The order's id.
    """
    assert msg.sender == terms.owner, "standby: not the owner"
    order: bytes32 = self._id(terms, terms.fundingChain, terms.asset)
    assert self.locks[order].owner == empty(address), "standby: locked before"
    assert block.timestamp < terms.until, "standby: ended"
    premiums: uint256 = (terms.premium * (terms.until - block.timestamp) + DAY - 1) // DAY
    limit: uint256 = terms.budget + terms.budget * terms.feePpm // PPM + premiums

    value: uint256 = amount
    cover: uint256 = amount
    if terms.token != terms.asset:
        assert staticcall IERC4626(terms.token).asset() == terms.asset, "standby: not shares of the asset"
        value = staticcall IERC4626(terms.token).convertToAssets(amount)
        cover = value * SHARE_FLOOR_PPM // PPM
    assert max(amount, value) < MAX_AMOUNT, "standby: lock too large"
    assert limit <= cover, "standby: lock too small"
    max_shares: uint256 = 0
    if terms.token != terms.asset:
        max_shares = amount * loans.PRICE_SCALE // cover
        assert max_shares != 0, "standby: lock too small"

    self.locks[order] = Balance(
        owner=terms.owner,
        token=terms.token,
        remaining=amount,
        claimed=0,
        unpaid=0,
        limit=limit,
        maxShares=max_shares,
        escapeAt=terms.until + ESCAPE,
        closed=False,
    )
    log Locked(order=order, owner=terms.owner, terms=terms, amount=amount, value=value, limit=limit, at=block.timestamp)
    self._pull(terms.token, amount)
    return order


@external
@nonreentrant
def claim(
    seal: proofs.Seal,
    proof: DynArray[bytes32, proofs.MAX_PROOF],
    order: bytes32,
    payee: address,
    fills: uint256,
    premiums: uint256,
):
    """
    @notice Pay what a payee's attested totals add to its earlier ones. Anyone may submit it.
    @param seal Must refer to a root that `Snapshots.ensure_votes` stored (s = 0).
    """
    balance: Balance = self._open_lock(order)
    self._require_votes(
        seal, proof, keccak256(abi_encode(CLAIM_TYPE, sealing.NETWORK, seal.epoch, chain.id, self, order, payee, fills, premiums))
    )
    before: Claim = self.claimed[order][payee]
    after: Claim = Claim(fills=max(fills, before.fills), premiums=max(premiums, before.premiums))
    due: uint256 = after.fills + after.premiums - before.fills - before.premiums
    assert due != 0, "standby: claimed already"
    assert balance.claimed + due <= balance.limit, "standby: above the limit"
    self.claimed[order][payee] = after
    self.locks[order].claimed = balance.claimed + due
    self.locks[order].unpaid = balance.unpaid + due
    self.unpaid[order][payee] += due
    log Claimed(order=order, payee=payee, fills=after.fills, premiums=after.premiums)
    if balance.maxShares == 0:
        self._try_pay(order, payee)


@external
@nonreentrant
def withdraw(seal: proofs.Seal, proof: DynArray[bytes32, proofs.MAX_PROOF], order: bytes32, total: uint256):
    """
    @notice Pay the rest of a lock to its owner, once the claims have reached their attested final total.
        Anyone may submit it.
    @param seal Must refer to a root that `Snapshots.ensure_votes` stored (s = 0).
    """
    balance: Balance = self._open_lock(order)
    self._require_votes(
        seal, proof, keccak256(abi_encode(WITHDRAWAL_TYPE, sealing.NETWORK, seal.epoch, chain.id, self, order, total))
    )
    assert balance.claimed >= total, "standby: claims are open"
    self._unlock(order, balance)
    if balance.maxShares == 0:
        self._try_pay(order, balance.owner)


@external
@nonreentrant
def escape(order: bytes32):
    """
    @notice Pay the rest of a lock to its owner long after `until`, in case the quorum is lost. Anyone may call.
    """
    balance: Balance = self._open_lock(order)
    assert block.timestamp >= balance.escapeAt, "standby: delay not over"
    self._unlock(order, balance)
    self._try_pay(order, balance.owner)


@external
@nonreentrant
def pay(order: bytes32, payee: address):
    """
    @notice Pay a payee's unpaid claims and, to the owner of a closed lock, its rest, if the lock
        holds shares or its token has refused. Anyone may call.
    """
    self._pay(order, payee)


@external
def pay_step(order: bytes32, payee: address):
    """
    @notice The last step of `claim`, `withdraw` and `escape`, in a call of its own so that it can fail
        alone. Only this contract calls.
    """
    assert msg.sender == self, "standby: not this contract"
    self._pay(order, payee)


# ------------------------------------------------------------------ loan's chain


@external
@nonreentrant
def read_loan(loan: loans.Loan, token: address) -> (uint256, uint256, uint256):
    """
    @notice Return a loan's health factor, its debt in a token, and all its debts in units of that token.
        It is meant for `eth_call`, and is no view only because Morpho must accrue its interest.
    """
    debt: uint256 = loans._debt(loan, token)
    return loans._health(loan), debt, self._whole_debt(loan, token, debt)


@external
@nonreentrant
def request(terms: Terms) -> uint256:
    """
    @notice Request the amount that restores the target, and start its window. Anyone may call.
    @return The amount, or 0 if the held tokens were enough.
    """
    order: bytes32 = self._id(terms, terms.loanChain, terms.debtToken)
    progress: Progress = self._progress(order, terms)
    assert progress.unfilled == 0, "standby: request open"
    # Nobody could fill a request while the token is paused or blocks this contract.
    assert self._try_transfer(terms.debtToken, self, 0), "standby: token refused"
    progress = self._request(terms, progress)
    self._store(order, progress, terms.until)
    return progress.unfilled


@external
@nonreentrant
def fill(terms: Terms, amount: uint256, payee: address) -> uint256:
    """
    @notice Fill the open request, or else a new one, from the caller's tokens.
    @param amount The most that the caller gives. A fill is at least the order's minimum, and leaves
        either nothing or at least that minimum.
    @param payee The address that the lock repays.
    @return What the caller gave.
    """
    assert payee != empty(address), "standby: no payee"
    order: bytes32 = self._id(terms, terms.loanChain, terms.debtToken)
    progress: Progress = self._progress(order, terms)
    if progress.unfilled == 0:
        progress = self._request(terms, progress)
    given: uint256 = progress.unfilled
    if given != 0:
        if amount < given:
            given = min(amount, given - terms.minimum)
            assert given >= terms.minimum, "standby: amount too small"
        due: uint256 = given + given * terms.feePpm // PPM
        progress.unfilled -= given
        progress.filled += given
        progress.total += due
        self.earned[order][payee] += due
        log Filled(order=order, payee=payee, total=self.earned[order][payee], amount=given, until=terms.until)
        self._pull(terms.debtToken, given)
        progress.held += given
    self._store(order, progress, terms.until)
    if given != 0:
        self._try(abi_encode(order, terms, method_id=REPAY_SELECTOR))
    return given


@external
@nonreentrant
def cancel(terms: Terms):
    """
    @notice End the order and its open request, and send the held tokens to the borrower. The owner or
        the borrower calls, or anyone once the last request has expired. It can be called again.
    """
    order: bytes32 = self._id(terms, terms.loanChain, terms.debtToken)
    assert (
        msg.sender in [terms.owner, terms.loan.borrower] or block.timestamp > terms.until + REQUEST_LIFE
    ), "standby: not the owner"
    progress: Progress = self._progress(order, terms)
    progress.held = self._send(terms.debtToken, terms.loan.borrower, progress.held)
    progress.unfilled = 0
    if progress.cancelledAt == 0:
        progress.cancelledAt = block.timestamp
    self._store(order, progress, terms.until)


@external
def repay_step(order: bytes32, terms: Terms):
    """
    @notice Repay with the held tokens. It is the last step of `fill`, in a call of its own so that it
        can fail alone. Only this contract calls.
    """
    assert msg.sender == self, "standby: not this contract"
    self._require_solvent(terms.loan, loans._health(terms.loan))
    progress: Progress = self.progress[order]
    progress.held = self._repay(terms.loan, terms.debtToken, progress.held)
    self._store(order, progress, terms.until)


# ------------------------------------------------------------------ internal


@internal
@view
def _id(terms: Terms, chain_id: uint256, token: address) -> bytes32:
    # Both chains check the same terms, so that none can be locked that could not be cancelled.
    assert chain_id == chain.id, "standby: wrong chain"
    assert self.minimum[token] != 0, "standby: token is not listed"
    assert terms.minimum >= self.minimum[token], "standby: minimum too small"
    assert max(terms.budget, max(terms.premium, terms.penalty)) < MAX_AMOUNT, "standby: invalid terms"
    assert terms.minimum <= terms.budget and terms.budget <= terms.minimum * MAX_FILLS, "standby: invalid terms"
    assert PPM < terms.belowPpm and terms.belowPpm < terms.targetPpm, "standby: invalid terms"
    assert terms.targetPpm <= MAX_TARGET_PPM and terms.feePpm <= MAX_FEE_PPM, "standby: invalid terms"
    assert MIN_WINDOW <= terms.window and terms.window <= MAX_WINDOW, "standby: invalid terms"
    assert max(terms.fundingChain, terms.loanChain) < 2**64, "standby: invalid terms"
    assert terms.until <= block.timestamp + MAX_LIFETIME, "standby: ends too late"
    return keccak256(abi_encode(sealing.NETWORK, terms))


@internal
@view
def _open_lock(order: bytes32) -> Balance:
    balance: Balance = self.locks[order]
    assert balance.owner != empty(address) and not balance.closed, "standby: not locked"
    return balance


@internal
def _require_votes(seal: proofs.Seal, proof: DynArray[bytes32, proofs.MAX_PROOF], struct_hash: bytes32):
    assert seal.s == 0, "seal: needs votes"
    sealing._require(seal)
    leaf: bytes32 = keccak256(struct_hash)
    assert proofs._included(leaf, seal.root, proof), "standby: invalid Merkle proof"
    log LeafUsed(leaf=leaf)
    proofs._log_use(leaf, seal.epoch)


@internal
def _unlock(order: bytes32, balance: Balance):
    self.locks[order].closed = True
    log Unlocked(order=order, amount=balance.remaining - self._most_paid(balance, balance.unpaid))


@internal
def _pay(order: bytes32, payee: address):
    # Shares are paid at their current price. Its floor bounds what a manipulated price can take from the
    # owner, and leaves enough shares for every other claim.
    balance: Balance = self.locks[order]
    due: uint256 = self.unpaid[order][payee]
    amount: uint256 = self._most_paid(balance, due)
    if due != 0 and balance.maxShares != 0:
        amount = min(amount, staticcall IERC4626(balance.token).convertToShares(due))
    balance.unpaid -= due
    if balance.closed and payee == balance.owner:
        amount = balance.remaining - self._most_paid(balance, balance.unpaid)
    self.unpaid[order][payee] = 0
    self.locks[order].unpaid = balance.unpaid
    self.locks[order].remaining = balance.remaining - amount
    assert self._send(balance.token, payee, amount) == 0, "standby: token refused"


@internal
@pure
def _most_paid(balance: Balance, due: uint256) -> uint256:
    return due if balance.maxShares == 0 else due * balance.maxShares // loans.PRICE_SCALE


@internal
def _try_pay(order: bytes32, payee: address):
    self._try(abi_encode(order, payee, method_id=method_id("pay_step(bytes32,address)")))


@internal
def _try(data: Bytes[644]):
    # Calls this contract, as the last step of a function, because a token, a vault or a venue may use up
    # the gas. The sender must not be able to skip the step by sending too little.
    had_gas: bool = msg.gas >= STEP_GAS
    done: bool = raw_call(self, data, revert_on_failure=False)
    assert done or had_gas, "standby: too little gas"


@internal
@view
def _progress(order: bytes32, terms: Terms) -> Progress:
    # The stored progress, after the time that has passed.
    progress: Progress = self.progress[order]
    if progress.unfilled != 0 and block.timestamp > progress.requestedAt + terms.window:
        progress.missedAt = progress.requestedAt
        if block.timestamp > progress.requestedAt + REQUEST_LIFE:
            progress.unfilled = 0
    return progress


@internal
def _store(order: bytes32, progress: Progress, until: uint256):
    self.progress[order] = progress
    log Updated(order=order, progress=progress, until=until)


@internal
def _request(terms: Terms, before: Progress) -> Progress:
    progress: Progress = before
    assert progress.cancelledAt == 0 and block.timestamp < terms.until, "standby: ended"
    below: uint256 = terms.belowPpm * WAD_PER_PPM
    health: uint256 = loans._health(terms.loan)
    assert health < below, "standby: healthy"
    self._require_solvent(terms.loan, health)
    unspent: uint256 = terms.budget - progress.filled
    if progress.held != 0:
        # This reverts while the venue refuses. Otherwise fillers could earn the fee of the whole budget.
        progress.held = self._repay(terms.loan, terms.debtToken, progress.held)
        health = loans._health(terms.loan)
        is_done: bool = health >= below or unspent < terms.minimum or loans._debt(terms.loan, terms.debtToken) == 0
        if is_done and progress.held < before.held:
            return progress
    assert unspent >= terms.minimum, "standby: budget spent"
    debt: uint256 = loans._debt(terms.loan, terms.debtToken)
    assert debt != 0, "standby: no debt"
    target: uint256 = terms.targetPpm * WAD_PER_PPM
    needed: uint256 = self._whole_debt(terms.loan, terms.debtToken, debt) * (target - health) // target + 1
    progress.unfilled = min(max(min(needed, debt), terms.minimum), unspent)
    progress.requestedAt = block.timestamp
    self.requests += 1
    return progress


@internal
@view
def _whole_debt(loan: loans.Loan, token: address, debt: uint256) -> uint256:
    # The loan's debts in all tokens, in units of `token`. `debt` is that in `token` alone.
    if loan.market != empty(bytes32):
        return debt
    pool: loans.Aave = loans.Aave(loan.venue)
    oracle: address = staticcall loans.AddressesProvider(staticcall pool.ADDRESSES_PROVIDER()).getPriceOracle()
    value: uint256 = (staticcall pool.getUserAccountData(loan.borrower))[1]
    return value * loans._unit(token) // staticcall loans.AaveOracle(oracle).getAssetPrice(token)


@internal
@view
def _require_solvent(loan: loans.Loan, health: uint256):
    # What is paid into an insolvent loan goes to its liquidator or its lenders, and a filler can be either.
    assert health >= loans.WAD or loans._is_solvent(loan, health), "standby: insolvent"


@internal
def _repay(loan: loans.Loan, token: address, amount: uint256) -> uint256:
    # Repays up to `amount`, sends the excess to the borrower, and returns what neither took.
    debt: uint256 = loans._debt(loan, token)
    taken: uint256 = 0
    if debt != 0:
        before: uint256 = self._balance(token)
        assert extcall IERC20(token).approve(loan.venue, amount, default_return_value=True), "standby: token refused"
        if loan.market == empty(bytes32):
            extcall Aave(loan.venue).repay(token, amount, VARIABLE_RATE, loan.borrower)
        elif amount < debt:
            extcall Morpho(loan.venue).repay(loans._market(loan), amount, 0, loan.borrower, b"")
        else:  # Morpho reverts on more than the debt, so a full repayment is stated in shares.
            extcall Morpho(loan.venue).repay(loans._market(loan), 0, loans._position(loan)[1], loan.borrower, b"")
        assert extcall IERC20(token).approve(loan.venue, 0, default_return_value=True), "standby: token refused"
        taken = before - self._balance(token)
    return self._send(token, loan.borrower, amount - taken)


@internal
def _send(token: address, to: address, amount: uint256) -> uint256:
    # Returns what was not sent.
    return 0 if amount == 0 or self._try_transfer(token, to, amount) else amount


@internal
def _try_transfer(token: address, to: address, amount: uint256) -> bool:
    success: bool = False
    answer: Bytes[32] = b""
    success, answer = raw_call(
        token,
        abi_encode(to, amount, method_id=method_id("transfer(address,uint256)")),
        max_outsize=32,
        revert_on_failure=False,
    )
    return success and (len(answer) == 0 or convert(answer, uint256) == 1)


@internal
def _pull(token: address, amount: uint256):
    before: uint256 = self._balance(token)
    assert extcall IERC20(token).transferFrom(msg.sender, self, amount, default_return_value=True), "standby: token refused"
    assert self._balance(token) == before + amount, "standby: token takes a fee"


@internal
@view
def _balance(token: address) -> uint256:
    return staticcall IERC20(token).balanceOf(self)
