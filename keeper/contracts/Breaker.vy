# pragma version 0.4.3
# pragma evm-version prague
# pragma optimize gas
"""
@title Breaker
@license Apache-2.0
@notice Circuit breaker: restrictions that keepers sealed, and rate limits that need no keepers.
@dev
    BreakerChange leaf ─▶ grade[scope][action] = level, until       0 closed 1 slow 2 stop 3 cursed
    governor ─▶ pause openings and withdrawals for six hours, once a week
             └▶ propose parameters; keepers require a quorum's approval, small steps and a delay
    a quorum ─▶ lift a curse; tighten a limit at once
             └▶ loosen a limit by one step after a timelock (steps.vy)
    guard (a bridge) ─▶ consume(lane)  token bucket per lane and direction
                     └▶ outflow(asset) trips when less than the retained share is left
    guard (a vault)  ─▶ let_out(asset) checks grade, bucket and net outflow, or reverts
                     └▶ count(asset)   records a deposit or an exit and never reverts

    A grade is the stored level of one action in one scope (a market, asset or lane). As in an
    electric circuit, closed means allowed; slow means throttled by the keepers; a curse halts a
    chain whose finality failed. A guard is a contract that reports its token flows and is subject
    to the limits. A lane is a bridge route, or a vault's asset.

    A tight limit or a false guard stops withdrawals as a pause does, but without an end. The
    governor therefore sets limits and guards only until the first committee is registered. From
    then on, a member's call is its vote, and the call that completes a quorum takes effect.

    Scope zero is global; the stricter of the global and the specific level applies. A slow or stop
    expires after MAX_HOLD at the latest, and a nonce can only advance by MAX_NONCE_STEP, so a forged
    change can always be replaced. A curse does not expire, so it needs the members' votes. Only they
    can end it. Only a curse stops reductions. The contract holds no funds. Lanes and outflows are
    packed into two words each, because every release reads and writes them.
"""
from keeper.contracts import ISnapshots
from keeper.contracts import proofs
from keeper.contracts import steps

initializes: steps

interface IElectorate:
    def current() -> uint32: view
    def is_member(epoch: uint32, operator: address) -> bool: view
    def quorum(epoch: uint32) -> uint256: view

event LeafUsed:
    leaf: indexed(bytes32)

event Graded:
    scope: indexed(bytes32)
    action: indexed(uint8)
    level: uint8
    nonce: uint64
    until: uint64

event Lifted:
    scope: indexed(bytes32)
    action: indexed(uint8)

event PauseChanged:
    scope: indexed(bytes32)
    paused: bool
    until: uint64  # the first second without this pause

event ParametersProposed:
    at: uint64
    parameters: Bytes[MAX_PARAMETERS]

event LaneSet:
    lane: indexed(bytes32)
    inbound: indexed(bool)
    capacity: uint256
    rate: uint256

event OutflowSet:
    asset: indexed(bytes32)
    window: uint64
    retained_ppm: uint256
    begin: uint256

event OutflowTripped:
    asset: indexed(bytes32)
    before: uint256
    left: uint256
    until: uint64

event GuardSet:
    guard: indexed(address)
    allowed: bool

event GovernorNamed:
    next: indexed(address)

event Governed:
    governor: indexed(address)

struct Grade:
    level: uint8
    nonce: uint64
    until: uint64  # last second in which it applies; 0: no expiry

struct Packed:
    rule: uint256  # 0: no limit
    state: uint256

struct Lane:
    capacity: uint256
    rate: uint256  # tokens per second
    tokens: uint256
    at: uint64  # seconds

struct Outflow:
    window: uint64  # seconds
    retained_ppm: uint256
    begin: uint256  # threshold: smaller holdings never trip
    began: uint64  # start of the window
    before: uint256  # the holding at the start of the window
    left: uint256  # the holding now
    until: uint64  # tripped until this time; 0: not tripped

