# pragma version 0.4.3
# pragma evm-version prague
# pragma optimize gas
"""
@title House
@license Apache-2.0
@notice Records the deposit and withdrawal requests for the venue's liquidity pool (the house).
@dev
    lend(amount) ─┐                                                    ┌▶ shares of the pool
                  ├▶ Wished(…, at) ─▶ keepers wait until every chain ──┤
    leave(part) ──┘                   is final at `at`, then price it  └▶ tokens from the pool

    The contract holds no funds. Shares are part of the keepers' agreed state, and tokens move by
    Transfer decisions in the vaults. Keepers price a request only once everything that happened
    before it is final, so the requester has no information advantage. A request cannot be
    cancelled: only the fifth request after it overwrites it, at least one day later.
"""
from keeper.contracts import ISnapshots

event Wished:  # a request
    account: indexed(bytes32)
    place: indexed(uint256)  # its slot in the account's ring buffer of five requests
    at: uint64  # unix time
    lend: uint256  # µUSD
    part: uint256  # fraction of the shares to redeem, in ppm

MAX_REQUESTS: constant(uint256) = 5  # requests per account and day
TIME_BITS: constant(uint256) = 40
DAY: constant(uint256) = 86_400
PPM: constant(uint256) = 1_000_000

NETWORK: immutable(bytes32)

requests: HashMap[bytes32, uint256]  # bits: request count 56 | times of the last five requests, 40 each


@deploy
def __init__(snapshots: address):
    """
    @param snapshots The Snapshots contract of this chain.
    """
    NETWORK = staticcall ISnapshots(snapshots).network()


@external
def lend(index: uint256, amount: uint256):
    """
    @notice Request to add dollars from one of the caller's accounts, on any chain, to the pool.
    @param index Index of the caller's account.
    @param amount µUSD.
    """
    assert amount != 0, "house: nothing to lend"
    self._request(index, amount, 0)


@external
def leave(index: uint256, part: uint256):
    """
    @notice Request to redeem shares into the same account.
    @param part Fraction of the shares that are not yet being redeemed, in ppm: 1,000,000 for all.
    """
    assert part != 0 and part <= PPM, "house: invalid share fraction"
    self._request(index, 0, part)


@internal
def _request(index: uint256, amount: uint256, part: uint256):
    account: bytes32 = keccak256(abi_encode(NETWORK, msg.sender, index))
    word: uint256 = self.requests[account]
    oldest: uint256 = (word >> (TIME_BITS * (MAX_REQUESTS - 1))) & (2**TIME_BITS - 1)
    assert block.timestamp > oldest + DAY, "house: daily request limit hit"
    number: uint256 = word >> (TIME_BITS * MAX_REQUESTS)
    times: uint256 = (word << TIME_BITS) & (2 ** (TIME_BITS * MAX_REQUESTS) - 1)
    self.requests[account] = ((number + 1) << (TIME_BITS * MAX_REQUESTS)) | times | block.timestamp
    log Wished(
        account=account,
        place=number % MAX_REQUESTS,
        at=convert(block.timestamp, uint64),
        lend=amount,
        part=part,
    )
