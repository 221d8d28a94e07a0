# pragma version 0.4.3
# pragma evm-version prague
"""
@title seal_limit
@license Apache-2.0
@notice Rate limit on the value that a seal alone can settle, in case the threshold key is stolen.
    A root that a quorum of members signed individually (their votes, s = 0) is not limited.
@dev A module. Each amount is measured as a fraction of the vault's hourly limit for its token.
    The fractions of all tokens fill one leaky bucket, which holds 100% and drains in one hour.
    A decision that does not fit reverts with "seal: needs votes". The caller then stores the root
    with `Snapshots.ensure_votes` and retries, so a full bucket costs gas but blocks no settlement.
    A token for which the vault has no limit always needs votes. Until the deployer binds a vault,
    nothing is limited.
"""
from keeper.contracts import proofs

interface IHourlyLimits:
    def big(token: address) -> uint256: view  # the vault's hourly limit

event Bound:
    vault: indexed(address)

FULL: constant(uint256) = 10**18  # 100% of an hourly limit
WINDOW: constant(uint256) = 3_600  # seconds in which a full bucket drains

deployer: address  # may bind the vault once; empty afterwards
vault: public(address)
bucket: uint256  # bits: level 192 | time of the last use 64


@deploy
def __init__():
    self.deployer = msg.sender


@external
def bind(vault: address):
    """
    @notice Set the vault whose hourly limits apply. Only the deployer, once.
    """
    assert msg.sender == self.deployer, "limit: not the deployer"
    assert vault != empty(address), "limit: no vault"
    self.deployer = empty(address)
    self.vault = vault
    log Bound(vault=vault)


@internal
@view
def _fraction(token: address, amount: uint256) -> uint256:
    # Rounds up. Any result above FULL means that the amount needs votes.
    if amount == 0 or self.vault == empty(address):
        return 0
    limit: uint256 = staticcall IHourlyLimits(self.vault).big(token)
    if amount > limit:
        return FULL + 1
    return (amount * FULL + limit - 1) // limit


@internal
def _spend(seal: proofs.Seal, fraction: uint256):
    if seal.s == 0 or fraction == 0:
        return
    word: uint256 = self.bucket
    drained: uint256 = FULL * (block.timestamp - (word & (2**64 - 1))) // WINDOW
    level: uint256 = (word >> 64) - min(word >> 64, drained) + fraction
    assert level <= FULL, "seal: needs votes"
    self.bucket = (level << 64) | block.timestamp