PPM: constant(uint256) = 10**6
ACTIONS: constant(uint8) = 6
WITHDRAW: constant(uint8) = 2
REDUCE: constant(uint8) = 3
MAX_AMOUNT: constant(uint256) = 2**128 - 1
MAX_WINDOW: constant(uint64) = 2**24 - 1
MAX_PARAMETERS: constant(uint256) = 16_384  # ten times the size of a parameter set with a few markets
MASK_40: constant(uint256) = 2**40 - 1
MASK_24: constant(uint256) = 2**24 - 1
SIGN: constant(uint8) = 5  # the keepers' signing of decisions
STOP: constant(uint8) = 2
CURSED: constant(uint8) = 3
PAUSE_S: constant(uint256) = 6 * 3600
PAUSE_PERIOD_S: constant(uint256) = 7 * 86_400
MAX_NONCE_STEP: constant(uint64) = 2**24  # exhausting the nonces would take 2^40 transactions
MAX_HOLD: constant(uint64) = 2 * 86_400  # seconds; keepers ask for one day and renew at half time
CHANGE_TYPE: constant(bytes32) = keccak256(
    "BreakerChange(bytes32 network,uint32 epoch,uint64 chain,address contract,bytes32 scope,uint8 action,uint8 level,uint64 nonce,uint64 until)"
)

SNAPSHOTS: immutable(ISnapshots)
NETWORK: immutable(bytes32)
COMMITTEE: immutable(IElectorate)

governor: public(address)
next_governor: public(address)
guards: public(HashMap[address, bool])
limited: public(bool)  # whether any limit was ever set
grades: public(HashMap[bytes32, HashMap[uint8, Grade]])
pause_began: public(uint256)  # start of the last six hours in which the governor could pause
paused_until: public(HashMap[bytes32, uint256])
decided: HashMap[bytes32, uint256]  # how often a change was decided; its earlier votes do not count
votes: HashMap[bytes32, uint256]
voted: HashMap[bytes32, HashMap[address, bool]]
lane_words: HashMap[bytes32, HashMap[bool, Packed]]  # capacity ‖ rate, tokens ‖ at
outflow_words: HashMap[bytes32, Packed]  # until ‖ began ‖ window ‖ retained ‖ begin, before ‖ left


@deploy
def __init__(
    snapshots: address,
    governor: address,
    step_ppm: uint256,
    step_delay: uint64,
    step_expiry: uint64,
):
    """
    @param snapshots The Snapshots contract of this chain.
    @param governor The address that sets the first limits, pauses and proposes parameters.
    @param step_ppm Largest loosening of a limit, as a share of that limit.
    @param step_delay Seconds between announcing a loosening and applying it.
    @param step_expiry Seconds in which it can then be applied.
    """
    steps.__init__(step_ppm, step_delay, step_expiry)
    assert governor != empty(address), "breaker: no governor"
    SNAPSHOTS = ISnapshots(snapshots)
    NETWORK = staticcall SNAPSHOTS.network()
    COMMITTEE = IElectorate(staticcall SNAPSHOTS.committee())
    self.governor = governor
    log Governed(governor=governor)


# --------------------------------------------------------------------- sealed levels


@external
def change(
    seal: proofs.Seal,
    proof: DynArray[bytes32, proofs.MAX_PROOF],
    scope: bytes32,
    action: uint8,
    level: uint8,
    nonce: uint64,
    until: uint64,
):
    """
    @notice Set the level of one action in one scope by a sealed decision. Anyone may submit it.
    @param action 0 open, 1 increase, 2 withdraw, 3 reduce, 4 liquidate, 5 sign.
    @param level 0 closed, 1 slow, 2 stop, 3 cursed.
    @param nonce Above the last nonce of this scope and action, by at most MAX_NONCE_STEP.
    @param until Last second of a slow or stop. Zero, or a time beyond MAX_HOLD, means MAX_HOLD from
        now.
    """
    assert action < ACTIONS, "breaker: no such action"
    assert level <= CURSED, "breaker: no such level"
    assert action != REDUCE or level == 0 or level == CURSED, "breaker: reducing is never stopped"
    grade: Grade = self.grades[scope][action]
    assert nonce > grade.nonce, "breaker: old nonce"
    assert nonce - grade.nonce <= MAX_NONCE_STEP, "breaker: nonce too far ahead"
    assert grade.level != CURSED or seal.s == 0, "breaker: cursed"
    # Keepers read a stop of SIGN as a curse, and its level 0 as the end of one.
    assert (level != CURSED and action != SIGN) or seal.s == 0, "seal: needs votes"
    assert staticcall SNAPSHOTS.check(seal)
    leaf: bytes32 = keccak256(
        keccak256(
            abi_encode(
                CHANGE_TYPE,
                NETWORK,
                seal.epoch,
                convert(chain.id, uint64),
                self,
                scope,
                action,
                level,
                nonce,
                until,
            )
        )
    )
    assert proofs._included(leaf, seal.root, proof), "breaker: invalid Merkle proof"
    ends: uint64 = 0  # a curse does not expire, and level 0 restricts nothing
    if level != 0 and level != CURSED:
        latest: uint64 = convert(block.timestamp, uint64) + MAX_HOLD
        ends = latest if until == 0 else min(until, latest)
    self.grades[scope][action] = Grade(level=level, nonce=nonce, until=ends)
    log LeafUsed(leaf=leaf)
    proofs._log_use(leaf, seal.epoch)
    log Graded(scope=scope, action=action, level=level, nonce=nonce, until=ends)


