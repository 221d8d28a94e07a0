# pragma version 0.4.3
# pragma evm-version prague
"""
@title steps
@license Apache-2.0
@notice Timelock for loosening a limit: announce it, wait, and apply it before it expires.
@dev A module. Tightening needs no timelock. The calling contract decides which changes loosen.
    One change may move a limit by one step: at most STEP_PPM of its old value.

    announce(change) ---- DELAY ----> can be applied once ---- EXPIRY ----> expired
"""

event Announced:
    change: indexed(bytes32)
    ready_at: uint64
    expires_at: uint64

PPM: constant(uint256) = 10**6
MAX_DELAY: constant(uint64) = 30 * 86_400
MAX_EXPIRY: constant(uint64) = 30 * 86_400

STEP_PPM: immutable(uint256)
DELAY: immutable(uint64)
EXPIRY: immutable(uint64)

announced: HashMap[bytes32, uint64]  # time of the announcement, seconds


@deploy
def __init__(step_ppm: uint256, delay: uint64, expiry: uint64):
    assert step_ppm <= PPM, "steps: step above 100%"
    assert delay <= MAX_DELAY and 0 < expiry and expiry <= MAX_EXPIRY, "steps: invalid delay or expiry"
    STEP_PPM = step_ppm
    DELAY = delay
    EXPIRY = expiry


@internal
def _announce(change: bytes32):
    now: uint64 = convert(block.timestamp, uint64)
    self.announced[change] = now
    log Announced(change=change, ready_at=now + DELAY, expires_at=now + DELAY + EXPIRY)


@internal
def _consume(change: bytes32):
    announced_at: uint64 = self.announced[change]
    assert announced_at != 0, "steps: not announced"
    now: uint64 = convert(block.timestamp, uint64)
    assert now >= announced_at + DELAY, "steps: too early"
    assert now <= announced_at + DELAY + EXPIRY, "steps: expired"
    self.announced[change] = 0


@internal
@view
def _within_step(old: uint256, new: uint256) -> bool:
    # Whether the new value is at most one step away from the old one.
    difference: uint256 = max(old, new) - min(old, new)
    return difference * PPM <= old * STEP_PPM