@external
@view
def level(scope: bytes32, action: uint8) -> uint8:
    """
    @notice The stricter of an action's levels in this scope and globally.
    """
    return self._level(scope, action)


@external
@view
def require_open(scope: bytes32, action: uint8):
    """
    @notice Revert if the action is stopped.
    """
    assert self._level(scope, action) < STOP, "breaker: stopped"


@internal
@view
def _level(scope: bytes32, action: uint8) -> uint8:
    worst: uint8 = self._scope_level(empty(bytes32), action)
    if scope != empty(bytes32):
        worst = max(worst, self._scope_level(scope, action))
    return worst


@internal
@view
def _scope_level(scope: bytes32, action: uint8) -> uint8:
    level_now: uint8 = self.grades[scope][action].level
    if level_now != 0:
        until: uint64 = self.grades[scope][action].until
        if until != 0 and block.timestamp > convert(until, uint256):
            level_now = 0
    if level_now < STOP and action <= WITHDRAW and block.timestamp < self.paused_until[scope]:
        level_now = STOP
    return level_now


# --------------------------------------------------------------------- governance


@internal
@view
def _only_governor():
    assert msg.sender == self.governor, "breaker: not the governor"


@internal
def _has_quorum(change: bytes32) -> bool:
    # Counts the sender's vote, once. Votes count within one epoch and until the change is decided.
    epoch: uint32 = staticcall COMMITTEE.current()
    assert staticcall COMMITTEE.is_member(epoch, msg.sender), "breaker: not a member"
    ballot: bytes32 = keccak256(abi_encode(epoch, self.decided[change], change))
    if not self.voted[ballot][msg.sender]:
        self.voted[ballot][msg.sender] = True
        self.votes[ballot] += 1
    if self.votes[ballot] < staticcall COMMITTEE.quorum(epoch):
        return False
    self.decided[change] += 1
    return True


@internal
def _may_apply(change: bytes32, loosens: bool) -> bool:
    if staticcall COMMITTEE.current() == 0:
        self._only_governor()
        return True
    if loosens:
        steps._consume(change)  # a quorum has announced it, so anyone may apply it
        return True
    return self._has_quorum(change)


@external
@view
def paused(scope: bytes32) -> bool:
    """
    @notice Whether the governor's pause of this scope is in force.
    """
    return block.timestamp < self.paused_until[scope]


@external
def pause(scope: bytes32):
    """
    @notice Stop opening, increasing and withdrawing. Reducing and liquidating stay possible.
    @dev All pauses end six hours after the first, so that scopes cannot be paused in turn. The next
        is possible a week after the first. Members extend a pause by sealed stops.
    """
    self._only_governor()
    if self.pause_began == 0 or block.timestamp >= self.pause_began + PAUSE_PERIOD_S:
        self.pause_began = block.timestamp
    until: uint256 = self.pause_began + PAUSE_S
    assert block.timestamp < until, "breaker: paused this week"
    self.paused_until[scope] = until
    log PauseChanged(scope=scope, paused=True, until=convert(until, uint64))


@external
def unpause(scope: bytes32):
    """
    @notice End a pause early.
    """
    self._only_governor()
    assert block.timestamp < self.paused_until[scope], "breaker: not paused"
    self.paused_until[scope] = 0
    log PauseChanged(scope=scope, paused=False, until=convert(block.timestamp, uint64))


@external
def lift(scope: bytes32, action: uint8):
    """
    @notice Vote, as a member, to end a curse.
    """
    grade: Grade = self.grades[scope][action]
    assert grade.level == CURSED, "breaker: not cursed"
    if not self._has_quorum(keccak256(abi_encode("lift", scope, action, grade.nonce))):
        return
    self.grades[scope][action] = Grade(level=0, nonce=grade.nonce, until=0)
    log Lifted(scope=scope, action=action)
    log Graded(scope=scope, action=action, level=0, nonce=grade.nonce, until=0)


@external
def propose_parameters(parameters: Bytes[MAX_PARAMETERS]):
    """
    @notice Propose the network's next parameters. An empty proposal withdraws the last one.
    @dev Keepers read it on the hub, check every step, and wait for a quorum's approval and for the
        delay of the current parameters.
    """
    self._only_governor()
    log ParametersProposed(at=convert(block.timestamp, uint64), parameters=parameters)


@external
def announce(change: bytes32):
    """
    @notice Vote, as a member, to announce a loosening.
    @param change Its id from `guard_change`, `lane_change` or `outflow_change`.
    """
    if self._has_quorum(change):
        steps._announce(change)


@external
@view
def guard_change(guard: address, allowed: bool) -> bytes32:
    """
    @notice The id of adding or removing a guard.
    """
    return self._guard_change(guard, allowed)


@external
@view
def lane_change(lane: bytes32, inbound: bool, capacity: uint256, rate: uint256) -> bytes32:
    """
    @notice The id of a change to a lane's token bucket.
    """
    return self._lane_change(lane, inbound, capacity, rate)


@external
@view
def outflow_change(
    asset: bytes32, window: uint64, retained_ppm: uint256, begin: uint256
) -> bytes32:
    """
    @notice The id of a change to an asset's outflow limit.
    """
    return self._outflow_change(asset, window, retained_ppm, begin)


@internal
@pure
def _guard_change(guard: address, allowed: bool) -> bytes32:
    return keccak256(abi_encode("guard", guard, allowed))


@internal
@pure
def _lane_change(lane: bytes32, inbound: bool, capacity: uint256, rate: uint256) -> bytes32:
    return keccak256(abi_encode("lane", lane, inbound, capacity, rate))


@internal
@pure
def _outflow_change(
    asset: bytes32, window: uint64, retained_ppm: uint256, begin: uint256
) -> bytes32:
    return keccak256(abi_encode("outflow", asset, window, retained_ppm, begin))


@external
def set_guard(guard: address, allowed: bool):
    """
    @notice Add or remove a guard: a contract that reports its flows and is subject to the limits.
    @dev Removing a guard needs an announcement. So does adding one once limits exist, because it
        could report false inflows.
    """
    loosens: bool = self.guards[guard] != allowed and (self.limited or not allowed)
    if not self._may_apply(self._guard_change(guard, allowed), loosens):
        return
    self.guards[guard] = allowed
    log GuardSet(guard=guard, allowed=allowed)


@external
def set_lane(lane: bytes32, inbound: bool, capacity: uint256, rate: uint256):
    """
    @notice Set a lane's token bucket. A new bucket starts full; an existing one gains no tokens.
    @dev Raising the capacity or rate needs an announcement and is limited to one step.
    @param rate Tokens per second, above 0 and below the capacity.
    """
    assert 0 < rate and rate < capacity, "breaker: bad rate"
    assert capacity <= MAX_AMOUNT, "breaker: bad rate"
    stored: Lane = self._lane(lane, inbound)
    tokens: uint256 = capacity
    loosens: bool = False
    if stored.capacity != 0:
        tokens = min(capacity, self._tokens_now(stored))
        loosens = capacity > stored.capacity or rate > stored.rate
        if loosens:
            assert steps._within_step(stored.capacity, max(capacity, stored.capacity)), "breaker: step too large"
            assert steps._within_step(stored.rate, max(rate, stored.rate)), "breaker: step too large"
    if not self._may_apply(self._lane_change(lane, inbound, capacity, rate), loosens):
        return
    self.limited = True
    self.lane_words[lane][inbound].rule = (capacity << 128) | rate
    self._store_tokens(lane, inbound, tokens)
    log LaneSet(lane=lane, inbound=inbound, capacity=capacity, rate=rate)


@external
def set_outflow(
    asset: bytes32, window: uint64, retained_ppm: uint256, begin: uint256, holding: uint256
):
    """
    @notice Limit an asset's net outflow.
    @dev A shorter window, a smaller share or a higher threshold needs an announcement and is
        limited to one step. The current window and its trip continue.
    @param window Seconds, at most 194 days.
    @param retained_ppm Share that must be left at the end of any window.
    @param begin Threshold: a window that starts with a smaller holding never trips.
    @param holding The current holding. It is used for a new limit only; afterwards flows are
        counted.
    """
    assert 0 < window and window <= MAX_WINDOW and retained_ppm <= PPM, "breaker: invalid outflow limit"
    assert begin <= MAX_AMOUNT and holding <= MAX_AMOUNT, "breaker: invalid outflow limit"
    state: Outflow = self._outflow(asset)
    change: bytes32 = self._outflow_change(asset, window, retained_ppm, begin)
    loosens: bool = False
    if state.window == 0:
        change = keccak256(abi_encode(change, holding))  # the last voter must not choose it
        state.began = convert(block.timestamp, uint64)
        state.before = holding
        state.left = holding
    elif window < state.window or retained_ppm < state.retained_ppm or begin > state.begin:
        old: uint256 = convert(state.window, uint256)
        assert steps._within_step(old, min(convert(window, uint256), old)), "breaker: step too large"
        assert steps._within_step(state.retained_ppm, min(retained_ppm, state.retained_ppm)), "breaker: step too large"
        assert steps._within_step(state.begin, max(begin, state.begin)), "breaker: step too large"
        loosens = True
    if not self._may_apply(change, loosens):
        return
    self.limited = True
    state.window = window
    state.retained_ppm = retained_ppm
    state.begin = begin
    self._store_outflow(asset, state)
    log OutflowSet(asset=asset, window=window, retained_ppm=retained_ppm, begin=begin)


@external
def hand_over(to: address):
    """
    @notice Nominate the next governor, who must call `accept`.
    """
    self._only_governor()
    self.next_governor = to
    log GovernorNamed(next=to)


@external
def accept():
    """
    @notice Become the governor.
    """
    assert msg.sender == self.next_governor, "breaker: not the next governor"
    self.governor = msg.sender
    self.next_governor = empty(address)
    log Governed(governor=msg.sender)


# --------------------------------------------------------------------- flows


@external
@view
def lanes(lane: bytes32, inbound: bool) -> Lane:
    """
    @notice A lane's bucket as last stored. All fields are zero if it has no limit.
    """
    return self._lane(lane, inbound)


@external
@view
def outflows(asset: bytes32) -> Outflow:
    """
    @notice An asset's window as last stored. All fields are zero if it has no limit.
    """
    return self._outflow(asset)


@internal
@view
def _lane(lane: bytes32, inbound: bool) -> Lane:
    rule: uint256 = self.lane_words[lane][inbound].rule
    if rule == 0:
        return empty(Lane)
    state: uint256 = self.lane_words[lane][inbound].state
    return Lane(
        capacity=rule >> 128,
        rate=rule & MAX_AMOUNT,
        tokens=state >> 128,
        at=convert(state & MAX_AMOUNT, uint64),
    )


@internal
def _store_tokens(lane: bytes32, inbound: bool, tokens: uint256):
    self.lane_words[lane][inbound].state = (tokens << 128) | block.timestamp


@internal
@view
def _outflow(asset: bytes32) -> Outflow:
    rule: uint256 = self.outflow_words[asset].rule
    if rule == 0:
        return empty(Outflow)
    state: uint256 = self.outflow_words[asset].state
    return Outflow(
        window=convert((rule >> 152) & MASK_24, uint64),
        retained_ppm=(rule >> 128) & MASK_24,
        begin=rule & MAX_AMOUNT,
        began=convert((rule >> 176) & MASK_40, uint64),
        before=state >> 128,
        left=state & MAX_AMOUNT,
        until=convert(rule >> 216, uint64),
    )


@internal
def _store_outflow(asset: bytes32, stored: Outflow):
    times: uint256 = (convert(stored.until, uint256) << 216) | (convert(stored.began, uint256) << 176)
    limits: uint256 = (convert(stored.window, uint256) << 152) | (stored.retained_ppm << 128)
    self.outflow_words[asset].rule = times | limits | stored.begin
    self.outflow_words[asset].state = (stored.before << 128) | stored.left


@internal
@view
def _tokens_now(lane: Lane) -> uint256:
    gained: uint256 = (block.timestamp - convert(lane.at, uint256)) * lane.rate
    return min(lane.capacity, lane.tokens + gained)


@external
@view
def available(lane: bytes32, inbound: bool) -> uint256:
    """
    @notice The amount that the lane would let through now.
    """
    return self._tokens_now(self._lane(lane, inbound))


@external
@view
def wait(lane: bytes32, inbound: bool, amount: uint256) -> uint256:
    """
    @notice Seconds until an amount can pass: 0 for now, max_value(uint256) for never.
    """
    stored: Lane = self._lane(lane, inbound)
    if amount > stored.capacity:
        return max_value(uint256)
    tokens: uint256 = self._tokens_now(stored)
    if amount <= tokens:
        return 0
    return (amount - tokens + stored.rate - 1) // stored.rate


@internal
def _consume(lane: bytes32, inbound: bool, amount: uint256, stored: Lane):
    assert amount <= stored.capacity, "breaker: above the lane's capacity"
    tokens: uint256 = self._tokens_now(stored)
    assert amount <= tokens, "breaker: rate limit exceeded"
    self._store_tokens(lane, inbound, tokens - amount)


@external
def consume(lane: bytes32, inbound: bool, amount: uint256):
    """
    @notice Take an amount from a lane's bucket, or revert. A lane without a limit lets nothing
        pass.
    """
    assert self.guards[msg.sender], "breaker: not a guard"
    assert self._level(lane, WITHDRAW) < STOP, "breaker: stopped"
    self._consume(lane, inbound, amount, self._lane(lane, inbound))


@internal
@view
def _current_window(stored: Outflow) -> Outflow:
    state: Outflow = stored
    if block.timestamp >= convert(state.began + state.window, uint256):
        state.began = convert(block.timestamp, uint64)
        state.before = state.left
        state.until = 0
    return state


@internal
@pure
def _breaches(state: Outflow, amount: uint256) -> bool:
    # Whether the outflow would leave less than the retained share. Requires amount <= state.left.
    left: uint256 = state.left - amount
    return state.before >= state.begin and left * PPM < state.before * state.retained_ppm


@internal
def _count(asset: bytes32, stored: Outflow, inbound: bool, amount: uint256):
    state: Outflow = self._current_window(stored)
    if inbound:
        state.left += min(amount, MAX_AMOUNT - state.left)
    else:
        state.left -= min(amount, state.left)
    self._store_outflow(asset, state)


@external
def inflow(asset: bytes32, amount: uint256):
    """
    @notice Record an inflow.
    """
    assert self.guards[msg.sender], "breaker: not a guard"
    stored: Outflow = self._outflow(asset)
    assert stored.window != 0, "breaker: no such asset"
    self._count(asset, stored, True, amount)


@external
def outflow(asset: bytes32, amount: uint256) -> bool:
    """
    @notice Record an outflow. Returns False, and records nothing, if the limit forbids it.
    @dev It does not revert, so that the trip stays stored until the window ends.
    """
    assert self.guards[msg.sender], "breaker: not a guard"
    state: Outflow = self._outflow(asset)
    assert state.window != 0, "breaker: no such asset"
    state = self._current_window(state)
    if state.until != 0 or amount > state.left:
        return False
    if self._breaches(state, amount):
        state.until = state.began + state.window
        self._store_outflow(asset, state)
        log OutflowTripped(
            asset=asset, before=state.before, left=state.left - amount, until=state.until
        )
        return False
    state.left -= amount
    self._store_outflow(asset, state)
    return True


# --------------------------------------------------------------------- calls from a vault


@external
@view
def require_room(asset: bytes32, amount: uint256):
    """
    @notice Revert if withdrawals are stopped, or if the amount exceeds the bucket's capacity.
    @dev This keeps a vault from queueing a release that could never pass.
    """
    assert self._level(asset, WITHDRAW) < STOP, "breaker: stopped"
    capacity: uint256 = self.lane_words[asset][False].rule >> 128
    if capacity != 0 and self.guards[msg.sender]:
        assert amount <= capacity, "breaker: above the lane's capacity"


@external
def let_out(asset: bytes32, amount: uint256):
    """
    @notice Take an amount from the asset's outbound bucket and record it as outflow, or revert.
    @dev Unset limits do not apply, and no limit applies to a caller that is not a guard. A revert
        stores no trip, so a smaller amount may still pass. A stored trip rejects every amount.
    """
    assert self._level(asset, WITHDRAW) < STOP, "breaker: stopped"
    lane: Lane = self._lane(asset, False)
    state: Outflow = self._outflow(asset)
    if (lane.capacity == 0 and state.window == 0) or not self.guards[msg.sender]:
        return
    if lane.capacity != 0:
        self._consume(asset, False, amount, lane)
    if state.window != 0:
        state = self._current_window(state)
        assert state.until == 0, "breaker: outflow tripped"
        assert amount <= state.left and not self._breaches(state, amount), "breaker: too much outflow"
        state.left -= amount
        self._store_outflow(asset, state)


@external
def count(asset: bytes32, inbound: bool, amount: uint256):
    """
    @notice Record a deposit or an exit. This never reverts, and it ignores callers that are not
        guards.
    """
    stored: Outflow = self._outflow(asset)
    if stored.window != 0 and self.guards[msg.sender]:
        self._count(asset, stored, inbound, amount)
